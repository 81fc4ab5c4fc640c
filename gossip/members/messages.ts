/**
 * Gossip messages and their wire format. Load reports change constantly and are barely larger than a version number, so
 * they are piggybacked directly, freshest first. Member records and statuses change rarely, so a ping carries only one
 * hash of them all (`view`). If the hashes differ, Scuttlebutt reconciliation (van Renesse et al. 2008) is piggybacked
 * on the SWIM probe:
 *
 *     A ──ping (view hash, reports)────────────────▶ B
 *     A ◀──ack (reports that A lacks)─────────────── B     done if the hashes match; else the ack has a digest
 *     A ──push (what B lacks; wants: what A lacks)─▶ B
 *     A ◀──push (what A requested)────────────────── B
 *
 *     A ──ping-req (target)──▶ B ──ping──▶ target, then B sends A a relayed ack or a nack with A's sequence number
 *
 * Decoding never throws: it returns a message or a rejection reason.
 *
 *     byte 0   protocol version (2); messages of other versions are rejected
 *     byte 1…  MessagePack map
 *              t  type: 0 ping, 1 ack, 2 ping-req, 3 relayed-ack, 4 nack, 5 push
 *              n  probe sequence number (absent in push)
 *              v  sender's view hash (ping)
 *              r  load reports, packed as in load-report-codec.ts (ping, ack; optional)
 *              g  target's peer id (ping-req)
 *              d  digest:  entries (ping, ack; optional); c is true if the digest is complete
 *              w  wants:   entries (ack, push; optional)
 *                          entry: [key, incarnation, record version, status, evidence]
 *              f  records: [bytes, signature] (ping, ack, push; optional)
 *              h  sender's settings hash (ping; absent if the sender does not support settings)
 *              s  settings: [bytes, signature] (ack, push; optional)
 *              u  status updates: [key, incarnation, status, reason, age ms, accused id, accusations] (as for f)
 *                          accusation: [accuser, accuser's incarnation, bucket, kind, signature]
 *
 * Status: 0 alive, 1 suspect, 2 dead, 3 left. Reason: 0 none, 1 daemon-only, 2 silent. Kind: 0 silent, 1 refused.
 * Unknown map keys and trailing array items are ignored, so that later minor versions can add fields.
 */
import type { Accusation } from './accusations.ts'
import { type SignedRecord, RECORD_BYTES_MAX, SIGNATURE_BYTES } from './member-record.ts'
import type { DeadReason, MemberStatus, SignedSetting } from '../types.ts'
import { packValue, unpackValue } from './bounded-msgpack.ts'
import { AGE_MS_MAX, isAge, isBytes, isInteger, isPeerId, isRecord, isVersion } from '../checks.ts'
import { SETTING_BYTES_MAX, SETTINGS_MAX } from './settings.ts'

/**
 * A member's key in digests and load reports: the last 8 base58 digits of its peer id as a number (about 47 random
 * bits).
 */
export type ShortId = number

const SHORT_ID_DIGITS = 8
const SHORT_ID_END = 58 ** SHORT_ID_DIGITS
const BASE58 = '123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz'
const DIGIT_VALUES = new Map(Array.from(BASE58, (digit, value) => [digit, value]))

/** Short id of a member. `id` must be a peer id (isPeerId). */
export function shortId(id: string): ShortId {
  let key = 0
  for (let at = id.length - SHORT_ID_DIGITS; at < id.length; at++) key = key * 58 + (DIGIT_VALUES.get(id[at]!) ?? 0)
  return key
}

/**
 * Summary of the sender's state for one member. All zeros means that the sender does not know the member and requests
 * its record.
 */
export interface DigestEntry {
  key: ShortId
  incarnation: number
  recordVersion: number
  status: MemberStatus
  /** Result of `evidenceOf` for the stored accusations. */
  evidence: number
}

