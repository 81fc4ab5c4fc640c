/**
 * The backend node's side of client pinning: tells entry nodes which clients have open connections here although
 * the affinity table no longer sends them here.
 */
import type { Membership } from '../../../../gossip/types.ts'
import type { ServedFlows } from '../../maintenance/drain/served-flows.ts'
import { hashesOf } from '../../../state/services/advertised.ts'
import type { Service } from '../../../state/services/service.ts'
import { encodeClients, HELD_CLIENTS_MAX, TOPIC_HELD, type HeldRequest } from './messages.ts'

/** An entry node that has not asked for this long is assumed to be gone. It asks every second. */
const ASKED_MS = 5_000
const WARNING_EVERY_MS = 60_000

export interface HeldClientsParts {
  membership: Pick<Membership, 'onAsk'>
  flows: ServedFlows
  /** The datapath's affinity hash. */
  hashOf: (first: number, second: number) => number
  /** False while the daemon starts, when its flow table may be incomplete. */
  isReady: () => boolean
  warn: (why: string) => void
  nowMs: () => number
}

type Clients = ReadonlyMap<Service, ReadonlySet<number>>

export class HeldClients {
  readonly #parts: HeldClientsParts
  /** What may be pinned to this node, by entry node and affinity table. */
  readonly #pinned = new Map<string, { services: readonly number[]; count: number; askedMs: number }>()
  #running: Promise<unknown> = Promise.resolve()
  #next: Promise<Clients> | undefined
  #warnedMs = -Infinity

  constructor(parts: HeldClientsParts) {
    this.#parts = parts
  }

  /**
   * Starts responding to the entry nodes.
   * @param isReleased whether a service's clients must leave now, because a deploy is about to run its command
   * @returns a function that stops responding
   */
  serve(isReleased: (service: string) => boolean): () => void {
    return this.#parts.membership.onAsk(TOPIC_HELD, (from, request) => this.#respond(from, request, isReleased))
  }

  /** Returns the largest number of clients of these services that an entry node may have pinned to this node. */
  pinnedCount(services: readonly Service[]): number {
    this.#expire()
    if (this.#pinned.size === 0) return 0
    const ids = new Set(services.map((service) => hashesOf(service).id))
    const counts = [...this.#pinned.values()].map((one) => (one.services.some((id) => ids.has(id)) ? one.count : 0))
    return Math.max(...counts)
  }

  async #respond(
    from: string,
    { services, slotCount, slots, pinned }: HeldRequest,
    isReleased: (service: string) => boolean,
  ): Promise<Uint8Array> {
    const { isReady, warn, nowMs } = this.#parts
    if (!isReady()) throw new Error('this node is starting')
    const [ids, bits, held] = [new Set(services), Buffer.from(slots, 'base64'), new Set<number>()]
    for (const [service, hashes] of await this.#scan()) {
      if (!ids.has(hashesOf(service).id) || isReleased(service.name)) continue
      for (const hash of hashes) {
        const slot = hash % slotCount
        if (((bits[slot >>> 3] ?? 0) & (1 << (slot & 7))) === 0) held.add(hash)
      }
    }
    if (held.size > HELD_CLIENTS_MAX && nowMs() - this.#warnedMs >= WARNING_EVERY_MS) {
      this.#warnedMs = nowMs()
      warn(`only ${HELD_CLIENTS_MAX} of ${held.size} sticky clients can stay on this node; the others move now`)
    }
    const listed = Uint32Array.from(held).toSorted().subarray(0, HELD_CLIENTS_MAX)
    // The entry node applies the list only after this response, and confirms that with its next request.
    const count = Math.max(pinned, listed.length)
    this.#expire()
    const key = `${from} ${services[0]} ${slots}`
    if (count > 0) this.#pinned.set(key, { services, count, askedMs: nowMs() })
    else this.#pinned.delete(key)
    return encodeClients(listed)
  }

  /** Returns the result of a scan that starts after this call. Requests that wait for the same scan share it. */
  #scan(): Promise<Clients> {
    this.#next ??= this.#running.then(async () => {
      this.#running = this.#next!.catch(() => undefined)
      this.#next = undefined
      const clients = new Map<Service, Set<number>>()
      await this.#parts.flows(({ service, client, isSession, isActive }) => {
        if (service.affinity === undefined || !isSession || (service.protocol === 'udp' && !isActive)) return
        clients.getOrInsertComputed(service, () => new Set()).add(this.#parts.hashOf(...client))
      })
      return clients
    })
    return this.#next
  }

  #expire(): void {
    const nowMs = this.#parts.nowMs()
    for (const [key, { askedMs }] of this.#pinned) if (nowMs - askedMs >= ASKED_MS) this.#pinned.delete(key)
  }
}
