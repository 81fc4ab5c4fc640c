/**
 * Path MTU discovery for the tunnel to one peer. No I/O: it takes the time, probe replies and ICMP errors, and returns
 * the sizes to probe.
 *
 * An ICMP "fragmentation needed" error for the outer packet (RFC 1191) lowers the MTU immediately. If ICMP is filtered,
 * probes of the current MTU detect the black hole, and smaller probes find a size that works (PLPMTUD, RFC 8899).
 * Instead of a search, a few common sizes are tried: those of tunnels, mobile links, the IPv6 minimum and RFC 791's
 * 576. Larger sizes are retried after ten minutes (RFC 8899, PMTU_RAISE_TIMER). Packet loss can look like a black
 * hole, so after lost probes the retries begin after 2 s and back off.
 */
import { PROBE_TIMEOUT_MS } from './path-health.ts'

/** Minimum MTU. Every host accepts 576 bytes (RFC 791), so an ICMP error that reports less is a bug or an attack. */
export const TUNNEL_MTU_MIN = 576
/** Sizes to probe. 1,300 is the IPv6 minimum MTU plus the outer header. */
const STEPS: readonly number[] = [1_500, 1_450, 1_400, 1_300, 1_280, TUNNEL_MTU_MIN]
/** Number of unanswered probes after which a packet size is considered too large (RFC 8899, MAX_PROBES). */
const TRIES = 3
const RAISE_MS = 600_000
const FIRST_RAISE_MS = 2_000
/** Interval for confirming the current MTU while the tunnel is in use. Each check costs a full-size packet. */
const CHECK_IN_USE_MS = 5_000
const CHECK_IDLE_MS = 120_000
const NONE: readonly number[] = []

export class TunnelMtu {
  /** Current MTU in bytes, including the outer header. */
  value: number
  #linkMtu: number
  #checkedMs = -Infinity
  #raiseMs = Infinity
  #raiseIntervalMs = RAISE_MS
  /** Time at which the pending MTU probes were sent; -Infinity if none are pending. */
  #askedMs = -Infinity
  #tries = 0
  /** Largest packet size that the peer has acknowledged during the current MTU check. */
  #largest = 0

  constructor(linkMtu: number) {
    this.#linkMtu = linkMtu
    this.value = linkMtu
  }

  /** Sets the link MTU from the snapshot. A changed value becomes the current MTU until probes show otherwise. */
  setLink(linkMtu: number): void {
    if (linkMtu === this.#linkMtu) return
    this.#linkMtu = linkMtu
    this.value = linkMtu
    this.#raiseMs = Infinity
    this.#finish(-Infinity)
  }

  /** Whether a probe is unanswered, or a larger MTU will be tried. */
  get isSearching(): boolean {
    return this.#askedMs > -Infinity || this.#raiseMs < Infinity
  }

  /** Returns the wire sizes to probe now. Call it only while the tunnel is up. */
  due(nowMs: number, inUse: boolean): readonly number[] {
    if (this.#askedMs > -Infinity) {
      if (nowMs - this.#askedMs < PROBE_TIMEOUT_MS) return NONE
      return this.#missed(nowMs)
    }
    if (nowMs >= this.#raiseMs) {
      this.#raiseIntervalMs = Math.min(RAISE_MS, 2 * this.#raiseIntervalMs)
      this.#raiseMs = nowMs + this.#raiseIntervalMs
      return this.#sizes().filter((size) => size > this.value)
    }
    if (nowMs - this.#checkedMs < (inUse ? CHECK_IN_USE_MS : CHECK_IDLE_MS)) return NONE
    this.#askedMs = nowMs
    this.#largest = 0
    return [this.value]
  }

  /** Records that a probe of this size reached the peer. */
  answered(size: number, nowMs: number): void {
    this.#largest = Math.max(this.#largest, size)
    if (size < this.value || size > this.#linkMtu) return
    this.value = size
    if (size === this.#linkMtu) this.#raiseMs = Infinity
    this.#finish(nowMs)
  }

  /** Records a "fragmentation needed" error for a tunnel packet, from a router or from this host. */
  tooBig(mtu: number, nowMs: number): void {
    this.#lower(Math.max(TUNNEL_MTU_MIN, mtu), RAISE_MS, nowMs)
  }

  #missed(nowMs: number): readonly number[] {
    this.#tries++
    if (this.#tries < TRIES) {
      this.#askedMs = nowMs
      // Also send smaller probes from now on, to distinguish an MTU black hole from ordinary packet loss.
      return this.#sizes().filter((size) => size <= this.value)
    }
    if (this.#largest > 0) this.#lower(this.#largest, FIRST_RAISE_MS, nowMs)
    this.#finish(nowMs)
    return NONE
  }

  #lower(mtu: number, raiseAfterMs: number, nowMs: number): void {
    if (mtu >= this.value) return
    this.value = mtu
    this.#raiseIntervalMs = raiseAfterMs
    this.#raiseMs = nowMs + raiseAfterMs
    this.#finish(nowMs)
  }

  #finish(nowMs: number): void {
    this.#checkedMs = nowMs
    this.#askedMs = -Infinity
    this.#tries = 0
    this.#largest = 0
  }

  /** Candidate sizes in descending order: the link MTU, the current MTU and the standard steps. */
  #sizes(): number[] {
    return [...new Set([this.#linkMtu, this.value, ...STEPS])]
      .filter((size) => size <= this.#linkMtu && size >= TUNNEL_MTU_MIN)
      .toSorted((a, b) => b - a)
  }
}
