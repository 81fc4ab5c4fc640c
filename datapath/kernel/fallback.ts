/**
 * The fallback decapsulator, which keeps redirected flows working while no daemon runs. When a daemon is killed, its
 * guard process removes the steering filters, and the host's network stack cannot decapsulate IPIP by itself. The
 * fallback decapsulator is a small tc classifier that runs after the steering filters, so it sees IPIP packets only
 * when those filters are gone. In NAT mode, a different classifier restores the VIP instead (fallback.bpf.c).
 *
 * After this process exits, the tc filter keeps the program and its maps loaded, with the last known peers, VIPs,
 * services, access lists and bans. The filter stays until the next daemon replaces it or
 * `tc filter del dev IF ingress prio 48120` removes it.
 */
import { type Screening, ScreeningMap } from './fallback-screening.ts'
import { FALLBACK_SETTINGS } from './filters-layout.generated.ts'
import { ADDRESS_MAP_ENTRIES_MAX, addressBytes, AddressMap } from './loader/address-map.ts'
import { type KernelObject, loadObject } from './loader/libbpf.ts'
import { filterProgram, putFilter, removeFilter } from './loader/tc-filter.ts'
import { HostError } from '../../system/errors.ts'
import { formatIpv4, ipNumber, isIpv6Text } from '../../system/ip/ip-text.ts'

/** tc priority that runs after all steering filters. */
export const FALLBACK_DECAP_PRIORITY = 48_120

const FILTER_NAME = 'dpr-decap'
/** Names of the address maps in fallback.bpf.c. */
const ADDRESS_MAPS = ['own', 'members', 'clear', 'published'] as const
type MapName = (typeof ADDRESS_MAPS)[number] | 'prefixes'
type ProgramName = 'dpr_decap' | 'dpr_decap_inlet' | 'dpr_restore'
const ENOENT = 2
const ENODEV = 19
const EINVAL = 22

export interface FallbackInterface {
  name: string
  ifindex: number
  /** A tunnel endpoint address of this node. Tunnel packets to this address are accepted on all of the interfaces. */
  address: string
  /**
   * True for the WireGuard ingress device, which accepts tunnel packets from all peers. Other interfaces accept them
   * only from peers that do not use encryption.
   */
  isWgIngress?: true
}

export interface FallbackDecap {
  /**
   * Loads the program, attaches it to these interfaces and detaches it from all others. The interfaces must have a
   * clsact qdisc. Call the setters first, because the new filter takes over from an earlier daemon's filter at
   * once.
   * @param nodeIps this node's IPs in node-IP mode, which no inner packet may have as its source
   * @throws HostError E_NO_BPF, E_INTERFACE_GONE or E_HOST_PLAN, in which case nothing is attached
   */
  attach(interfaces: FallbackInterface[], nodeIps?: readonly string[]): void
  /**
   * Sets the peer addresses that may send tunneled packets. They also apply to later `attach` calls.
   * @param clear the peers that may send unencrypted packets. Default: all peers.
   * @throws HostError E_HOST_PLAN (invalid address, or more than ADDRESS_MAP_ENTRIES_MAX), E_NO_BPF
   */
  setMembers(addresses: string[], clear?: string[]): void
  /** Sets the VIPs. Otherwise behaves like `setMembers`. */
  setVips(addresses: string[]): void
  /**
   * Sets the services, and the clients that may use them. Costs nothing for the parts that keep their identity.
   * @throws HostError E_NO_BPF
   */
  setScreening(screening: Screening): void
  /** True if the filter is missing from any of these interfaces. */
  isMissing(interfaces: readonly Pick<FallbackInterface, 'ifindex'>[]): boolean
  /**
   * Removes the filters and closes the program. Idempotent. Ignores interfaces that no longer exist.
   * @throws HostError E_NO_BPF if a filter cannot be removed
   */
  detach(): void
}

/**
 * @param restored the VIP in NAT mode, which the fallback program then restores instead of decapsulating
 * @param hasDelivery true if the tc filters of delivery.bpf.c run next and pass the decapsulated packets to the local
 * stack
 */
