/**
 * Wire format of cluster queries between nodes. Requests and responses are JSON, with the same content as the control
 * API. Responses are deflated, because they are limited to 64 KiB. Both sides treat the input as untrusted and check
 * its size before parsing. Other versions may omit or add fields.
 */
import { z } from 'zod'
import type { Compression } from '../../host/host.ts'
import type { QueryParams } from '../../host/servers.ts'
import {
  FLOWS_PARAMS,
  flowsRequest,
  TRACE_PARAMS,
  traceRequest,
  type FlowsRequest,
  type TraceRequest,
} from '../api/flow-request.ts'
import { parseJson, type JsonLimits } from '../../base/bounded-json.ts'
import { NodeError } from '../../base/errors.ts'
import { NO_CPU_ACCOUNT, type Topic } from '../../../gossip/topic.ts'
import { SEVERITIES, SUBJECT_KINDS } from '../../base/conditions/table.ts'
import { PACKED_MAX } from '../display/packed-evidence.ts'

export const SUBJECTS = ['host', 'events', 'flows', 'history', 'trace'] as const
export type Subject = (typeof SUBJECTS)[number]

// -- requests ---------------------------------------------------------------------------------------------------------

/** Request size limits. DPR's own requests have about ten parameters. */
const REQUEST_LIMITS: JsonLimits = { bytes: 2_048, values: 256 }

/** Maximum numbers of events and flows in one node's response. */
const EVENTS_EACH_MAX = 1_024
export const FLOWS_EACH_MAX = 1_000

export interface EventsRequest {
  /** Sequence number of the latest event that the requester already has. */
  after: number
  /** Maximum event age in ms. */
  within: number
  /** Maximum number of events in the response. */
  latest: number
}

interface Asked {
  host: object
  events: EventsRequest
  flows: FlowsRequest
  history: object
  trace: TraceRequest
}

/** A decoded request: its subject and parsed parameters. */
export type ClusterQueryRequest = { [About in Subject]: { about: About; asked: Asked[About] } }[Subject]

/** Parameter parser for each subject. Each throws NodeError E_USAGE for an invalid parameter. */
const READERS: { readonly [About in Subject]: (params: QueryParams) => Asked[About] } = {
  host: () => ({}),
  events: (params) => ({
    after: readWhole(params, 'after') ?? 0,
    within: readWhole(params, 'within') ?? Infinity,
    latest: readWhole(params, 'latest') ?? Infinity,
  }),
  flows(params) {
    const request = flowsRequest(params)
    if (request.limit <= FLOWS_EACH_MAX) return request
    throw new NodeError('E_USAGE', `limit is ${request.limit}`, { remedy: `use at most ${FLOWS_EACH_MAX}` })
  },
  history: () => ({}),
  trace: (params) => traceRequest(params),
}

/** Known parameters of each subject. Unknown ones may come from a newer version and are ignored. */
const PARAMETERS: Readonly<Record<Subject, readonly string[]>> = {
  host: [],
  events: ['after', 'within', 'latest'],
  flows: FLOWS_PARAMS,
  history: [],
  trace: TRACE_PARAMS,
}

/** A non-negative integer of up to 15 digits, which a double represents exactly. */
const WHOLE = /^\d{1,15}$/u

/** @throws NodeError E_USAGE */
export function readWhole(params: QueryParams, name: string): number | undefined {
  const text = params[name]
  if (text === undefined) return undefined
  if (WHOLE.test(text)) return Number(text)
  throw new NodeError('E_USAGE', `${name} is ${JSON.stringify(text)}`, { remedy: 'use an integer' })
}

const requestSchema = z.object({ about: z.enum(SUBJECTS), words: z.record(z.string(), z.unknown()) })

export function encodeClusterQueryRequest(about: Subject, params: QueryParams): Uint8Array {
  return Buffer.from(JSON.stringify({ about, words: params }))
}

/**
 * Decodes a request. Returns undefined if this version does not understand it.
 * @throws NodeError E_USAGE for an invalid parameter
 */
export function decodeClusterQueryRequest(bytes: Uint8Array): ClusterQueryRequest | undefined {
  const parsed = requestSchema.safeParse(parseJson(bytes, REQUEST_LIMITS)).data
  if (parsed === undefined) return undefined
  const { about } = parsed
  const params: Record<string, string> = {}
  for (const name of PARAMETERS[about]) {
    const param = parsed.words[name]
    if (param === undefined) continue
    if (typeof param !== 'string') throw new NodeError('E_USAGE', `${name} is not a string`)
    params[name] = param
  }
  return { about, asked: READERS[about](params) } as ClusterQueryRequest
}

