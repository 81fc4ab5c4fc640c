/**
 * Node-IP mode: decides whether a peer's connection to a web port of this node is redirected, like an outside client's
 * (docs/design/node-ip.md#connections-between-nodes).
 *
 * The client may be a proxy, whose request then reaches the same proxy again. Each round of such a loop keeps one
 * connection open, so a limit on the open connections ends it.
 */
import { PROTOCOL_TCP } from '../../system/ip/protocols.ts'
import type { SnapshotTable } from '../snapshot.ts'
import type { DestinationChoice } from './destination-choice.ts'
import { FIN, type FlowTable, HALF_OPEN, LOCAL } from './flow-table.ts'
import type { Packet } from './packet.ts'
import type { Routing } from './routing.ts'

/** A loop of this depth takes a quarter of the 512 connections that an nginx worker has by default. */
export const OPEN_MAX = 64
/** How long a connection counts. A loop reaches the limit much sooner, and an idle pool must not use it up. */
export const COUNTED_MS = 60_000
/** Nothing is redirected for this long after the limit, so that a proxy's retries do not continue the loop. */
export const PAUSE_MS = 1_000

const remoteTables = new WeakMap<SnapshotTable, SnapshotTable>()
const toRemote = (table: SnapshotTable): SnapshotTable => ({ ...table, isRemote: true })

/** Returns the table as if this node did not run the service. It then selects the client's own node last. */
export function asRemote(table: SnapshotTable): SnapshotTable {
  return remoteTables.getOrInsertComputed(table, toRemote)
}

export class PeerWebClients {
  readonly #flows: FlowTable
  readonly #routing: Routing
  readonly #choice: DestinationChoice
  readonly #packet: Packet
  readonly #redirected = Array.from({ length: OPEN_MAX }, () => ({ client: 0, vip: 0, ports: 0, sinceMs: -Infinity }))
  #pausedUntilMs = -Infinity

  constructor(flows: FlowTable, routing: Routing, choice: DestinationChoice, packet: Packet) {
    this.#flows = flows
    this.#routing = routing
    this.#choice = choice
    this.#packet = packet
  }

  /**
   * True if the current SYN must be redirected. A new connection then counts toward the limit.
   * @param entry the flow's entry, or −1
   */
  redirects(table: SnapshotTable, entry: number, nowMs: number): boolean {
    const { destination, initialSequence } = this.#flows
    if (entry >= 0 && initialSequence[entry] === this.#packet.sequence) return destination[entry] !== LOCAL
    if (!table.sendsLocalClients || !this.#choice.leaseFresh || nowMs < this.#pausedUntilMs) return false
    // A deploy's command stops the server before any health check can notice.
    if (!this.#routing.isDeploying && !this.#choice.isRefusing(table, LOCAL)) return false
    return !this.#choice.hasNoBackend(asRemote(table)) && this.#admit(nowMs)
  }

  #admit(nowMs: number): boolean {
    for (const slot of this.#redirected) {
      if (nowMs - slot.sinceMs < COUNTED_MS && this.#isOpen(slot.client, slot.vip, slot.ports)) continue
      slot.client = this.#packet.source
      slot.vip = this.#packet.destination
      slot.ports = this.#packet.ports
      slot.sinceMs = nowMs
      return true
    }
    this.#pausedUntilMs = nowMs + PAUSE_MS
    return false
  }

  /** A handshake counts only in its first second, because the client sends nothing after a refusal. */
  #isOpen(client: number, vip: number, ports: number): boolean {
    const flows = this.#flows
    const entry = flows.find(flows.hashOf(client, vip, ports, PROTOCOL_TCP), client, vip, ports, PROTOCOL_TCP)
    return entry >= 0 && flows.state[entry] !== HALF_OPEN && flows.state[entry]! < FIN
  }
}
