/**
 * Finds a flow's backend node for packets that do not come from the client: ICMP errors and relayed replies. The lookup
 * uses the flow's 5-tuple and does not change the flow's state.
 *
 *   the flow has an entry ────────▶ the entry's backend node
 *   the service is stateless ─────▶ the ring slot that the client hashes to
 *   the table is or was full ─────▶ the Maglev table, because the flow may have been placed without an entry
 *   otherwise ────────────────────▶ unknown
 */
import { PROTOCOL_UDP } from '../../system/ip/protocols.ts'
import type { ActiveFlows } from './active-flows.ts'
import type { DestinationChoice } from './destination-choice.ts'
import { LOCAL } from './flow-table.ts'
import { type Packet, REASON } from './packet.ts'
import type { Routing } from './routing.ts'

/** Result for an unknown flow. Other results are `LOCAL` or a node index, which may be this node's. */
export const UNKNOWN = -1
/** Result for a flow whose backend node has left the cluster. */
export const GONE = -2

export class BackendLookup {
  /** The entry found by the last call to `of`, or −1. */
  entry = -1
  readonly #active: ActiveFlows
  readonly #routing: Routing
  readonly #choice: DestinationChoice
  readonly #packet: Packet
  readonly #pressureUntilMs: (protocol: number) => number

  /**
   * @param pressureUntilMs for a protocol, returns the time until which flows without an entry are routed by Maglev
   * hash
   */
  constructor(
    active: ActiveFlows,
    routing: Routing,
    choice: DestinationChoice,
    packet: Packet,
    pressureUntilMs: (protocol: number) => number,
  ) {
    this.#active = active
    this.#routing = routing
    this.#choice = choice
    this.#packet = packet
    this.#pressureUntilMs = pressureUntilMs
  }

  /** Returns the flow's backend node and sets `packet.why`. `ports` is packed as in the flow table. */
  of(protocol: number, client: number, vip: number, ports: number, nowMs: number): number {
    const packet = this.#packet
    const choice = this.#choice
    const { flows } = this.#active
    packet.why = REASON.entry
    const hash = flows.hashOf(client, vip, ports, protocol)
    const entry = this.#active.find(hash, client, vip, ports, protocol, nowMs)
    this.entry = entry
    if (entry >= 0) {
      const destination = flows.destination[entry]!
      return destination === LOCAL || choice.holdsGeneration(entry) ? destination : GONE
    }
    const table = this.#routing.tables[this.#routing.tableOf(protocol, ports & 0xffff, vip)]
    packet.why = REASON['no-service']
    if (table === undefined) return LOCAL
    if (this.#routing.isStateless(table, vip)) {
      packet.why = REASON[table.ring.length === 0 ? 'ring-empty' : 'slot']
      return table.ring.length === 0 ? LOCAL : choice.bySlot(table.ring, client, ports >>> 16)
    }
    const isFull = flows.isFull(nowMs)
    const isSpread = !isFull && this.#routing.isAnycast(vip)
    const isPlacedByHash = isSpread ? protocol === PROTOCOL_UDP : isFull || nowMs < this.#pressureUntilMs(protocol)
    packet.why = REASON['no-flow']
    if (!isPlacedByHash) return UNKNOWN
    packet.why = REASON[isSpread ? 'slot' : isFull ? 'table-full' : 'after-table-full']
    return choice.maglevSlotOf(table, client, vip, ports, protocol)
  }
}