/** Maximum digest entries per message. */
export const DIGEST_MAX = 1_024
/** Maximum records and status updates per message. */
export const RECORDS_MAX = 256
export const STATUS_UPDATES_MAX = 256

export interface Digest {
  /**
   * Whether the digest lists all members. If false, it was truncated, and a missing member may still be known to the
   * sender.
   */
  complete: boolean
  entries: DigestEntry[]
}

/**
 * Status update about a member that is not `alive`. For the status `left`, the member's signed record already proves
 * the leave, and the update only says how long ago it happened. Without that age, each new member would restart the
 * removal timer, and departed members would be gossiped forever.
 */
export interface StatusUpdate {
  key: ShortId
  incarnation: number
  status: Exclude<MemberStatus, 'alive'>
  /** Set only for `dead`. */
  deadReason: DeadReason | null
  /** Time since the member entered this status on the sender. */
  ageMs: number
  accusations: Accusation[]
}

export interface Delta {
  records: SignedRecord[]
  statusUpdates: StatusUpdate[]
}

/**
 * Packed load reports of several members (load-report-codec.ts). Decoded only where used, because a message carries
 * hundreds.
 */
export type ReportBlock = Uint8Array

export type Message =
  | {
      type: 'ping'
      seq: number
      /** The sender's view hash, which excludes load reports. */
      view: number
      reports: ReportBlock
      delta: Delta
      /** Sent with the initial ping on a connection, so that the peer sees immediately what the sender lacks. */
      digest?: Digest
      /** Hash of the sender's settings. */
      settingsHash: number
    }
  | {
      type: 'ack'
      seq: number
      reports: ReportBlock
      delta: Delta
      wants: DigestEntry[]
      digest?: Digest
      settings?: SignedSetting[]
    }
  | { type: 'ping-req'; seq: number; target: string }
  /** An indirect probe on behalf of the receiver succeeded. */
  | { type: 'relayed-ack'; seq: number }
  | { type: 'nack'; seq: number }
  | { type: 'push'; delta: Delta; wants: DigestEntry[]; settings?: SignedSetting[] }

export const EMPTY_DELTA: Delta = Object.freeze({
  records: Object.freeze<SignedRecord[]>([]) as SignedRecord[],
  statusUpdates: Object.freeze<StatusUpdate[]>([]) as StatusUpdate[],
})
export const NO_REPORTS: ReportBlock = new Uint8Array(0)

export function isEmptyDelta({ records, statusUpdates }: Delta): boolean {
  return records.length === 0 && statusUpdates.length === 0
}

// -- wire format ------------------------------------------------------------------------------------------------------

export const PROTOCOL_VERSION = 2
/** Maximum accusations per status update, and maximum bytes of load reports per message. */
const ACCUSATIONS_MAX = 8
const REPORTS_BYTES_MAX = 65_536
const SEQ_MAX = 0xffff_ffff

const TYPES = ['ping', 'ack', 'ping-req', 'relayed-ack', 'nack', 'push'] as const
const STATUSES: readonly MemberStatus[] = ['alive', 'suspect', 'dead', 'left']
const REASONS: readonly (DeadReason | null)[] = [null, 'daemon-only', 'silent']

type DecodeVerdict = { ok: true; message: Message } | { ok: false; reason: 'empty' | 'version' | 'malformed' }

export function encodeMessage(message: Message): Uint8Array {
  const bytes = packValue(toWire(message), 1)
  bytes[0] = PROTOCOL_VERSION
  return bytes
}

export function decodeMessage(bytes: Uint8Array): DecodeVerdict {
  if (bytes.length < 2) return { ok: false, reason: 'empty' }
  if (bytes[0] !== PROTOCOL_VERSION) return { ok: false, reason: 'version' }
  const map = unpackValue(bytes.subarray(1))
  const message = isRecord(map) ? fromWire(map) : undefined
  return message === undefined ? { ok: false, reason: 'malformed' } : { ok: true, message }
}

