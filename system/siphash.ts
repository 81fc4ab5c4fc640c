/**
 * SipHash-2-4 (Aumasson and Bernstein, "SipHash: a fast short-input PRF", 2012), the cluster-wide keyed hash.
 *
 * Its key is derived from the cluster key, so clients cannot choose the node or bucket that their packets hash to.
 * 64-bit words are stored as pairs of 32-bit integers, because BigInt would allocate for every packet. HalfSipHash, at
 * the end of this file, is used for process-local tables.
 */

/** A 128-bit key as four 32-bit words, little-endian: k0 low, k0 high, k1 low, k1 high. */
export type SipKey = Int32Array

/** A key of HalfSipHash: 64 bits as two 32-bit words. */
export interface HalfSipKey {
  readonly low: number
  readonly high: number
}
/** HalfSipHash constants: the initial values of v2 and v3, and the final (length) block of a 16-byte message. */
const HALF_V2 = 0x6c796765
const HALF_V3 = 0x74656462
const HALF_LAST_BLOCK = 16 << 24

export function sipKey(bytes: Uint8Array): SipKey {
  if (bytes.length !== 16) throw new RangeError(`a SipHash key has 16 bytes, not ${bytes.length}`)
  const view = new DataView(bytes.buffer, bytes.byteOffset, 16)
  return Int32Array.from([0, 4, 8, 12], (offset) => view.getInt32(offset, true))
}

// SipHash state v0 … v3, as low and high halves. They are module variables instead of object fields, so that V8 can
// keep them in registers during a SipHash round.
let v0l = 0
let v0h = 0
let v1l = 0
let v1h = 0
let v2l = 0
let v2h = 0
let v3l = 0
let v3h = 0

/** High half of the latest hash; the low half is the return value. */
let high = 0

function rounds(count: number): void {
  let a = v0l
  let A = v0h
  let b = v1l
  let B = v1h
  let c = v2l
  let C = v2h
  let d = v3l
  let D = v3h
  for (let i = 0; i < count; i++) {
    let t: number
    // Carry out of a 32-bit addition without doubles: (x & y) | ((x | y) & ~sum), top bit.
    // v0 += v1; v1 = rotl(v1, 13); v1 ^= v0; v0 = rotl(v0, 32)
    t = (a + b) | 0
    A = (A + B + (((a & b) | ((a | b) & ~t)) >>> 31)) | 0
    a = t
    t = (b << 13) | (B >>> 19)
    B = (B << 13) | (b >>> 19)
    b = t ^ a
    B ^= A
    t = a
    a = A
    A = t
    // v2 += v3; v3 = rotl(v3, 16); v3 ^= v2
    t = (c + d) | 0
    C = (C + D + (((c & d) | ((c | d) & ~t)) >>> 31)) | 0
    c = t
    t = (d << 16) | (D >>> 16)
    D = (D << 16) | (d >>> 16)
    d = t ^ c
    D ^= C
    // v0 += v3; v3 = rotl(v3, 21); v3 ^= v0
    t = (a + d) | 0
    A = (A + D + (((a & d) | ((a | d) & ~t)) >>> 31)) | 0
    a = t
    t = (d << 21) | (D >>> 11)
    D = (D << 21) | (d >>> 11)
    d = t ^ a
    D ^= A
    // v2 += v1; v1 = rotl(v1, 17); v1 ^= v2; v2 = rotl(v2, 32)
    t = (c + b) | 0
    C = (C + B + (((c & b) | ((c | b) & ~t)) >>> 31)) | 0
    c = t
    t = (b << 17) | (B >>> 15)
    B = (B << 17) | (b >>> 15)
    b = t ^ c
    B ^= C
    t = c
    c = C
    C = t
  }
  v0l = a
  v0h = A
  v1l = b
  v1h = B
  v2l = c
  v2h = C
  v3l = d
  v3h = D
}

