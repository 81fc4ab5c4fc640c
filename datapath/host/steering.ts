/**
 * Puts the steering filters on the host's interfaces, with the bypass ahead of them, and takes them off, by difference: what the
 * kernel lists is the truth, so a step that is repeated, or that continues what a crash cut off, changes only what is missing.
 * What a guard would have to remove is in the journal, and a guard is armed for it, before the first filter is placed.
 */
import { DatapathError } from '../errors.ts'
import { readInterfaces } from '../linux/ip.ts'
import type { Commands } from '../linux/command.ts'
import type { HostPlan } from './plan.ts'
import {
  addLine,
  BYPASS_PREFERENCE,
  deleteBypassLine,
  deleteFallbackLine,
  deleteIpv6ProgramLines,
  deleteLeavingLine,
  deleteLine,
  deletePreferenceLine,
  IPV6_PREFERENCES,
  isOurs,
  leavingFilter,
  type LeavingFamily,
  leavingLine,
  mentionsBypass,
  mentionsFallback,
  mentionsPreference,
  mentionsPrograms,
  parseFilters,
  PREFERENCES,
  sameSteered,
  wantedFilters,
  type ListedFilter,
  PROGRAMS_NAME,
} from '../linux/tc.ts'
import { removeReplies } from '../kernel/classifier.ts'
import { removeUdpTunnels } from '../kernel/udp-tunnels.ts'
import { isInnerAddress } from '../packet/inner-address.ts'
import { isIpv6Text } from '../packet/ip-text.ts'
import { addAliasGuard, removeAliasGuard } from './alias-guard.ts'
import type { JournalEntries } from './journal.ts'
import { isThe, type HostContext } from './host-context.ts'

/** Name of the bpf engine's program in an interface's driver. */
const XDP_PROGRAM = 'dpr_xdp'

/** An interface, as the journal names it. */
type JournalInterface = JournalEntries['fallbacks'][number]

const LEAVING_FAMILIES: readonly LeavingFamily[] = ['ip', 'ipv6']

/**
 * Largest number of programs in drivers that the journal names. Each start of a daemon may add one, whose number is higher than
 * those before.
 */
const DRIVERS_MAX = 16

/**
 * Adds the filters that a plan lacks, and the classifier ahead of them.
 * @param armGuard arms a guard for everything that the journal names
 * @returns the lines that remove stale filters, to be run when everything new is in place
 */
export async function addFilters(
  context: HostContext,
  plan: HostPlan,
  armGuard: () => Promise<void>,
): Promise<string[]> {
  const { classifier, device } = context
  const journal = await context.journal()
  await addAliasGuard(context, plan.interfaces)
  const changes = await steeringChanges(context.commands, plan, device)
  const { add, remove } = changes
  for (const program of journal.entries.drivers) classifier?.drivers.add(program)
  const qdiscs = await readQdiscs(context.commands)
  const withoutQdisc = plan.interfaces.filter(({ name }) => !qdiscs.has(name))
  const withoutEgressHook = plan.interfaces.map(({ name }) => name).filter((name) => qdiscs.get(name) === 'ingress')
  await journal.record((draft) => {
    for (const { name, ifindex } of plan.interfaces) {
      const identity = { interface: name, ifindex }
      draft.filters = [
        ...draft.filters.filter((entry) => entry.interface !== name),
        { ...identity, preferences: [...PREFERENCES] },
      ]
      draft.fallbacks = [...draft.fallbacks.filter((entry) => entry.interface !== name), identity]
      draft.qdiscs = draft.qdiscs.filter((entry) => entry.interface !== name || entry.ifindex === ifindex)
      if (withoutQdisc.some((own) => own.name === name)) {
        draft.qdiscs = [...draft.qdiscs.filter((entry) => entry.interface !== name), identity]
      }
    }
    const drivers = new Set([...draft.drivers, ...(classifier?.drivers ?? [])])
    draft.drivers = [...drivers].toSorted((a, b) => a - b).slice(-DRIVERS_MAX)
    draft.device = device
  })
  await armGuard()
  // A bypass that this process did not put there knows the flows of a dead daemon: nothing is steered behind it. Programs of the
  // bpf engine go on until those of this daemon take their place, if it has any.
  const stale = plan.interfaces.filter(({ name, ifindex }) => {
    const here = changes.classifiers.get(name)
    if (here === undefined || here === 'foreign' || classifier?.isOn(ifindex) === true) return false
    return here === 'bypass' || classifier?.name !== PROGRAMS_NAME
  })
  // Packets that leave from an inner address are steered, too, since only tunnels may carry them.
  const inner = plan.publishedAddresses.filter(isInnerAddress)
  const leaving = await leavingChanges(context.commands, plan.interfaces, withoutEgressHook, inner, device)
  await runBatch(context.commands, [
    ...withoutQdisc.map(({ name }) => `qdisc add dev ${name} clsact`),
    ...leaving,
    ...stale.flatMap(({ name }) => [deleteBypassLine(name), ...(changes.ipv6Programs.get(name) ?? [])]),
    ...add,
  ])
  for (const { name } of stale) await removeXdpProgram(context.commands, name, journal.entries.drivers)
  for (const own of plan.interfaces) {
    const here = changes.classifiers.get(own.name)
    const isThere = here !== undefined && classifier?.isOn(own.ifindex) === true
    if (here === 'foreign') classifier?.leaveOut(own, `preference ${BYPASS_PREFERENCE} holds another filter`)
    else if (!isThere) await classifier?.attach(own)
    // A program is not replaced by itself: that would be news to whoever hears of filters, this daemon included.
    const hasIpv6Program = isThere && changes.ipv6Programs.get(own.name)!.length > 0
    if (!hasIpv6Program && plan.publishedAddresses.some(isIpv6Text)) classifier?.attachIpv6(own)
    if (plan.hasUdpTunnels !== true || own.isInlet) removeUdpTunnels(own)
    // Without an egress hook, the reply programs' place is that of the ingress programs.
    if (withoutEgressHook.includes(own.name)) continue
    if (inner.length === 0 || own.isInlet || classifier?.name !== PROGRAMS_NAME) removeReplies(own)
    else classifier.attachReplies(own, inner.some(isIpv6Text))
  }
  if (withoutEgressHook.length === 0) await removeAliasGuard(context)
  return remove
}

