/**
 * The join token: the cluster key, seeds and shared settings as one line of text that needs no shell quoting.
 *
 *     dpr1.PAYLOAD.CHECKSUM     PAYLOAD: JSON, deflated, in base64url; CHECKSUM: 8 hex digits of its SHA-256
 *
 * The checksum only detects damage. Error messages never quote the token.
 */
import { createHash } from 'node:crypto'
import { deflateRawSync, inflateRawSync } from 'node:zlib'
import { z } from 'zod'
import { NodeError } from '../../node/base/errors.ts'

const VERSION = 1
const CHECKSUM_DIGITS = 8
/** Limit of a token, and of its inflated payload. Twice the limit of a configuration file. */
export const TOKEN_BYTES_MAX = 2_097_152
const TOKEN = /dpr(\d+)\.([\w-]+)\.([0-9a-f]{8})/u

const contentSchema = z.object({
  /** Name of the node that created the token. */
  from: z.string().regex(/^[\w.-]+$/u),
  /** The 32 secret bytes of the cluster key, in hex. */
  key: z.string().regex(/^[0-9a-f]{64}$/u),
  seeds: z.array(z.string()).min(1),
  /** Part of a configuration file (shared-settings.ts). */
  settings: z.record(z.string(), z.unknown()),
  /** Keys that are set on that node, but were left out. */
  omitted: z.array(z.string().regex(/^[\w.]+$/u)),
})

export type TokenContent = z.output<typeof contentSchema>

export function encodeToken(content: TokenContent): string {
  const payload = deflateRawSync(JSON.stringify(content)).toString('base64url')
  return `dpr${VERSION}.${payload}.${checksumOf(payload)}`
}

/** Whether the text has a token's beginning and end. */
export function hasWholeToken(text: string): boolean {
  return TOKEN.test(unwrapped(text))
}

/**
 * Reads a token. Line breaks within it and text around it, such as a login banner, are ignored.
 * @throws NodeError E_TOKEN_INVALID
 */
export function decodeToken(text: string): TokenContent {
  const [, version, payload, checksum] = TOKEN.exec(unwrapped(text)) ?? []
  if (payload === undefined) {
    const isBegun = /dpr\d+\./u.test(text)
    throw invalid(
      isBegun ? 'the token is truncated or damaged' : `this is no token: a token begins with dpr${VERSION}.`,
    )
  }
  if (Number(version) !== VERSION) throw invalid('the token is from a newer version of DPR', 'upgrade DPR on this host')
  if (checksum !== checksumOf(payload)) throw invalid('the token is damaged: its checksum does not match')
  try {
    const json = inflateRawSync(Buffer.from(payload, 'base64url'), { maxOutputLength: TOKEN_BYTES_MAX })
    return contentSchema.parse(JSON.parse(json.toString()))
  } catch {
    // The cause is dropped, because a parser's message may quote the key.
    throw invalid('the content of the token is invalid')
  }
}

/** Removes the line breaks, spaces and zero-width characters that terminals, email and wikis add. */
function unwrapped(text: string): string {
  return text.replaceAll(/[\s\p{Cf}]/gu, '')
}

function checksumOf(payload: string): string {
  return createHash('sha256').update(payload).digest('hex').slice(0, CHECKSUM_DIGITS)
}

function invalid(why: string, remedy?: string): NodeError {
  return new NodeError('E_TOKEN_INVALID', why, { remedy })
}
