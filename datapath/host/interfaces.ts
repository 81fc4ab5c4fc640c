/**
 * Changes to the host's interfaces: sysctls, VIPs, clsact qdiscs and the fallback decapsulator. Each change is recorded
 * in the journal before it is made, and removed from the journal after it is undone.
 *
 * Every host has all VIPs on `lo`, so that its network stack accepts them. They are on no other interface, so with
 * arp_ignore=1 the kernel does not answer ARP for them. During a restart they may briefly be on other interfaces too;
 * see `KernelArpFallback`.
 *
 * Anycast VIPs are on `lo` only while they are announced. Otherwise they are on a separate device; see
 * anycast-device.ts.
 *
 * IPv4 VIPs have host scope, and IPv6 VIPs are marked deprecated (RFC 4862, 5.5.4). The host still accepts connections
 * to them, but does not choose them as the source of outgoing connections. With global scope, a VIP on `lo` would be
 * the kernel's first choice on every interface without an address, such as a Calico pod's.
 */
import { removeDeliveryFilters } from '../delivery/filters.ts'
import { HostError } from '../../system/errors.ts'
import {
  listAddresses,
  deleteDevices,
  readDevice,
  readInterfaces,
  type AddressedInterface,
} from '../../system/linux/ip.ts'
import { stopScope } from '../../system/linux/systemd-scope.ts'
import { interfaceGone, matchesInterface, type HostContext } from './host-context.ts'
import type { HostPlan } from './plan.ts'
import { removeFallback, removeQdisc } from './steering.ts'
import {
  neededChanges,
  checkIpv6,
  isIpv6Sysctl,
  isSysctlKey,
  ipv6Settings,
  neededSettings,
  readSysctl,
  REDIRECTS,
  restore,
  writeSysctl,
} from '../../system/linux/sysctl.ts'
import { runBatch, type Commands } from '../../system/linux/command.ts'
import { isIpv6Text } from '../../system/ip/ip-text.ts'

/** Device that holds the anycast VIPs. It is listed in the journal as long as it may exist. */
export const ANYCAST_DEVICE = 'dpranycast0'
/** ip(8) options for an IPv6 VIP. `noprefixroute` avoids a /128 route that would only duplicate the local route. */
const DEPRECATED = 'preferred_lft 0 noprefixroute'

/**
 * VIPs that belong on `lo`. Anycast VIPs that are not announced are excluded, so that routing daemons do not advertise
 * them.
 */
export function loopbackAddresses({ vips, anycast = [], routes }: AddressPlan): string[] {
  const isThere = (address: string) => !anycast.includes(address) || routes?.addresses.includes(address) === true
  return [...new Set(vips)].filter(isThere)
}

export type AddressPlan = Pick<HostPlan, 'vips' | 'anycast' | 'routes'>

/**
 * Sets the sysctls that stop the kernel from answering ARP for the VIPs. Call it before adding VIPs to `lo`.
 * @returns VIPs that are now in the journal but still have to be added to `lo`
 * @throws HostError E_INTERFACE_GONE, E_NO_IPV6
 */
export async function prepareInterfaces(
  context: HostContext,
  plan: HostPlan,
  present: ReadonlyMap<string, AddressedInterface>,
): Promise<string[]> {
  const journal = await context.journal()
  if (plan.vips.some(isIpv6Text)) await checkIpv6()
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
    if (!(await writeSysctl(key, ours)) && !isIpv6Sysctl({ key })) throw interfaceGone(key)
  }
  return addresses
}

/**
 * Returns the IPv6 sysctls that the plan requires; none if the plan has no IPv6 VIP. A host without a global address
 * would prefer even a deprecated VIP to a link-local address, on any interface.
 */