/** Lines that have the interfaces steer packets which leave from inner addresses, where there are any, and no others. */
async function leavingChanges(
  commands: Commands,
  interfaces: HostPlan['interfaces'],
  withoutEgressHook: readonly string[],
  inner: readonly string[],
  device: string,
): Promise<string[]> {
  const lines: string[] = []
  for (const { name, isInlet } of interfaces) {
    if (isInlet) continue
    const sources = withoutEgressHook.includes(name) ? [] : inner
    const isWanted = { ip: sources.some((text) => !isIpv6Text(text)), ipv6: sources.some(isIpv6Text) }
    const listing = await commands.run('tc', ['filter', 'show', 'dev', name, 'egress'])
    for (const family of LEAVING_FAMILIES) {
      const there = leavingFilter(listing, device, family)
      if (there === 'foreign' || there === (isWanted[family] ? 'there' : 'none')) continue
      if (there !== 'none') lines.push(deleteLeavingLine(name, family))
      if (isWanted[family]) lines.push(leavingLine(name, device, family))
    }
  }
  return lines
}

/** Removes our filters from every interface that the journal names and the plan does not. */
export async function releaseFilters(
  context: HostContext,
  { interfaces }: Pick<HostPlan, 'interfaces'>,
): Promise<void> {
  const { classifier, device } = context
  const journal = await context.journal()
  const stale = journal.entries.filters.filter((entry) => !interfaces.some(isThe(entry)))
  if (stale.length === 0) return
  if (interfaces.length === 0) await removeAliasGuard(context)
  for (const entry of stale) {
    // Released versions take a preference of the journal for one of IPv4, so it has none of IPv6.
    const preferences = [...entry.preferences, ...IPV6_PREFERENCES]
    await removeFilters(context.commands, entry, preferences, [device, journal.entries.device])
    classifier?.forget(entry.ifindex)
  }
  await journal.record((draft) => {
    draft.filters = draft.filters.filter((entry) => interfaces.some(isThe(entry)))
  })
}

/** Returns those of the interfaces that have neither clsact nor the older ingress qdisc, which is enough for ingress filters. */
export async function interfacesWithoutQdisc<T extends { name: string }>(
  commands: Commands,
  interfaces: readonly T[],
): Promise<T[]> {
  const qdiscs = await readQdiscs(commands)
  return interfaces.filter(({ name }) => !qdiscs.has(name))
}

