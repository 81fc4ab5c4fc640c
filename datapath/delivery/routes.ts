/**
 * Per-service settings for transparent delivery, stored in the shared eBPF map. Each record is called a route, but is
 * not an IP route. There is one per port or port range, address family and arrival type (tunneled or not). A route selects the
 * interface on which packets enter the host's network stack. It also holds a sample of a flow's first packet, which
 * shows whether such packets pass the firewall.
 */
import type { Mapping } from '../kernel/loader/bpf-maps.ts'
import { fillPorts, PORT_TABLE_BYTES, portIndex, type NodePort } from '../linux/node-ports.ts'
import { DELIVERY, DELIVERY_SERVICES, ENTRANCES, ROUTE, SEEN_ANSWERED, SEEN_REACHED, SEEN_REFUSED } from './layout.ts'

const ROUTES_PER_SERVICE = 4
/** The slots that all further ports of a protocol share once the lower slots are taken. */
const SHARED_SLOTS = { tcp: DELIVERY_SERVICES - 2, udp: DELIVERY_SERVICES - 1 } as const
/** Offset of the service port in a sample's key. */
const SAMPLE_PORT = 6

export interface Variant {
  /** Interface on which packets enter the stack; see `enum entrance` in delivery-layout.h. */
  entrance: (typeof ENTRANCES)[number]
  /** Whether redirected flows keep the alias address as their destination. */
  keepsAlias: boolean
}

export const TRANSPARENT: Variant = { entrance: 'clients', keepsAlias: false }

export function isTransparent({ entrance, keepsAlias }: Variant): boolean {
  return entrance === 'clients' && !keepsAlias
}

/** How the host handled the first packet of a flow. */
export interface Outcome {
  /** The packet passed the firewall and reached the kernel's socket lookup. */
  isReached: boolean
  /** The host sent a SYN-ACK or a UDP reply. */
  isAnswered: boolean
  /** The host sent a RST or an ICMP error. */
  isRefused: boolean
}

export function outcomeOf(seen: number): Outcome {
  return {
    isReached: (seen & SEEN_REACHED) !== 0,
    isAnswered: (seen & SEEN_ANSWERED) !== 0,
    isRefused: (seen & SEEN_REFUSED) !== 0,
  }
}

export interface Sample extends Outcome {
  /** Addresses as on the wire, 4 or 16 bytes each. */
  client: Uint8Array
  destination: Uint8Array
  /** Destination port. */
  port: number
  /** Index of the interface on which the packet arrived; 0 if unknown. */
  arrival: number
  /**
   * True for a direct (not redirected) flow that did not pass through the TUN worker. Such a flow always stays on its
   * ingress interface, whatever the route's `variant` is.
   */
  isFixed: boolean
}

export class Route {
  readonly slot: number
  readonly protocol: NodePort['protocol']
  readonly isIpv6: boolean
  readonly isTunnelled: boolean
  readonly #state: Mapping
  readonly #at: number

  constructor(state: Mapping, slot: number, protocol: NodePort['protocol'], isIpv6: boolean, isTunnelled: boolean) {
    this.slot = slot
    this.protocol = protocol
    this.isIpv6 = isIpv6
    this.isTunnelled = isTunnelled
    this.#state = state
    this.#at = routeAt(slot * ROUTES_PER_SERVICE + 2 * Number(isIpv6) + Number(isTunnelled))
  }

