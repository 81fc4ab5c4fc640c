/**
 * Installs and removes the tc steering filters and the eBPF classifier that runs before them. Each step compares the
 * kernel's filter list with the desired state and applies only the difference, so it is idempotent and can resume after
 * a crash. The filters are recorded in the journal, and the guard process is armed, before the first filter is
 * installed.
 */
import { setImmediate as nextTurn } from 'node:timers/promises'
import { HostError } from '../../system/errors.ts'
import { listLinks, readInterfaces } from '../../system/linux/ip.ts'
import { runBatch, type Commands } from '../../system/linux/command.ts'
import type { HostPlan } from './plan.ts'
import {
  addLine,
  addTableLines,
  BYPASS_PREFERENCE,
  deleteBypassLine,
  deleteFallbackLine,
  deleteIpv6ProgramLines,
  deleteEgressFilterLine,
  deleteLine,
  deletePreferenceLine,
  IPV6_PREFERENCES,
  isOurs,
  isSkip,
  egressFilterState,
  type EgressFamily,
  addEgressFilterLine,
  mentionsBypass,
  mentionsFallback,
  mentionsPreference,
  mentionsPrograms,
  parseFilters,
  PREFERENCES,
  steeredKey,
  wantedFilters,
  type ListedFilter,
  type Steered,
  PROGRAMS_NAME,
} from '../linux/tc.ts'
import { removeArpResponder, removeEgress } from '../kernel/loader/classifier.ts'
import { removeFloatingFilter } from '../kernel/floating-filter.ts'
import { removeUdpTunnels } from '../kernel/udp-tunnels.ts'
import { isAliasAddress } from '../../system/ip/alias-address.ts'
import { isIpv6Text } from '../../system/ip/ip-text.ts'
import { addAliasGuard, removeAliasGuard } from './alias-guard.ts'
import type { JournalEntries } from './journal.ts'
import { matchesInterface, type HostContext } from './host-context.ts'

/** Name of the eBPF datapath's XDP program. */
const XDP_PROGRAM = 'dpr_xdp'

/** An interface as recorded in the journal. */
type JournalInterface = JournalEntries['fallbacks'][number]

const EGRESS_FAMILIES: readonly EgressFamily[] = ['ip', 'ipv6']

/**
 * Maximum number of XDP program IDs in the journal. Each daemon start may add one. The highest IDs are the newest and
 * are kept.
 */
const DRIVERS_MAX = 16

