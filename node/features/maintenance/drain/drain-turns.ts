/**
 * Orders drains that start at the same time, so that they cannot leave a service without a node. Gossip alone is too
 * slow for that. A node drains only once a peer has confirmed that it stays in service for now:
 *
 *     the peer is deciding too, with an earlier ticket ──▶ ask again
 *     its record has not arrived here yet ───────────────▶ ask again
 *     otherwise ─────────────────────────────────────────▶ its record counts; its own drain will come after this one
 *
 * The tickets are Lamport timestamps, as in Ricart and Agrawala (1981). The vote of deploys (../deploy/turn.ts) does not
 * fit: a drain must also work without a majority, during a deploy, and after a failed one.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { crc32 } from 'node:zlib'
import { z } from 'zod'
import type { Topic } from '../../../../gossip/topic.ts'
import type { Member, Membership } from '../../../../gossip/types.ts'
import { parseJson } from '../../../base/bounded-json.ts'
import { errnoOf } from '../../../base/errors.ts'
import type { Stays } from '../../../state/successors.ts'

const LIMITS = { bytes: 256, values: 16 }
const TICKET_MAX = 2 ** 40
/** Peers that are asked at once. Usually the first ones suffice. */
const BATCH = 8
const RPC_TIMEOUT_MS = 2_000
const RETRY_MS = 100
/** After this time, the peers that have not confirmed do not count. */
const DECIDE_MS = 6_000

const requestSchema = z.object({ ticket: z.int().min(0).max(TICKET_MAX) })
const responseSchema = z.object({
  isFirst: z.boolean(),
  /** See `digestOf`. */
  digest: z.number(),
  /** Whether a share of 0 in the record belongs to a deploy, and not to `dpr node weight`. */
  hasPaused: z.boolean(),
})

export const TOPIC_DRAIN: Topic<z.infer<typeof requestSchema>> = {
  name: 'drain.turn',
  requestBytes: LIMITS.bytes,
  responseBytes: LIMITS.bytes,
  read: (bytes) => requestSchema.safeParse(parseJson(bytes, LIMITS)).data,
}

export function readResponse(bytes: Uint8Array): z.infer<typeof responseSchema> | undefined {
  return responseSchema.safeParse(parseJson(bytes, LIMITS)).data
}

export interface DrainTurnsParts {
  membership: Pick<Membership, 'id' | 'members' | 'ask' | 'onAsk'>
  hasPaused: () => boolean
  nowMs: () => number
}

export class DrainTurns {
  readonly #parts: DrainTurnsParts
  #highest = 0
  #own: { ticket: number; decided: Promise<void> } | undefined

  constructor(parts: DrainTurnsParts) {
    this.#parts = parts
  }

  /** Answers the peers. @returns a function that stops doing so */
  serve(): () => void {
    const { membership, hasPaused } = this.#parts
    return membership.onAsk(TOPIC_DRAIN, (from, { ticket }) => {
      this.#highest = Math.max(this.#highest, ticket)
      const own = this.#own?.ticket ?? Infinity
      const isFirst = own < ticket || (own === ticket && membership.id < from)
      const digest = digestOf(membership.members().find(({ self }) => self)!)
      return Buffer.from(JSON.stringify({ isFirst, digest, hasPaused: hasPaused() }))
    })
  }

  /**
   * Asks peers until those that stay are enough or none is left to ask, and then calls `decide`, which begins the drain
   * or throws. Concurrent calls share one decision.
   */
  take(isEnough: (stays: Stays) => boolean, decide: (stays: Stays) => void): Promise<void> {
    if (this.#own === undefined) {
      const ticket = (this.#highest = Math.min(TICKET_MAX, this.#highest + 1))
      const decided = this.#collect(ticket, isEnough).then(decide)
      this.#own = { ticket, decided: decided.finally(() => (this.#own = undefined)) }
    }
    return this.#own.decided
  }

  async #collect(ticket: number, isEnough: (stays: Stays) => boolean): Promise<Stays> {
    const { membership, nowMs } = this.#parts
    const endMs = nowMs() + DECIDE_MS
    /** Whether each confirmed peer has paused services. */
    const confirmed = new Map<string, boolean>()
    const stays: Stays = (id, share) => confirmed.has(id) && !(share === 0 && confirmed.get(id))
    const confirm = async (id: string): Promise<void> => {
      try {
        const request = Buffer.from(JSON.stringify({ ticket }))
        const response = readResponse(await membership.ask(id, TOPIC_DRAIN, request, RPC_TIMEOUT_MS))
        const peer = membership.members().find(({ record }) => record.id === id)
        if (peer && response?.isFirst === false && response.digest === digestOf(peer))
          confirmed.set(id, response.hasPaused)
      } catch (error) {
        // An older version cannot confirm, so its record has to do.
        if (errnoOf(error) === 'E_ASK_NO_HANDLER') confirmed.set(id, false)
      }
    }
    const unconfirmed = (): string[] =>
      membership
        .members()
        .filter(({ self, status, record }) => !self && status === 'alive' && !confirmed.has(record.id))
        .map(({ record }) => record.id)
    const isOver = (): boolean => isEnough(stays) || unconfirmed().length === 0 || nowMs() >= endMs
    for (let queue = unconfirmed(); !isOver();) {
      if (queue.length === 0) {
        await sleep(RETRY_MS)
        queue = unconfirmed()
      }
      await Promise.all(queue.splice(0, BATCH).map(confirm))
    }
    return stays
  }
}

/** Covers the parts of a record that say whether the node serves. */
function digestOf({ record }: Member): number {
  return crc32(record.offers, Number(record.draining))
}
