/**
 * MessagePack decoding for untrusted input. A general decoder trusts length fields: five bytes that declare an array of
 * 2^24 items make it allocate 128 MB. So the structure is validated first (lengths against the remaining bytes, depth,
 * number of values, distinct key sequences, no extension types), and only then decoded by msgpackr. See the MessagePack
 * specification for the format.
 */
import { Packr, RESERVE_START_SPACE } from 'msgpackr'
import { KeySequences, NO_KEYS } from './key-sequences.ts'

/** Maximum nesting depth of arrays and maps. DPR's messages use 6. */
const DEPTH_MAX = 8
/** Maximum number of values in one message. */
const VALUES_MAX = 16_384
/**
 * The check for too many distinct key sequences (key-sequences.ts) is skipped if a value has at most this many map
 * keys. Only member records with many addresses have more keys.
 */
const NAMES_UNCOUNTED_MAX = 128

const codec = new Packr({
  useRecords: false,
  mapsAsObjects: true,
  variableMapSize: true,
  moreTypes: false,
  int64AsType: 'number',
})

/** Size of the shared encoding buffers. Allocating a buffer per message would cost more than encoding it. */
const BUFFER_BYTES = 65_536
codec.useBuffer(Buffer.allocUnsafeSlow(BUFFER_BYTES))

/** Encodes a value, reserving `headBytes` at the start for the caller to fill. */
export function packValue(value: unknown, headBytes = 0): Uint8Array {
  return codec.pack(value, RESERVE_START_SPACE + headBytes)
}

/**
 * Decodes a value. Returns undefined unless the bytes are exactly one well-formed value within the limits. Binary
 * values in the result are views into `bytes`.
 */
export function unpackValue(bytes: Uint8Array): unknown {
  if (!isWellFormed(bytes)) return undefined
  try {
    return codec.unpack(bytes) as unknown
  } catch {
    return undefined
  }
}

function isWellFormed(bytes: Uint8Array): boolean {
  const names = namesIn(bytes)
  return names !== undefined && (names <= NAMES_UNCOUNTED_MAX || namesIn(bytes, new KeySequences()) !== undefined)
}

/**
 * Counts the map keys in a value. Returns undefined if the value is malformed or has too many distinct key sequences.
 */
function namesIn(bytes: Uint8Array, orders?: KeySequences): number | undefined {
  /** Per nesting level: the number of values remaining and, for a map, the hash of its keys so far. */
  const pending = [1]
  const order = [NO_MAP]
  const head: Head = { size: 0, children: 0, isMap: false }
  let offset = 0
  let values = 0
  let names = 0
  while (pending.length > 0) {
    const top = pending.length - 1
    if (pending[top] === 0) {
      pending.pop()
      order.pop()
      continue
    }
    // Keys and values alternate, so an even number of items remains before each key.
    const isName = order[top] !== NO_MAP && pending[top]! % 2 === 0
    pending[top]!--
    if (++values > VALUES_MAX || offset >= bytes.length) return undefined
    if (!measure(bytes, offset, head)) return undefined
    const from = offset
    offset += head.size
    if (offset > bytes.length || head.children > bytes.length - offset) return undefined
    if (isName) {
      names++
      const longer = orders === undefined ? NO_KEYS : orders.after(order[top]!, bytes, from, offset)
      if (longer === undefined) return undefined
      order[top] = longer
    }
    if (head.children > 0) {
      if (pending.length >= DEPTH_MAX) return undefined
      pending.push(head.children)
      order.push(head.isMap ? NO_KEYS : NO_MAP)
    }
  }
  return offset === bytes.length ? names : undefined
}

/** Placeholder for the key hash when the nesting level is an array. */
const NO_MAP = 0

interface Head {
  /** Size in bytes of a scalar value, or of an array or map header. */
  size: number
  /** Number of values inside an array or map. */
  children: number
  isMap: boolean
}

/** Sizes of the fixed-length types 0xca … 0xd3: float 32/64, uint 8/16/32/64, int 8/16/32/64. */
const FIXED_SIZES = [5, 9, 2, 3, 5, 9, 2, 3, 5, 9]

/**
 * Reads the header of the value at `offset` into `head`. Returns false if the type is unsupported or the header is
 * truncated.
 */
function measure(bytes: Uint8Array, offset: number, head: Head): boolean {
  const type = bytes[offset]!
  head.size = 1
  head.children = 0
  head.isMap = (type & 0xf0) === 0x80 || type === 0xde || type === 0xdf
  if (type <= 0x7f || type >= 0xe0 || type === 0xc0 || type === 0xc2 || type === 0xc3) return true
  if (type <= 0x8f) head.children = 2 * (type & 0x0f)
  else if (type <= 0x9f) head.children = type & 0x0f
  else if (type <= 0xbf) head.size = 1 + (type & 0x1f)
  else if (type >= 0xca && type <= 0xd3) head.size = FIXED_SIZES[type - 0xca]!
  else {
    const lengthBytes = LENGTH_BYTES.get(type)
    if (lengthBytes === undefined || offset + 1 + lengthBytes > bytes.length) return false
    const length = readLength(bytes, offset + 1, lengthBytes)
    head.size = 1 + lengthBytes
    if (type >= 0xde) head.children = 2 * length
    else if (type >= 0xdc) head.children = length
    else head.size += length
  }
  return true
}

/**
 * Size of the length field for bin 8/16/32, str 8/16/32, array 16/32 and map 16/32. Extension types are deliberately
 * omitted.
 */
const LENGTH_BYTES = new Map([
  [0xc4, 1],
  [0xc5, 2],
  [0xc6, 4],
  [0xd9, 1],
  [0xda, 2],
  [0xdb, 4],
  [0xdc, 2],
  [0xdd, 4],
  [0xde, 2],
  [0xdf, 4],
])

function readLength(bytes: Uint8Array, offset: number, lengthBytes: number): number {
  let length = 0
  for (let at = offset; at < offset + lengthBytes; at++) length = length * 256 + bytes[at]!
  return length
}