/**
 * Installs the plan's missing steering filters and the eBPF classifier.
 * @param armGuard arms the guard process for everything in the journal
 * @returns tc commands that remove stale filters; run them after all new filters are installed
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
  const { add } = changes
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
  // Remove a dead daemon's bypass classifier (kernel/bypass.ts), because it would send the packets of stale flows past
  // the steering filters. A dead daemon's eBPF datapath programs are removed only if this daemon has none to replace
  // them with.
  const stale = plan.interfaces.filter(({ name, ifindex }) => {
    const here = changes.classifiers.get(name)
    if (here === undefined || here === 'foreign' || classifier?.isOn(ifindex) === true) return false
    return here === 'bypass' || classifier?.name !== PROGRAMS_NAME
  })
  // Outgoing packets from an alias address are steered to the datapath, because they must leave only through a tunnel.
  const aliases = plan.vips.filter(isAliasAddress)
  const leaving = await egressChanges(context.commands, plan.interfaces, withoutEgressHook, aliases, device)
  await runBatch(context.commands, 'tc', [
    ...withoutQdisc.map(({ name }) => `qdisc add dev ${name} clsact`),
    ...leaving,
    ...stale.flatMap(({ name }) => [deleteBypassLine(name), ...(changes.ipv6Programs.get(name) ?? [])]),
    ...add,
  ])
  const rest = changes.isPartial ? await steeringChanges(context.commands, plan, device) : undefined
  if (rest !== undefined) await runBatch(context.commands, 'tc', rest.add)
  for (const { name, ifindex } of stale) {
    removeArpResponder(ifindex)
    await removeXdpProgram(context.commands, name, journal.entries.drivers)
  }
  for (const own of plan.interfaces) {
    const here = changes.classifiers.get(own.name)
    const isThere = here !== undefined && classifier?.isOn(own.ifindex) === true
    if (here === 'foreign') classifier?.leaveOut(own, `tc priority ${BYPASS_PREFERENCE} is in use by another filter`)
    else if (!isThere || !classifier.isComplete(own.ifindex)) await classifier?.attach(own)
    // Do not replace a program with itself. That would send a netlink event to all tc watchers, including this daemon.
    const hasIpv6Program = isThere && changes.ipv6Programs.get(own.name)!.length > 0
    if (!hasIpv6Program && plan.vips.some(isIpv6Text)) classifier?.attachIpv6(own)
    if (plan.hasUdpTunnels !== true || own.isWgIngress) removeUdpTunnels(own)
    if (plan.hasFloatingIps !== true) removeFloatingFilter(own)
    // Without an egress hook, attaching the egress programs would overwrite the ingress programs.
    if (withoutEgressHook.includes(own.name)) continue
    if (own.isWgIngress || classifier?.name !== PROGRAMS_NAME) removeEgress(own)
    else classifier.attachEgress(own)
  }
  if (withoutEgressHook.length === 0) await removeAliasGuard(context)
  return (rest ?? changes).remove
}

/** Returns the tc commands that add or remove the egress filters for packets from alias addresses. */
async function egressChanges(
  commands: Commands,
  interfaces: HostPlan['interfaces'],
  withoutEgressHook: readonly string[],
  aliases: readonly string[],
  device: string,
): Promise<string[]> {
  const lines: string[] = []
  for (const { name, isWgIngress } of interfaces) {
    if (isWgIngress) continue
    const sources = withoutEgressHook.includes(name) ? [] : aliases
    const isWanted = { ip: sources.some((text) => !isIpv6Text(text)), ipv6: sources.some(isIpv6Text) }
    const listing = await commands.run('tc', ['filter', 'show', 'dev', name, 'egress'])
    for (const family of EGRESS_FAMILIES) {
      const there = egressFilterState(listing, device, family)
      if (there === 'foreign' || there === (isWanted[family] ? 'there' : 'none')) continue
      if (there !== 'none') lines.push(deleteEgressFilterLine(name, family))
      if (isWanted[family]) lines.push(addEgressFilterLine(name, device, family))
    }
  }
  return lines
}

/** Removes DPR's filters from every interface that is in the journal but not in the plan. */
export async function releaseFilters(
  context: HostContext,
  { interfaces }: Pick<HostPlan, 'interfaces'>,
): Promise<void> {
  const { classifier, device } = context
  const journal = await context.journal()
  const stale = journal.entries.filters.filter((entry) => !interfaces.some(matchesInterface(entry)))
  if (stale.length === 0) return
  if (interfaces.length === 0) await removeAliasGuard(context)
  for (const entry of stale) {
    // The journal lists only the IPv4 priorities.
    const preferences = [...entry.preferences, ...IPV6_PREFERENCES]
    await removeFilters(context.commands, entry, preferences, [device, journal.entries.device])
    classifier?.forget(entry.ifindex)
  }
  await journal.record((draft) => {
    draft.filters = draft.filters.filter((entry) => interfaces.some(matchesInterface(entry)))
  })
}

/**
 * Returns the interfaces that need a qdisc for ingress filters: they have neither `clsact` nor the older `ingress`
 * qdisc.
 */
export async function interfacesWithoutQdisc<T extends { name: string }>(
  commands: Commands,
  interfaces: readonly T[],
): Promise<T[]> {
  const qdiscs = await readQdiscs(commands)
  return interfaces.filter(({ name }) => !qdiscs.has(name))
}

/** Reads the type of filter qdisc (`clsact` or `ingress`) of each interface. */
export async function readQdiscs(commands: Commands): Promise<Map<string, string>> {
  // Parse the text output: some tc versions print invalid JSON if an interface has an hfsc qdisc.
  const listing = await commands.run('tc', ['qdisc', 'show'])
  const found = listing.matchAll(/^qdisc (clsact|ingress) \S+ dev (\S+)/gmu)
  return new Map(Array.from(found, ([, kind, name]) => [name!, kind!]))
}

