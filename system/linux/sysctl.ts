/**
 * Manages the sysctls that stop the kernel from announcing or using the VIPs on its own. They are read and written
 * under /proc/sys/net, which reflects the caller's network namespace.
 *
 * arp_ignore=1 makes the kernel answer ARP only for addresses on the receiving interface, so never for the VIPs on
 * `lo`. Only the VIP owner's datapath answers. arp_announce=2 makes ARP requests use an address of the outgoing
 * interface as the sender. With 0, a reply from a VIP could trigger an ARP request with the VIP as its sender, and the
 * router would move the VIP to this host. The kernel applies the maximum of `all` and the interface's value. DPR raises
 * both and never lowers either. (See Documentation/networking/ip-sysctl in the kernel source.)
 *
 * IPv6 needs no equivalent, because the kernel answers neighbor solicitations only for addresses on the receiving
 * interface. However, a host without its own IPv6 address may use a VIP on `lo` as the source of outgoing connections,
 * and the replies would go to the VIP owner. use_oif_addrs_only=1 restricts source selection to the outgoing interface.
 * The source is then link-local, or the connection fails immediately.
 */
import { existsSync, readdirSync } from 'node:fs'
import { readFile, writeFile } from 'node:fs/promises'
import { HostError } from '../errors.ts'
import { readTextOr } from '../files/optional-file.ts'

/** Minimum values for each interface and for `all`. */
const MINIMA = [
  { name: 'arp_ignore', minimum: 1 },
  { name: 'arp_announce', minimum: 2 },
] as const

/**
 * The kernel sets this sysctl to 0 when a WireGuard device comes up and never restores it (wg_open in
 * drivers/net/wireguard/device.c), so DPR restores it after deleting its WireGuard devices.
 */
export const REDIRECTS = 'net/ipv4/conf/all/send_redirects'

/** A sysctl change, with the values needed to undo it and to detect later changes by other programs. */
export interface SysctlChange {
  /** Path below /proc/sys. */
  key: string
  /** The key's interface and its index at the time of the change; undefined for `all`. */
  owner?: { name: string; ifindex: number } | undefined
  before: number
  ours: number
}

/** Whether a key is allowed in the journal. A corrupt journal must not cause writes to arbitrary sysctls. */
export function isSysctlKey(key: string): boolean {
  const ofInterface = /^net\/(ipv[46])\/conf\/[A-Za-z0-9_][A-Za-z0-9_.+-]{0,14}\/(\w+)$/.exec(key)
  if (ofInterface === null) return false
  const [, family, name = ''] = ofInterface
  return family === 'ipv4' ? MINIMA.some((minimum) => minimum.name === name) : name === 'use_oif_addrs_only'
}

/** Returns the ARP sysctls that must be raised for these interfaces. */
export async function neededChanges(interfaces: readonly { name: string; ifindex: number }[]): Promise<SysctlChange[]> {
  const changes: SysctlChange[] = []
  for (const owner of [undefined, ...interfaces]) {
    for (const { name, minimum } of MINIMA) {
      const key = `net/ipv4/conf/${owner?.name ?? 'all'}/${name}`
      const before = await readSysctl(key)
      if (before === undefined) throw unreadable(key)
      if (before < minimum) {
        changes.push({ key, owner: owner && { name: owner.name, ifindex: owner.ifindex }, before, ours: minimum })
      }
    }
  }
  return changes
}

interface Setting {
  key: string
  owner: { name: string; ifindex: number }
}

export function isIpv6Sysctl({ key }: Pick<SysctlChange, 'key'>): boolean {
  return key.startsWith('net/ipv6/')
}

/** Sysctls that must be 1 while there are IPv6 VIPs and the host has no IPv6 source address of its own. */
export function ipv6Settings(interfaces: readonly { name: string; ifindex: number }[]): Setting[] {
  return interfaces.map(({ name, ifindex }) => {
    return { key: `net/ipv6/conf/${name}/use_oif_addrs_only`, owner: { name, ifindex } }
  })
}

/** Returns the changes that set these sysctls to 1 if they are 0. Skips interfaces that are gone or lack IPv6. */
export async function neededSettings(settings: readonly Setting[]): Promise<SysctlChange[]> {
  const changes: SysctlChange[] = []
  for (const { key, owner } of settings) {
    const before = await readSysctl(key)
    if (before === 0) changes.push({ key, owner, before, ours: 1 })
  }
  return changes
}

