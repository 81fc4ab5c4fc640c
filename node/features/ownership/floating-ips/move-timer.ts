/**
 * Times the moves of a floating IP to this node, and decides when its owner sends arrival probes. Pure.
 *
 * A move ends when packets first arrive. If the network does not return the probes, that may be long after the move,
 * so the API's confirmation counts instead.
 */
import type { Sighting } from '../../../../gossip/types.ts'

/** Intervals between probes while a move may be under way, and otherwise. */
const MOVING_PROBE_MS = 150
const IDLE_PROBE_MS = 1_000

export class MoveTimer {
  readonly timeoutMs: number
  #move: { startedMs: number; hereMs?: number; provenMs?: number } | undefined
  #probesUntilMs = -Infinity
  #probedMs = -Infinity
  /** Duration of the last move. */
  lastMs: number | undefined

  constructor(timeoutMs: number, lastMs: number | undefined) {
    this.timeoutMs = timeoutMs
    this.lastMs = lastMs
  }

  /** Call it for every attempt to assign the address. */
  start(nowMs: number): void {
    if (this.#move?.hereMs !== undefined) this.#move = undefined
    this.#move ??= { startedMs: nowMs }
    this.probe(nowMs)
  }

  probe(nowMs: number): void {
    this.#probesUntilMs = nowMs + this.timeoutMs
  }

  cancel(): void {
    this.#move = undefined
    this.#probesUntilMs = -Infinity
  }

  /** Whether the owner should send a probe now. If so, the probe counts as sent. */
  takeProbe(isUrgent: boolean, nowMs: number): boolean {
    if (nowMs - this.#probedMs < (isUrgent || nowMs < this.#probesUntilMs ? MOVING_PROBE_MS : IDLE_PROBE_MS))
      return false
    this.#probedMs = nowMs
    return true
  }

  /** Whether a move has started and the address is not here yet. */
  get isMoving(): boolean {
    return this.#move !== undefined && this.#move.hereMs === undefined
  }

  /** Whether a move has started and no packet has arrived yet. */
  get isUnproven(): boolean {
    return this.#move !== undefined && this.#move.provenMs === undefined
  }

  isOverdue(nowMs: number): boolean {
    return this.isMoving && nowMs - this.#move!.startedMs >= this.timeoutMs
  }

  /**
   * @param sighting the latest sighting, if it names this node
   * @returns whether `lastMs` has changed
   */
  update(sighting: Sighting | undefined, hasProbeArrived: boolean, nowMs: number): boolean {
    const [move, before] = [this.#move, this.lastMs]
    if (move !== undefined && sighting === undefined) this.#move = { startedMs: move.startedMs }
    else if (move !== undefined) {
      const isFirst = move.hereMs === undefined
      move.hereMs ??= nowMs
      if (sighting!.isProven) move.provenMs ??= nowMs
      if (isFirst || hasProbeArrived) this.lastMs = Math.round((move.provenMs ?? move.hereMs) - move.startedMs)
    }
    if (sighting !== undefined && (hasProbeArrived || nowMs >= this.#probesUntilMs)) this.cancel()
    return this.lastMs !== before
  }
}
