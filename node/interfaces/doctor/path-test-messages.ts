/** Wire format of the path test's requests and responses (path-test.ts). Both are JSON, and both are untrusted input. */
import { z } from 'zod'
import { TEST_PROBES_MAX } from '../../../datapath/paths/path-states.ts'
import type { Topic } from '../../../gossip/topic.ts'
import { parseJson, type JsonLimits } from '../../base/bounded-json.ts'

/** Maximum number of peers that one node tests in a run, so that a run's duration is the same in any cluster. */
export const PEERS_MAX = 16
/** Error message of a node that has reached its limit on runs. */
export const TOO_MANY_RUNS = 'too many tests at once'

const REQUEST_LIMITS: JsonLimits = { bytes: 4_096, values: 64 }
const RESPONSE_LIMITS: JsonLimits = { bytes: 16_384, values: 1_024 }

const requestSchema = z.object({
  step: z.enum(['prepare', 'send', 'collect']),
  run: z.uint32(),
  /** Node ids. A repeated id would multiply the probes to that node. */
  peers: z
    .array(z.string().max(128))
    .max(PEERS_MAX)
    .refine((ids) => new Set(ids).size === ids.length),
})
export type PathTestRequest = z.output<typeof requestSchema>

const uint16 = z.int().min(0).max(65_535)
const path = z.enum(['mac', 'nat', 'ipip', 'protocol-41', 'udp', 'wireguard', 'wireguard-ipv6'])
export type TestedPath = z.output<typeof path>

/** Set if a probe has a client's source address instead of the node's. */
const client = z.enum(['IPv4', 'IPv6']).optional()

const sentProbes = z.object({
  /** The preferred path comes first. `isUnused` marks a size above the MTU that the sender currently uses. */
  probes: z.array(z.object({ path, bytes: uint16, isUnused: z.boolean(), client })).max(TEST_PROBES_MAX),
  /** The receiver's UDP port for WireGuard or UDP tunnels. */
  port: uint16.optional(),
})
export type SentProbes = z.output<typeof sentProbes>

/** Lists have one element per requested peer. `startedMs` shows whether the daemon has restarted during the run. */
const RESPONSE_SCHEMAS = {
  prepare: z.object({ startedMs: z.number() }),
  send: z.object({ sent: z.array(sentProbes).max(PEERS_MAX) }),
  collect: z.object({ startedMs: z.number(), arrivals: z.array(uint16.nullable()).max(PEERS_MAX) }),
}
export type Step = PathTestRequest['step']
export type Responses = { [Name in Step]: z.output<(typeof RESPONSE_SCHEMAS)[Name]> }

export const TOPIC_PATH_TEST: Topic<PathTestRequest> = {
  name: 'path-test',
  requestBytes: REQUEST_LIMITS.bytes,
  responseBytes: RESPONSE_LIMITS.bytes,
  read: (bytes) => requestSchema.safeParse(parseJson(bytes, REQUEST_LIMITS)).data,
}

/** Returns undefined if the response is malformed. */
export function readPathTestResponse<Name extends Step>(step: Name, bytes: Uint8Array): Responses[Name] | undefined {
  return RESPONSE_SCHEMAS[step].safeParse(parseJson(bytes, RESPONSE_LIMITS)).data as Responses[Name] | undefined
}
