/**
 * Load shedding for when packets arrive faster than the worker can process them. All packets share one queue, so
 * without shedding, established flows would lose packets at the same rate as a flood. Dropping a new flow costs a
 * seventh as much as admitting it, so new flows are dropped first.
 *
 *   known flow ────────────────────────────▶ always processed
 *   SYN, new UDP flow or flow miss ──┬─────▶ a fraction is admitted, sized so that the queue does not overflow
 *                                    └─────▶ the rest are dropped and remembered; their retransmissions are admitted
 *
 * Real clients retransmit after a second (RFC 6298, 2.1), whereas spoofed floods rarely do. A new connection is
 * therefore delayed by about one second. This class does no I/O: the worker reports the device's drop count.
 *
 * Packets of unknown flows are also dropped if they were queued while this node was stalled (SIGSTOP, suspend). In the
 * meantime, another VIP owner may have answered the client's retransmitted SYN, and a second handshake would reset that
 * live connection.
 */
export const SHEDDING_WINDOW_MS = 100
/** On packet loss, the admitted fraction is multiplied by this factor or less. */
const SMALLER = 0.5
/**
 * Growth factors for the admitted fraction while no packets are lost. To recover from a brief stall, the fraction grows
 * quickly until it reaches a quarter of the value at which loss began. Above that it grows slowly, because during a
 * flood every increase ends in packet loss that also hits established flows. Growing three times as fast could delay
 * the transfers of those flows by a minute.
 */
const LARGER_AT_FIRST = 2
const LARGER = 1.05
const SAFE = 0.25
const SHARE_MIN = 1 / 256
/**
 * Size of the table of dropped packets, a power of two. Its 2 MiB are untouched under normal load. At 100,000 drops per
 * second, five of six SYNs are still in the table when they are retransmitted a second later.
 */
const REMEMBERED = 524_288

export class Shedding {
  /** Fraction of new flows that are admitted on the first attempt. 1 admits all. */
  share = 1
  /** True while the packets being read have been queued for longer than a client's retransmission timeout. */
  isLate = false

  /** The admitted fraction at which packet loss began. */
  #tooMuch = 1
  #isLosing = false
  readonly #marks = new Int32Array(REMEMBERED)
  #credit = 0
  #unknownPackets = 0

  get isActive(): boolean {
    return this.share < 1
  }

  /**
   * Adjusts the admitted fraction. Call once per window while packets arrive.
   * @param handled packets read since the last call
   * @param lost packets dropped because the queue was full
   */
  adapt(handled: number, lost: number): void {
    const unknownPackets = this.#unknownPackets
    this.#unknownPackets = 0
    if (lost > 0) {
      // Shedding new flows does not help if most packets belong to known flows.
      if (unknownPackets * 2 < handled) return
      if (!this.#isLosing) this.#tooMuch = this.share
      this.#isLosing = true
      this.share = Math.max(SHARE_MIN, this.share * Math.min(SMALLER, handled / (handled + lost)))
    } else {
      this.#isLosing = false
      const factor = this.share < this.#tooMuch * SAFE ? LARGER_AT_FIRST : LARGER
      this.share = Math.min(1, this.share * factor)
    }
  }

  /**
   * Decides whether to admit a packet of an unknown flow.
   * @param hash keyed hash of the packet's addresses and ports
   * @param mark fingerprint that distinguishes packets with the same hash and is identical in a retransmission
   */
  admits(hash: number, mark: number): boolean {
    this.#unknownPackets++
    if (this.isLate) return false
    if (this.share === 1) return true
    const slot = hash & (REMEMBERED - 1)
    // Admit a retransmission, and keep its mark in the table. While the flow table is full, a flow has no entry, so
    // each of its packets must pass this check again.
    if (this.#marks[slot] === mark) return true
    this.#credit += this.share
    if (this.#credit >= 1) {
      this.#credit--
      return true
    }
    this.#marks[slot] = mark
    return false
  }
}
