/**
 * Gets and keeps this node's turn to deploy: the grants of a majority of the voters (voter.ts). No I/O.
 *
 * In each round, the node asks all voters. A node that wins no majority gives its grants back but keeps its ticket. By
 * the next round, all voters know the lowest ticket and agree on it, so there is neither deadlock nor starvation. The
 * holder's rounds renew the grants.
 *
 * Before its command runs, the holder has a majority mark their grants as started. Those grants do not lapse, so two
 * commands never run at once, whatever the clocks and the network do.
 */
import { majorityOf } from '../../../state/quorum.ts'
import type { Attempt, Response, Send, Sighting } from './messages.ts'
import { GRANT_MS } from './voter.ts'

/** Interval between rounds. It grows with the cluster, because every waiting node asks every voter. */
const ROUND_MS_MIN = 400
const ROUND_MS_PER_VOTER = 25
const ROUND_MS_MAX = 4_000
/** The holder stops relying on a grant before the voter does, which allows for clock drift. */
const HELD_MS = 0.9 * GRANT_MS

export interface VoterNode {
  id: string
  /** False for a dead node, which counts toward the number of voters but is not asked. */
  isLive: boolean
}

export interface TurnParts {
  /** All voters, including this node. */
  voters: () => readonly VoterNode[]
  send: Send
  incarnation: () => number
  nowMs: () => number
}

/** Why the last round gave this node no turn. */
export type Obstacle =
  | { type: 'busy'; node: string | undefined }
  | { type: 'failed' | 'expired'; node: string }
  | { type: 'no-majority'; responses: number; voters: number }

interface Bid {
  readonly ticket: number
  attempt: Attempt
  isStarted: boolean
  /** Whether a majority has confirmed `isStarted`. */
  isStartConfirmed: boolean
  heldUntilMs: number
  /** Start of the next round; Infinity during a round. */
  dueMs: number
  obstacle: Obstacle | undefined
  views: ReadonlyMap<string, Sighting | undefined>
}

export class Turn {
  readonly #parts: TurnParts
  #attempts = 0
  #bid: Bid | undefined

  constructor(parts: TurnParts) {
    this.#parts = parts
  }

  get isHeld(): boolean {
    return this.#bid !== undefined && this.#parts.nowMs() < this.#bid.heldUntilMs
  }

  /** Whether the command may run. */
  get isStartConfirmed(): boolean {
    return this.isHeld && this.#bid!.isStartConfirmed
  }

  get obstacle(): Obstacle | undefined {
    return this.#bid?.obstacle
  }

  /** How each voter that was asked in the last round sees this node; undefined if it did not respond. */
  get views(): ReadonlyMap<string, Sighting | undefined> {
    return this.#bid?.views ?? new Map()
  }

  /** The latest attempt, which covers all earlier attempts in a release. */
  get attempt(): Attempt {
    return [this.#parts.incarnation(), this.#attempts]
  }

  /**
   * Joins the queue.
   * @param isStarted whether a command has already run. Such a node never gives its grants back by itself.
   */
  request(ticket: number, isStarted: boolean): void {
    this.#bid = {
      ticket,
      attempt: this.#nextAttempt(),
      isStarted,
      isStartConfirmed: false,
      heldUntilMs: -Infinity,
      dueMs: -Infinity,
      obstacle: undefined,
      views: new Map(),
    }
  }

  /** Asks the voters to mark their grants as started. The node must hold the turn. */
  start(): void {
    this.#bid!.isStarted = true
  }

  /** Stops renewing without a release. Started grants then block all other nodes. */
  abandon(): void {
    this.#bid = undefined
  }

  release(): void {
    this.#bid = undefined
    this.#giveBack(this.attempt, false)
  }

  /** Starts a round if one is due. */
  tick(): void {
    const bid = this.#bid
    const startMs = this.#parts.nowMs()
    if (bid === undefined || startMs < bid.dueMs) return
    bid.dueMs = Infinity
    const voters = this.#parts.voters()
    const asked = voters.filter(({ isLive }) => isLive)
    const { attempt, ticket, isStarted } = bid
    const responses = new Map<string, Response | undefined>()
    for (const { id } of asked) {
      this.#parts.send(id, { type: 'vote', attempt, ticket, isHolder: this.isHeld, isStarted }, (response) => {
        responses.set(id, response)
        if (responses.size < asked.length || bid !== this.#bid) return
        bid.dueMs = startMs + Math.min(ROUND_MS_MAX, Math.max(ROUND_MS_MIN, ROUND_MS_PER_VOTER * voters.length))
        bid.views = responses
        bid.obstacle = obstacleOf(responses, voters.length, this.isHeld)
        if (bid.obstacle === undefined) {
          bid.heldUntilMs = startMs + HELD_MS
          bid.isStartConfirmed = isStarted
        } else if (!this.isHeld && !bid.isStarted) {
          bid.attempt = this.#nextAttempt()
          this.#giveBack(attempt, true, (voter) => (responses.get(voter)?.vote ?? 'granted') === 'granted')
        }
      })
    }
  }

  #nextAttempt(): Attempt {
    this.#attempts++
    return this.attempt
  }

  /** @param mayHaveGranted selects the voters to notify */
  #giveBack(attempt: Attempt, keepsPlace: boolean, mayHaveGranted = (_id: string) => true): void {
    for (const { id, isLive } of this.#parts.voters()) {
      if (isLive && mayHaveGranted(id)) this.#parts.send(id, { type: 'release', attempt, keepsPlace })
    }
  }
}

function obstacleOf(
  responses: ReadonlyMap<string, Response | undefined>,
  voters: number,
  isHolder: boolean,
): Obstacle | undefined {
  // A node's own report of its failure also counts if the voters have changed since its deploy.
  const failed = isHolder ? undefined : [...responses].find(([, response]) => response?.hasFailed === true)
  if (failed !== undefined) return { type: 'failed', node: failed[0] }
  const votes = [...responses.values()].flatMap((response) => (response?.vote === undefined ? [] : response))
  const having = (vote: Response['vote']) => votes.filter((response) => response.vote === vote)
  const [granted, taken, queued, expired] = [having('granted'), having('taken'), having('queued'), having('expired')]
  if (granted.length >= majorityOf(voters)) return undefined
  if (votes.length - expired.length >= majorityOf(voters)) return { type: 'busy', node: (taken[0] ?? queued[0])?.other }
  if (expired[0]?.other !== undefined) return { type: 'expired', node: expired[0].other }
  // The holder's daemon may be restarting, and so be missing from the majority.
  if (taken[0]?.other !== undefined && responses.get(taken[0].other) === undefined)
    return { type: 'busy', node: taken[0].other }
  return { type: 'no-majority', responses: votes.length, voters }
}
