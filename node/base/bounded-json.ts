/**
 * JSON parser for untrusted input. `JSON.parse` has no limits: a 4 KB message that decompresses to 4 MB of brackets
 * blocks the process for seconds, and 10,000 distinct keys block it for tens of milliseconds (see key-sequences.ts).
 * This parser therefore scans the bytes first. It parses them only if the size, the nesting depth, the number of values
 * and the number of distinct object key sequences are within limits.
 */
import { KeySequences, NO_KEYS } from '../../gossip/members/key-sequences.ts'
import { jsonOf } from './json.ts'

export interface JsonLimits {
  /** Maximum size in UTF-8 bytes. */
  bytes: number
  /** Maximum number of values of any type, including those nested in arrays and objects. */
  values: number
}

/** Maximum nesting depth. DPR's own messages have a depth of 4. */
const DEPTH_MAX = 16
/**
 * Maximum length of a number in characters. JavaScript never writes a longer number, and long numbers are expensive:
 * one with 60 digits parses 50 times slower.
 */
const NUMBER_CHARACTERS_MAX = 32

const [QUOTE, BACKSLASH, COMMA] = [0x22, 0x5c, 0x2c]
const [PLUS, MINUS, ZERO, NINE, LETTER_E] = [0x2b, 0x2d, 0x30, 0x39, 0x65]
const [LIST_BEGINS, LIST_ENDS, OBJECT_BEGINS, OBJECT_ENDS] = [0x5b, 0x5d, 0x7b, 0x7d]

/** Returns the parsed value, or undefined if the input is invalid JSON or exceeds the limits. */
export function parseJson(bytes: Uint8Array, limits: JsonLimits): unknown {
  if (!isWithin(bytes, limits)) return undefined
  return jsonOf(Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString('utf8'))
}

/** Stands for the key sequence of an array, which has no keys. */
const NONE = 0

/**
 * Checks the limits without validating the syntax. The value count may be too high, but is never lower than the number
 * of values that `JSON.parse` would create.
 */
function isWithin(bytes: Uint8Array, { bytes: bytesMax, values: valuesMax }: JsonLimits): boolean {
  if (bytes.length > bytesMax) return false
  /** Key sequences of the enclosing objects and arrays. */
  const around: number[] = []
  const orders = new KeySequences()
  /** Sequence of keys seen so far in the current object. */
  let order = NONE
  let isName = false
  let values = 1
  for (let at = 0; at < bytes.length; at++) {
    const byte = bytes[at]!
    if (byte === QUOTE) {
      const end = endOfText(bytes, at + 1)
      if (isName) {
        const longer = orders.after(order, bytes, at + 1, end)
        if (longer === undefined) return false
        order = longer
        isName = false
      }
      at = end
    } else if (byte === COMMA) {
      if (++values > valuesMax) return false
      isName = order !== NONE
    } else if (byte === MINUS || (byte >= ZERO && byte <= NINE)) {
      const end = endOfNumber(bytes, at + 1)
      if (end - at > NUMBER_CHARACTERS_MAX) return false
      at = end - 1
    } else if (byte === LIST_BEGINS || byte === OBJECT_BEGINS) {
      if (++values > valuesMax || around.length === DEPTH_MAX) return false
      around.push(order)
      isName = byte === OBJECT_BEGINS
      order = isName ? NO_KEYS : NONE
    } else if (byte === LIST_ENDS || byte === OBJECT_ENDS) {
      const outer = around.pop()
      if (outer === undefined) return false
      order = outer
      isName = false
    }
  }
  return true
}

/** Returns the offset of the string's closing quote. */
function endOfText(bytes: Uint8Array, from: number): number {
  let at = from
  while (at < bytes.length && bytes[at] !== QUOTE) at += bytes[at] === BACKSLASH ? 2 : 1
  return at
}

/** Returns the offset after a number, which consists of digits, signs, decimal points and the exponent letter. */
function endOfNumber(bytes: Uint8Array, from: number): number {
  let at = from
  for (; at < bytes.length; at++) {
    const byte = bytes[at]!
    const isPart = byte >= PLUS && byte <= NINE ? byte !== COMMA : (byte | 0x20) === LETTER_E
    if (!isPart) break
  }
  return at
}
