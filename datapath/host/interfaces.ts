/**
 * Changes to the host's interfaces, each in the journal before it happens, and out of it after it was undone: sysctls,
 * published addresses, and what stands on an interface for as long as we use it (clsact, the fallback).
 *
 * Published addresses live on `lo` of every host (so that each host's stack accepts them) and on no other interface (so that the
 * kernel itself answers ARP for none of them while arp_ignore is 1). For a moment of a restart they may be on others as well: see
 * `ArpStandIn`.
 *
 * Anycast addresses are on `lo` only while they are announced, and else on a device of their own: see anycast-device.ts.
 *
 * IPv6 addresses are deprecated there (RFC 4862, 5.5.4): what clients send is accepted and answered as ever, but the host begins
 * no connection from one while it has an address of its own.
 */
import { removeDeliveryFilters } from '../delivery/filters.ts'
import { DatapathError } from '../errors.ts'
import { deleteDevices, readDevice, readInterfaces, type AddressedInterface } from '../linux/ip.ts'
import { interfaceGone, isThe, type HostContext } from './host-context.ts'
import type { HostPlan } from './plan.ts'
import { removeFallback, removeQdisc } from './steering.ts'
import {
  neededChanges,
  checkIpv6,
  isOfIpv6,
  ipv6Settings,
  neededSettings,
  readSysctl,
  REDIRECTS,
  restore,
  writeSysctl,
} from '../linux/sysctl.ts'
import type { Commands } from '../linux/command.ts'
import { isIpv6Text } from '../packet/ip-text.ts'

/** Device of anycast addresses, named by the journal as long as it may exist. */
export const ANYCAST_DEVICE = 'dpranycast0'
/** Options of ip(8) for an IPv6 address. They spare a route to the address alone, which would say no more than its local one. */
const DEPRECATED = 'preferred_lft 0 noprefixroute'

/** Addresses that a plan wants on `lo`: no anycast address that is not announced, for routing daemons must not find it there. */
export function loopbackAddresses({ publishedAddresses, anycast = [], routes }: AddressPlan): string[] {
  const isThere = (address: string) => !anycast.includes(address) || routes?.addresses.includes(address) === true
  return [...new Set(publishedAddresses)].filter(isThere)
}

export type AddressPlan = Pick<HostPlan, 'publishedAddresses' | 'anycast' | 'routes'>

/**
 * Sets sysctls before addresses are put on `lo`, for which the kernel must not answer ARP.
 * @returns published addresses that are in the journal, and still to be put on `lo`
 * @throws DatapathError E_INTERFACE_GONE, E_NO_IPV6
 */
export async function prepareInterfaces(
  context: HostContext,
  plan: HostPlan,
  present: ReadonlyMap<string, AddressedInterface>,
): Promise<string[]> {
  const journal = await context.journal()
  if (plan.publishedAddresses.some(isIpv6Text)) await checkIpv6()
  const sysctls = [
    ...(await neededChanges(plan.interfaces)),
    ...(await neededSettings(wantedIpv6Settings(plan, present))),
  ]
  const onLoopback = new Set(present.get('lo')?.addresses)
  const addresses = loopbackAddresses(plan).filter((address) => !onLoopback.has(address))
  if (sysctls.length > 0 || addresses.length > 0) {
    await journal.record((draft) => {
      const changed = new Set(sysctls.map(({ key }) => key))
      draft.sysctls = [...draft.sysctls.filter(({ key }) => !changed.has(key)), ...sysctls]
      draft.addresses = [...new Set([...draft.addresses, ...addresses])]
    })
  }
  for (const { key, ours } of sysctls) {
    if (!(await writeSysctl(key, ours))) throw interfaceGone(key)
  }
  return addresses
}

/** Settings of IPv6 that a plan wants: none, if it publishes no address of IPv6. */
function wantedIpv6Settings(
  { interfaces, publishedAddresses }: Pick<HostPlan, 'interfaces' | 'publishedAddresses'>,
  present: ReadonlyMap<string, AddressedInterface>,
): ReturnType<typeof ipv6Settings> {
  if (!publishedAddresses.some(isIpv6Text)) return []
  const sources = [...present.values()].flatMap(({ ipv6Sources }) => ipv6Sources)
  return sources.every((address) => publishedAddresses.includes(address)) ? ipv6Settings(interfaces) : []
}

