/**
 * Wire format of the queries behind `dpr config apply`. None changes a node.
 *
 *     config.report      empty ─▶ DocumentReport as JSON
 *     config.validate    toFiles (1 byte) ‖ total (4) ‖ offset (4) ‖ a page of the services as JSON
 *                        ─▶ empty, or after the last page a Validation as JSON
 *     config.trial       { permit } as JSON ─▶ a Trial of the services that the member has just had validated
 */
import { hash } from 'node:crypto'
import { z } from 'zod'
import type { Topic } from '../../../gossip/topic.ts'
import { parseJson, type JsonLimits } from '../../base/bounded-json.ts'
import { operatorKey } from '../../base/config/values.ts'
import type { DocumentReport, Trial, Validation } from '../../base/schema/config-api.ts'
import { escapeInvisible } from '../../base/text.ts'
import { SERVICES_BYTES_MAX } from '../../base/config/service-keys.ts'
import { signedTextSchema, type SignedText } from '../../features/configuration/operator-key.ts'

const HEAD_BYTES = 9
const PAGE_BYTES = 60_000
/** With these limits, a response fits even if JSON escapes every character. */
export const ITEMS_MAX = 8
const TEXT_CHARACTERS_MAX = 400
const RESPONSE_LIMITS: JsonLimits = { bytes: 65_536, values: 256 }

export interface Page {
  /** Whether the node would return to its file. The services are then ignored. */
  toFiles: boolean
  total: number
  offset: number
  bytes: Uint8Array
}

export const TOPIC_CONFIG_REPORT: Topic<true> = {
  name: 'config.report',
  requestBytes: 1_024,
  responseBytes: RESPONSE_LIMITS.bytes,
  read: () => true,
}

export const TOPIC_CONFIG_VALIDATE: Topic<Page> = {
  name: 'config.validate',
  requestBytes: HEAD_BYTES + PAGE_BYTES,
  responseBytes: RESPONSE_LIMITS.bytes,
  read(request) {
    if (request.length <= HEAD_BYTES || request[0]! > 1) return undefined
    const view = new DataView(request.buffer, request.byteOffset)
    const [total, offset, bytes] = [view.getUint32(1), view.getUint32(5), request.subarray(HEAD_BYTES)]
    if (total > SERVICES_BYTES_MAX || bytes.length !== Math.min(PAGE_BYTES, total - offset)) return undefined
    return { toFiles: request[0] === 1, total, offset, bytes }
  },
}

const trialRequestSchema = z.object({ permit: signedTextSchema.optional() })
const TRIAL_LIMITS: JsonLimits = { bytes: 1_024, values: 16 }

export const TOPIC_CONFIG_TRIAL: Topic<{ permit?: SignedText | undefined }> = {
  name: 'config.trial',
  requestBytes: TRIAL_LIMITS.bytes,
  responseBytes: RESPONSE_LIMITS.bytes,
  read: (request) => trialRequestSchema.safeParse(parseJson(request, TRIAL_LIMITS)).data,
}

/**
 * Returns the text that an operator key signs to let the nodes run the checks of some services. It names the member
 * that asks, so that no other member can replay it.
 */
export function permitText(member: string, json: string | Uint8Array, toFiles: boolean): string {
  return `${member} ${hash('sha256', json)} ${toFiles}`
}

export function encodePages(json: Uint8Array, toFiles: boolean): Uint8Array[] {
  return Array.from({ length: Math.ceil(json.length / PAGE_BYTES) }, (_, page) => {
    const head = Buffer.alloc(HEAD_BYTES)
    head.writeUInt8(Number(toFiles))
    head.writeUInt32BE(json.length, 1)
    head.writeUInt32BE(page * PAGE_BYTES, 5)
    return Buffer.concat([head, json.subarray(page * PAGE_BYTES, (page + 1) * PAGE_BYTES)])
  })
}

/** Abbreviates the name of a service, so that all services fit into one report. */
export function serviceTag(name: string): string {
  return hash('sha256', name).slice(0, 8)
}

/** Makes text from or for a peer short and safe to print. */
export function printable(text: string): string {
  return escapeInvisible(text.slice(0, TEXT_CHARACTERS_MAX)).slice(0, TEXT_CHARACTERS_MAX)
}

const text = z.string().transform(printable)
const tags = z.string().regex(/^[\w,]*$/u)
const reportSchema = z.object({
  header: signedTextSchema.nullable(),
  operatorKeys: z.array(operatorKey),
  pending: text.nullable(),
  needsApply: z.boolean(),
  passing: tags,
})
const validationSchema = z.object({
  problems: z.array(z.object({ message: text, remedy: text })).max(ITEMS_MAX),
  fileHash: text,
  isFileEdited: z.boolean().optional(),
  fileDifferences: z.array(text).max(ITEMS_MAX),
  relaxed: z.array(text).max(ITEMS_MAX).optional(),
})
const trialSchema = z.object({
  atRisk: tags,
  passed: tags,
  unknown: tags,
  reasons: z.array(z.object({ why: text, services: tags })).max(ITEMS_MAX),
})

export function readTrial(bytes: Uint8Array): Trial | undefined {
  return trialSchema.safeParse(parseJson(bytes, RESPONSE_LIMITS)).data
}

export function readDocumentReport(bytes: Uint8Array): DocumentReport | undefined {
  return reportSchema.safeParse(parseJson(bytes, RESPONSE_LIMITS)).data
}

export function readValidation(bytes: Uint8Array): Validation | undefined {
  return validationSchema.safeParse(parseJson(bytes, RESPONSE_LIMITS)).data
}
