/**
 * Close notifications for connections that end without a client FIN or RST: the server resets them or crashes, or the
 * kernel times out the client. With DSR the entry node does not see this and would count the flows for hours, so the
 * backend node notifies it:
 *
 *   backend node   local-flows.ts finds no socket ─▶ `FlowNotificationQueue`
 *                  ─▶ node/features/flows/sync/flow-updates.ts ─▶ VIP owner
 *   entry node     node/features/flows/sync/ ─▶ `endFlows` closes the entry, as a client FIN would
 *
 * A peer can close only flows that were redirected to it. A wrong notification is harmless: the flow keeps its backend
 * node, and its next data packet makes it active again.
 */
import { PROTOCOL_TCP } from '../../system/ip/protocols.ts'
import { type EndedFlows, ENDED_WORDS, type MemberNumber } from '../flows/transfer.ts'
import { ENDED, ESTABLISHED, FIN, type FlowTable, OPENED, STRAYED } from './flow-table.ts'

/** Queue limit (1 MiB), sized for a server that crashes with this many open connections. */
const WAITING_MAX = 65_536
const WAITING_MIN = 64

/**
 * Queue of flows to report to peers. If the queue overflows, further flows are not reported, and peers learn about them
 * by querying this node.
 */
export class FlowNotificationQueue {
  readonly #words: number
  #flows: Uint32Array<ArrayBuffer>
  #count = 0

  /** @param words words per flow: `TUPLE_WORDS` or `ENDED_WORDS` */
  constructor(words: number) {
    this.#words = words
    this.#flows = new Uint32Array(WAITING_MIN * words)
  }

  /** Copies the entry's flow key into the queue. */
  add({ client, vip, ports, initialSequence }: FlowTable, entry: number): void {
    if (this.#count === WAITING_MAX) return
    const at = this.#count++ * this.#words
    if (at === this.#flows.length) {
      const larger = new Uint32Array(2 * at)
      larger.set(this.#flows)
      this.#flows = larger
    }
    this.#flows[at] = client[entry]!
    this.#flows[at + 1] = vip[entry]!
    this.#flows[at + 2] = ports[entry]!
    if (this.#words === ENDED_WORDS) this.#flows[at + 3] = initialSequence[entry]!
  }

  drain(): Uint32Array<ArrayBuffer> | undefined {
    if (this.#count === 0) return undefined
    const flows = this.#flows.slice(0, this.#count * this.#words)
    this.#count = 0
    if (this.#flows.length > WAITING_MIN * this.#words) this.#flows = new Uint32Array(WAITING_MIN * this.#words)
    return flows
  }
}

/**
 * Closes the entries of flows that have ended on the given backend node. Call between packets.
 * @param sinceMs time of the query to that node. Flows seen since then are skipped. Infinity for an unsolicited
 * notification.
 * @returns the number of entries closed
 */
export function endFlows(
  table: FlowTable,
  ended: EndedFlows,
  member: MemberNumber,
  sinceMs: number,
  nowMs: number,
  from = 0,
  to = ended.length / ENDED_WORDS,
): number {
  let count = 0
  for (let i = from; i < to; i++) {
    const entry = entryOf(table, ended, i)
    if (entry < 0) continue
    if (table.destination[entry] !== member.index || table.generation[entry] !== member.generation) continue
    if (table.seenAtMs(entry) >= sinceMs || table.createdAtMs(entry) >= sinceMs) continue
    const state = table.state[entry]
    if (state !== OPENED && state !== ESTABLISHED && state !== STRAYED) continue
    table.setState(entry, state === OPENED ? ENDED : FIN, nowMs)
    count++
  }
  return count
}

/** Returns the entry that matches the 5-tuple and the initial sequence number, or −1. */
function entryOf(table: FlowTable, ended: EndedFlows, i: number): number {
  const at = i * ENDED_WORDS
  const [client, vip, ports, initial] = [ended[at]!, ended[at + 1]!, ended[at + 2]!, ended[at + 3]!]
  const hash = table.hashOf(client, vip, ports, PROTOCOL_TCP)
  const entry = table.find(hash, client, vip, ports, PROTOCOL_TCP)
  if (entry < 0) return entry
  const known = table.initialSequence[entry]!
  return known === 0 || initial === 0 || known === initial ? entry : -1
}
