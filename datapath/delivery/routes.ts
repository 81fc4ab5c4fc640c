/**
 * Per-service settings for transparent delivery, stored in the shared eBPF map. Each record is called a route, but is
 * not an IP route. There is one per service, address family and arrival type (tunneled or not). A route selects the
 * interface on which packets enter the host's network stack. It also holds a sample of a flow's first packet, which
 * shows whether such packets pass the firewall.
 */
import type { Mapping } from '../kernel/loader/bpf-maps.ts'
import type { NodePort } from '../linux/tc.ts'
import { DELIVERY, DELIVERY_SERVICES, ENTRANCES, ROUTE, SEEN_ANSWERED, SEEN_REACHED, SEEN_REFUSED } from './layout.ts'

const PORTS = 65_536
const ROUTES_PER_SERVICE = 4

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
  /** Index of the interface on which the packet arrived; 0 if unknown. */
  arrival: number
  /**
   * True for a direct (not redirected) flow that did not pass through the TUN worker. Such a flow always stays on its
   * ingress interface, whatever the route's `variant` is.
   */
  isFixed: boolean
}

export class Route {
  readonly service: NodePort
  readonly isIpv6: boolean
  readonly isTunnelled: boolean
  readonly #state: Mapping
  readonly #at: number

  constructor(state: Mapping, number: number, service: NodePort, isIpv6: boolean, isTunnelled: boolean) {
    this.service = service
    this.isIpv6 = isIpv6
    this.isTunnelled = isTunnelled
    this.#state = state
    this.#at = routeAt(number * ROUTES_PER_SERVICE + 2 * Number(isIpv6) + Number(isTunnelled))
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
      arrival: view.getUint32(at + ROUTE.arrival, true),
      isFixed: bytes[at + ROUTE.is_fixed] === 1,
    }
  }

  dropSample(): void {
    this.#state.view.setBigUint64(this.#at + ROUTE.sample, 0n)
  }
}

/**
 * Writes the list of services to the eBPF map. A service that is already in the map keeps its slot, so the `variant`
 * settings that the previous daemon chose stay in effect.
 */
export function setServices(state: Mapping, services: readonly NodePort[]): Route[] {
  const numbers = state.bytes.subarray(DELIVERY.services, DELIVERY.services + 2 * PORTS)
  const indices = services.map(
    ({ protocol, port }) => (protocol === 'udp' ? PORTS : 0) + (((port & 0xff) << 8) | (port >> 8)),
  )
  const used = new Set(indices.map((index) => numbers[index]!))
  for (let index = 0; index < numbers.length; index++) if (!used.has(numbers[index]!)) numbers[index] = 0
  let free = 1
  for (const index of indices) {
    if (numbers[index] !== 0) continue
    while (used.has(free)) free++
    state.bytes.fill(0, routeAt(free * ROUTES_PER_SERVICE), routeAt((free + 1) * ROUTES_PER_SERVICE))
    numbers[index] = free++
  }
  noteFallbacks(state)
  return services.flatMap((service, i) =>
    [false, true].flatMap((isIpv6) =>
      [false, true].map((isTunnelled) => new Route(state, numbers[indices[i]!]!, service, isIpv6, isTunnelled)),
    ),
  )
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