/** RPC topic for cluster queries. */
export const TOPIC_CLUSTER_QUERY: Topic<ClusterQueryRequest> = {
  name: 'survey',
  requestBytes: REQUEST_LIMITS.bytes,
  responseBytes: 65_536,
  read: decodeClusterQueryRequest,
}

// -- responses --------------------------------------------------------------------------------------------------------

/**
 * Limits for a decompressed response, as protection against decompression bombs. They are sized for the largest
 * cluster: 300 nodes with maximum-length names and 1,024 VIPs. The limits may be raised but never lowered, because
 * responses from other DPR versions must still fit.
 */
const SHORT: JsonLimits = { bytes: 262_144, values: 8_192 }
/**
 * Limits for a long response: 1,024 events or 1,000 flows (768 bytes and 11 values each), or a day of 8 time series.
 */
const LONG: JsonLimits = { bytes: 786_432, values: 16_384 }

const RESPONSE_LIMITS: Readonly<Record<Subject, JsonLimits>> = {
  // Status reports get the smaller limits, because a live view requests one from every node each second.
  host: SHORT,
  events: LONG,
  flows: LONG,
  history: LONG,
  trace: LONG,
}

/** Compression level 1 takes half the CPU time of the default level and produces about 10 % more bytes. */
const LEVEL = 1
/** Estimated CPU time to compress one character, in ms, including time in the thread pool. */
const CHARACTER_MS = 5e-6
/** Chunk size for inflating in the thread pool. Each chunk wakes the main thread. */
const INFLATED_AT_ONCE = 65_536

/** Compresses a JSON response and charges the CPU time to `cpuAccount`. */
export async function encodeResponse(
  { deflate }: Compression,
  json: string,
  cpuAccount = NO_CPU_ACCOUNT,
): Promise<Uint8Array> {
  cpuAccount.add(json.length * CHARACTER_MS)
  return deflate(Buffer.from(json), { level: LEVEL })
}

/** Decodes a response. Returns undefined if it is malformed, too large or does not match the subject. */
export async function decodeResponse<About extends Subject>(
  { inflate }: Compression,
  about: About,
  bytes: Uint8Array,
): Promise<Responses[About] | undefined> {
  const options = { maxOutputLength: RESPONSE_LIMITS[about].bytes, chunkSize: INFLATED_AT_ONCE }
  const unpacked = await inflate(bytes, options).catch(() => undefined)
  return unpacked === undefined ? undefined : readClusterQueryResponse(about, unpacked)
}

/** @param json the decompressed response */
export function readClusterQueryResponse<About extends Subject>(
  about: About,
  json: Uint8Array,
): Responses[About] | undefined {
  return RESPONSE_SCHEMAS[about].safeParse(parseJson(json, RESPONSE_LIMITS[about])).data as Responses[About] | undefined
}

/** Maximum length of a string in a response. */
export const TEXT_CHARACTERS_MAX = 1_024
const text = z.string().max(TEXT_CHARACTERS_MAX)
/** A string long enough for a trace to list every node in the ring of backend nodes. */
const longText = z.string().max(32_768)
const name = z.string().max(128)
/** Long enough for `NAMESPACE/NAME:udp/65535` of a Kubernetes Service. */
const serviceName = z.string().max(160)
/** Maximum number in a response, low enough that sums and rates stay finite. */
const NUMBER_MAX = 2 ** 53
/** The latest time that a `Date` can hold. */
const DATE_MS_MAX = 8.64e15
const count = z.number().min(0).max(NUMBER_MAX)
/** An age of at most about 30 years, so that it always converts to a valid date. */
const age = z.number().min(0).max(1e12)

/** Number of list items validated per batch. */
const CHECKED_AT_ONCE = 64

/**
 * An array schema that validates items in batches and stops at the first invalid batch. Collecting errors for a
 * thousand invalid items would take ten times as long as parsing them.
 * @param most maximum length; must exceed the length that any node sends
 */
function list<Item extends z.ZodType>(item: Item, most: number) {
  const some = z.array(item)
  return z
    .array(z.unknown())
    .max(most)
    .transform((given, context): z.output<Item>[] => {
      const items: z.output<Item>[] = []
      for (let from = 0; from < given.length; from += CHECKED_AT_ONCE) {
        const { data } = some.safeParse(given.slice(from, from + CHECKED_AT_ONCE))
        if (data === undefined) {
          context.addIssue('invalid list item')
          return z.NEVER
        }
        items.push(...data)
      }
      return items
    })
}