export function createFallbackDecap(restored?: string, hasDelivery = false): FallbackDecap {
  const addresses = {
    own: new AddressMap('own'),
    members: new AddressMap('members'),
    clear: new AddressMap('clear'),
    published: new AddressMap('published'),
  }
  const screening = new ScreeningMap()
  let object: ReturnType<typeof load> | undefined
  /** Indices of the interfaces that may have the filter. */
  let attached = new Set<number>()

  /** Removes the filters and closes the programs. Returns the interfaces that still have the filter. */
  function release(): Set<number> {
    attached = new Set([...attached].filter((ifindex) => !takeOff(ifindex)))
    for (const map of [...Object.values(addresses), screening]) map.release()
    object?.close()
    object = undefined
    return attached
  }

  function detach(): void {
    const left = release()
    if (left.size === 0) return
    throw new HostError(
      'E_NO_BPF',
      `cannot remove the fallback decapsulator from the interface with index ${[...left].join(', ')}`,
      `Run: tc filter del dev IF ingress protocol ip prio ${FALLBACK_DECAP_PRIORITY}`,
    )
  }

  function attach(interfaces: FallbackInterface[], nodeIps: readonly string[] = []): void {
    if (interfaces.length === 0) return detach()
    const wanted = new Set(interfaces.map(({ ifindex }) => ifindex))
    const before = object
    try {
      addresses.own.replace([...interfaces.map(({ address }) => address), ...nodeIps.map(asIpv4)])
      object = load(restored, hasDelivery)
      const { programs, maps } = object
      for (const name of ADDRESS_MAPS) addresses[name].fill(maps[name])
      screening.fill(maps.prefixes)
      for (const at of interfaces) {
        const program = at.isWgIngress === true ? 'dpr_decap_inlet' : 'dpr_decap'
        putOn(at, programs[restored === undefined ? program : 'dpr_restore'])
        attached.add(at.ifindex)
      }
    } catch (error) {
      release()
      throw error
    } finally {
      before?.close()
    }
    for (const ifindex of attached) if (!wanted.has(ifindex)) takeOff(ifindex)
    attached = wanted
  }

  return {
    attach,
    isMissing: (interfaces) =>
      interfaces.some(({ ifindex }) => filterProgram({ ifindex, priority: FALLBACK_DECAP_PRIORITY }) === undefined),
    setMembers(all, inClear = all) {
      addresses.members.replace(all)
      addresses.clear.replace(inClear)
    },
    setVips: (all) => addresses.published.replace(all.map(asIpv4)),
    setScreening: (wanted) => screening.replace(wanted),
    detach,
  }
}

/** The eBPF programs identify an IPv6 address by a 32-bit hash of the address. */
function asIpv4(address: string): string {
  return isIpv6Text(address) ? formatIpv4(ipNumber(address)) : address
}

/** Loads the programs with new, empty maps. */
function load(restored: string | undefined, hasDelivery: boolean): KernelObject<ProgramName, MapName> {
  const sizes = ADDRESS_MAPS.map((name) => [name, ADDRESS_MAP_ENTRIES_MAX] as const)
  const constants = Buffer.alloc(FALLBACK_SETTINGS.bytes)
  constants.set(addressBytes(restored ?? '0.0.0.0'), FALLBACK_SETTINGS.restored)
  constants.writeUInt32LE(Number(hasDelivery), FALLBACK_SETTINGS.hasDelivery)
  return loadObject({
    path: 'fallback.bpf.o',
    programs: restored === undefined ? ['dpr_decap', 'dpr_decap_inlet'] : ['dpr_restore'],
    maps: [...ADDRESS_MAPS, 'prefixes'],
    entries: Object.fromEntries(sizes),
    constants,
  })
}

function putOn({ name, ifindex }: FallbackInterface, programFd: number): void {
  const { errno, reason } = putFilter({ ifindex, priority: FALLBACK_DECAP_PRIORITY }, programFd, FILTER_NAME)
  if (errno === 0) return
  const what = `cannot attach the fallback decapsulator to ${name}: ${reason}`
  if (errno === ENODEV) {
    throw new HostError(
      'E_INTERFACE_GONE',
      what,
      `Interface index ${ifindex} does not exist. Configure an existing interface.`,
    )
  }
  throw new HostError(
    'E_NO_BPF',
    what,
    `Check that the daemon has CAP_NET_ADMIN, the kernel has CONFIG_NET_CLS_BPF, ${name} has a clsact qdisc ` +
      `(tc qdisc add dev ${name} clsact), and tc ingress priority ${FALLBACK_DECAP_PRIORITY} is free.`,
  )
}

/**
 * Removes the filter from an interface and returns true if the filter is gone. The errors for a missing filter, qdisc
 * or interface are treated as success.
 */
function takeOff(ifindex: number): boolean {
  const { errno } = removeFilter({ ifindex, priority: FALLBACK_DECAP_PRIORITY })
  return [0, ENOENT, ENODEV, EINVAL].includes(errno)
}
