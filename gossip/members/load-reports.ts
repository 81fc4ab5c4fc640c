/**
 * Stores the latest load report of every member and selects the reports to piggyback on pings and acks. This node's
 * report is sent first, then the freshest reports, because the peer is least likely to have them. A report therefore
 * spreads until fresher reports displace it, without any per-peer state. An ack omits a report if the ping contained
 * the same or a newer version. The wire format is in load-report-codec.ts.
 */
import { VERSION_MAX } from '../checks.ts'
import type { LoadReport } from '../types.ts'
import { NO_REPORTS, type ReportBlock } from './messages.ts'
import { loadUnits, sourceCode, BATCH_MAX, ReportBatch, ReportReader, ReportWriter } from './load-report-codec.ts'

/** Row of this node's own report. */
const OWN = 0

/** This node's load report, in row 0 of the table. New versions are rate-limited. */
export class OwnReport {
  readonly #table: ReportTable
  readonly #intervalMs: number
  #hasLoad = false
  #hasChanged = false
  #versionedAtMs = -Infinity

  constructor(table: ReportTable, intervalMs: number) {
    this.#table = table
    this.#intervalMs = intervalMs
  }

  setLoad(report: LoadReport, nowMs: number): void {
    const { kind, tail } = sourceCode(report.source, report.requests)
    const sampledAtMs = nowMs - Math.max(0, report.ageMs)
    this.#table.set(OWN, this.#table.version(OWN), loadUnits(report.load), kind, sampledAtMs)
    this.#table.setTail(OWN, tail)
    this.#hasLoad = true
    this.#hasChanged = true
  }

