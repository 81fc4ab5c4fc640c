/**
 * Binary format of load reports. A block is a sequence of entries. Entries are copied to and from the report table
 * without intermediate objects, because in a cluster of a thousand each node reads half a million per minute.
 * MessagePack would take twice the space and ten times the CPU time.
 *
 *     key      6 bytes   member's short id, big-endian (ShortId in messages.ts)
 *     life     1 byte    lowest 8 bits of its incarnation; a report is valid only for that incarnation
 *     version  varint    report version
 *     age      varint    age of the sample when sent, in units of 4 ms
 *     load     varint    in units of 0.0001
 *     kind     1 byte    bits 0…3: source (0 none, 1 flows, 2 cpu, 3 psi, 4 server; 15: named in the tail)
 *                        bit 7: a tail follows
 *     tail     1 byte length, then: [source 15: 1 byte length, UTF-8 source name], [source 1: request-fields.ts],
 *              fields added by later versions
 *
 * A varint is LEB128: 7 bits per byte, lowest first, with bit 7 set on all but the last byte. Kind and tail are relayed
 * unchanged.
 */
import { VERSION_MAX } from '../checks.ts'
import type { RequestFigures } from '../types.ts'
import type { ReportBlock } from './messages.ts'
import { decodeRequests, encodeRequests, REQUEST_BYTES } from './request-fields.ts'

export const LOAD_UNIT = 0.0001
const AGE_UNIT_MS = 4
/** Maximum reported load. Higher values are clamped. */
const LOAD_MAX = 200_000
const LOAD_UNITS_MAX = LOAD_MAX / LOAD_UNIT
const AGE_UNITS_MAX = 2 ** 32
/** Maximum tail size in bytes, including fields added by later versions. */
const TAIL_MAX = 127
const SOURCE_CHARS_MAX = 32
/**
 * Load sources with a numeric code. Other sources are sent by name. `server` is unused, but its code stays reserved.
 */
const SOURCES = ['', 'flows', 'cpu', 'psi', 'server']
const FLOWS = 1
const SOURCE_IN_TAIL = 15
const SOURCE_MASK = 0x0f
const HAS_TAIL = 0x80
/** Maximum entry size: key, incarnation, three varints (7, 5 and 5 bytes), kind and tail. */
const ENTRY_BYTES_MAX = 6 + 1 + 17 + 1 + 1 + TAIL_MAX

const NO_TAIL = new Uint8Array(0)

export function loadUnits(load: number): number {
  return Number.isFinite(load) ? Math.round(Math.min(LOAD_MAX, Math.max(0, load)) / LOAD_UNIT) : 0
}

/** Encodes a load source as kind and tail. Long names are truncated. */
export function sourceCode(source: string, requests?: RequestFigures): { kind: number; tail: Uint8Array | undefined } {
  const code = SOURCES.indexOf(source)
  if (code === FLOWS && requests !== undefined) return { kind: HAS_TAIL | code, tail: encodeRequests(requests) }
  if (code >= 0) return { kind: code, tail: undefined }
  let text = new TextEncoder().encode(source.slice(0, SOURCE_CHARS_MAX))
  if (text.length >= TAIL_MAX) text = text.subarray(0, TAIL_MAX - 1)
  return { kind: HAS_TAIL | SOURCE_IN_TAIL, tail: Uint8Array.of(text.length, ...text) }
}

export function sourceName(kind: number, tail: Uint8Array = NO_TAIL): string {
  const code = kind & SOURCE_MASK
  if (code !== SOURCE_IN_TAIL) return SOURCES[code] ?? ''
  const text = new TextDecoder().decode(tail.subarray(1, 1 + (tail[0] ?? 0)))
  // Remove control characters, because they would end up in logs and terminals.
  return text.replaceAll(/\p{Cc}/gu, '').slice(0, SOURCE_CHARS_MAX)
}