function wantedIpv6Settings(
  { interfaces, vips }: Pick<HostPlan, 'interfaces' | 'vips'>,
  present: ReadonlyMap<string, AddressedInterface>,
): ReturnType<typeof ipv6Settings> {
  if (!vips.some(isIpv6Text)) return []
  const sources = [...present.values()].flatMap(({ ipv6Sources }) => ipv6Sources)
  if (!sources.every((address) => vips.includes(address))) return []
  const isOther = ({ name }: AddressedInterface): boolean =>
    name !== 'lo' && !name.startsWith('dpr') && !interfaces.some((own) => own.name === name)
  return ipv6Settings([...interfaces, ...[...present.values()].filter(isOther)]).filter(({ key }) => isSysctlKey(key))
}

export async function releaseAddresses(context: HostContext, plan: AddressPlan): Promise<void> {
  const journal = await context.journal()
  // Anycast VIPs announced by a previous daemon expire on their own.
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
 * Restores the sysctls and removes the clsact qdisc of interfaces that are not in the plan. The sysctls under
 * `conf/all` are restored only if the plan has no interfaces and no VIPs. Restoring them earlier would let a
 * re-created interface answer ARP for the VIPs.
 */
export async function releaseInterfaces(
  context: HostContext,
  { interfaces, vips }: Pick<HostPlan, 'interfaces' | 'vips'>,
): Promise<void> {
  const journal = await context.journal()
  const kept = (entry: { interface: string; ifindex: number }) => interfaces.some(matchesInterface(entry))
  const keptSysctl = (owner: { name: string; ifindex: number } | undefined) =>
    owner === undefined ? interfaces.length + vips.length > 0 : kept({ interface: owner.name, ifindex: owner.ifindex })
  const { sysctls, qdiscs, fallbacks } = journal.entries
  const stale = sysctls.filter((change) => !isIpv6Sysctl(change) && !keptSysctl(change.owner))
  if (stale.length === 0 && [...qdiscs, ...fallbacks].every(kept)) return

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
  await journal.record((draft) => {
    draft.sysctls = sysctls.filter((change) => !stale.includes(change))
    draft.qdiscs = draft.qdiscs.filter(kept)
    draft.fallbacks = draft.fallbacks.filter(kept)
  })
}

/**
 * Restores IPv6 sysctls that are no longer needed, because the interface has left the plan or the host now has its own
 * IPv6 address.
 */
export async function releaseIpv6Settings(
  context: HostContext,
  plan: Pick<HostPlan, 'interfaces' | 'vips'>,
  present: ReadonlyMap<string, AddressedInterface>,
): Promise<void> {
  const journal = await context.journal()
  const { sysctls } = journal.entries
  const wanted = wantedIpv6Settings(plan, present)
  const stale = sysctls.filter((change) => isIpv6Sysctl(change) && !wanted.some(({ key }) => key === change.key))
  if (stale.length === 0) return
  for (const change of stale) {
    const { owner } = change
    if (owner === undefined || present.get(owner.name)?.ifindex === owner.ifindex) await restore(change)
  }
  await journal.record((draft) => {
    draft.sysctls = sysctls.filter((change) => !stale.includes(change))
  })
}

/**
 * Interface alias (ifalias) that marks devices created by DPR. It lets the next daemon recognize these devices even
 * without a journal entry.
 */
export const OUR_ALIAS = 'dpr'

/**
 * Records the devices in `names` as owned by DPR, even if they do not exist yet. Deletes previously recorded devices
 * that are not in `names`.
 * @throws HostError E_WIREGUARD if a device that is new in `names` already exists and was not created by DPR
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
    const remedy = `Choose another wireguard.device, or delete the interface if it is unused: ip link delete ${name}`
    throw new HostError('E_WIREGUARD', `interface ${name} already exists and was not created by dpr`, remedy)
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
  // wireguard-go exits with its device, unless it hangs.
  for (const name of stale) await stopScope(name, context.commands.path)
  const { redirects } = journal.entries
  if (names.length === 0 && redirects !== undefined) await restore(redirects)
  await journal.record((draft) => {
    draft.devices = [...apart, ...names]
    if (names.length === 0) delete draft.redirects
  })
}

/** Adds addresses to `lo` as /32 or /128. Existing addresses are left unchanged. */
export async function addLoopbackAddresses(commands: Commands, addresses: readonly string[]): Promise<void> {
  await loopbackBatch(commands, 'replace', addresses)
}

/** Appends the host prefix length, /32 or /128. */
function alone(address: string): string {
  return isIpv6Text(address) ? `${address}/128` : `${address}/32`
}

/** Removes addresses from `lo`. They must exist. */
async function removeLoopbackAddresses(commands: Commands, addresses: readonly string[]): Promise<void> {
  await loopbackBatch(commands, 'delete', addresses)
}

async function loopbackBatch(commands: Commands, verb: 'replace' | 'delete', addresses: readonly string[]) {
  const lines = addresses.map((address) => addressLine(verb, address, 'lo'))
  await runBatch(commands, 'ip', lines)
}

/**
 * Returns an `ip -batch` command that adds an address to a device or removes it.
 * @param seconds lifetime after which the kernel removes the address; undefined for a permanent address
 */
export function addressLine(verb: 'replace' | 'delete', address: string, device: string, seconds?: number): string {
  const life = seconds === undefined ? '' : ` valid_lft ${seconds}`
  const settings = isIpv6Text(address)
    ? ` ${DEPRECATED}`
    : ` scope host${seconds === undefined ? '' : ` preferred_lft ${seconds}`}`
  return `address ${verb} ${alone(address)} dev ${device}${verb === 'replace' ? life + settings : ''}`
}

/**
 * Makes the kernel answer ARP and NDP for the VIPs while the daemon restarts. Normally the TUN worker answers, because
 * the VIPs are on `lo` and `arp_ignore` is 1. Without the worker, a router or client that resolves a VIP would get no
 * reply.
 *
 * With `arp_ignore` 1, the kernel answers only for addresses on the receiving interface. This node's VIPs are therefore
 * added to that interface as well, with a lifetime (IFA_CACHEINFO). The lifetime ends when the peers stop waiting for
 * the restart, so the kernel removes the VIPs even if the daemon never returns.
 *
 * After a crash of the eBPF datapath's daemon, the guard process adds the VIPs for a few seconds. That keeps the host in
 * the multicast groups that the eBPF responder needs, and shows the next daemon which VIPs this node has owned.
 * If another host announces the VIP anyway, the kernel's replies are suppressed (arp-suppression.ts).
 */
export interface KernelArpFallback {
  /**
   * Makes the kernel answer ARP and NDP for the VIPs on these interfaces for `seconds` (an integer).
   * @throws HostError E_HOST_COMMAND
   */
  begin(interfaces: readonly string[], addresses: readonly string[], seconds: number): Promise<void>
  /**
   * Stops the kernel from answering ARP and NDP for the VIPs, even if a previous daemon called `begin`.
   * @throws HostError E_HOST_COMMAND
   */
  end(addresses: readonly string[]): Promise<void>
}

export function createKernelArpFallback(commands: Commands): KernelArpFallback {
  return {
    async begin(interfaces, addresses, seconds) {
      if (seconds >= 1) await runBatch(commands, 'ip', kernelArpLines(interfaces, addresses, seconds))
    },

    async end(addresses) {
      const listed = await listAddresses(commands)
      const lines = listed.flatMap(({ ifname = '', addr_info: there = [] }) =>
        there.flatMap(({ local = '', prefixlen: length, dynamic }) =>
          // Delete only addresses with a lifetime, because DPR never adds a permanent one for this purpose.
          addresses.includes(local) && length === (isIpv6Text(local) ? 128 : 32) && dynamic === true
            ? [`address delete ${alone(local)} dev ${ifname}`]
            : [],
        ),
      )
      await runBatch(commands, 'ip', lines)
    },
  }
}

/** `ip -batch` commands that make the kernel answer ARP and NDP for the VIPs on these interfaces. */
export function kernelArpLines(interfaces: readonly string[], addresses: readonly string[], seconds: number): string[] {
  return interfaces.flatMap((name) =>
    addresses.map((address) => {
      const settings = isIpv6Text(address) ? `${DEPRECATED} nodad` : `preferred_lft ${seconds}`
      return `address replace ${alone(address)} dev ${name} valid_lft ${seconds} ${settings}`
    }),
  )
}
