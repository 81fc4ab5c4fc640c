/**
 * User space access to the `openings` map (layout.h). It holds the eBPF programs' half-open flows, the presence bits
 * that let a SYN skip the flow lookup, and the handshake records.
 */
import { PROTOCOL_UDP } from '../../../system/ip/protocols.ts'
import { swap32 } from '../../../system/ip/bytes.ts'
import { BUCKET, BUCKET_HALF_OPEN_FLOWS, HALF_OPEN, SHARED, ticksOf, timeOf } from './layout.ts'
import type { Mapping } from '../loader/bpf-maps.ts'
import type { KernelHalfOpenFlow } from '../../rules/kernel-flow-table.ts'

/** Maximum lag of the eBPF programs' clock, in ticks. See maps.h. */
export const CLOCK_LAG = 20
/** Half-open flow timeout. */
const HALF_OPEN_MS = 60_000
/** Tolerance for half-open flows with a future timestamp, which a clock correction can cause. */
const AHEAD_MS = 1_000
const PRESENT_WORDS = (BUCKET.records - BUCKET.present) / 4
/**
 * Shift that selects the presence bit from the top bits of the hash. The low bits are unsuitable, because they do not
 * depend on the client port.
 */
const PLACE_SHIFT = 32 - Math.log2(PRESENT_WORDS * 32)

export class HalfOpenFlows {
  readonly #halfOpenFlows: Mapping
  readonly #hash: FlowHash
  readonly #buckets: number
  /** The new `present` bitmaps of all buckets, during a rebuild. */
  readonly #kept: Int32Array

  constructor(halfOpenFlows: Mapping, shared: Mapping) {
    this.#halfOpenFlows = halfOpenFlows
    this.#hash = new FlowHash(shared.view, SHARED.factors)
    this.#buckets = shared.view.getUint32(SHARED.buckets, true)
    this.#kept = new Int32Array(this.#buckets * PRESENT_WORDS)
  }

  find(client: number, vip: number, ports: number, protocol: number, nowMs: number): KernelHalfOpenFlow | undefined {
    const { view } = this.#halfOpenFlows
    const low = this.#hash.of(client, vip, ports, protocol)
    const high = this.#hash.high
    for (let i = 0; i < BUCKET_HALF_OPEN_FLOWS; i++) {
      const at = this.#bucket(high) + i * HALF_OPEN.bytes
      if (view.getUint32(at + HALF_OPEN.hash, true) !== low || view.getUint32(at + HALF_OPEN.hash + 4, true) !== high)
        continue
      // Use unsigned arithmetic, because a stale entry may be a month old.
      const age = (ticksOf(nowMs + AHEAD_MS, nowMs) - view.getUint32(at + HALF_OPEN.created, true)) >>> 0
      if (age > ticksOf(HALF_OPEN_MS + AHEAD_MS, HALF_OPEN_MS)) continue
      return {
        seenMs: timeOf(view.getUint32(at + HALF_OPEN.created, true) + CLOCK_LAG, nowMs),
        initialSequence: view.getUint32(at + HALF_OPEN.initial, true),
        destination: view.getUint16(at + HALF_OPEN.destination, true),
        generation: view.getUint32(at + HALF_OPEN.generation, true),
      }
    }
    return undefined
  }

  /** Sets the presence bit of a flow that is, or is about to be, in the eBPF flow maps. */
  notePresent(client: number, vip: number, ports: number, protocol: number): void {
    this.#hash.of(client, vip, ports, protocol)
    this.noteHashPresent(this.#hash.high)
  }

  /** Like `notePresent`, given the upper half of the flow hash. */
  noteHashPresent(high: number): void {
    const { words } = this.#halfOpenFlows
    const place = high >>> PLACE_SHIFT
    const word = (this.#bucket(high) + BUCKET.present) / 4 + (place >>> 5)
    if ((words[word]! & (1 << (place & 31))) === 0) Atomics.or(words, word, 1 << (place & 31))
  }

  /**
   * Starts rebuilding the presence bits. Call `keepPresent` for every flow in the eBPF maps, then `endRebuild`, which
   * clears all other bits. The bit of an existing flow is never cleared, even briefly. Otherwise the flow's SYN and ACK
   * could go to different backend nodes.
   */
  beginRebuild(): void {
    this.#kept.fill(0)
  }

  keepPresent(client: number, vip: number, ports: number, protocol: number): void {
    this.#hash.of(client, vip, ports, protocol)
    const place = this.#hash.high >>> PLACE_SHIFT
    const word = (this.#hash.high & (this.#buckets - 1)) * PRESENT_WORDS + (place >>> 5)
    this.#kept[word] = this.#kept[word]! | (1 << (place & 31))
  }

  endRebuild(): void {
    const { words } = this.#halfOpenFlows
    for (const [word, kept] of this.#kept.entries()) {
      const bucket = Math.floor(word / PRESENT_WORDS)
      Atomics.and(words, (bucket * BUCKET.bytes + BUCKET.present) / 4 + (word % PRESENT_WORDS), kept)
    }
  }

  /** Returns the word index of the handshake records in a hash's bucket. */
  recordsAt(high: number): number {
    return (this.#bucket(high) + BUCKET.records) / 4
  }

  /** Returns the byte offset of a hash's bucket. */
  #bucket(high: number): number {
    return (high & (this.#buckets - 1)) * BUCKET.bytes
  }
}

/** Computes the same hash as `flow_hash` in half-open.h, which reads the key in network byte order. */
export class FlowHash {
  /** Upper 32 bits of the last computed hash. */
  high = 0
  readonly #view: DataView
  readonly #factors: number

  /** @param factors byte offset of the hash multipliers in `view` */
  constructor(view: DataView, factors: number) {
    this.#view = view
    this.#factors = factors
  }

  /** Hashes a flow. Returns the lower 32 bits and stores the upper 32 bits in `high`. */
  of(client: number, vip: number, ports: number, protocol: number): number {
    let low = 0
    let high = 0
    for (let i = 0; i < 3; i++) {
      const word = i === 0 ? swap32(client) >>> 0 : i === 1 ? swap32(vip) >>> 0 : swapHalves(ports)
      const factorLow = this.#view.getUint32(this.#factors + i * 8, true)
      const factorHigh = this.#view.getUint32(this.#factors + i * 8 + 4, true)
      const product = Math.imul(word, factorLow) >>> 0
      const sum = low + product
      low = sum >>> 0
      high = (high + upperHalf(word, factorLow) + Math.imul(word, factorHigh) + (sum > 0xffff_ffff ? 1 : 0)) >>> 0
    }
    // Invert the hash for UDP, so that TCP and UDP flows with the same ports do not collide.
    const isUdp = protocol === PROTOCOL_UDP
    this.high = isUdp ? ~high >>> 0 : high
    return isUdp ? ~low >>> 0 : low
  }
}

/** Returns the upper 32 bits of the product of two 32-bit numbers. */
function upperHalf(a: number, b: number): number {
  const low = Math.imul(a & 0xffff, b & 0xffff)
  const middle = (Math.imul(a >>> 16, b & 0xffff) + (low >>> 16)) | 0
  const other = (Math.imul(a & 0xffff, b >>> 16) + (middle & 0xffff)) | 0
  return (Math.imul(a >>> 16, b >>> 16) + (middle >>> 16) + (other >>> 16)) | 0
}

/** Swaps the bytes of each port. */
function swapHalves(ports: number): number {
  return (((ports & 0x00ff_00ff) << 8) | ((ports >>> 8) & 0x00ff_00ff)) >>> 0
}