function begin(key: SipKey): void {
  const k0l = key[0]!
  const k0h = key[1]!
  const k1l = key[2]!
  const k1h = key[3]!
  v0l = k0l ^ 0x70736575
  v0h = k0h ^ 0x736f6d65
  v1l = k1l ^ 0x6e646f6d
  v1h = k1h ^ 0x646f7261
  v2l = k0l ^ 0x6e657261
  v2h = k0h ^ 0x6c796765
  v3l = k1l ^ 0x79746573
  v3h = k1h ^ 0x74656462
}

function block(low: number, highWord: number): void {
  v3l ^= low
  v3h ^= highWord
  rounds(2)
  v0l ^= low
  v0h ^= highWord
}

function end(): number {
  v2l ^= 0xff
  rounds(4)
  high = v0h ^ v1h ^ v2h ^ v3h
  return v0l ^ v1l ^ v2l ^ v3l
}

/**
 * Hash of four 32-bit words as 16 little-endian bytes. Returns the low 32 bits as a signed integer.
 * @see sipHashHigh for the other half
 */
export function sipHash4(key: SipKey, w0: number, w1: number, w2: number, w3: number): number {
  begin(key)
  block(w0, w1)
  block(w2, w3)
  block(0, 16 << 24)
  return end()
}

/** High 32 bits of the hash computed last. */
export function sipHashHigh(): number {
  return high
}

/** Hash of any bytes. Returns the low 32 bits as a signed integer. */
export function sipHashBytes(key: SipKey, bytes: Uint8Array): number {
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length)
  begin(key)
  let offset = 0
  for (; offset + 8 <= bytes.length; offset += 8) block(view.getInt32(offset, true), view.getInt32(offset + 4, true))
  let low = 0
  let highWord = (bytes.length & 0xff) << 24
  for (let i = 0; offset + i < bytes.length; i++) {
    const byte = bytes[offset + i]!
    if (i < 4) low |= byte << (8 * i)
    else highWord |= byte << (8 * (i - 4))
  }
  block(low, highWord)
  return end()
}

/** Derives a key for one purpose from a shared secret, using SipHash as a PRF. */
export function halfSipKey(secret: SipKey, purpose: number): HalfSipKey {
  const low = sipHash4(secret, purpose, 0, 0, 0)
  return { low, high: sipHashHigh() }
}

/**
 * HalfSipHash-1-3 (SipHash with 32-bit words, as in Linux's `hsiphash` on 32-bit machines), the keyed hash for
 * process-local tables. Its key is secret and its output never leaves the process, so an attacker cannot target a
 * bucket. Hashes that nodes must agree on use SipHash, which is six times slower in JavaScript.
 *
 * @returns the hash of four 32-bit words (16 little-endian bytes), as a signed integer
 */
export function halfSipHash4({ low, high }: HalfSipKey, w0: number, w1: number, w2: number, w3: number): number {
  let a = low
  let b = high
  let c = HALF_V2 ^ low
  let d = HALF_V3 ^ high
  // Five message blocks with one SipHash round each, then three finalization rounds. All eight share one loop, because
  // a separate finalization loop would double the cost.
  for (let i = 0; i < 8; i++) {
    const word = i === 0 ? w0 : i === 1 ? w1 : i === 2 ? w2 : i === 3 ? w3 : i === 4 ? HALF_LAST_BLOCK : 0
    d ^= word
    if (i === 5) c ^= 0xff
    a = (a + b) | 0
    b = (b << 5) | (b >>> 27)
    b ^= a
    a = (a << 16) | (a >>> 16)
    c = (c + d) | 0
    d = (d << 8) | (d >>> 24)
    d ^= c
    a = (a + d) | 0
    d = (d << 7) | (d >>> 25)
    d ^= a
    c = (c + b) | 0
    b = (b << 13) | (b >>> 19)
    b ^= c
    c = (c << 16) | (c >>> 16)
    a ^= word
  }
  return b ^ d
}
