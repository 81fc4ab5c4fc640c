/**
 * The fallback decapsulator, which keeps redirected flows working while no daemon runs. When a daemon is killed, its
 * guard process removes the steering filters, and the host's network stack cannot decapsulate IPIP by itself. The
 * fallback decapsulator is a small tc classifier that runs after the steering filters, so it sees IPIP packets only
 * when those filters are gone. In NAT mode, a different classifier restores the VIP instead (fallback.bpf.c).
 *
 * After this process exits, the tc filter keeps the program and its maps loaded, with the last known peers and VIPs.
 * The filter stays until the next daemon replaces it or `tc filter del dev IF ingress prio 48120` removes it.
 */
import { PROTOCOL_TCP, PROTOCOL_UDP } from '../../system/ip/protocols.ts'
import { FALLBACK_SETTINGS, NAT_SERVICE } from './filters-layout.generated.ts'
import { ADDRESS_MAP_ENTRIES_MAX, addressBytes, AddressMap } from './loader/address-map.ts'
import { Entries, HashMap } from './loader/bpf-maps.ts'
import { type KernelObject, loadObject } from './loader/libbpf.ts'
import { bpfError } from './loader/bpf-errors.ts'
import { filterProgram, putFilter, removeFilter } from './loader/tc-filter.ts'
import { HostError } from '../../system/errors.ts'
import { errno } from '../../system/linux/libc.ts'
import type { NodePort } from '../linux/node-ports.ts'
import { formatIpv4 } from '../../system/ip/bytes.ts'
import { ipNumber, isIpv6Text } from '../../system/ip/ip-text.ts'

/** tc priority that runs after all steering filters. */
export const FALLBACK_DECAP_PRIORITY = 48_120

const FILTER_NAME = 'dpr-decap'
/** Names of the address maps in fallback.bpf.c. */
const ADDRESS_MAPS = ['own', 'members', 'clear', 'published'] as const
type MapName = (typeof ADDRESS_MAPS)[number] | 'services'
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
   * clsact qdisc. Set the peers and VIPs first, because the new filter takes over from an earlier daemon's filter at
   * once.
   * @throws HostError E_NO_BPF, E_INTERFACE_GONE or E_HOST_PLAN, in which case nothing is attached
   */
  attach(interfaces: FallbackInterface[]): void
  /**
   * Sets the peer addresses that may send tunneled packets. They also apply to later `attach` calls.
   * @param clear the peers that may send unencrypted packets. Default: all peers.
   * @throws HostError E_HOST_PLAN (invalid address, or more than ADDRESS_MAP_ENTRIES_MAX), E_NO_BPF
   */
  setMembers(addresses: string[], clear?: string[]): void
  /** Sets the VIPs. Otherwise behaves like `setMembers`. */
  setVips(addresses: string[]): void
  /** True if the filter is missing from any of these interfaces. */
  isMissing(interfaces: readonly Pick<FallbackInterface, 'ifindex'>[]): boolean
  /**
   * Removes the filters and closes the program. Idempotent. Ignores interfaces that no longer exist.
   * @throws HostError E_NO_BPF if a filter cannot be removed
   */
  detach(): void
}

/** Options for NAT mode, in which the fallback program restores the VIP instead of decapsulating. */
export interface FallbackRestoring {
  vip: string
  services: readonly NodePort[]
}

/**
 * @param hasDelivery true if the tc filters of delivery.bpf.c run next and pass the decapsulated packets to the local
 * stack
 */
export function createFallbackDecap(restoring?: FallbackRestoring, hasDelivery = false): FallbackDecap {
  const addresses = {
    own: new AddressMap('own'),
    members: new AddressMap('members'),
    clear: new AddressMap('clear'),
    published: new AddressMap('published'),
  }
  let object: ReturnType<typeof load> | undefined
  /** Indices of the interfaces that may have the filter. */
  let attached = new Set<number>()

  /** Removes the filters and closes the programs. Returns the interfaces that still have the filter. */
  function release(): Set<number> {
    attached = new Set([...attached].filter((ifindex) => !takeOff(ifindex)))
    for (const map of Object.values(addresses)) map.release()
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

  function attach(interfaces: FallbackInterface[]): void {
    if (interfaces.length === 0) return detach()
    const wanted = new Set(interfaces.map(({ ifindex }) => ifindex))
    const before = object
    try {
      addresses.own.replace(interfaces.map(({ address }) => address))
      object = load(restoring, hasDelivery)
      const { programs, maps } = object
      for (const name of ADDRESS_MAPS) addresses[name].fill(maps[name])
      putServices(maps.services, restoring?.services ?? [])
      for (const at of interfaces) {
        const program = at.isWgIngress === true ? 'dpr_decap_inlet' : 'dpr_decap'
        putOn(at, programs[restoring === undefined ? program : 'dpr_restore'])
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
    setVips: (all) =>
      // The eBPF programs identify an IPv6 address by a 32-bit hash of the address.
      addresses.published.replace(
        all.map((address) => (isIpv6Text(address) ? formatIpv4(ipNumber(address)) : address)),
      ),
    detach,
  }
}

/** Loads the programs with new, empty maps. */
function load(restoring: FallbackRestoring | undefined, hasDelivery: boolean): KernelObject<ProgramName, MapName> {
  const sizes = ADDRESS_MAPS.map((name) => [name, ADDRESS_MAP_ENTRIES_MAX] as const)
  const constants = Buffer.alloc(FALLBACK_SETTINGS.bytes)
  constants.set(addressBytes(restoring?.vip ?? '0.0.0.0'), FALLBACK_SETTINGS.restored)
  constants.writeUInt32LE(Number(hasDelivery), FALLBACK_SETTINGS.hasDelivery)
  return loadObject({
    path: 'fallback.bpf.o',
    programs: restoring === undefined ? ['dpr_decap', 'dpr_decap_inlet'] : ['dpr_restore'],
    maps: [...ADDRESS_MAPS, 'services'],
    entries: { ...Object.fromEntries(sizes), services: Math.max(1, restoring?.services.length ?? 0) },
    constants,
  })
}

const serviceMap = new HashMap(-1)
const service = new Entries(1, NAT_SERVICE.bytes, 4)

/**
 * Adds services to an eBPF map.
 * @throws HostError E_NO_BPF
 */
export function putServices(fd: number, services: readonly NodePort[]): void {
  serviceMap.use(fd)
  for (const { protocol, port } of services) {
    service.keys.view.setUint16(NAT_SERVICE.port, port)
    service.keys.view.setUint16(NAT_SERVICE.protocol, protocol === 'tcp' ? PROTOCOL_TCP : PROTOCOL_UDP, true)
    if (!serviceMap.addOne(service, 0))
      throw bpfError({ what: 'cannot add an entry to eBPF map services', errno: errno() })
  }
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
