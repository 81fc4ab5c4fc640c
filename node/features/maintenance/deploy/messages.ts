/** The RPC messages by which nodes take turns to deploy (turn.ts, voter.ts). They are JSON; unknown fields are ignored. */
import { z } from 'zod'
import type { Topic } from '../../../../gossip/topic.ts'
import { parseJson } from '../../../base/bounded-json.ts'

const LIMITS = { bytes: 1_024, values: 64 }
/** The highest ticket. It limits the effect of a false ticket: nodes with equal tickets deploy in the order of their ids. */
export const TICKET_MAX = 2 ** 40

/** Orders one node's attempts to get the turn: its gossip incarnation, which grows with every restart, and a counter. */
export const attemptSchema = z.tuple([z.int().min(0), z.int().min(0)])
export type Attempt = z.infer<typeof attemptSchema>

export function isBefore(a: Attempt, b: Attempt): boolean {
  return a[0] === b[0] ? a[1] < b[1] : a[0] < b[0]
}

const voteRequestSchema = z.object({
  type: z.literal('vote'),
  attempt: attemptSchema,
  /** The caller's place in the queue; the lowest ticket is first. */
  ticket: z.int().min(0).max(TICKET_MAX),
  /** Whether the caller already has the turn, and so does not queue. */
  isHolder: z.boolean(),
  /** Whether the caller's command may have run. Such a grant blocks other nodes even after it has expired. */
  isStarted: z.boolean(),
})
export type VoteRequest = z.infer<typeof voteRequestSchema>

const requestSchema = z.discriminatedUnion('type', [
  voteRequestSchema,
  /** Gives back the grant of this attempt or an earlier one. */
  z.object({ type: z.literal('release'), attempt: attemptSchema, keepsPlace: z.boolean() }),
  /** A voter with an expired grant asks the holder whether it has missed the release. */
  z.object({ type: z.literal('check') }),
])
export type Request = z.infer<typeof requestSchema>

const responseSchema = z.object({
  /**
   * `queued`: another node is first in the queue. `taken`: another node has the grant. `expired`: another node has
   * started its command and has stopped renewing the grant.
   */
  vote: z.enum(['granted', 'queued', 'taken', 'expired']).optional(),
  /** Id of that other node. */
  other: z.string().max(128).optional(),
  /** Whether the responding node's own deploy has failed. */
  hasFailed: z.boolean().optional(),
  /** How the responding node sees the caller. `unreachable`: not drained, but it cannot redirect flows to the caller. */
  view: z.enum(['drained', 'unreachable', 'usable']).optional(),
  /** Digest of the caller's services as the responding node knows them. */
  offers: z.number().optional(),
  /** Response to `check`: the latest attempt that has ended. Absent while the deploy continues or has failed. */
  released: attemptSchema.optional(),
})
export type Response = z.infer<typeof responseSchema>
export type PeerView = NonNullable<Response['view']>
export type Sighting = Pick<Response, 'view' | 'offers'>

/** Sends a request to a node, which may be this node. Calls `done` once, later; with undefined if there is no response. */
export type Send = (to: string, request: Request, done?: (response: Response | undefined) => void) => void

export const TOPIC_DEPLOY: Topic<Request> = {
  name: 'deploy.turn',
  requestBytes: LIMITS.bytes,
  responseBytes: LIMITS.bytes,
  read: (bytes) => requestSchema.safeParse(parseJson(bytes, LIMITS)).data,
}

export function readResponse(bytes: Uint8Array): Response | undefined {
  return responseSchema.safeParse(parseJson(bytes, LIMITS)).data
}

export function encode(message: Request | Response): Uint8Array {
  return Buffer.from(JSON.stringify(message))
}