/** Reads the kind of qdisc that holds the filters, `clsact` or `ingress`, by interface name. */
async function readQdiscs(commands: Commands): Promise<Map<string, string>> {
  // The listing is read as text: what some versions of tc print as JSON is none, where an interface has an hfsc.
  const listing = await commands.run('tc', ['qdisc', 'show'])
  const found = listing.matchAll(/^qdisc (clsact|ingress) \S+ dev (\S+)/gmu)
  return new Map(Array.from(found, ([, kind, name]) => [name!, kind!]))
}

/** Lines that bring the filters of all interfaces to what is wanted: first `add`, later `remove`. */
export interface SteeringChanges {
  add: string[]
  remove: string[]
  /**
   * Kind of filter at the preference of the classifiers, by interface: one of ours, be it another daemon's, or something else.
   */
  classifiers: Map<string, 'bypass' | 'programs' | 'foreign'>
  /** Lines that remove the engine's program for IPv6, if there is one, by interface. */
  ipv6Programs: Map<string, readonly string[]>
}

/**
 * Works out what separates the filters in place from the wanted ones.
 * @throws DatapathError E_FILTER_TAKEN if one of our preferences holds somebody else's filter.
 */
export async function steeringChanges(
  commands: Commands,
  {
    interfaces,
    publishedAddresses,
    nodePorts,
    ownAddresses = [],
  }: Pick<HostPlan, 'interfaces' | 'publishedAddresses' | 'nodePorts' | 'ownAddresses'>,
  device: string,
): Promise<SteeringChanges> {
  const changes: SteeringChanges = { add: [], remove: [], classifiers: new Map(), ipv6Programs: new Map() }
  const tunnelAddresses = interfaces.map(({ address }) => address)
  const hasIpv6 = publishedAddresses.some(isIpv6Text)
  const ownIpv6 = ownAddresses.filter(isIpv6Text)
  const preferences = hasIpv6 ? [...PREFERENCES, ...IPV6_PREFERENCES] : PREFERENCES
  for (const own of interfaces) {
    const wanted = wantedFilters(own, tunnelAddresses, publishedAddresses, nodePorts, ownIpv6)
    const listing = await commands.run('tc', ['filter', 'show', 'dev', own.name, 'ingress'])
    const listed = parseFilters(listing).filter(({ preference }) => preferences.includes(preference))
    if (mentionsBypass(listing)) changes.classifiers.set(own.name, 'bypass')
    else if (mentionsPrograms(listing)) changes.classifiers.set(own.name, 'programs')
    else if (mentionsPreference(listing, BYPASS_PREFERENCE)) changes.classifiers.set(own.name, 'foreign')
    const foreign = listed.find((filter) => !isOurs(filter, [device]))
    if (foreign !== undefined) throw filterTaken(own.name, foreign)

    const live = listed.filter((filter) => filter.device !== '*')
    const kept = new Set<ListedFilter>()
    for (const steered of wanted) {
      const present = live.find((filter) => filter.steered !== undefined && sameSteered(filter.steered, steered))
      if (present === undefined) changes.add.push(addLine(own.name, steered, device))
      else kept.add(present)
    }
    for (const filter of listed) if (!kept.has(filter)) changes.remove.push(deleteLine(own.name, filter))
    const ipv6Program = deleteIpv6ProgramLines(own.name, listing)
    changes.ipv6Programs.set(own.name, ipv6Program)
    if (!hasIpv6) changes.remove.push(...removalLines(own.name, listing, IPV6_PREFERENCES, [device]), ...ipv6Program)
  }
  return changes
}

/** Runs tc lines in one process. */
export async function runBatch(commands: Commands, lines: readonly string[]): Promise<void> {
  if (lines.length > 0) await commands.run('tc', ['-batch', '-'], `${lines.join('\n')}\n`)
}

/**
 * Removes our filters from an interface, whole preferences at a time; where somebody else's filter sits at one of them,
 * one by one. A bypass goes first: its map may be nobody's any more. The programs of the bpf engine stay. An interface that is
 * gone, or another one under its name, has none.
 */
