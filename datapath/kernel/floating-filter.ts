/**
 * Attaches the programs in floating.bpf.c and maintains their map. The tc filters keep both alive, so anchors are still
 * rewritten while no daemon runs. The next daemon replaces or removes the filters.
 */
import { ipNumber } from '../../system/ip/ip-text.ts'
import { hasEgressHook, type InterfaceIdentity } from '../../system/linux/links.ts'
import { HostError } from '../../system/errors.ts'
import type { NodePort } from '../linux/node-ports.ts'
import * as at from './filters-layout.generated.ts'
import { Mapping } from './loader/bpf-maps.ts'
import { loadObject } from './loader/libbpf.ts'
import { type FilterPosition, filterName, putOwnFilter, removeFilter } from './loader/tc-filter.ts'

const NAME = 'dpr-floating'
/** tc priorities for IPv4 and IPv6: before all other DPR filters on ingress, after them on egress. */
const PRIORITIES = { ingress: [48_095, 48_096], egress: [48_115, 48_116] } as const

export interface FilteredAddress {
  address: string
  /** The address at which the floating IP arrives, if packets are to be rewritten. */
  anchor: string | undefined
  isAnchorNodeIp: boolean
  /** Whether a peer is the receiver. */
  isRemote: boolean
  /**
   * Set while the address is leaving a public anchor. The first replies after the move reach the clients without NAT,
   * and the RSTs with which the clients answer them would end the floating IP's connections.
   */
  dropsResets?: boolean
}

export class FloatingFilter {
  readonly #device: () => number
  readonly #object = loadObject({
    path: 'floating.bpf.o',
    programs: ['dpr_float_in', 'dpr_float_out'],
    maps: ['floating'],
  })
  readonly programs = this.#object.programs
  #memory: Mapping | undefined = new Mapping(this.#object.maps.floating, at.FLOATING_STATE.bytes)

  /**
   * @param device returns the index of the TUN device
   * @throws HostError E_NO_BPF, E_NO_LIBBPF
   */
  constructor(device: () => number) {
    this.#device = device
  }

  /** @throws HostError E_NO_BPF, also if an interface has no egress hook */
  attach(links: readonly InterfaceIdentity[]): void {
    const { dpr_float_in: ingress, dpr_float_out: egress } = this.programs
    this.#memory?.view.setUint32(at.FLOATING_STATE.device, this.#device(), true)
    for (const link of links) {
      if (!hasEgressHook(link)) {
        const remedy = `Replace the ingress qdisc of ${link.name} with clsact.`
        throw new HostError('E_NO_BPF', `floating IPs need a tc egress hook, which ${link.name} lacks`, remedy)
      }
      for (const place of placesOn(link))
        putOwnFilter(link.name, place, place.isEgress ? egress : ingress, NAME, 'the floating IP filter')
    }
  }

  isMissing(links: readonly InterfaceIdentity[]): boolean {
    return links.flatMap(placesOn).some((place) => filterName(place) !== NAME)
  }

  set(addresses: readonly FilteredAddress[]): void {
    const view = this.#memory?.view
    if (view === undefined) return
    for (const [i, { address, anchor, isAnchorNodeIp, isRemote, dropsResets = false }] of addresses.entries()) {
      const flags =
        (isRemote ? at.FLOATING_IS_REMOTE : 0) |
        (isAnchorNodeIp ? at.FLOATING_AT_NODE_IP : 0) |
        (dropsResets ? at.FLOATING_DROPS_RESETS : 0)
      view.setUint32(entryAt(i) + at.FLOATING_IP.flags, flags, true)
      view.setUint32(entryAt(i) + at.FLOATING_IP.anchor, anchor === undefined ? 0 : ipNumber(anchor))
      view.setUint32(entryAt(i) + at.FLOATING_IP.address, ipNumber(address))
    }
  }

  setPorts(ranges: readonly NodePort[]): void {
    const bits = new Uint8Array(2 * at.PORT_BITMAP_BYTES)
    for (const { protocol, port: first, last = first } of ranges) {
      const base = protocol === 'udp' ? at.PORT_BITMAP_BYTES : 0
      for (let port = first; port <= last; port++) bits[base + (port >> 3)]! |= 1 << (port & 7)
    }
    this.#memory?.bytes.set(bits, at.FLOATING_STATE.ports)
  }

  /** Reports what has arrived for the services since the last call, at the address in this position of `set`. */
  takeArrivals(position: number): { hasArrived: boolean; hasProbeArrived: boolean } {
    const word = (entryAt(position) + at.FLOATING_IP.arrivals) / 4
    const arrivals = this.#memory === undefined ? 0 : Atomics.exchange(this.#memory.words, word, 0)
    return { hasArrived: arrivals !== 0, hasProbeArrived: arrivals === at.ARRIVED_PROBE }
  }

  /** Closes the programs and the map. Attached programs keep running. Idempotent. */
  close(): void {
    this.#memory?.close()
    this.#memory = undefined
    this.#object.close()
  }
}

/** Detaches the programs from an interface, even those of an earlier daemon. */
export function removeFloatingFilter(link: Pick<InterfaceIdentity, 'ifindex'>): void {
  for (const place of placesOn(link)) if (filterName(place) === NAME) removeFilter(place)
}

function entryAt(position: number): number {
  return at.FLOATING_STATE.ips + position * at.FLOATING_IP.bytes
}

/** Egress comes first, so that no rewritten request gets a reply that is not rewritten. */
function placesOn({ ifindex }: Pick<InterfaceIdentity, 'ifindex'>): FilterPosition[] {
  return (['egress', 'ingress'] as const).flatMap((direction) => {
    const [ipv4, ipv6] = PRIORITIES[direction]
    const place = { ifindex, ...(direction === 'egress' && { isEgress: true as const }) }
    return [
      { ...place, priority: ipv4 },
      { ...place, priority: ipv6, isIpv6: true as const },
    ]
  })
}
