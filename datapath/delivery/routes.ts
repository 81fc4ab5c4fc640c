/**
 * Per-service settings for transparent delivery, stored in the shared eBPF map. Each record is called a route, but is
 * not an IP route. There is one per slot (service-slots.ts), address family and arrival type (tunneled or not). A route
 * selects the interface on which packets enter the host's network stack. It also holds a sample of a flow's first
 * packet, which shows whether such packets pass the firewall.
 */
import type { MapMemory } from '../kernel/loader/bpf-maps.ts'
import type { NodePort } from '../linux/node-ports.ts'
import {
  DELIVERY,
  ENUM_ENTRANCE,
  ROUTE,
  SAMPLE_TO_ANCHOR,
  SAMPLE_TO_NODE_IP,
  SEEN_ANSWERED,
  SEEN_REACHED,
  SEEN_REFUSED,
} from './layout.generated.ts'

export const SLOT_ROUTES = 4
const ENTRANCES = Object.keys(ENUM_ENTRANCE) as (keyof typeof ENUM_ENTRANCE)[]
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
  /** Set if a VIP was translated for a server that is bound to this address. Such a flow uses no fallback. */
  boundTo?: 'node-ip' | 'anchor'
}

export class Route {
  readonly slot: number
  readonly protocol: NodePort['protocol']
  readonly isIpv6: boolean
  readonly isTunnelled: boolean
  readonly #state: MapMemory
  readonly #at: number

  constructor(state: MapMemory, slot: number, protocol: NodePort['protocol'], isIpv6: boolean, isTunnelled: boolean) {
    this.slot = slot
    this.protocol = protocol
    this.isIpv6 = isIpv6
    this.isTunnelled = isTunnelled
    this.#state = state
    this.#at = routeAt(slot, 2 * Number(isIpv6) + Number(isTunnelled))
  }

  get variant(): Variant {
    const { bytes } = this.#state
    return {
      entrance: ENTRANCES[bytes[this.#at + ROUTE.entrance]!] ?? 'clients',
      keepsAlias: bytes[this.#at + ROUTE.keepsAlias] === 1,
    }
  }

  set variant({ entrance, keepsAlias }: Variant) {
    const { bytes } = this.#state
    bytes[this.#at + ROUTE.entrance] = ENUM_ENTRANCE[entrance]
    bytes[this.#at + ROUTE.keepsAlias] = Number(keepsAlias)
  }

  /** The sampled packet, or undefined if no flow has started since `dropSample`. */
  get sample(): Sample | undefined {
    const { bytes, view, words } = this.#state
    const at = this.#at
    // The second word of the key has the ports. The atomic load orders the reads of the other fields after it.
    if (Atomics.load(words, (at + ROUTE.sample) / 4 + 1) === 0) return undefined
    const address = (field: number): Uint8Array => bytes.slice(at + field, at + field + (this.isIpv6 ? 16 : 4))
    return {
      ...outcomeOf(bytes[at + ROUTE.seen]!),
      client: address(ROUTE.client),
      destination: address(ROUTE.destination),
      port: view.getUint16(at + ROUTE.sample + SAMPLE_PORT),
      arrival: view.getUint32(at + ROUTE.arrival, true),
      isFixed: bytes[at + ROUTE.isFixed] === 1,
      ...(bytes[at + ROUTE.isFixed] === SAMPLE_TO_NODE_IP && { boundTo: 'node-ip' }),
      ...(bytes[at + ROUTE.isFixed] === SAMPLE_TO_ANCHOR && { boundTo: 'anchor' }),
    }
  }

  dropSample(): void {
    this.#state.view.setBigUint64(this.#at + ROUTE.sample, 0n)
  }
}

/** Returns the offset of one of a slot's routes in the `delivery` map. */
export function routeAt(slot: number, index = 0): number {
  return DELIVERY.routes + (slot * SLOT_ROUTES + index) * ROUTE.bytes
}

/** Whether any route of a slot has a sample. Cheap enough to call for every slot ten times a second. */
export function hasSample({ words }: MapMemory, slot: number): boolean {
  for (let index = 0; index < SLOT_ROUTES; index++) {
    // The second word of the key has the ports.
    if (words[(routeAt(slot, index) + ROUTE.sample) / 4 + 1] !== 0) return true
  }
  return false
}