/** tc commands that bring the filters of all interfaces to the desired state. Run `add` first and `remove` later. */
export interface SteeringChanges {
  add: string[]
  remove: string[]
  /**
   * True if a port hash table was left out because its priority does not exist yet. A hash table can outlive its
   * priority, and tc lists it only once the priority exists again. Run `add`, and compute the changes again.
   */
  isPartial: boolean
  /**
   * Type of filter at the classifier's tc priority, by interface. `bypass` and `programs` may belong to a previous
   * daemon.
   */
  classifiers: Map<string, 'bypass' | 'programs' | 'foreign'>
  /** tc commands that remove the eBPF datapath's IPv6 filter if it is attached, by interface. */
  ipv6Programs: Map<string, readonly string[]>
}

/**
 * Computes the difference between the installed filters and the desired filters.
 * @throws HostError E_FILTER_TAKEN if another program's filter uses one of DPR's priorities.
 */
export async function steeringChanges(
  commands: Commands,
  {
    interfaces,
    vips,
    nodePorts,
    ownAddresses = [],
  }: Pick<HostPlan, 'interfaces' | 'vips' | 'nodePorts' | 'ownAddresses'>,
  device: string,
): Promise<SteeringChanges> {
  const changes: SteeringChanges = {
    add: [],
    remove: [],
    isPartial: false,
    classifiers: new Map(),
    ipv6Programs: new Map(),
  }
  const tunnelAddresses = interfaces.map(({ address }) => address)
  const hasIpv6 = vips.some(isIpv6Text)
  const ownIpv6 = ownAddresses.filter(isIpv6Text)
  const preferences = hasIpv6 ? [...PREFERENCES, ...IPV6_PREFERENCES] : PREFERENCES
  for (const own of interfaces) {
    const wanted = wantedFilters(own, tunnelAddresses, vips, nodePorts, ownIpv6)
    const listing = await commands.run('tc', ['filter', 'show', 'dev', own.name, 'ingress'])
    const listed = (await parseInPieces(listing)).filter(({ preference }) => preferences.includes(preference))
    if (mentionsBypass(listing)) changes.classifiers.set(own.name, 'bypass')
    else if (mentionsPrograms(listing)) changes.classifiers.set(own.name, 'programs')
    else if (mentionsPreference(listing, BYPASS_PREFERENCE)) changes.classifiers.set(own.name, 'foreign')
    const foreign = listed.find((filter) => !isOurs(filter, [device]))
    if (foreign !== undefined) throw filterTaken(own.name, foreign)

    diffFilters(changes, { name: own.name, listing, listed }, wanted, device)
    const ipv6Program = deleteIpv6ProgramLines(own.name, listing)
    changes.ipv6Programs.set(own.name, ipv6Program)
    if (!hasIpv6) changes.remove.push(...removalLines(own.name, listing, IPV6_PREFERENCES, [device]), ...ipv6Program)
  }
  return changes
}

/** About 500 filters, which take 10 ms to parse. */
const PIECE_CHARACTERS = 200_000

/** Node-IP mode has up to one filter for each service port, so other work gets a turn between the pieces. */
async function parseInPieces(listing: string): Promise<ListedFilter[]> {
  const filters: ListedFilter[] = []
  for (let start = 0; start < listing.length;) {
    const end = listing.indexOf('\nfilter ', start + PIECE_CHARACTERS) + 1 || listing.length
    filters.push(...parseFilters(listing.slice(start, end)))
    if (listing.length > PIECE_CHARACTERS) await nextTurn()
    start = end
  }
  return filters
}