/** Maximum number of services in a status report. Peers reject a report with more. */
export const REPORTED_SERVICES_MAX = 64

const flowCounts = z.object({ local: count, redirected: count, received: count, dropped: count })

const requests = z.object({
  inFlight: count,
  perSecond: count,
  meanMs: age.nullable(),
  capacity: count,
  refusing: z.boolean(),
  services: list(
    z.object({
      service: serviceName,
      inFlight: count,
      responses: count,
      balancedBy: z.enum(['requests', 'wait-time', 'busy-connections']).optional().catch(undefined),
      p50Ms: age.nullable(),
      p99Ms: age.nullable(),
    }),
    REPORTED_SERVICES_MAX,
  ),
})

const relatedNames = list(serviceName, 64).optional()
const condition = z.object({
  code: name,
  severity: z.enum(SEVERITIES).catch('warning'),
  about: z.enum(SUBJECT_KINDS).catch('cluster'),
  subject: serviceName,
  text,
  remedy: text,
  forMs: age.nullable(),
  reason: text.optional(),
  related: z.object({ node: relatedNames, address: relatedNames, service: relatedNames }).optional(),
})

const verdict = z.object({
  state: z.enum(['answering', 'failing', 'unverified']).catch('unverified'),
  why: z.string().max(PACKED_MAX.whyCharacters),
})
const packedVerdicts = z.object({
  digest: count,
  verdicts: list(verdict, PACKED_MAX.verdicts),
  indices: z.string().max(PACKED_MAX.subjects),
})

const host = z.object({
  version: name,
  uptimeMs: count,
  policy: name,
  datapath: name,
  datapathReason: text.nullable(),
  steering: name,
  unsure: z.boolean(),
  announces: list(name, 1_024),
  loadSource: name,
  requests: requests.optional(),
  activeFlows: count,
  localLimit: count.nullable(),
  sent: list(z.object({ to: name, flows: count }), 1_024),
  services: list(
    z.object({
      service: serviceName,
      health: name,
      sinceMs: count.nullable(),
      checked: z.boolean(),
      answer: text.optional(),
      isDoubted: z.boolean().optional(),
      unverified: z.literal(true).optional(),
    }),
    REPORTED_SERVICES_MAX,
  ),
  selectedDead: list(z.object({ service: serviceName, node: name }), REPORTED_SERVICES_MAX).optional(),
  clientsAt: list(name, 1_024).optional(),
  counters: flowCounts,
  packets: count,
  conditions: list(condition, 64),
  evidence: z.object({ addresses: packedVerdicts, services: packedVerdicts }).optional().catch(undefined),
  warnings: list(text, 64),
  warningsForMs: list(age, 64),
  overloadedForMs: age.nullable(),
  lastEvent: count,
})

const event = z.object({
  seq: count,
  at: z.number().min(0).max(DATE_MS_MAX),
  ageMs: age,
  type: name,
  member: text.nullable(),
  address: text.nullable(),
  epoch: count.nullable(),
  why: text,
})

const flow = z.object({
  protocol: name,
  client: name,
  published: name,
  state: name,
  to: name.nullable(),
  here: z.boolean(),
  mode: name.nullable(),
  held: z.boolean(),
  /** Whether the connection is still open. */
  active: z.boolean(),
  seenMs: count,
  ageMs: count,
})

const series = list(z.number().min(-NUMBER_MAX).max(NUMBER_MAX).nullable(), 10_000)

const RESPONSE_SCHEMAS = {
  host,
  events: list(event, EVENTS_EACH_MAX),
  flows: z.object({
    flows: list(flow, FLOWS_EACH_MAX),
    matched: count,
    /** Counts of open connections. */
    active: z.object({ here: count, elsewhere: count }),
  }),
  history: z.object({
    stepMs: z.number().min(1_000).max(86_400_000),
    ageMs: age,
    load: series,
    clusterLoad: series,
    activeFlows: series,
    rates: z.object({ local: series, redirected: series, received: series, packets: series, dropped: series }),
  }),
  /**
   * A trace is sent as preformatted pairs of label and text, so that an older node can display details that only a
   * newer node knows.
   */
  trace: list(z.tuple([name, longText]), 2_048),
} as const satisfies Record<Subject, z.ZodType>

export type Responses = { [About in Subject]: z.output<(typeof RESPONSE_SCHEMAS)[About]> }