  /**
   * Assigns a new version to a changed load, at most once per interval. Every version is gossiped to all members, so
   * this limits the traffic that one member causes. A sample taken in between is sent with the previous version. Call
   * this before sending the report.
   */
  refresh(nowMs: number): void {
    if (!this.#hasLoad) return
    const version = this.#table.version(OWN)
    // Version 0 means a new incarnation, which gets its first version immediately.
    if (version > 0 && (!this.#hasChanged || nowMs - this.#versionedAtMs < this.#intervalMs)) return
    this.#hasChanged = false
    this.#versionedAtMs = nowMs
    this.#table.setVersion(OWN, version + 1)
  }

  /**
   * Raises the version of this node's load report above the version that a peer claims to have. The claim is unsigned,
   * but a false claim only wastes version numbers. Returns false if the claimed version is so high that a new
   * incarnation is needed.
   */
  jumpPast(version: number): boolean {
    if (version <= this.#table.version(OWN)) return true
    if (version > VERSION_MAX / 2) return false
    this.#table.setVersion(OWN, version + 1)
    return true
  }
}

// -- report selection -------------------------------------------------------------------------------------------------

/** Histogram buckets for selecting the freshest reports. The last bucket also holds all older reports. */
const AGE_STEP_MS = 16
const AGE_STEPS = 256
/** Initial estimate of the size of a report, bytes. */
const REPORT_BYTES = 14
/** Multiplier that spreads the starting rows of blocks evenly (golden ratio hashing, Knuth 6.4). */
const STRIDE = 0x9e3779b1
/** Bucket for reports that must not be sent. */
const UNSENT = AGE_STEPS
// Scratch memory for merging and selecting blocks. All nodes in a process share it, which avoids CPU cache misses in
// simulations with a thousand nodes.
/** Reports being merged or written, and their table rows. */
const batch = new ReportBatch()
const rows = new Int32Array(BATCH_MAX)
/** Age bucket of each row, or `UNSENT`. */
let stepByRow = new Uint16Array(1_024)
/** Number of rows per age bucket. */
const rowsByStep = new Uint16Array(AGE_STEPS + 1)

interface ReportCounters {
  reportsAdmitted: number
  reportsStale: number
  reportsMalformed: number
}

/** Merges received load reports and selects reports to send. */
export class LoadReports {
  readonly #table: ReportTable
  readonly #bytesMax: number
  readonly #counters: ReportCounters
  readonly #reader = new ReportReader()
  readonly #writer: ReportWriter
  #selections = 0
  /** Average length of a report in the block written last. */
  #bytesPerReport = REPORT_BYTES

  constructor(table: ReportTable, bytesMax: number, counters: ReportCounters) {
    this.#table = table
    this.#bytesMax = bytesMax
    this.#writer = new ReportWriter(bytesMax)
    this.#counters = counters
  }

  /**
   * Merges the new load reports in a received block. Marks the reports that the sender already has, so that `select`
   * can omit them. Returns the version of this node's own report in the block (0 if absent), which the caller compares
   * with the current version.
   */
  merge(block: ReportBlock, nowMs: number): number {
    const reader = this.#reader
    const table = this.#table
    let ownVersion = 0
    table.beginBlock()
    reader.open(block)
    for (let count = reader.read(batch); count > 0; count = reader.read(batch)) {
      table.findAll(batch.keys, rows, count)
      for (let i = 0; i < count; i++) {
        const row = rows[i]!
        if (row < 0 || table.life(row) !== batch.lives[i]) continue
        const held = table.version(row)
        const version = batch.versions[i]!
        if (version >= held) table.setKnown(row)
        if (row === OWN) {
          ownVersion = version
        } else if (version <= held) {
          this.#counters.reportsStale++
        } else {
          table.set(row, version, batch.loadUnits[i]!, batch.kinds[i]!, nowMs - batch.agesMs[i]!)
          table.setTail(row, reader.tailOf(batch, i))
          this.#counters.reportsAdmitted++
        }
      }
    }
    if (reader.malformed) this.#counters.reportsMalformed++
    return ownVersion
  }

  /**
   * Builds a block with this node's report and the freshest other reports. `answering` is true if the recipient sent
   * the block that was merged last.
   */
  select(nowMs: number, answering: boolean): ReportBlock {
    const writer = this.#writer
    const table = this.#table
    const { length } = table
    const oldest = this.#youngest(nowMs, answering)
    const steps = stepByRow
    let chosen = 0
    let isFull = false
    if (steps[OWN] !== UNSENT) rows[chosen++] = OWN
    // The block may be too small for all reports in the oldest selected age bucket. Vary the starting row, so that
    // different reports are omitted each time.
    const others = length - 1
    const start = 1 + ((Math.imul(++this.#selections, STRIDE) >>> 0) % Math.max(1, others))
    for (let i = 0, row = start; i < others && !isFull; i++, row++) {
      if (row === length) row = 1
      if (steps[row]! > oldest) continue
      rows[chosen++] = row
      if (chosen < BATCH_MAX) continue
      isFull = !this.#write(chosen, nowMs)
      chosen = 0
    }
    if (!isFull) this.#write(chosen, nowMs)
    const { count } = writer
    if (count === 0) return NO_REPORTS
    const block = writer.take()
    this.#bytesPerReport = block.length / count
    return block
  }

  /** Writes the reports of the first `count` entries of `rows`. Returns whether all of them fit. */
  #write(count: number, nowMs: number): boolean {
    const table = this.#table
    table.gather(rows, count, nowMs, batch)
    for (let i = 0; i < count; i++) if (!this.#writer.add(batch, i, table.tail(rows[i]!))) return false
    return true
  }

  /** Assigns each row to an age bucket and returns the oldest bucket needed to fill a block. */
  #youngest(nowMs: number, answering: boolean): number {
    const { length, sampledAtColumn, flagsColumn, knownColumn } = this.#table
    const countMax = this.#bytesMax / this.#bytesPerReport
    if (stepByRow.length < length) stepByRow = new Uint16Array(2 * length)
    const steps = stepByRow
    const histogram = rowsByStep
    histogram.fill(0)
    const known = answering ? 1 : 2
    for (let row = 0; row < length; row++) {
      const isSendable = flagsColumn[row] === SENDABLE && knownColumn[row] !== known
      const step = isSendable ? ageStep(nowMs - sampledAtColumn[row]!) : UNSENT
      steps[row] = step
      histogram[step]!++
    }
    if (length <= countMax) return AGE_STEPS - 1
    // Exclude this node's report from the histogram, because it is sent regardless of its age.
    rowsByStep[stepByRow[OWN]!]!--
    let oldest = 0
    for (let count = histogram[0]!; count < countMax && oldest < AGE_STEPS - 1; count += histogram[++oldest]!);
    return oldest
  }
}

function ageStep(ageMs: number): number {
  const step = (ageMs / AGE_STEP_MS) | 0
  return step < AGE_STEPS ? (step < 0 ? 0 : step) : AGE_STEPS - 1
}

// -- report table -----------------------------------------------------------------------------------------------------

/** Row size in units of 8, 4 and 1 bytes, followed by the field offsets. */
const ROW_F64 = 4
const ROW_U32 = 8
const ROW_BYTES = 32
const KEY = 0
const VERSION = 1
const LOAD_UNITS = 4
const LIFE = 20
const KIND = 21

/**
 * Row flags. WANTED: the member's reports should be gossiped. REPORTED: a report exists for this incarnation. A row is
 * sent if it has both.
 */
const WANTED = 1
const REPORTED = 2
const SENDABLE = WANTED | REPORTED

const ROWS_MIN = 32

/**
 * The latest load report of every member, in typed arrays. Each message carries hundreds of reports, and heap objects
 * would be ten times slower, almost entirely because of cache misses. Per-member fields form a row of half a cache
 * line, found by short id in an open-addressing hash table. Fields that are scanned for every message (age, flags) are
 * separate columns.
 *
 *     row, 32 bytes   key f64 │ version f64 │ load u32 │ life u8 │ kind u8 │ unused
 *     columns         sampledAtMs f64 │ flags u8 │ known u8
 */
export class ReportTable {
  #capacity = 0
  #numbers!: Float64Array
  #words!: Uint32Array
  #bytes!: Uint8Array
  #sampledAtMs!: Float64Array
  #flags!: Uint8Array
  #known!: Uint8Array
  /** Hash table from key to row + 1, where 0 means empty. The load factor is at most 0.5. */
  #index!: Int32Array
  /** Tails of reports by row. */
  readonly #tails = new Map<number, Uint8Array>()
  #length = 0

  constructor() {
    this.#reserve(ROWS_MIN)
  }

  get length(): number {
    return this.#length
  }

  /** Sample times by row, for scanning all rows. Valid until the next `append`. */
  get sampledAtColumn(): Float64Array {
    return this.#sampledAtMs
  }

  /** Flags by row. `SENDABLE` means that the row has a report to send. */
  get flagsColumn(): Uint8Array {
    return this.#flags
  }

  /** Marks by row: 1 if the sender of the last block already has this report or a newer one. */
  get knownColumn(): Uint8Array {
    return this.#known
  }

  /** Appends a row. */
  append(key: number, incarnation: number, nowMs: number): void {
    const row = this.#length++
    if (row === this.#capacity) this.#reserve(2 * this.#capacity)
    this.#bytes.fill(0, row * ROW_BYTES, (row + 1) * ROW_BYTES)
    this.#numbers[row * ROW_F64 + KEY] = key
    this.#bytes[row * ROW_BYTES + LIFE] = incarnation % 256
    this.#sampledAtMs[row] = nowMs
    this.#flags[row] = 0
    this.#known[row] = 0
    this.#put(row)
  }

  /** Removes a row and moves the last row into its place. */
  remove(row: number): void {
    const last = --this.#length
    this.#bytes.copyWithin(row * ROW_BYTES, last * ROW_BYTES, (last + 1) * ROW_BYTES)
    this.#sampledAtMs[row] = this.#sampledAtMs[last]!
    this.#flags[row] = this.#flags[last]!
    this.#known[row] = this.#known[last]!
    const tail = this.#tails.get(last)
    this.#tails.delete(last)
    this.setTail(row, row === last ? undefined : tail)
    this.#reindex()
  }

  /** Returns the row of a key, or -1. */
  find(key: number): number {
    const index = this.#index
    const mask = index.length - 1
    for (let at = scatter(key) & mask; ; at = (at + 1) & mask) {
      const row = index[at]! - 1
      if (row < 0 || this.#numbers[row * ROW_F64 + KEY] === key) return row
    }
  }

  /**
   * Finds the row of each key, or -1. Uses three short loops instead of one long loop, so that the CPU can overlap the
   * cache misses of many keys.
   */
  findAll(keys: Float64Array, rows: Int32Array, count: number): void {
    const index = this.#index
    const numbers = this.#numbers
    const mask = index.length - 1
    for (let i = 0; i < count; i++) rows[i] = index[scatter(keys[i]!) & mask]! - 1
    let missed = 0
    for (let i = 0; i < count; i++) {
      const row = rows[i]!
      if (row >= 0 && numbers[row * ROW_F64 + KEY] !== keys[i]) {
        rows[i] = -2
        missed++
      }
    }
    for (let i = 0; missed > 0; i++) {
      if (rows[i] !== -2) continue
      rows[i] = this.find(keys[i]!)
      missed--
    }
  }

  /**
   * Copies these rows into the batch. The loop is kept short, so that the CPU can overlap the cache misses of many
   * rows.
   */
  gather(rows: Int32Array, count: number, nowMs: number, batch: ReportBatch): void {
    const numbers = this.#numbers
    const words = this.#words
    const bytes = this.#bytes
    for (let i = 0; i < count; i++) {
      const row = rows[i]!
      batch.keys[i] = numbers[row * ROW_F64 + KEY]!
      batch.versions[i] = numbers[row * ROW_F64 + VERSION]!
      batch.agesMs[i] = nowMs - this.#sampledAtMs[row]!
      batch.loadUnits[i] = words[row * ROW_U32 + LOAD_UNITS]!
      batch.lives[i] = bytes[row * ROW_BYTES + LIFE]!
      batch.kinds[i] = bytes[row * ROW_BYTES + KIND]!
    }
  }

  /** Resets a member's report version when its incarnation changes. */
  beginIncarnation(row: number, incarnation: number): void {
    const at = row * ROW_BYTES + LIFE
    if (this.#bytes[at] === incarnation % 256) return
    this.#bytes[at] = incarnation % 256
    this.setVersion(row, 0)
  }

  set(row: number, version: number, loadUnits: number, kind: number, sampledAtMs: number): void {
    this.#words[row * ROW_U32 + LOAD_UNITS] = loadUnits
    this.#bytes[row * ROW_BYTES + KIND] = kind
    this.#sampledAtMs[row] = sampledAtMs
    this.setVersion(row, version)
  }

  setVersion(row: number, version: number): void {
    this.#numbers[row * ROW_F64 + VERSION] = version
    if (version > 0) this.#flags[row]! |= REPORTED
    else this.#flags[row]! &= ~REPORTED
  }

  setTail(row: number, tail: Uint8Array | undefined): void {
    if (tail !== undefined) this.#tails.set(row, tail)
    else if (this.#tails.size > 0) this.#tails.delete(row)
  }

  setGossiped(row: number, isGossiped: boolean): void {
    if (isGossiped) this.#flags[row]! |= WANTED
    else this.#flags[row]! &= ~WANTED
  }

  /** Clears the `known` marks before a new block is merged. */
  beginBlock(): void {
    this.#known.fill(0, 0, this.#length)
  }

  setKnown(row: number): void {
    this.#known[row] = 1
  }

  key(row: number): number {
    return this.#numbers[row * ROW_F64 + KEY]!
  }

  life(row: number): number {
    return this.#bytes[row * ROW_BYTES + LIFE]!
  }

  version(row: number): number {
    return this.#numbers[row * ROW_F64 + VERSION]!
  }

  sampledAtMs(row: number): number {
    return this.#sampledAtMs[row]!
  }

  loadUnits(row: number): number {
    return this.#words[row * ROW_U32 + LOAD_UNITS]!
  }

  kind(row: number): number {
    return this.#bytes[row * ROW_BYTES + KIND]!
  }

  tail(row: number): Uint8Array | undefined {
    return this.#tails.size > 0 ? this.#tails.get(row) : undefined
  }

  #reserve(rows: number): void {
    const [bytes, sampledAtMs, flags, known] = [this.#bytes, this.#sampledAtMs, this.#flags, this.#known]
    const block = new ArrayBuffer(rows * ROW_BYTES)
    this.#capacity = rows
    this.#numbers = new Float64Array(block)
    this.#words = new Uint32Array(block)
    this.#bytes = new Uint8Array(block)
    this.#sampledAtMs = new Float64Array(rows)
    this.#flags = new Uint8Array(rows)
    this.#known = new Uint8Array(rows)
    this.#index = new Int32Array(2 * rows)
    if (bytes === undefined) return
    this.#bytes.set(bytes)
    this.#sampledAtMs.set(sampledAtMs)
    this.#flags.set(flags)
    this.#known.set(known)
    for (let row = 0; row < this.#length - 1; row++) this.#put(row)
  }

  #reindex(): void {
    this.#index.fill(0)
    for (let row = 0; row < this.#length; row++) this.#put(row)
  }

  #put(row: number): void {
    const mask = this.#index.length - 1
    let at = scatter(this.key(row)) & mask
    while (this.#index[at] !== 0) at = (at + 1) & mask
    this.#index[at] = row + 1
  }
}

/**
 * Hashes a short id for the index. The low bits of the id are not used directly: they are nearly random, but an
 * attacker can choose them.
 */
function scatter(key: number): number {
  const hash = Math.imul(key | 0, 0x9e3779b1)
  return hash ^ (hash >>> 15)
}