export function requestsOf(kind: number, tail: Uint8Array = NO_TAIL): RequestFigures | undefined {
  return (kind & SOURCE_MASK) === FLOWS && tail.length >= REQUEST_BYTES ? decodeRequests(tail) : undefined
}

/** Maximum entries per batch. */
export const BATCH_MAX = 128

/** A batch of entries stored as columns, so that loops allocate no object per entry. */
export class ReportBatch {
  readonly keys = new Float64Array(BATCH_MAX)
  readonly versions = new Float64Array(BATCH_MAX)
  readonly agesMs = new Float64Array(BATCH_MAX)
  readonly loadUnits = new Uint32Array(BATCH_MAX)
  readonly lives = new Uint8Array(BATCH_MAX)
  readonly kinds = new Uint8Array(BATCH_MAX)
  /** Start and end offsets of each entry's tail in the block. Equal offsets mean no tail. */
  readonly tailsAt = new Int32Array(BATCH_MAX)
  readonly tailsEnd = new Int32Array(BATCH_MAX)
}

/** Writes entries into a block, one block at a time. */
export class ReportWriter {
  readonly #bytes: Uint8Array
  readonly #bytesMax: number
  #end = 0
  #count = 0

  constructor(bytesMax: number) {
    this.#bytesMax = bytesMax
    this.#bytes = new Uint8Array(bytesMax + ENTRY_BYTES_MAX)
  }

  /** Entries in the block so far. */
  get count(): number {
    return this.#count
  }

