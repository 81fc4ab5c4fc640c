/**
 * The TUN worker's part of least-requests balancing: selects the backend node and records redirected flows in the
 * request meter.
 */
import { swap32 } from '../../system/ip/bytes.ts'
import {
  FLOW_REDIRECTED,
  FLOW_UDP,
  METER,
  METER_BUCKET,
  METER_BUCKET_BITS,
  METER_MEMBERS,
  METER_WAYS,
  METERED,
  PHASE_IDLE,
  PHASE_OPENING,
  PHASE_WAITING,
  SCORE_SETS,
} from './layout.generated.ts'
import { meterTime } from './clock.ts'
import { ConnectionCounts } from './connection-counts.ts'
import { LiveChoice } from './live-choice.ts'

export class LivePlacement {
  readonly connections: ConnectionCounts
  readonly #sets: readonly LiveChoice[]
  readonly #words: Int32Array
  readonly #view: DataView
  readonly #monotonicMs: () => number

  /** @param words the request meter's memory */
  constructor(words: Int32Array, monotonicMs: () => number) {
    this.connections = new ConnectionCounts(words.subarray(METER.connections / 4))
    this.#sets = Array.from({ length: SCORE_SETS }, (_, set) => new LiveChoice(words, set))
    this.#words = words
    this.#view = new DataView(words.buffer)
    this.#monotonicMs = monotonicMs
  }

  get isPlacing(): boolean {
    return this.#sets[0]!.isPlacing
  }

  /** Returns the score set of the service that has this slot. */
  choiceFor(slot: number): LiveChoice {
    return this.#sets[this.#view.getUint8(METER.slotSets + slot)]!
  }

  /**
   * Adds a redirected flow to its backend node's live counts. `meter_redirected` in
   * ../kernel/programs/include/redirected-requests.h subtracts it again when it detects the first response, or an
   * early close.
   * @param ports client port in the upper 16 bits, service port in the lower 16 bits
   * @param slot the slot of the flow's service
   */
  redirected(member: number, client: number, ports: number, slot: number, isUdp: boolean): void {
    const view = this.#view
    const hash = meterHash(this.#words, client, ports, slot)
    const bucket = METER.buckets + (hash >>> (32 - METER_BUCKET_BITS)) * METER_BUCKET.bytes
    const way = this.#wayFor(bucket, hash)
    if (way < 0) return
    const at = bucket + METER_BUCKET.flows + way * METERED.bytes
    if (this.#words[bucket / 4 + way] !== 0) this.#uncount(at, this.#words[bucket / 4 + way] === hash)
    const set = view.getUint8(METER.slotSets + slot)
    const now = meterTime(this.#monotonicMs())
    this.#words.fill(0, at / 4, (at + METERED.bytes) / 4)
    view.setUint32(at + METERED.since, now, true)
    view.setUint16(at + METERED.terms, set * METER_MEMBERS + member, true)
    view.setUint16(at + METERED.service, view.getUint16(METER.numbers + 2 * slot, true), true)
    view.setUint16(at + METERED.flags, FLOW_REDIRECTED | (isUdp ? FLOW_UDP : 0), true)
    this.#words[bucket / 4 + way] = hash
    this.#words[METER.hasRedirected / 4] = 1
    if (!isUdp && this.#words[METER.isFlooded / 4] !== 0) return
    view.setUint8(at + METERED.phase, PHASE_OPENING)
    this.#sets[set]!.addLive(member, 1)
    if (isUdp) return
    view.setInt32(at + METERED.opened, now | 1, true)
    this.#sets[set]!.addOpened(member, 1)
  }

  /** Removes an entry from the live counts. @param isClosed whether a new connection has the same addresses */
  #uncount(at: number, isClosed: boolean): void {
    const terms = this.#view.getUint16(at + METERED.terms, true)
    const phase = this.#view.getUint8(at + METERED.phase)
    const choice = this.#sets[Math.floor(terms / METER_MEMBERS)]!
    if (phase >= PHASE_OPENING && phase <= PHASE_WAITING) choice.addLive(terms, -1)
    if (isClosed && this.#words[(at + METERED.opened) / 4] !== 0) choice.addOpened(terms, -1)
  }

  /**
   * Picks a way in a hash bucket. In order of preference: the way that this flow already has, a free way, the way
   * of an idle flow, or any way whose flow is not waiting for a response. Returns -1 if there is none.
   */
  #wayFor(bucket: number, hash: number): number {
    let best = -1
    let highest = 0
    for (let way = 0; way < METER_WAYS; way++) {
      const tag = this.#words[bucket / 4 + way]!
      const phase = this.#view.getUint8(bucket + METER_BUCKET.flows + way * METERED.bytes + METERED.phase)
      const rank = tag === hash ? 4 : tag === 0 ? 3 : phase === PHASE_IDLE ? 2 : phase === PHASE_WAITING ? 0 : 1
      if (rank <= highest) continue
      best = way
      highest = rank
    }
    return best
  }
}

/**
 * Same hash as `meter_hash` in ../kernel/programs/include/request-table.h, which reads the address and ports in
 * network byte order.
 */
export function meterHash(words: Int32Array, client: number, ports: number, slot: number): number {
  let hash = Math.imul(swap32(client) ^ words[METER.seed / 4]!, 0xcc9e2d51)
  hash = Math.imul((hash ^ (hash >>> 15)) + swap32(ports), 0x85ebca6b)
  return Math.imul((hash ^ (hash >>> 13)) + slot, 0xc2b2ae35) | 1
}