export async function releaseAddresses(context: HostContext, plan: AddressPlan): Promise<void> {
  const journal = await context.journal()
  // Anycast addresses that an earlier daemon has announced run out by themselves.
  const kept = [...loopbackAddresses(plan), ...journal.entries.routes]
  const stale = journal.entries.addresses.filter((address) => !kept.includes(address))
  if (stale.length === 0) return
  const present = new Set((await readInterfaces(context.commands)).get('lo')?.addresses)
  await removeLoopbackAddresses(
    context.commands,
    stale.filter((address) => present.has(address)),
  )
  await journal.record((draft) => {
    draft.addresses = draft.addresses.filter((address) => !stale.includes(address))
  })
}

/**
 * Restores interfaces that the plan does not name: sysctls, then clsact; those of `all` only when it names neither interfaces nor
 * addresses, or an interface that comes back would answer ARP for them.
 */
export async function releaseInterfaces(
  context: HostContext,
  { interfaces, publishedAddresses }: Pick<HostPlan, 'interfaces' | 'publishedAddresses'>,
): Promise<void> {
  const journal = await context.journal()
  const kept = (entry: { interface: string; ifindex: number }) => interfaces.some(isThe(entry))
  const keptSysctl = (owner: { name: string; ifindex: number } | undefined) =>
    owner === undefined
      ? interfaces.length + publishedAddresses.length > 0
      : kept({ interface: owner.name, ifindex: owner.ifindex })
  const { sysctls, qdiscs, fallbacks, reflection } = journal.entries
  const stale = sysctls.filter((change) => !isOfIpv6(change) && !keptSysctl(change.owner))
  if (reflection === undefined && stale.length === 0 && [...qdiscs, ...fallbacks].every(kept)) return

  const present = await readInterfaces(context.commands)
  for (const change of stale) {
    const { owner } = change
    if (owner === undefined || present.get(owner.name)?.ifindex === owner.ifindex) await restore(change)
  }
  for (const entry of fallbacks.filter((one) => !kept(one))) {
    await removeFallback(context.commands, entry, journal.entries.drivers)
    removeDeliveryFilters(entry)
  }
  for (const entry of qdiscs) if (!kept(entry)) await removeQdisc(context.commands, entry)
  if (reflection !== undefined) await restore(reflection)
  await journal.record((draft) => {
    delete draft.reflection
    draft.sysctls = sysctls.filter((change) => !stale.includes(change))
    draft.qdiscs = draft.qdiscs.filter(kept)
    draft.fallbacks = draft.fallbacks.filter(kept)
  })
}

/**
 * Restores settings of IPv6 that are not wanted any more, since the plan does not name the interface or the host has an address
 * of its own.
 */
export async function releaseIpv6Settings(
  context: HostContext,
  plan: Pick<HostPlan, 'interfaces' | 'publishedAddresses'>,
  present: ReadonlyMap<string, AddressedInterface>,
): Promise<void> {
  const journal = await context.journal()
  const { sysctls } = journal.entries
  const wanted = wantedIpv6Settings(plan, present)
  const stale = sysctls.filter((change) => isOfIpv6(change) && !wanted.some(({ key }) => key === change.key))
  if (stale.length === 0) return
  for (const change of stale) {
    const { owner } = change
    if (owner === undefined || present.get(owner.name)?.ifindex === owner.ifindex) await restore(change)
  }
  await journal.record((draft) => {
    draft.sysctls = sysctls.filter((change) => !stale.includes(change))
  })
}

/** Alias of interfaces that outlive the daemon which made them: the next one knows them by it, whatever its journal says. */
export const OUR_ALIAS = 'dpr'

/**
 * Makes the named interfaces ours, whether or not they are there yet, and deletes those that are ours no more.
 * @throws DatapathError E_WIREGUARD if an interface of a new name is there already: then it is somebody else's
 */
export async function keepDevices(context: HostContext, names: readonly string[]): Promise<void> {
  const journal = await context.journal()
  const apart = journal.entries.devices.filter((name) => name === ANYCAST_DEVICE)
  const devices = journal.entries.devices.filter((name) => name !== ANYCAST_DEVICE)
  const stale = devices.filter((name) => !names.includes(name))
  const added = names.filter((name) => !devices.includes(name))
  for (const name of added) {
    const device = await readDevice(context.commands, name)
    if (device === undefined || device.alias === OUR_ALIAS) continue
    const remedy = `Choose another wireguard.device, or remove it if nobody needs it: ip link delete ${name}`
    throw new DatapathError('E_WIREGUARD', `the interface ${name} is there already, and dpr did not make it`, remedy)
  }
  if (added.length > 0) {
    const before = await readSysctl(REDIRECTS)
    await journal.record((draft) => {
      draft.devices = [...apart, ...devices, ...added]
      if (before === 1) draft.redirects ??= { key: REDIRECTS, before, ours: 0 }
    })
  }
  if (stale.length === 0) return
  await deleteDevices(context.commands, stale)
  const { redirects } = journal.entries
  if (names.length === 0 && redirects !== undefined) await restore(redirects)
  await journal.record((draft) => {
    draft.devices = [...apart, ...names]
    if (names.length === 0) delete draft.redirects
  })
}