  get variant(): Variant {
    const { bytes } = this.#state
    return {
      entrance: ENTRANCES[bytes[this.#at + ROUTE.entrance]!] ?? 'clients',
      keepsAlias: bytes[this.#at + ROUTE.keeps_alias] === 1,
    }
  }

  set variant({ entrance, keepsAlias }: Variant) {
    const { bytes } = this.#state
    bytes[this.#at + ROUTE.entrance] = ENTRANCES.indexOf(entrance)
    bytes[this.#at + ROUTE.keeps_alias] = Number(keepsAlias)
    noteFallbacks(this.#state)
  }

  /** The sampled packet, or undefined if no flow has started since `dropSample`. */
  get sample(): Sample | undefined {
    const { bytes, view } = this.#state
    const at = this.#at
    if (view.getBigUint64(at + ROUTE.sample) === 0n) return undefined
    const address = (field: number): Uint8Array => bytes.slice(at + field, at + field + (this.isIpv6 ? 16 : 4))
    return {
      ...outcomeOf(bytes[at + ROUTE.seen]!),
      client: address(ROUTE.client),
      destination: address(ROUTE.destination),
      port: view.getUint16(at + ROUTE.sample + SAMPLE_PORT),
      arrival: view.getUint32(at + ROUTE.arrival, true),
      isFixed: bytes[at + ROUTE.is_fixed] === 1,
    }
  }

  dropSample(): void {
    this.#state.view.setBigUint64(this.#at + ROUTE.sample, 0n)
  }
}

/**
 * Writes the service ports to the eBPF map, and returns the routes of all slots in use. Earlier entries get the free
 * slots first. An entry that is already in the map keeps its slot, so the `variant` settings that the previous daemon
 * chose stay in effect. Where entries overlap, the narrower one applies.
 */
export function setServices(state: Mapping, ports: readonly NodePort[]): Route[] {
  const table = state.bytes.subarray(DELIVERY.services, DELIVERY.services + PORT_TABLE_BYTES)
  const distinct = [...new Map(ports.map((one) => [`${one.protocol} ${one.port} ${widthOf(one)}`, one])).values()]
  const narrowFirst = distinct.toSorted((a, b) => widthOf(a) - widthOf(b))
  const slots = new Map<NodePort, number>()
  const protocols = new Map<number, NodePort['protocol']>()
  const assign = (entry: NodePort, slot: number): void => {
    slots.set(entry, slot)
    protocols.set(slot, entry.protocol)
  }
  for (const entry of narrowFirst) {
    const slot = slotOf(state, entry)
    if (slot > 0 && slot < SHARED_SLOTS.tcp && !protocols.has(slot)) assign(entry, slot)
  }
  let free = 1
  for (const entry of distinct.filter((one) => !slots.has(one))) {
    while (free < SHARED_SLOTS.tcp && protocols.has(free)) free++
    const slot = free < SHARED_SLOTS.tcp ? free : SHARED_SLOTS[entry.protocol]
    if (slot < SHARED_SLOTS.tcp) {
      state.bytes.fill(0, routeAt(slot * ROUTES_PER_SERVICE), routeAt((slot + 1) * ROUTES_PER_SERVICE))
    }
    assign(entry, slot)
  }
  // Build the table aside, so that the programs never see a port of an open connection without a slot.
  const next = new Uint8Array(PORT_TABLE_BYTES)
  for (const entry of narrowFirst.toReversed()) fillPorts(next, entry, slots.get(entry)!)
  table.set(next)
  noteFallbacks(state)
  return [...protocols].flatMap(([slot, protocol]) =>
    [false, true].flatMap((isIpv6) =>
      [false, true].map((isTunnelled) => new Route(state, slot, protocol, isIpv6, isTunnelled)),
    ),
  )
}

/** Returns the slot of a port, or 0 if it is not a service port. */
export function slotOf(state: Mapping, port: NodePort): number {
  return state.bytes[DELIVERY.services + portIndex(port)]!
}

function widthOf({ port, last = port }: NodePort): number {
  return last - port
}

function routeAt(index: number): number {
  return DELIVERY.routes + index * ROUTE.bytes
}

function noteFallbacks({ bytes, view }: Mapping): void {
  let hasFallback = false
  for (let index = 0; index < DELIVERY_SERVICES * ROUTES_PER_SERVICE; index++) {
    hasFallback ||= bytes[routeAt(index) + ROUTE.entrance] !== 0
  }
  view.setUint32(DELIVERY.has_fallback, Number(hasFallback), true)
}