  /** Appends a batch entry with the given tail. Returns false if it does not fit. */
  add(batch: ReportBatch, entry: number, tail: Uint8Array | undefined): boolean {
    const bytes = this.#bytes
    let at = this.#end
    const key = batch.keys[entry]!
    const high = Math.floor(key / 2 ** 32)
    bytes[at++] = high >>> 8
    bytes[at++] = high
    bytes[at++] = key >>> 24
    bytes[at++] = key >>> 16
    bytes[at++] = key >>> 8
    bytes[at++] = key
    bytes[at++] = batch.lives[entry]!
    at = putVarint(bytes, at, batch.versions[entry]!)
    const ageUnits = Math.round(batch.agesMs[entry]! / AGE_UNIT_MS)
    at = putVarint(bytes, at, Math.min(AGE_UNITS_MAX, Math.max(0, ageUnits)))
    at = putVarint(bytes, at, batch.loadUnits[entry]!)
    const kind = batch.kinds[entry]!
    bytes[at++] = kind
    if ((kind & HAS_TAIL) !== 0) {
      const text = tail ?? NO_TAIL
      bytes[at++] = text.length
      bytes.set(text, at)
      at += text.length
    }
    if (at > this.#bytesMax) return false
    this.#end = at
    this.#count++
    return true
  }

  /** Returns the current block and starts an empty one. */
  take(): ReportBlock {
    const end = this.#end
    this.#end = 0
    this.#count = 0
    if (shelf.length - shelfUsed < end) {
      shelf = Buffer.allocUnsafeSlow(Math.max(SHELF_BYTES, end))
      shelfUsed = 0
    }
    const block = shelf.subarray(shelfUsed, shelfUsed + end)
    block.set(this.#bytes.subarray(0, end))
    shelfUsed += end
    return block
  }
}

/** Size of the shared buffers for finished blocks. Allocating a buffer per block would cost more than writing it. */
const SHELF_BYTES = 65_536
let shelf = Buffer.alloc(0)
let shelfUsed = 0

function putVarint(bytes: Uint8Array, at: number, value: number): number {
  let rest = value
  // Bitwise operators are limited to 31 bits, so use arithmetic for larger values.
  while (rest >= 2 ** 31) {
    bytes[at++] = (rest % 128) | 0x80
    rest = Math.floor(rest / 128)
  }
  while (rest >= 0x80) {
    bytes[at++] = (rest & 0x7f) | 0x80
    rest >>>= 7
  }
  bytes[at++] = rest
  return at
}

/** Parses received blocks. A node reuses one reader for all blocks. */
export class ReportReader {
  /** Fields of the entry last read by `next`. */
  key = 0
  life = 0
  version = 0
  ageMs = 0
  loadUnits = 0
  kind = 0
  /** Whether parsing stopped at a malformed entry. */
  malformed = false
  #block: ReportBlock = NO_TAIL
  #at = 0
  #tailAt = 0
  #tailEnd = 0

  open(block: ReportBlock): void {
    this.#block = block
    this.#at = 0
    this.malformed = false
  }

  /** Reads the next entry into the fields above; false at the end. */
  next(): boolean {
    const bytes = this.#block
    let at = this.#at
    if (at === bytes.length) return false
    if (bytes.length - at < ENTRY_BYTES_MIN) return this.#stop()
    const high = (bytes[at]! << 8) | bytes[at + 1]!
    const low = (bytes[at + 2]! << 24) | (bytes[at + 3]! << 16) | (bytes[at + 4]! << 8) | bytes[at + 5]!
    this.key = high * 2 ** 32 + (low >>> 0)
    this.life = bytes[at + 6]!
    this.#at = at + 7
    this.version = this.#varint()
    const ageUnits = this.#varint()
    this.loadUnits = this.#varint()
    at = this.#at
    if (!(this.version <= VERSION_MAX && ageUnits <= AGE_UNITS_MAX && this.loadUnits <= LOAD_UNITS_MAX))
      return this.#stop()
    if (at >= bytes.length) return this.#stop()
    this.ageMs = ageUnits * AGE_UNIT_MS
    this.kind = bytes[at++]!
    this.#tailAt = at
    this.#tailEnd = at
    if ((this.kind & HAS_TAIL) !== 0) {
      const length = bytes[at++] ?? TAIL_MAX + 1
      if (length > TAIL_MAX || at + length > bytes.length) return this.#stop()
      this.#tailAt = at
      at += length
      this.#tailEnd = at
    }
    this.#at = at
    return true
  }

  /** Reads the next entries into the batch. Returns how many; 0 at the end. */
  read(batch: ReportBatch): number {
    let count = 0
    while (count < BATCH_MAX && this.next()) {
      batch.keys[count] = this.key
      batch.lives[count] = this.life
      batch.versions[count] = this.version
      batch.agesMs[count] = this.ageMs
      batch.loadUnits[count] = this.loadUnits
      batch.kinds[count] = this.kind
      batch.tailsAt[count] = this.#tailAt
      batch.tailsEnd[count] = this.#tailEnd
      count++
    }
    return count
  }

  /** Returns a copy of a batch entry's tail, because the block may be a view into a larger buffer. */
  tailOf(batch: ReportBatch, entry: number): Uint8Array | undefined {
    const [from, to] = [batch.tailsAt[entry]!, batch.tailsEnd[entry]!]
    return from === to ? undefined : this.#block.slice(from, to)
  }

  /** A copy of the current entry's tail, because the block may be a view into a larger buffer. */
  get tail(): Uint8Array | undefined {
    return this.#tailEnd === this.#tailAt ? undefined : this.#block.slice(this.#tailAt, this.#tailEnd)
  }

  #stop(): false {
    this.malformed = true
    this.#at = this.#block.length
    return false
  }

  /** Reads a varint. Returns NaN if it is truncated or too long. */
  #varint(): number {
    const bytes = this.#block
    let value = 0
    let scale = 1
    for (let length = 0; length < VARINT_BYTES_MAX; length++) {
      const byte = bytes[this.#at++]
      if (byte === undefined) return Number.NaN
      if (byte < 0x80) return value + byte * scale
      value += (byte & 0x7f) * scale
      scale *= 128
    }
    return Number.NaN
  }
}

const ENTRY_BYTES_MIN = 6 + 1 + 3 + 1
const VARINT_BYTES_MAX = 7