function toWire(message: Message): Record<string, unknown> {
  const map: Record<string, unknown> = { t: TYPES.indexOf(message.type) }
  if (message.type !== 'push') map['n'] = message.seq
  if (message.type === 'ping-req') map['g'] = message.target
  if (message.type === 'ping') {
    map['v'] = message.view
    map['h'] = message.settingsHash
  }
  if ((message.type === 'ack' || message.type === 'push') && message.settings !== undefined) {
    map['s'] = message.settings.map(({ bytes, signature }) => [bytes, signature])
  }
  if (message.type === 'ping' || message.type === 'ack') {
    if (message.reports.length > 0) map['r'] = message.reports
    if (message.digest !== undefined) {
      map['c'] = message.digest.complete
      map['d'] = message.digest.entries.map(fromEntry)
    }
  }
  if ((message.type === 'ack' || message.type === 'push') && message.wants.length > 0) {
    map['w'] = message.wants.map(fromEntry)
  }
  if (message.type === 'ping' || message.type === 'ack' || message.type === 'push') {
    const { records, statusUpdates } = message.delta
    if (records.length > 0) map['f'] = records.map((f) => [f.bytes, f.signature])
    if (statusUpdates.length > 0) map['u'] = statusUpdates.map(fromStatusUpdate)
  }
  return map
}

function fromEntry(e: DigestEntry): unknown[] {
  return [e.key, e.incarnation, e.recordVersion, STATUSES.indexOf(e.status), e.evidence]
}

function wireAge(ageMs: number): number {
  return Math.round(Math.min(AGE_MS_MAX, Math.max(0, ageMs)))
}

function fromStatusUpdate(r: StatusUpdate): unknown[] {
  return [
    r.key,
    r.incarnation,
    STATUSES.indexOf(r.status),
    REASONS.indexOf(r.deadReason),
    wireAge(r.ageMs),
    r.accusations[0]?.accused ?? '',
    r.accusations.map((a) => [a.accuser, a.accuserIncarnation, a.bucket, a.kind === 'refused' ? 1 : 0, a.signature]),
  ]
}

function fromWire(map: Record<string, unknown>): Message | undefined {
  const type = typeof map['t'] === 'number' ? TYPES[map['t']] : undefined
  if (type === undefined) return undefined
  const seq = map['n']
  if (type === 'push') return toPush(map)
  if (!isInteger(seq, 0, SEQ_MAX)) return undefined
  if (type === 'nack' || type === 'relayed-ack') return { type, seq }
  if (type === 'ping-req') return isPeerId(map['g']) ? { type, seq, target: map['g'] } : undefined
  const reports = map['r'] ?? NO_REPORTS
  const delta = toDelta(map)
  const digest = map['d'] === undefined ? {} : toDigest(map)
  if (delta === undefined || digest === undefined || !isBytes(reports, 0, REPORTS_BYTES_MAX)) return undefined
  if (type === 'ping') {
    const [view, settingsHash] = [map['v'], map['h']]
    if (!isInteger(view, 0, 0xffff_ffff) || !isInteger(settingsHash, 0, 0xffff_ffff)) return undefined
    return { type, seq, view, reports, delta, ...digest, settingsHash }
  }
  const wants = toList(map['w'], DIGEST_MAX, toEntry)
  const settings = toSettings(map)
  return wants && settings && { type, seq, reports, delta, wants, ...digest, ...settings }
}

function toPush(map: Record<string, unknown>): Message | undefined {
  const delta = toDelta(map)
  const wants = toList(map['w'], DIGEST_MAX, toEntry)
  const settings = toSettings(map)
  return delta && wants && settings && { type: 'push', delta, wants, ...settings }
}

