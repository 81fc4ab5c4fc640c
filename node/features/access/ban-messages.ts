/**
 * The encoding of bans for peers and for the state file, and the RPC topics. Times are sent as remaining durations, so
 * the nodes' clocks need not agree. Every field is validated, and an invalid row is skipped. A later version may append
 * fields to rows and messages.
 *
 *     row:        [block, writer, version, reason, ms until the ban ends, ms until its tombstone ends]
 *     bans.push:  [rows] ─▶ empty
 *     bans.pull:  [digest, cursor or nil, whether the responder should pull too] ─▶ [rows, cursor or nil]
 */
import { isArrayOf, isInteger, isText, isVersion, NODE_NAME } from '../../../gossip/checks.ts'
import { packValue, unpackValue } from '../../../gossip/members/bounded-msgpack.ts'
import type { Topic } from '../../../gossip/topic.ts'
import { BAN_MS_MAX, REASON_BYTES_MAX } from '../../base/schema/ban-api.ts'
import { BUCKETS, GRACE_MS, type Ban, type Cursor } from './ban-list.ts'
import { isBannable } from './blocks.ts'

/** Maximum rows per message. The longest row takes 270 bytes, so a message stays below the RPC limit of 64 KiB. */
export const PAGE_ROWS = 200
const PAGE_BYTES = 65_536
const KEY_CHARACTERS_MAX = 128

export type Row = [block: string, writer: string, version: number, reason: string, leftMs: number, keepMs: number]

export function rowOf({ block, writer, version, reason, untilMs, keepUntilMs }: Ban, nowMs: number): Row {
  const left = (endMs: number): number => Math.max(0, Math.floor(endMs - nowMs))
  return [block, writer, version, reason, left(untilMs), left(keepUntilMs)]
}

/** @param nowMs the time to which the row's durations refer */
export function banOf([block, writer, version, reason, leftMs, keepMs]: Row, nowMs: number): Ban {
  return { block, writer, version, reason, untilMs: nowMs + leftMs, keepUntilMs: nowMs + keepMs }
}

export function isReason(value: unknown): value is string {
  return isText(value, REASON_BYTES_MAX) && value.isWellFormed() && Buffer.byteLength(value) <= REASON_BYTES_MAX
}

export function isRow(value: unknown): value is Row {
  if (!Array.isArray(value)) return false
  const [block, writer, version, reason, leftMs, keepMs] = value as unknown[]
  return (
    isBannable(block) &&
    typeof writer === 'string' &&
    NODE_NAME.test(writer) &&
    isVersion(version) &&
    isReason(reason) &&
    isInteger(leftMs, 0, BAN_MS_MAX) &&
    isInteger(keepMs, leftMs, BAN_MS_MAX + GRACE_MS)
  )
}

export interface Page {
  rows: Row[]
  next: Cursor | undefined
}

export function encodePage(rows: readonly Row[], next?: Cursor): Uint8Array {
  return packValue([rows, next ?? null])
}

export function readPage(bytes: Uint8Array): Page | undefined {
  const [rows, next] = fieldsOf(bytes)
  if (!Array.isArray(rows) || rows.length > PAGE_ROWS) return undefined
  return { rows: rows.filter(isRow), next: cursorOf(next) }
}

export interface Pull {
  digest: number[]
  after: Cursor | undefined
  isMutual: boolean
}

export function encodePull({ digest, after, isMutual }: Pull): Uint8Array {
  return packValue([digest, after ?? null, isMutual])
}

function readPull(bytes: Uint8Array): Pull | undefined {
  const [digest, after, isMutual] = fieldsOf(bytes)
  if (!isArrayOf(digest, BUCKETS, (one) => isInteger(one, 0, 2 ** 32 - 1)) || digest.length < BUCKETS) return undefined
  return { digest, after: cursorOf(after), isMutual: isMutual === true }
}

function fieldsOf(bytes: Uint8Array): unknown[] {
  const value = unpackValue(bytes)
  return Array.isArray(value) ? value : []
}

function cursorOf(value: unknown): Cursor | undefined {
  const { bucket, key } = (value ?? {}) as Record<string, unknown>
  return isInteger(bucket, 0, BUCKETS - 1) && isText(key, KEY_CHARACTERS_MAX) ? { bucket, key } : undefined
}

export const TOPIC_BANS_PUSH: Topic<Page> = {
  name: 'bans.push',
  requestBytes: PAGE_BYTES,
  responseBytes: 1_024,
  read: readPage,
}
export const TOPIC_BANS_PULL: Topic<Pull> = {
  name: 'bans.pull',
  requestBytes: 4_096,
  responseBytes: PAGE_BYTES,
  read: readPull,
}
