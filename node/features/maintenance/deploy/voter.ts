/**
 * This node's vote on which node may deploy. The voter grants its vote to one node at a time, and a node needs the votes
 * of a majority (turn.ts). Waiting nodes are served in ticket order, as in Lamport's bakery algorithm (1974). No I/O.
 *
 *     free ──▶ granted ──▶ started ──▶ expired: blocks other nodes until the holder releases it or is forgotten
 *       ▲─────────┴── release, or expiry before the start
 *
 * The caller sends `granted` only once the grant is on disk, so that a restart cannot give the vote to a second node.
 */
import { z } from 'zod'
import { attemptSchema, isBefore, TICKET_MAX } from './messages.ts'
import type { Attempt, Response, Send, VoteRequest } from './messages.ts'

/** Lifetime of a grant that is not renewed. Long enough for a restart of the holder's daemon. */
export const GRANT_MS = 20_000
/** Time for which a waiting node keeps its place without repeating its request. Longer than a round of turn.ts. */
const PLACE_MS = 10_000

export const grantSchema = z.object({ holder: z.string(), attempt: attemptSchema, isStarted: z.boolean() })
export type Grant = z.infer<typeof grantSchema>

export interface VoterParts {
  send: Send
  /** Whether a node is still a member that can deploy. The grant of any other node is void. */
  isMember: (id: string) => boolean
  /** Begins to store the grant for the next daemon. */
  save: (grant: Grant | undefined) => void
  nowMs: () => number
}

export class Voter {
  readonly #parts: VoterParts
  readonly #queue = new Map<string, { ticket: number; untilMs: number }>()
  #grant: Grant | undefined
  #untilMs: number
  #isChecking = false

  /** @param stored the previous daemon's grant, which gets a full lifetime because its last renewal is unknown */
  constructor(parts: VoterParts, stored?: Grant) {
    this.#parts = parts
    this.#grant = stored
    this.#untilMs = parts.nowMs() + GRANT_MS
  }

  /** Returns a ticket behind all nodes that are waiting now. */
  nextTicket(): number {
    return Math.min(TICKET_MAX, 1 + Math.max(0, ...[...this.#queue.values()].map(({ ticket }) => ticket)))
  }

  vote(from: string, { attempt, ticket, isHolder, isStarted }: VoteRequest): Pick<Response, 'vote' | 'other'> {
    if (!this.#parts.isMember(from)) return {}
    const nowMs = this.#parts.nowMs()
    this.#queue.set(from, { ticket, untilMs: nowMs + PLACE_MS })
    const grant = this.#validGrant(nowMs)
    if (grant !== undefined && grant.holder !== from) {
      if (nowMs < this.#untilMs) return { vote: 'taken', other: grant.holder }
      this.#check(grant.holder)
      return { vote: 'expired', other: grant.holder }
    }
    if (grant !== undefined && isBefore(attempt, grant.attempt)) return { vote: 'queued' }
    const first = this.#first(nowMs)
    if (grant === undefined && !isHolder && !isStarted && first !== from) return { vote: 'queued', other: first }
    const isRenewal = grant !== undefined && !isBefore(grant.attempt, attempt)
    if (!isRenewal || (isStarted && !grant.isStarted)) {
      this.#grant = { holder: from, attempt, isStarted }
      this.#parts.save(this.#grant)
    }
    this.#untilMs = nowMs + GRANT_MS
    return { vote: 'granted' }
  }

  release(from: string, attempt: Attempt, keepsPlace: boolean): void {
    if (!keepsPlace) this.#queue.delete(from)
    if (this.#grant?.holder !== from || isBefore(attempt, this.#grant.attempt)) return
    this.#grant = undefined
    this.#parts.save(undefined)
  }

  #validGrant(nowMs: number): Grant | undefined {
    const grant = this.#grant
    if (grant === undefined || !this.#parts.isMember(grant.holder)) return undefined
    return grant.isStarted || nowMs < this.#untilMs ? grant : undefined
  }

  /** Returns the first node in the queue, which must not be empty. */
  #first(nowMs: number): string {
    for (const [id, { untilMs }] of this.#queue) if (untilMs <= nowMs) this.#queue.delete(id)
    const ordered = [...this.#queue].toSorted(([a, x], [b, y]) => x.ticket - y.ticket || (a < b ? -1 : 1))
    return ordered[0]![0]
  }

  #check(holder: string): void {
    if (this.#isChecking) return
    this.#isChecking = true
    this.#parts.send(holder, { type: 'check' }, (response) => {
      this.#isChecking = false
      if (response?.released !== undefined) this.release(holder, response.released, true)
    })
  }
}
