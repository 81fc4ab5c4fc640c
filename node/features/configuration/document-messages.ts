/**
 * The RPC messages that transfer the shared document.
 *
 *     document.header   request: empty, or 1 for an unconfirmed one   response: the signed header as JSON; empty if none
 *     document.page     request: hash (16 bytes), page number (1)     response: that part of the body
 */
import type { Topic } from '../../../gossip/topic.ts'
import { parseJson } from '../../base/bounded-json.ts'
import { parseHeader, type DocumentHeader } from './document.ts'
import { signedTextSchema, verifyText, type SignedText } from './operator-key.ts'

export const PAGE_BYTES = 61_440
const HASH_BYTES = 16
/** A header with all ancestors takes 1.7 KB. */
const HEADER_LIMITS = { bytes: 8_192, values: 64 }

/** A header with a correct signature, whose signer may be untrusted. */
export type VerifiedHeader = DocumentHeader & { readonly signed: SignedText }

/** Also asks for a document that the peer has in force, but does not know to be of this cluster. */
export const REQUEST_UNCONFIRMED = Uint8Array.of(1)

export const TOPIC_DOCUMENT_HEADER: Topic<{ takesUnconfirmed: boolean }> = {
  name: 'document.header',
  requestBytes: 64,
  responseBytes: HEADER_LIMITS.bytes,
  read: (bytes) => ({ takesUnconfirmed: bytes[0] === REQUEST_UNCONFIRMED[0] }),
}

export const TOPIC_DOCUMENT_PAGE: Topic<{ hash: string; page: number }> = {
  name: 'document.page',
  requestBytes: 64,
  responseBytes: PAGE_BYTES,
  read(bytes) {
    const page = bytes[HASH_BYTES]
    return page === undefined ? undefined : { hash: Buffer.from(bytes).toString('hex', 0, HASH_BYTES), page }
  },
}

export function encodePageRequest(hash: string, page: number): Uint8Array {
  return Uint8Array.of(...Buffer.from(hash, 'hex'), page)
}

export function readHeader(bytes: Uint8Array): VerifiedHeader | undefined {
  const signed = signedTextSchema.safeParse(parseJson(bytes, HEADER_LIMITS)).data
  if (signed === undefined || verifyText(signed, 'document', []) === 'forged') return undefined
  const header = parseHeader(signed)
  return header && { ...header, signed }
}
