/**
 * The join token: a credential that its issuer exchanges for the cluster key, as one line of text that needs no shell
 * quoting.
 *
 *     dpr2.PAYLOAD.CHECKSUM     PAYLOAD: JSON, deflated, in hex; CHECKSUM: 8 hex digits of its SHA-256
 *
 * In base64url, a line of a wrapped token could begin with a dash, and pass for a flag. The checksum only detects damage.
 * Error messages never quote the token.
 */
import { createHash } from 'node:crypto'
import { deflateRawSync, inflateRawSync } from 'node:zlib'
import { z } from 'zod'
import { publicKeyOfSeed, tokenIdOf } from '../../../../gossip/join.ts'
import { seed } from '../../../base/config/values.ts'
import { NodeError } from '../../../base/errors.ts'

const VERSION = 2
const CHECKSUM_DIGITS = 8
/** Limit of the inflated payload, which normally has 400 bytes. */
const PAYLOAD_BYTES_MAX = 4_096
const TOKEN = /dpr(\d+)\.([\w-]+)\.([0-9a-f]{8})/u
/** The latest time that a `Date` can hold. */
const DATE_MS_MAX = 8.64e15

export const hex32 = z.string().regex(/^[\da-f]{64}$/u)
export const nodeName = z.string().regex(/^[\w.-]+$/u)
/** Unix time in ms. */
export const wallMs = z.int().min(0).max(DATE_MS_MAX)

const tokenSchema = z.object({
  /** Name of the issuer. */
  from: nodeName,
  /** The issuer's addresses, and its gossip port. */
  addresses: z.array(seed).min(1),
  port: z.int().min(1).max(65_535),
  /** The secret, and the key with which the issuer proves its identity (gossip/join.ts). */
  holderSeed: hex32,
  issuerKey: hex32,
  /** SHA-256 of the cluster key. It identifies the cluster, also to a host that has the key already. */
  cluster: hex32,
  /** Only for messages, because the issuer judges the expiry. Null if the token never expires. */
  expiresAtMs: wallMs.nullable(),
})

export type Token = z.output<typeof tokenSchema>

export function encodeToken(token: Token): string {
  const payload = deflateRawSync(JSON.stringify(token)).toString('hex')
  return `dpr${VERSION}.${payload}.${checksumOf(payload)}`
}

export function idOfToken({ holderSeed }: Token): string {
  return tokenIdOf(publicKeyOfSeed(Buffer.from(holderSeed, 'hex')))
}

/** Whether the text has a token's beginning and end. */
export function hasWholeToken(text: string): boolean {
  return TOKEN.test(unwrapped(text))
}

/**
 * Reads a token. Line breaks within it and text around it, such as a login banner, are ignored.
 * @throws NodeError E_TOKEN_INVALID
 */
export function decodeToken(text: string): Token {
  const [, version, payload, checksum] = TOKEN.exec(unwrapped(text)) ?? []
  if (payload === undefined) {
    const isBegun = /dpr\d+\./u.test(text)
    throw invalid(
      isBegun ? 'the token is truncated or damaged' : `this is no token: a token begins with dpr${VERSION}.`,
    )
  }
  if (Number(version) < VERSION) {
    throw invalid(
      'the token is from DPR 0.4.0 or older, and contains the cluster key',
      'create a new one with dpr token on an upgraded node; dpr config rotate-cluster-key makes the old one harmless',
    )
  }
  if (Number(version) > VERSION) throw invalid('the token is from a newer version of DPR', 'upgrade DPR on this host')
  if (checksum !== checksumOf(payload)) throw invalid('the token is damaged: its checksum does not match')
  try {
    const json = inflateRawSync(Buffer.from(payload, 'hex'), { maxOutputLength: PAYLOAD_BYTES_MAX })
    return tokenSchema.parse(JSON.parse(json.toString()))
  } catch {
    // The cause is dropped, because a parser's message may quote the secret.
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