function toSettings(map: Record<string, unknown>): { settings?: SignedSetting[] } | undefined {
  if (map['s'] === undefined) return {}
  const settings = toList(map['s'], SETTINGS_MAX, ([bytes, signature]) => {
    if (!isBytes(bytes, 1, SETTING_BYTES_MAX) || !isBytes(signature, SIGNATURE_BYTES, SIGNATURE_BYTES)) return undefined
    return { bytes, signature }
  })
  return settings && { settings }
}

function toDigest(map: Record<string, unknown>): { digest: Digest } | undefined {
  const entries = toList(map['d'], DIGEST_MAX, toEntry)
  const complete = map['c']
  return entries && typeof complete === 'boolean' ? { digest: { complete, entries } } : undefined
}

/** Parses a list. One invalid item rejects the whole list. An absent list is treated as empty. */
function toList<T>(value: unknown, max: number, parse: (item: unknown[]) => T | undefined): T[] | undefined {
  if (value === undefined) return []
  if (!Array.isArray(value) || value.length > max) return undefined
  const list: T[] = []
  for (const item of value as unknown[]) {
    const parsed = Array.isArray(item) ? parse(item as unknown[]) : undefined
    if (parsed === undefined) return undefined
    list.push(parsed)
  }
  return list
}

function toDelta(map: Record<string, unknown>): Delta | undefined {
  if (map['f'] === undefined && map['u'] === undefined) return EMPTY_DELTA
  const records = toList(map['f'], RECORDS_MAX, toRecord)
  const statusUpdates = toList(map['u'], STATUS_UPDATES_MAX, toStatusUpdate)
  return records && statusUpdates && { records, statusUpdates }
}

function isKey(value: unknown): value is number {
  return isInteger(value, 0, SHORT_ID_END - 1)
}

function toEntry([key, incarnation, recordVersion, statusCode, evidence]: unknown[]): DigestEntry | undefined {
  const status = typeof statusCode === 'number' ? STATUSES[statusCode] : undefined
  if (!isKey(key) || !isVersion(incarnation) || !isVersion(recordVersion)) return undefined
  if (status === undefined || !isInteger(evidence, 0, 0xffff_ffff)) return undefined
  return { key, incarnation, recordVersion, status, evidence }
}

function toRecord([bytes, signature]: unknown[]): SignedRecord | undefined {
  if (!isBytes(bytes, 1, RECORD_BYTES_MAX) || !isBytes(signature, SIGNATURE_BYTES, SIGNATURE_BYTES)) return undefined
  // These are views into the frame. RecordReader copies them before a record is stored.
  return { bytes, signature }
}

function toStatusUpdate([key, incarnation, statusCode, reasonCode, ageMs, accused, list]: unknown[]):
  StatusUpdate | undefined {
  const status = typeof statusCode === 'number' ? STATUSES[statusCode] : undefined
  const deadReason = typeof reasonCode === 'number' ? REASONS[reasonCode] : undefined
  if (!isKey(key) || !isVersion(incarnation) || !isAge(ageMs)) return undefined
  if (status === undefined || status === 'alive' || deadReason === undefined) return undefined
  if ((status === 'dead') !== (deadReason !== null)) return undefined
  const accusations = toList(list, ACCUSATIONS_MAX, (item) => toAccusation(accused, incarnation, item))
  return accusations && { key, incarnation, status, deadReason, ageMs, accusations }
}

function toAccusation(accused: unknown, incarnation: number, item: unknown[]): Accusation | undefined {
  const [accuser, accuserIncarnation, bucket, kind, signature] = item
  if (!isPeerId(accused) || !isPeerId(accuser) || !isVersion(accuserIncarnation) || !isVersion(bucket)) return undefined
  if ((kind !== 0 && kind !== 1) || !isBytes(signature, SIGNATURE_BYTES, SIGNATURE_BYTES)) return undefined
  return {
    accused,
    incarnation,
    accuser,
    accuserIncarnation,
    bucket,
    kind: kind === 1 ? 'refused' : 'silent',
    signature: signature.slice(),
  }
}