/** Adds the commands that turn the listed filters of one interface into the wanted ones. */
function diffFilters(
  changes: SteeringChanges,
  { name, listing, listed }: { name: string; listing: string; listed: readonly ListedFilter[] },
  wanted: readonly Steered[],
  device: string,
): void {
  const live = listed.filter((filter) => filter.device !== '*' && filter.steered !== undefined)
  const present = new Map(live.toReversed().map((filter) => [steeredKey(filter.steered!), filter]))
  const stale = new Set(listed)
  // Filters that redirect to a deleted device would drop packets as soon as their hash table is linked again.
  for (const filter of listed) {
    if (filter.device !== '*' || filter.steered?.bucket === undefined) continue
    changes.add.push(deleteLine(name, filter))
    stale.delete(filter)
  }
  const hashed = new Set(wanted.filter(({ isLink }) => isLink).map(({ preference }) => preference))
  const postponed = [...hashed].filter((preference) => !mentionsPreference(listing, preference))
  changes.isPartial ||= postponed.length > 0
  for (const preference of hashed) {
    if (!postponed.includes(preference)) changes.add.push(...addTableLines(name, preference, listing))
  }
  const orders = new Set(listed.map(({ handle }) => parseInt(handle.split(':')[2]!, 16)))
  for (const steered of wanted) {
    const found = present.get(steeredKey(steered))
    if (found !== undefined) stale.delete(found)
    else if (isSkip(steered)) changes.add.push(addLine(name, steered, device, takeLowest(orders)))
    else if (!postponed.includes(steered.preference) || (steered.bucket === undefined && !steered.isLink)) {
      changes.add.push(addLine(name, steered, device))
    }
  }
  for (const filter of stale) changes.remove.push(deleteLine(name, filter))
}

function takeLowest(used: Set<number>): number {
  let free = 1
  while (used.has(free)) free++
  used.add(free)
  return free
}

/**
 * Removes DPR's filters from an interface. Each tc priority is deleted as a whole, unless it also has another program's
 * filter, in which case DPR's filters are deleted one by one. The bypass classifier is removed first, because its flow
 * map goes stale without a daemon. The eBPF datapath's programs stay attached. Does nothing if the interface was
 * deleted or re-created.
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
    const leaving = EGRESS_FAMILIES.filter((family) => egressFilterState(egress, '', family) === 'stale')
    const lines = [
      ...removalLines(name, listing, preferences, devices),
      ...leaving.map((family) => deleteEgressFilterLine(name, family)),
    ]
    await runBatch(commands, 'tc', mentionsBypass(listing) ? [deleteBypassLine(name), ...lines] : lines)
  })
}

function removalLines(
  name: string,
  listing: string,
  preferences: readonly number[],
  devices: readonly string[],
): string[] {
  if (!preferences.some((preference) => mentionsPreference(listing, preference))) return []
  const listed = parseFilters(listing)
  return preferences.flatMap((preference) => {
    if (!mentionsPreference(listing, preference)) return []
    const here = listed.filter((filter) => filter.preference === preference)
    const ours = here.filter((filter) => isOurs(filter, devices))
    if (ours.length === here.length) return [deletePreferenceLine(name, preference)]
    return ours.map((filter) => deleteLine(name, filter))
  })
}

/**
 * Removes the fallback decapsulator and the eBPF datapath's programs from an interface, whichever daemon attached them.
 */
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
    await runBatch(commands, 'tc', lines)
    removeArpResponder(identity.ifindex)
    removeEgress(identity)
    removeUdpTunnels(identity)
    removeFloatingFilter(identity)
    await removeXdpProgram(commands, name, drivers)
  })
}

/**
 * Detaches DPR's XDP program from an interface and leaves other XDP programs alone. The program is recognized by name
 * or by ID, because the name is visible only with CAP_SYS_ADMIN.
 * @param ours IDs of DPR's programs
 */
export async function removeXdpProgram(commands: Commands, name: string, ours: readonly number[]): Promise<void> {
  const links = await listLinks(commands, 'dev', name)
  const program = links[0]?.xdp?.prog
  if (program === undefined || (program.name !== XDP_PROGRAM && !ours.includes(program.id))) return
  await commands.run('ip', ['link', 'set', 'dev', name, 'xdpdrv', 'off'])
}

/** Removes a clsact qdisc that DPR created, unless another program has added filters to it. */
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

/** Runs `act` if the interface exists. Errors are ignored if the interface disappears in the meantime. */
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

function filterTaken(name: string, { preference, kind, device }: ListedFilter): HostError {
  const target = device === undefined ? '' : ` (redirecting to ${device})`
  const preferences = IPV6_PREFERENCES.includes(preference) ? IPV6_PREFERENCES : PREFERENCES
  return new HostError(
    'E_FILTER_TAKEN',
    `${name} has a ${kind} filter at tc priority ${preference}${target} that does not belong to this daemon`,
    `Ingress priorities ${preferences.join(', ')} are reserved for this daemon. Move the other filter, or stop the ` +
      `other daemon. To list the filters: tc filter show dev ${name} ingress`,
  )
}
