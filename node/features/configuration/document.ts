/**
 * The shared document: the services of the cluster, signed with an operator key (docs/design/configuration.md). The
 * signature covers a small header with the hash of the body, so a node verifies before it fetches the body. Pure.
 */
import { createHash, type KeyObject } from 'node:crypto'
import { z } from 'zod'
import { migrateService } from '../../base/config/migration.ts'
import { SERVICES_BYTES_MAX } from '../../base/config/service-keys.ts'
import { nodeName } from '../../base/config/values.ts'
import { jsonOf } from '../../base/json.ts'
import { signedTextSchema, signText, type SignedText } from './operator-key.ts'

/** The body has two versions of the services. */
export const BODY_BYTES_MAX = 2 * SERVICES_BYTES_MAX + 64
/** A node that is further behind cannot tell whether its document was an ancestor. */
export const ANCESTORS_MAX = 32

/** The beginning of the body of a document that returns to each node's file. */
export const RESET_BODY_START = '{"services":null,'

const hash = z.string().regex(/^[0-9a-f]{32}$/u)
export const headerSchema = z.object({
  /** Fingerprint of the cluster key at the time of signing. Absent if 0.4.0 has signed the document. */
  cluster: z
    .string()
    .regex(/^[0-9a-f]{8}$/u)
    .optional(),
  version: z.int().min(1),
  /** The signer's wall clock, which orders concurrent changes. */
  signedAtMs: z.int().min(0).max(8.64e15),
  /** The node on which the command ran. */
  by: nodeName,
  /** Hashes of the earlier documents, newest first. */
  ancestors: z.array(hash).max(ANCESTORS_MAX),
  bodyBytes: z.int().min(0).max(BODY_BYTES_MAX),
  bodySha256: z.string().regex(/^[0-9a-f]{64}$/u),
})
/** Service entries as plain JSON without retired keys, not yet validated. With `null`, each node's file is in force. */
const services = z.array(z.unknown().overwrite((service) => migrateService(service))).nullable()
const bodySchema = z.object({ services, previous: services })

/** `hash` identifies the document. */
export type DocumentHeader = z.output<typeof headerSchema> & { readonly hash: string; readonly signer: string }
export type DocumentBody = z.output<typeof bodySchema>

/** A document as it is stored and sent. */
export const signedDocumentSchema = z.object({ header: signedTextSchema, body: z.string() })
export type SignedDocument = z.output<typeof signedDocumentSchema>

export interface SharedDocument extends DocumentHeader, DocumentBody {
  readonly signed: SignedDocument
}

/** Signs the successor of `parent`. */
export function signDocument(
  key: KeyObject,
  { services, previous }: DocumentBody,
  parent: Pick<DocumentHeader, 'version' | 'hash' | 'ancestors'> | undefined,
  { cluster, by, signedAtMs }: Pick<DocumentHeader, 'cluster' | 'by' | 'signedAtMs'>,
): SignedDocument {
  const body = JSON.stringify({ services, previous })
  const header = {
    cluster,
    version: (parent?.version ?? 0) + 1,
    signedAtMs,
    by,
    ancestors: parent === undefined ? [] : [parent.hash, ...parent.ancestors].slice(0, ANCESTORS_MAX),
    bodyBytes: Buffer.byteLength(body),
    bodySha256: sha256(body),
  }
  return { header: signText(key, 'document', JSON.stringify(header)), body }
}

/** Does not verify the signature. @returns undefined if the header is malformed */
export function parseHeader({ text, signer }: SignedText): DocumentHeader | undefined {
  const header = headerSchema.safeParse(jsonOf(text)).data
  return header && { ...header, signer, hash: sha256(signer + text).slice(0, 32) }
}

/** Does not verify the signature. @returns undefined if the document is malformed, or the body is not that of the header */
export function parseSignedDocument(signed: SignedDocument): SharedDocument | undefined {
  const header = parseHeader(signed.header)
  if (header?.bodySha256 !== sha256(signed.body)) return undefined
  if (header.bodyBytes !== Buffer.byteLength(signed.body)) return undefined
  const body = bodySchema.safeParse(jsonOf(signed.body)).data
  return body && { ...header, ...body, signed }
}

/** The order of documents, which is the same on every node: version, then time, then hash. */
export function isNewer(a: DocumentHeader, b: DocumentHeader): boolean {
  if (a.version !== b.version) return a.version > b.version
  return a.signedAtMs === b.signedAtMs ? a.hash > b.hash : a.signedAtMs > b.signedAtMs
}

/** Whether `next` was provably signed without knowledge of `replaced`. */
export function isConcurrent(next: DocumentHeader, replaced: DocumentHeader): boolean {
  return next.version - replaced.version <= ANCESTORS_MAX && !next.ancestors.includes(replaced.hash)
}

/** `version 7 (applied on web1 at 2026-01-02T03:04:05Z)` */
export function describeDocument({
  version,
  by,
  signedAtMs,
}: Pick<DocumentHeader, 'version' | 'by' | 'signedAtMs'>): string {
  return `version ${version} (applied on ${by} at ${new Date(signedAtMs).toISOString().replace(/\.\d+/u, '')})`
}

function sha256(text: string): string {
  return createHash('sha256').update(text).digest('hex')
}
