/** Wire formats of joins: the grant that a token is exchanged for, and the query that lists and revokes tokens. */
import { z } from 'zod'
import { GRANT_BYTES_MAX, isTokenId } from '../../../../gossip/join.ts'
import type { Topic } from '../../../../gossip/topic.ts'
import { parseJson, type JsonLimits } from '../../../base/bounded-json.ts'
import { seed } from '../../../base/config/values.ts'
import { jsonOf } from '../../../base/json.ts'
import { VALID_TOKENS_MAX } from './token-store.ts'
import { hex32, nodeName, wallMs } from './token.ts'

const grantSchema = z.object({
  /** Name of the issuer. */
  from: nodeName,
  /** The 32 secret bytes of the cluster key. */
  key: hex32,
  seeds: z.array(seed).min(1),
  /** Part of a configuration file (shared-settings.ts). */
  settings: z.record(z.string(), z.unknown()),
  /** Keys that are set on the issuer, but were left out. */
  omitted: z.array(z.string().regex(/^[\w.]+$/u)),
})

export type Grant = z.output<typeof grantSchema>

export function readGrant(bytes: Uint8Array): Grant | undefined {
  return bytes.length > GRANT_BYTES_MAX ? undefined : grantSchema.safeParse(jsonOf(Buffer.from(bytes).toString())).data
}

const REQUEST_LIMITS: JsonLimits = { bytes: 256, values: 16 }
const RESPONSE_LIMITS: JsonLimits = { bytes: 65_536, values: 8 * VALID_TOKENS_MAX }

export const tokenId = z.string().refine(isTokenId, 'expected the 12 hex digits that dpr token list shows')
const requestSchema = z.object({ revoke: tokenId.optional() })
const responseSchema = z.object({
  /** The valid tokens. Empty in the response to a revocation. */
  tokens: z.array(z.object({ id: tokenId, createdAtMs: wallMs, expiresAtMs: wallMs.nullable() })),
  /** The previous state of the token that the node has revoked. Absent if it is not the issuer. */
  was: z.enum(['valid', 'expired', 'revoked', 'rotated']).optional(),
})

export type TokensRequest = z.output<typeof requestSchema>
export type TokensResponse = z.output<typeof responseSchema>

export const TOPIC_TOKENS: Topic<TokensRequest> = {
  name: 'join-tokens',
  requestBytes: REQUEST_LIMITS.bytes,
  responseBytes: RESPONSE_LIMITS.bytes,
  read: (bytes) => requestSchema.safeParse(parseJson(bytes, REQUEST_LIMITS)).data,
}

export function readTokensResponse(bytes: Uint8Array): TokensResponse | undefined {
  return responseSchema.safeParse(parseJson(bytes, RESPONSE_LIMITS)).data
}
