/** The RPC messages about the responses of `web` checks. They are JSON; unknown fields are ignored. */
import { z } from 'zod'
import type { Topic } from '../../../../gossip/topic.ts'
import type { Membership } from '../../../../gossip/types.ts'
import { parseJson } from '../../../base/bounded-json.ts'
import { responseSchema } from './response.ts'

const LIMITS = { bytes: 65_536, values: 8_192 }
/** Services per message, and distinct rows per report. The longest reply fits in `LIMITS`. */
const BATCH_MAX = 32
export const ROWS_MAX = 4
const TIMEOUT_MS = 3_000

const service = z.string().regex(/^[\w./-]{1,63}$/u)

/** A node's responses for one service and address family. */
const reportSchema = z.object({
  service,
  isIpv6: z.boolean(),
  /** Hash of the check's host name, port and path. */
  page: z.number(),
  /** Whether the checks pass, and the node is not drained. */
  isServing: z.boolean(),
  /** Whether the node has no baseline of its own, and so no vote on what is normal. */
  isBorrowed: z.boolean().optional(),
  rows: z
    .array(
      z.object({
        response: responseSchema,
        /** Equals `response`, unless that is worse than the baseline. */
        normal: responseSchema,
        isChanged: z.boolean(),
        /** Whether `response` is normal because the operator has accepted it. */
        isAccepted: z.boolean(),
      }),
    )
    .min(1)
    .max(ROWS_MAX),
})
export type Report = z.infer<typeof reportSchema>

const acceptanceSchema = z.object({ service, response: responseSchema })
export type Acceptance = z.infer<typeof acceptanceSchema>

const requestSchema = z.discriminatedUnion('type', [
  z.object({ type: z.literal('report'), services: z.array(service).max(BATCH_MAX) }),
  z.object({ type: z.enum(['accept', 'revoke']), responses: z.array(acceptanceSchema).max(BATCH_MAX) }),
])
export type Request = z.infer<typeof requestSchema>

const replySchema = z.array(reportSchema).max(2 * BATCH_MAX)

export const TOPIC_RESPONSES: Topic<Request> = {
  name: 'health.responses',
  requestBytes: LIMITS.bytes,
  responseBytes: LIMITS.bytes,
  read: (bytes) => requestSchema.safeParse(parseJson(bytes, LIMITS)).data,
}

export function readReports(bytes: Uint8Array): Report[] | undefined {
  return replySchema.safeParse(parseJson(bytes, LIMITS)).data
}

export function encode(message: Request | Report[]): Uint8Array {
  return Buffer.from(JSON.stringify(message))
}

/** Sends one request per batch of items, in sequence. @returns the reports, or undefined once a request fails */
export async function askInBatches<Item>(
  membership: Pick<Membership, 'ask'>,
  id: string,
  items: readonly Item[],
  requestOf: (batch: Item[]) => Request,
): Promise<Report[] | undefined> {
  const all: Report[] = []
  for (let first = 0; first < items.length; first += BATCH_MAX) {
    const request = encode(requestOf(items.slice(first, first + BATCH_MAX)))
    const reports = await membership.ask(id, TOPIC_RESPONSES, request, TIMEOUT_MS).then(readReports, () => undefined)
    if (reports === undefined) return undefined
    all.push(...reports)
  }
  return all
}