/** Puts addresses on `lo`, as /32 or /128; one that is there already stays as it is. */
export async function addLoopbackAddresses(commands: Commands, addresses: readonly string[]): Promise<void> {
  await loopbackBatch(commands, 'replace', addresses)
}

/** Adds the prefix length that covers this address alone. */
function alone(address: string): string {
  return isIpv6Text(address) ? `${address}/128` : `${address}/32`
}

/** Takes addresses off `lo`. They must be there. */
async function removeLoopbackAddresses(commands: Commands, addresses: readonly string[]): Promise<void> {
  await loopbackBatch(commands, 'delete', addresses)
}

async function loopbackBatch(commands: Commands, verb: 'replace' | 'delete', addresses: readonly string[]) {
  if (addresses.length === 0) return
  const lines = addresses.map((address) => addressLine(verb, address, 'lo'))
  await commands.run('ip', ['-batch', '-'], `${lines.join('\n')}\n`)
}

/**
 * Line for `ip -batch` that puts an address on a device, or takes it off.
 * @param seconds time after which the kernel removes the address; undefined: it stays
 */
export function addressLine(verb: 'replace' | 'delete', address: string, device: string, seconds?: number): string {
  const life = seconds === undefined ? '' : ` valid_lft ${seconds}`
  const settings = isIpv6Text(address) ? ` ${DEPRECATED}` : seconds === undefined ? '' : ` preferred_lft ${seconds}`
  return `address ${verb} ${alone(address)} dev ${device}${verb === 'replace' ? life + settings : ''}`
}

interface AddressJson {
  ifname?: string
  addr_info?: { family?: string; local?: string; prefixlen?: number; dynamic?: boolean }[]
}

/**
 * Has the kernel answer ARP and neighbour discovery while a daemon restarts. It answers for no published address, since they are
 * on `lo` and `arp_ignore` is 1; the engine's worker does, and is not there. A router or client that asks in that time would lose
 * the host.
 *
 * For an address on the interface itself the kernel answers. So the addresses that are announced here are put there, too, with a
 * lifetime (IFA_CACHEINFO): the kernel takes them off when other members no longer wait for this host, whatever becomes of us.
 *
 * After a crash the guard puts them there, for a few seconds, where programs in the kernel go on with the flows: there is no
 * hurry, and a member that would take an address over finds that it is answered for. With luck the next daemon is there before
 * that ends. Should another host announce the address all the same, the kernel is silent (giving-way.ts).
 */
export interface ArpStandIn {
  /** Lets the kernel answer for addresses on these interfaces, for so many whole seconds. @throws DatapathError E_HOST_COMMAND */
  begin(interfaces: readonly string[], addresses: readonly string[], seconds: number): Promise<void>
  /** Ends the kernel's answers for addresses, whichever daemon has begun them. @throws DatapathError E_HOST_COMMAND */
  end(addresses: readonly string[]): Promise<void>
}

export function createArpStandIn(commands: Commands): ArpStandIn {
  async function batch(lines: readonly string[]): Promise<void> {
    if (lines.length > 0) await commands.run('ip', ['-batch', '-'], `${lines.join('\n')}\n`)
  }
  return {
    async begin(interfaces, addresses, seconds) {
      if (seconds >= 1) await batch(standInLines(interfaces, addresses, seconds))
    },

    async end(addresses) {
      const listed = JSON.parse(await commands.run('ip', ['-j', 'address', 'show'])) as AddressJson[]
      const lines = listed.flatMap(({ ifname = '', addr_info: there = [] }) =>
        there.flatMap(({ local = '', prefixlen: length, dynamic }) =>
          // An address without a lifetime is somebody else's.
          addresses.includes(local) && length === (isIpv6Text(local) ? 128 : 32) && dynamic === true
            ? [`address delete ${alone(local)} dev ${ifname}`]
            : [],
        ),
      )
      await batch(lines)
    },
  }
}

/** Lines for `ip -batch` that let the kernel answer for addresses on interfaces. */
export function standInLines(interfaces: readonly string[], addresses: readonly string[], seconds: number): string[] {
  return interfaces.flatMap((name) =>
    addresses.map((address) => {
      const settings = isIpv6Text(address) ? `${DEPRECATED} nodad` : `preferred_lft ${seconds}`
      return `address replace ${alone(address)} dev ${name} valid_lft ${seconds} ${settings}`
    }),
  )
}
