/**
 * The decapsulator that serves while no daemon does. When a daemon is killed its guard removes the redirect filters and
 * the host's own stack takes over; a flow that arrives as IPIP would find nobody to strip its outer header there. So a
 * small classifier waits behind the redirect filters, at a later priority, and meets IPIP only once they are gone. With
 * addressing `nat` it is another classifier, which puts the published address back (fallback.bpf.c).
 *
 * The filter alone keeps program and maps alive: they outlive this process, with the members and addresses it knew
 * last, until the next daemon replaces the filter or `tc filter del dev IF ingress prio 48120` removes it.
 */
import { ADDRESS_MAP_ENTRIES_MAX, addressBytes, AddressMap } from './address-map.ts'
import { Entries, HashMap } from './bpf-maps.ts'
import { type KernelObject, loadObject } from './libbpf.ts'
import { refused } from './refusal.ts'
import { filterProgram, putFilter, removeFilter } from './tc-filter.ts'
import { DatapathError } from '../errors.ts'
import { errno } from '../linux/libc.ts'
import { PROTOCOL_TCP, PROTOCOL_UDP } from '../packet/ip-view.ts'
import type { NodePort } from '../linux/tc.ts'
import { formatIpv4 } from '../packet/bytes.ts'
import { ipNumber, isIpv6Text } from '../packet/ip-text.ts'

/** Priority behind every redirect filter of ours. */
export const FALLBACK_DECAP_PRIORITY = 48_120

const FILTER_NAME = 'dpr-decap'
/** Names of the address maps in fallback.bpf.c; those of its programs are below. */
const ADDRESS_MAPS = ['own', 'members', 'clear', 'published'] as const
type MapName = (typeof ADDRESS_MAPS)[number] | 'services'
type ProgramName = 'dpr_decap' | 'dpr_decap_inlet' | 'dpr_restore'
const ENOENT = 2
const ENODEV = 19
const EINVAL = 22

export interface FallbackInterface {
  name: string
  ifindex: number
  /** An address of this host in which tunnels end, whichever of the interfaces they arrive on. */
  address: string
  /** Whether only WireGuard delivers there: any member may send to such an interface, in clear only those named for that. */
  isInlet?: true
}

export interface FallbackDecap {
  /**
   * Loads the program and puts it on these interfaces, and on these only; each has a clsact qdisc already. A filter that
   * an earlier daemon left is replaced without a gap, so name members and published addresses first.
   * @throws DatapathError E_NO_BPF, E_INTERFACE_GONE or E_HOST_PLAN; nothing is attached then.
   */
  attach(interfaces: FallbackInterface[]): void
  /**
   * Sets the node addresses that may send tunnels, without our own; holds for a later attach too.
   * @param clear those of them that may do so in clear; all of them, unless given
   * @throws DatapathError E_HOST_PLAN (no address, or more than ADDRESS_MAP_ENTRIES_MAX), E_NO_BPF
   */
  setMembers(addresses: string[], clear?: string[]): void
  /** Sets the published addresses; otherwise like `setMembers`. */
  setPublished(addresses: string[]): void
  /** Whether one of these interfaces has lost the filter. */
  isMissing(interfaces: readonly Pick<FallbackInterface, 'ifindex'>[]): boolean
  /**
   * Takes the filters away and lets the program go. Idempotent; an interface that is gone is no error.
   * @throws DatapathError E_NO_BPF if the kernel would not let go of a filter.
   */
  detach(): void
}

/** Options of the stand-in with addressing `nat`: nobody tunnels, and it puts the published address back instead. */
export interface FallbackRestoring {
  published: string
  services: readonly NodePort[]
}

/** @param hasDelivery whether the filters of transparent delivery follow, and deliver what this one decapsulates */
export function createFallbackDecap(restoring?: FallbackRestoring, hasDelivery = false): FallbackDecap {
  const addresses = {
    own: new AddressMap('own'),
    members: new AddressMap('members'),
    clear: new AddressMap('clear'),
    published: new AddressMap('published'),
  }
  let object: ReturnType<typeof load> | undefined
  /** Interface indices that may carry our filter. */
  let attached = new Set<number>()

  /** Takes the filters off and lets the programs go. @returns the interfaces that still carry the filter */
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
    throw new DatapathError(
      'E_NO_BPF',
      `the fallback decapsulator is still on interface ${[...left].join(', ')}`,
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
        const program = at.isInlet === true ? 'dpr_decap_inlet' : 'dpr_decap'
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
    setPublished: (all) =>
      // The programs know addresses of IPv6 by their numbers.
      addresses.published.replace(
        all.map((address) => (isIpv6Text(address) ? formatIpv4(ipNumber(address)) : address)),
      ),
    detach,
  }
}

/** Loads new maps, empty, and the programs that read them. */
function load(restoring: FallbackRestoring | undefined, hasDelivery: boolean): KernelObject<ProgramName, MapName> {
  const sizes = ADDRESS_MAPS.map((name) => [name, ADDRESS_MAP_ENTRIES_MAX] as const)
  return loadObject({
    path: 'fallback.bpf.o',
    programs: restoring === undefined ? ['dpr_decap', 'dpr_decap_inlet'] : ['dpr_restore'],
    maps: [...ADDRESS_MAPS, 'services'],
    entries: { ...Object.fromEntries(sizes), services: Math.max(1, restoring?.services.length ?? 0) },
    constants: Uint8Array.of(...addressBytes(restoring?.published ?? '0.0.0.0'), Number(hasDelivery), 0, 0, 0),
  })
}

const serviceMap = new HashMap(-1)
const service = new Entries(1, 4, 4)

/** Adds services to a BPF map. @throws DatapathError E_NO_BPF */
export function putServices(fd: number, services: readonly NodePort[]): void {
  serviceMap.use(fd)
  for (const { protocol, port } of services) {
    // `struct service` has the port in network order.
    service.keys.view.setUint16(0, port)
    service.keys.view.setUint16(2, protocol === 'tcp' ? PROTOCOL_TCP : PROTOCOL_UDP, true)
    if (!serviceMap.addOne(service, 0)) throw refused({ what: 'cannot add to the BPF map services', errno: errno() })
  }
}

function putOn({ name, ifindex }: FallbackInterface, programFd: number): void {
  const { errno, reason } = putFilter({ ifindex, priority: FALLBACK_DECAP_PRIORITY }, programFd, FILTER_NAME)
  if (errno === 0) return
  const what = `cannot attach the fallback decapsulator to ${name}: ${reason}`
  if (errno === ENODEV) {
    throw new DatapathError('E_INTERFACE_GONE', what, `Name an interface that exists; index ${ifindex} does not.`)
  }
  throw new DatapathError(
    'E_NO_BPF',
    what,
    `It needs CAP_NET_ADMIN, a kernel with CONFIG_NET_CLS_BPF, a clsact qdisc on ${name} (tc qdisc add dev ${name} ` +
      `clsact), and priority ${FALLBACK_DECAP_PRIORITY} of its ingress to itself.`,
  )
}

/**
 * Takes our filter off an interface. True if none is there any more; no filter, no qdisc and no interface each give another
 * errno.
 */
function takeOff(ifindex: number): boolean {
  const { errno } = removeFilter({ ifindex, priority: FALLBACK_DECAP_PRIORITY })
  return [0, ENOENT, ENODEV, EINVAL].includes(errno)
}
