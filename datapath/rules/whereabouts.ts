/**
 * Where a flow goes, for packets that are not its client's: ICMP errors about it, and replies that come by here. To find that out
 * takes the flow's own address and ports, and changes nothing.
 *
 *   the flow has an entry ──────────▶ where that says
 *   its service is stateless ───────▶ by its slot
 *   the table is full, or was ──────▶ by the stable table, since the flow may have been placed without an entry
 *   otherwise ──────────────────────▶ nobody here knows
 */
import type { ActiveFlows } from './active-flows.ts'
import type { DestinationChoice } from './destination-choice.ts'
import { LOCAL } from './flow-table.ts'
import { type Packet, REASON } from './packet.ts'
import { PROTOCOL_UDP } from '../packet/ip-view.ts'
import type { Routing } from './routing.ts'

/** Answer that nobody here knows the flow. Other answers are LOCAL and member indices, self's among them. */
export const UNKNOWN = -1
/** Answer that the flow's member has left the view. */
export const GONE = -2

export class Whereabouts {
  /** Entry that the last call of `of` found; −1: none. */
  entry = -1
  readonly #active: ActiveFlows
  readonly #routing: Routing
  readonly #choice: DestinationChoice
  readonly #packet: Packet
  readonly #pressureUntilMs: (protocol: number) => number

  /** @param pressureUntilMs until when flows of a protocol are looked for in the stable table */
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

  /** Where the flow goes; the packet's `why` says by which rule. @param ports as in the flow table */
  of(protocol: number, client: number, published: number, ports: number, nowMs: number): number {
    const packet = this.#packet
    const choice = this.#choice
    const { flows } = this.#active
    packet.why = REASON.entry
    const hash = flows.hashOf(client, published, ports, protocol)
    const entry = this.#active.find(hash, client, published, ports, protocol, nowMs)
    this.entry = entry
    if (entry >= 0) {
      const destination = flows.destination[entry]!
      return destination === LOCAL || choice.holdsGeneration(entry) ? destination : GONE
    }
    const table = this.#routing.tables[this.#routing.tableOf(protocol, ports & 0xffff, published)]
    packet.why = REASON['no-service']
    if (table === undefined) return LOCAL
    if (this.#routing.isStateless(table, published)) {
      packet.why = REASON[table.ring.length === 0 ? 'ring-empty' : 'slot']
      return table.ring.length === 0 ? LOCAL : choice.bySlot(table.ring, client, ports >>> 16)
    }
    const isFull = flows.isFull(nowMs)
    const isSpread = !isFull && this.#routing.isAnycast(published)
    const isPlacedByHash = isSpread ? protocol === PROTOCOL_UDP : isFull || nowMs < this.#pressureUntilMs(protocol)
    packet.why = REASON['no-flow']
    if (!isPlacedByHash) return UNKNOWN
    packet.why = REASON[isSpread ? 'slot' : isFull ? 'table-full' : 'after-table-full']
    return choice.stableSlotOf(table, client, published, ports, protocol)
  }
}