/** Alternative remedy for a host without IPv6 in a dual-stack cluster: serve only IPv4 clients. */
const ELSE = "or remove the IPv6 ranges from this node's publishedRanges"

/** @throws HostError E_NO_IPV6 if IPv6 is disabled on this host */
export async function checkIpv6(): Promise<void> {
  const isOff = await readSysctl('net/ipv6/conf/lo/disable_ipv6')
  if (isOff === 0) return
  const why = isOff === undefined ? 'IPv6 is disabled in this kernel' : 'IPv6 is disabled on lo'
  throw new HostError(
    'E_NO_IPV6',
    `the cluster has an IPv6 VIP, which every node must accept, but ${why}`,
    isOff === undefined
      ? `Boot the host without ipv6.disable=1, ${ELSE}.`
      : `Run sysctl -w net.ipv6.conf.lo.disable_ipv6=0 and do the same for the client-facing interfaces, ${ELSE}.`,
  )
}

/** Sysctls that are polled to detect changes by other programs, by address family. */
const WATCHED = {
  ipv4: ['arp_ignore', 'arp_announce', 'rp_filter', 'accept_local'],
  ipv6: ['use_oif_addrs_only', 'disable_ipv6'],
} as const

/** Whether any interface forwards IPv4 or IPv6 packets. */
export function isForwarding(): boolean {
  return Object.entries({ ipv4: ['forwarding'], ipv6: ['forwarding', 'force_forwarding'] }).some(([family, keys]) => {
    const directory = `/proc/sys/net/${family}/conf`
    const scopes = existsSync(directory) ? readdirSync(directory) : []
    return scopes.some((scope) => keys.some((key) => Number(readTextOr(`${directory}/${scope}/${key}`)) !== 0))
  })
}

/** Returns the watched sysctls of these interfaces and of `all`, and `isForwarding`, as one string for change detection. */
export function readSettings(interfaces: readonly string[]): string {
  const read = (path: string): string => readTextOr(path, '-').trim()
  return ['all', ...interfaces]
    .flatMap((name) =>
      Object.entries(WATCHED).flatMap(([family, keys]) =>
        keys.map((key) => read(`/proc/sys/net/${family}/conf/${name}/${key}`)),
      ),
    )
    .concat(String(isForwarding()))
    .join(' ')
}

/** @returns undefined if there is no such key, for instance because its interface is gone. */
export async function readSysctl(key: string): Promise<number | undefined> {
  try {
    return Number((await readFile(`/proc/sys/${key}`, 'utf8')).trim())
  } catch (error) {
    if (isMissing(error)) return undefined
    throw unreadable(key, error)
  }
}

/** @returns false if there is no such key. */
export async function writeSysctl(key: string, value: number): Promise<boolean> {
  try {
    // Open without O_CREAT, so that a missing key is reported as ENOENT.
    await writeFile(`/proc/sys/${key}`, `${value}\n`, { flag: 'r+' })
    return true
  } catch (error) {
    if (isMissing(error)) return false
    throw new HostError(
      'E_SYSCTL',
      `cannot set ${key} to ${value}: ${String(error)}`,
      'In a container, /proc/sys must be writable (it often is mounted read-only).',
      error,
    )
  }
}

/** Undoes a change, unless another program has changed the value since. */
export async function restore({ key, before, ours }: SysctlChange): Promise<void> {
  if ((await readSysctl(key)) === ours) await writeSysctl(key, before)
}

function isMissing(error: unknown): boolean {
  return error instanceof Error && 'code' in error && error.code === 'ENOENT'
}

function unreadable(key: string, cause?: unknown): HostError {
  return new HostError('E_SYSCTL', `cannot read ${key}`, 'IPv4 and /proc/sys must be available.', cause)
}

/**
 * IPv6 sysctls for a device that delivers client packets to the IPv6 VIPs on `lo`. IPv6 must be enabled on the device,
 * or the stack drops these packets. Address autoconfiguration and router discovery are off, so the kernel sends nothing
 * through the device. `disable_ipv6: 0` comes last, so that the other settings are in place when IPv6 is turned on.
 */
export const QUIET_IPV6 = { addr_gen_mode: 1, accept_ra: 0, router_solicitations: 0, forwarding: 0, disable_ipv6: 0 }
