/** The requests with which nodes compare their evidence. All are JSON. */
import { z } from 'zod'
import type { Topic } from '../../../../gossip/topic.ts'
import type { Membership } from '../../../../gossip/types.ts'
import { TokenBucket } from '../../../../system/token-bucket.ts'
import { parseJson, type JsonLimits } from '../../../base/bounded-json.ts'
import { escapeInvisible } from '../../../base/text.ts'

/** Maximum number of pairs of address and service in one round of probes, and so in one message. */
export const BATCH_MAX = 16
const LIMITS: JsonLimits = { bytes: 32_768, values: 512 }

const name = z.string().max(256)
const text = z
  .string()
  .max(512)
  .transform((one) => escapeInvisible(one))
const some = <Item extends z.ZodType>(item: Item) => z.array(item).max(BATCH_MAX)
/** Null means never. */
const agoMs = z.number().min(0).nullable()

interface Query<Request, Response> {
  name: string
  request: z.ZodType<Request>
  response: z.ZodType<Response>
  timeoutMs: number
  /** Rate limit for all peers together. */
  perSecond: number
}

/** Asks the entry node about the clients of an address. With `isSilent`, that node also looks for a cause. */
export const TRAFFIC_QUERY = {
  name: 'address-traffic',
  request: z.object({ address: name, services: some(name), isSilent: z.boolean() }),
  response: z.object({ servedAgoMs: agoMs, byService: some(agoMs), isSteady: z.boolean(), cause: text.optional() }),
  timeoutMs: 2_500,
  perSecond: 4 * BATCH_MAX,
}
export type TrafficReport = z.output<typeof TRAFFIC_QUERY.response>

/** Asks a backend node how its host treats SYNs. The clients are IPv4 addresses: one that fails, and one served earlier. */
export const SERVER_QUERY = {
  name: 'server-inspection',
  request: z.object({
    address: name,
    port: z.int(),
    client: z.uint32().optional(),
    served: z.uint32().optional(),
    /** The source of unanswered probes. The response is `unknown` unless the host blocks it. */
    prober: z.ipv4().optional(),
  }),
  response: z.enum(['accepts', 'not-listening', 'no-reply', 'dropped', 'rejected', 'unknown']),
  timeoutMs: 2_500,
  perSecond: 4,
}
export type ServerRequest = z.output<typeof SERVER_QUERY.request>
export type ServerFinding = z.output<typeof SERVER_QUERY.response>

/** Asks a peer to probe the requester's addresses now. */
export const PROBE_QUERY = {
  name: 'address-probe',
  request: z.object({}),
  response: some(z.object({ address: name, isAnswering: z.boolean(), why: text, services: some(name) })),
  timeoutMs: 8_000,
  perSecond: 2,
}

export type Asking = Pick<Membership, 'ask' | 'onAsk'>

/** @returns undefined for an invalid message */
export function readMessage<Message>(schema: z.ZodType<Message>, bytes: Uint8Array): Message | undefined {
  return schema.safeParse(parseJson(bytes, LIMITS)).data
}

function topicOf<Request>({ name: topic, request }: Query<Request, unknown>): Topic<Request> {
  const read = (bytes: Uint8Array) => readMessage(request, bytes)
  return { name: topic, requestBytes: LIMITS.bytes, responseBytes: LIMITS.bytes, read }
}

/** @returns undefined without a valid response. Never rejects. */
export async function askPeer<Request, Response>(
  membership: Asking,
  id: string,
  query: Query<Request, Response>,
  request: Request,
): Promise<Response | undefined> {
  try {
    const bytes = await membership.ask(id, topicOf(query), Buffer.from(JSON.stringify(request)), query.timeoutMs)
    return readMessage(query.response, bytes)
  } catch {
    return undefined
  }
}

/** @returns a function that removes the handler */
export function answerPeers<Request, Response>(
  membership: Asking,
  query: Query<Request, Response>,
  respond: (request: Request, from: string) => Promise<Response>,
  nowMs: () => number,
): () => void {
  const rate = new TokenBucket(query.perSecond, query.perSecond)
  return membership.onAsk(topicOf(query), async (from, request) =>
    Buffer.from(JSON.stringify(rate.take(nowMs()) ? await respond(request, from) : null)),
  )
}