export async function removeFilters(
  commands: Commands,
  { interface: name, ifindex }: JournalInterface,
  preferences: readonly number[],
  devices: readonly string[],
): Promise<void> {
  await unlessGone(commands, { interface: name, ifindex }, async () => {
    const listing = await commands.run('tc', ['filter', 'show', 'dev', name, 'ingress'])
    const egress = await commands.run('tc', ['filter', 'show', 'dev', name, 'egress'])
    const leaving = LEAVING_FAMILIES.filter((family) => leavingFilter(egress, '', family) === 'stale')
    const lines = [
      ...removalLines(name, listing, preferences, devices),
      ...leaving.map((family) => deleteLeavingLine(name, family)),
    ]
    await runBatch(commands, mentionsBypass(listing) ? [deleteBypassLine(name), ...lines] : lines)
  })
}

function removalLines(
  name: string,
  listing: string,
  preferences: readonly number[],
  devices: readonly string[],
): string[] {
  const listed = parseFilters(listing)
  return preferences.flatMap((preference) => {
    if (!mentionsPreference(listing, preference)) return []
    const here = listed.filter((filter) => filter.preference === preference)
    const ours = here.filter((filter) => isOurs(filter, devices))
    if (ours.length === here.length) return [deletePreferenceLine(name, preference)]
    return ours.map((filter) => deleteLine(name, filter))
  })
}

/** Removes what an earlier daemon, or this one, left at work on an interface: fallback decapsulator, engine's programs. */
export async function removeFallback(
  commands: Commands,
  identity: JournalInterface,
  drivers: readonly number[],
): Promise<void> {
  const { interface: name } = identity
  await unlessGone(commands, identity, async () => {
    const listing = await commands.run('tc', ['filter', 'show', 'dev', name, 'ingress'])
    const lines = [
      ...(mentionsPrograms(listing) ? [deleteBypassLine(name)] : []),
      ...deleteIpv6ProgramLines(name, listing),
      ...(mentionsFallback(listing) ? [deleteFallbackLine(name)] : []),
    ]
    await runBatch(commands, lines)
    removeReplies(identity)
    removeUdpTunnels(identity)
    await removeXdpProgram(commands, name, drivers)
  })
}

/**
 * Takes the bpf engine's program out of the driver; one of somebody else stays. Its name is shown with CAP_SYS_ADMIN only.
 * @param ours numbers of our programs
 */
export async function removeXdpProgram(commands: Commands, name: string, ours: readonly number[]): Promise<void> {
  const links = JSON.parse(await commands.run('ip', ['-j', '-d', 'link', 'show', 'dev', name])) as LinkWithXdp[]
  const program = links[0]?.xdp?.prog
  if (program === undefined || (program.name !== XDP_PROGRAM && !ours.includes(program.id))) return
  await commands.run('ip', ['link', 'set', 'dev', name, 'xdpdrv', 'off'])
}

/** XDP program of an interface, as `ip -j -d link` shows it. */
interface LinkWithXdp {
  xdp?: { prog?: { id: number; name?: string } }
}

/** Removes a clsact that we made, unless somebody keeps filters in it by now. */
export async function removeQdisc(commands: Commands, identity: JournalInterface): Promise<void> {
  const { interface: name } = identity
  await unlessGone(commands, identity, async () => {
    if ((await readQdiscs(commands)).get(name) !== 'clsact') return
    for (const direction of ['ingress', 'egress']) {
      if ((await commands.run('tc', ['filter', 'show', 'dev', name, direction])).trim() !== '') return
    }
    await commands.run('tc', ['qdisc', 'del', 'dev', name, 'clsact'])
  })
}

/** Runs an act on an interface, and forgives its failure if the interface is gone; one that was gone before needs no act. */
async function unlessGone(
  commands: Commands,
  { interface: name, ifindex }: JournalInterface,
  act: () => Promise<void>,
): Promise<void> {
  const isThere = async () => (await readInterfaces(commands)).get(name)?.ifindex === ifindex
  if (!(await isThere())) return
  try {
    await act()
  } catch (error) {
    if (await isThere()) throw error
  }
}

function filterTaken(name: string, { preference, kind, device }: ListedFilter): DatapathError {
  const target = device === undefined ? '' : ` that redirects to ${device}`
  const preferences = IPV6_PREFERENCES.includes(preference) ? IPV6_PREFERENCES : PREFERENCES
  return new DatapathError(
    'E_FILTER_TAKEN',
    `${name} has a ${kind} filter at preference ${preference}${target}, which is not ours`,
    `Preferences ${preferences.join(', ')} at ingress belong to this daemon. Move the other filter, or stop the ` +
      `other daemon: tc filter show dev ${name} ingress`,
  )
}
