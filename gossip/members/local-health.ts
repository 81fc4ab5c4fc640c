/**
 * Local health: detects when this node is the faulty one, because a slow or stalled node sees all its peers as
 * unresponsive. There are two signals (Lifeguard: Dadgar, Phillips, Currey 2017, sections III and IV-A): probes fail
 * without nacks from intermediaries (Awareness), and timers fire late (StallDetector).
 */

/**
 * Lifeguard's awareness score. A node whose probes fail without nacks is probably slow itself, so it multiplies its
 * probe timeouts by (score + 1). The probe interval is not scaled, because probes carry the load reports and those must
 * stay fresh.
 */
export class Awareness {
  #score = 0
  readonly #max: number

  constructor(max: number) {
    this.#max = max
  }

  /** The score, from 0 (healthy) to `max`. */
  get score(): number {
    return this.#score
  }

  /** Records a probe that was acked in time. */
  probeSucceeded(): void {
    this.#add(-1)
  }

  /**
   * Records a failed probe. `missingNacks` is the number of intermediaries that did not reply. A two-node cluster has
   * no intermediaries, so the score does not change there.
   */
  probeFailed(missingNacks: number): void {
    this.#add(missingNacks)
  }

  /**
   * Worsens the local health score after a peer suspected this node, because a suspicion means that this node's acks
   * are late.
   */
  hadToRefute(): void {
    this.#add(1)
  }

  /** Sets the score to the maximum after a local stall. Each successful probe then lowers it by one. */
  stalled(): void {
    this.#add(this.#max)
  }

  scale(ms: number): number {
    return ms * (this.#score + 1)
  }

  #add(delta: number): void {
    this.#score = Math.min(this.#max, Math.max(0, this.#score + delta))
  }
}

/**
 * How long this node makes no accusations after detecting another node with the same id, ms. While the other node runs,
 * it is detected again every few seconds.
 */
const RIVALLED_MS = 60_000

/** Half-life of the sum of recent timer delays, ms. It bridges the calm phases of an overloaded machine. */
const LAG_HALF_LIFE_MS = 10_000
/** Timeouts grow by this multiple of the recent timer delays, because a refutation waits in several event loops. */
const SLACK_PER_LAG = 4
/** Maximum extension of the suspicion timeout, as a multiple of its minimum. */
const SLACK_FACTOR_MAX = 5

/**
 * Detects stalls of this process (stopped, starved of CPU, suspended). During a stall, probe deadlines expire while the
 * acks wait unread, so the node would suspect all its peers. A stall is detected when an input is processed later than
 * the scheduled timer tick. A short stall extends the deadlines. A long stall marks the member list as stale, and the
 * node accuses no member until a new exchange succeeds or `staleMs` passes.
 *
 * Repeated delays show that the machine is overloaded. Its peers often are too, because they share a hypervisor, a
 * traffic peak or a mass start. The node then gives them more time (`slackMs`). One stall does not have this effect.
 *
 * The node also accuses no member while another node uses the same id. That node displaces this node's connections,
 * which makes healthy peers look unresponsive.
 */
export class StallDetector {
  readonly #toleranceMs: number
  readonly #stallMs: number
  readonly #staleMs: number
  readonly #slackMaxMs: number
  /** Sum of the recent delays as of `#lagAtMs`. Each delay counts with at most `#stallMs`. */
  #lagMs = 0
  #lagAtMs = 0
  #appointedMs = Infinity
  #staleUntilMs = -Infinity
  #rivalledUntilMs = -Infinity

  /** An input that is late by more than half the minimum suspicion timeout counts as a stall. */
  constructor(config: { lateToleranceMs: number; suspicionMinMs: number; staleMs: number }) {
    this.#toleranceMs = config.lateToleranceMs
    this.#stallMs = config.suspicionMinMs / 2
    this.#staleMs = config.staleMs
    this.#slackMaxMs = SLACK_FACTOR_MAX * config.suspicionMinMs
  }

  /** Records the time of the next scheduled tick. */
  expectTickAt(atMs: number): void {
    this.#appointedMs = atMs
  }

  /**
   * Returns how late an input is (0 if within the tolerance) and whether the delay counts as a stall. Called for every
   * input.
   */
  observe(nowMs: number): { lateMs: number; stalled: boolean } {
    const lateMs = nowMs - this.#appointedMs
    if (lateMs <= this.#toleranceMs) return { lateMs: 0, stalled: false }
    // The next inputs must not count the same delay again.
    this.#appointedMs = nowMs
    this.#lagMs = this.#lagAt(nowMs) + Math.min(lateMs, this.#stallMs)
    this.#lagAtMs = nowMs
    const stalled = lateMs > this.#stallMs
    if (stalled) this.#staleUntilMs = nowMs + this.#staleMs
    return { lateMs, stalled }
  }

  /** Time by which the suspicion timeout is extended because this machine is overloaded, ms. */
  slackMs(nowMs: number): number {
    if (this.#lagMs <= this.#stallMs) return 0
    return Math.min(this.#slackMaxMs, SLACK_PER_LAG * Math.max(0, this.#lagAt(nowMs) - this.#stallMs))
  }

  #lagAt(nowMs: number): number {
    return this.#lagMs * 0.5 ** (Math.max(0, nowMs - this.#lagAtMs) / LAG_HALF_LIFE_MS)
  }

  exchangeSucceeded(): void {
    this.#staleUntilMs = -Infinity
  }

  isStale(nowMs: number): boolean {
    return nowMs < this.#staleUntilMs
  }

  /** Records evidence that another node signs with this node's identity key. */
  duplicateIdSeen(nowMs: number): void {
    this.#rivalledUntilMs = nowMs + RIVALLED_MS
  }

  /** Whether this node's failed probes are reliable enough to accuse other members. */
  mayAccuse(nowMs: number): boolean {
    return !this.isStale(nowMs) && nowMs >= this.#rivalledUntilMs
  }
}
