/**
 * Schedules outbound dials. There are two classes, each with separate limits:
 *
 *     wanted       unconnected neighbors and members with queued messages. Dialed immediately, then with backoff.
 *                  A slow dial is hedged with a second one, because a lost SYN costs 1 s.
 *     background   addresses without a known live member: seeds, addresses saved before a restart, and dead members
 *                  that were once reachable. Dialed for a month, so that the two sides of a healed partition merge.
 *
 * Only entries that need a dial are scanned. A stable cluster of any size has none.
 */
import { TokenBucket } from '../../system/token-bucket.ts'
import { zeroDialCounters } from '../counters.ts'
import type { GossipConfig } from '../config.ts'
import type { DialFailure, DialOutcome, DialStage, Network, PeerConnection } from '../network.ts'
import type { DialTable, DialEntry } from './dial-table.ts'

interface DialNeeds {
  /** Whether the member has a connection that does not need replacing. */
  isLinked(id: string): boolean
  /** Whether the member is a neighbor or has queued messages. */
  isWanted(id: string): boolean
  /** Whether this member is alive or suspect in this node's view. */
  isLive(id: string): boolean
}

interface DialResults {
  connected(entry: DialEntry, connection: PeerConnection): void
  /** @param isAccepted whether the remote kernel accepted the TCP connection */
  failed(entry: DialEntry, failure: DialFailure, isAccepted: boolean): void
}

/**
 * Failures after which an address that never had a successful connection is dropped, unless a live member advertises
 * it. Discovery or gossip adds the address again if it is still in use.
 */
const UNPROVEN_FAILURES_MAX = 8
/**
 * Redial delay after a handshake showed that the peer is not allowed or has this node's identity. The delay is long
 * because each handshake costs about 20 ms of CPU at both ends. The peer can dial this node during the delay.
 */
const UNWANTED_PAUSE_MS = 30_000
/**
 * Initial size of the dial window, which limits concurrent dials to members that need a connection. The limit exists
 * because a handshake takes about 20 ms of CPU at both ends, so concurrent handshakes delay each other. A dial occupies
 * a slot in the window if it started less than `dialHedgeMs` ago or the peer has responded. The window grows by one per
 * successful dial and halves when the event loop lags.
 */
const WINDOW_START = 8
const WINDOW_MIN = 2
/** After the window is halved, it neither shrinks nor grows for this long. */
const LATENESS_MS = 500
/**
 * A dial counts as slow if it exceeds the recent average by this factor. The threshold is relative because all dials
 * are slow on a busy host.
 */
const SLOW_FACTOR = 3
/** Weight of the latest dial in the moving average of dial durations. */
const LATEST_SHARE = 0.25
/** Burst size of background dials, in seconds of the sustained rate. */
const REDIAL_BURST_S = 2

/** A dial in progress to one address, with one or two parallel attempts. */
interface Round {
  readonly entry: DialEntry
  readonly wanted: boolean
  readonly startedAtMs: number
  /** Start time of the hedged dial. Infinity if it has already started or is disabled. */
  hedgeAtMs: number
  inFlight: number
  /** Whether the remote kernel has accepted the TCP connection, and whether the remote daemon has responded. */
  accepted: boolean
  answered: boolean
  settled: boolean
}

export class Dialler {
  readonly counters = zeroDialCounters()
  readonly #network: Network
  readonly #dialTable: DialTable
  readonly #config: GossipConfig
  readonly #needs: DialNeeds
  readonly #results: DialResults
  readonly #now: () => number
  readonly #waiting = new Set<DialEntry>()
  readonly #rounds = new Map<DialEntry, Round>()
  readonly #redials: TokenBucket
  readonly #hedges: TokenBucket
  readonly #inFlight = { wanted: 0, background: 0 }
  #window = WINDOW_START
  #halvedMs = -Infinity
  /** Moving average of the duration of dials that got a response. */
  #typicalMs = 0
  #dueMs = Infinity
  #stopped = false

  constructor(
    network: Network,
    dialTable: DialTable,
    config: GossipConfig,
    needs: DialNeeds,
    results: DialResults,
    now: () => number,
  ) {
    this.#network = network
    this.#dialTable = dialTable
    this.#config = config
    this.#needs = needs
    this.#results = results
    this.#now = now
    const { redialsPerSecondMax, hedgesPerSecondMax } = config
    this.#redials = new TokenBucket(redialsPerSecondMax, Math.max(1, REDIAL_BURST_S * redialsPerSecondMax))
    this.#hedges = new TokenBucket(hedgesPerSecondMax, Math.max(1, hedgesPerSecondMax))
  }

  /** Earliest time at which `sweep` may have work. */
  get dueMs(): number {
    return this.#dueMs
  }

  stop(): void {
    this.#stopped = true
    this.#waiting.clear()
    this.#dueMs = Infinity
  }

  /** Re-evaluates a member's addresses after a change in its connections, its status or the need for a connection. */
  touch(id: string): void {
    for (const entry of this.#dialTable.byId(id)) this.reconsider(entry)
  }

  reconsider(entry: DialEntry): void {
    if (this.#stopped || !this.#dialTable.has(entry) || this.#purpose(entry) === undefined) {
      this.#waiting.delete(entry)
      return
    }
    this.#waiting.add(entry)
    if (!this.#rounds.has(entry)) this.#dueMs = Math.min(this.#dueMs, entry.nextAtMs)
  }

  /** Dials the member's addresses now, unless they have failed repeatedly. */
  hurry(id: string, nowMs: number): void {
    for (const entry of this.#dialTable.byId(id)) {
      this.#dialTable.hurry(entry, nowMs)
      this.reconsider(entry)
    }
  }

  /** Halves the dial window because the event loop is lagging. */
  late(nowMs: number): void {
    if (nowMs - this.#halvedMs < LATENESS_MS) return
    this.#halvedMs = nowMs
    this.#window = Math.max(WINDOW_MIN, Math.floor(this.#window / 2))
  }

  sweep(nowMs: number): void {
    if (this.#stopped) return
    this.#dueMs = Infinity
    for (const round of this.#rounds.values()) this.#hedge(round, nowMs)
    // Dialing moves an entry to the end, so the longest-waiting entry is next when tokens are scarce.
    const waiting = [...this.#waiting]
    for (const entry of waiting) {
      if (this.#rounds.has(entry)) continue
      if (nowMs < entry.nextAtMs) this.#dueMs = Math.min(this.#dueMs, entry.nextAtMs)
      else this.#consider(entry, nowMs)
    }
  }

  #purpose(entry: DialEntry): 'wanted' | 'background' | undefined {
    let occupied = false
    for (const id of entry.ids) {
      const linked = this.#needs.isLinked(id)
      if (!linked && this.#needs.isWanted(id)) return 'wanted'
      occupied ||= linked || this.#needs.isLive(id)
    }
    return occupied ? undefined : 'background'
  }

  #consider(entry: DialEntry, nowMs: number): void {
    const purpose = this.#purpose(entry)
    if (purpose === undefined) {
      this.#waiting.delete(entry)
      return
    }
    const backgroundAtMs = this.#dialTable.backgroundAtMs(entry)
    if (purpose === 'background' && nowMs < backgroundAtMs) {
      this.#dueMs = Math.min(this.#dueMs, backgroundAtMs)
      return
    }
    // At the concurrency limit. The next completed dial triggers another sweep.
    if (this.#inFlight[purpose] >= this.#config.dialsMax) return
    if (purpose === 'wanted' && this.#isWindowFull(nowMs)) return
    if (purpose === 'background' && !this.#redials.take(nowMs)) {
      this.#dueMs = Math.min(this.#dueMs, this.#redials.readyAtMs(nowMs))
      return
    }
    this.#waiting.delete(entry)
    this.#waiting.add(entry)
    const round: Round = {
      entry,
      wanted: purpose === 'wanted',
      startedAtMs: nowMs,
      // Start no second (hedged) dial for a background address that has failed before. The first dial to a seed has no
      // failures yet, so it is hedged.
      hedgeAtMs: purpose === 'background' && entry.failures > 0 ? Infinity : nowMs + this.#hedgeDelayMs,
      inFlight: 0,
      accepted: false,
      answered: false,
      settled: false,
    }
    this.#rounds.set(entry, round)
    this.#attempt(round)
    this.#hedge(round, nowMs)
  }

  /**
   * Whether the dial window (the limit on concurrent dials) is full. A slow dial without a response occupies no slot in
   * the window, because it is only waiting for the network or a stalled peer.
   */
  #isWindowFull(nowMs: number): boolean {
    const hedgeDelayMs = this.#hedgeDelayMs
    let begun = 0
    let untilMs = Infinity
    for (const { wanted, startedAtMs, answered } of this.#rounds.values()) {
      if (!wanted || (!answered && nowMs >= startedAtMs + hedgeDelayMs)) continue
      begun++
      if (!answered) untilMs = Math.min(untilMs, startedAtMs + hedgeDelayMs)
    }
    if (begun < this.#window) return false
    this.#dueMs = Math.min(this.#dueMs, untilMs)
    return true
  }

  /** Duration above which a dial counts as slow, adapted to host load. 0 until the first measurement. */
  get slowMs(): number {
    return SLOW_FACTOR * this.#typicalMs
  }

  get #hedgeDelayMs(): number {
    return Math.max(this.#config.dialHedgeMs, this.slowMs)
  }

  /**
   * Starts the hedged (second, parallel) dial when it is due. If the peer has already accepted the TCP connection, no
   * second dial starts: no SYN was lost, and two handshakes would take twice as long as one.
   */
  #hedge(round: Round, nowMs: number): void {
    if (round.accepted) return
    // This process was delayed, so a response may be waiting unread. Postpone the hedged dial.
    if (nowMs - round.hedgeAtMs > this.#config.lateToleranceMs) round.hedgeAtMs = nowMs + this.#hedgeDelayMs
    if (nowMs < round.hedgeAtMs) {
      this.#dueMs = Math.min(this.#dueMs, round.hedgeAtMs)
      return
    }
    round.hedgeAtMs = Infinity
    if (!this.#hedges.take(nowMs)) return
    this.counters.dialsHedged++
    this.#attempt(round)
  }

  #attempt(round: Round): void {
    const purpose = round.wanted ? 'wanted' : 'background'
    this.counters.dials++
    this.#inFlight[purpose]++
    round.inFlight++
    const done = (outcome: DialOutcome): void => {
      this.#inFlight[purpose]--
      round.inFlight--
      if (this.#stopped) {
        if (outcome.ok) outcome.connection.abort('stopped')
        return
      }
      this.#outcome(round, outcome)
      // A dial slot is free again.
      if (this.#waiting.size > 0) this.#dueMs = Math.min(this.#dueMs, this.#now())
    }
    const progress = (stage: DialStage): void => {
      round.accepted = true
      if (stage === 'answered') round.answered = true
    }
    this.#network.dial(round.entry.address, this.#config.dialTimeoutMs, done, progress)
  }

  #outcome(round: Round, outcome: DialOutcome): void {
    const { entry } = round
    if (round.settled) {
      // This is the slower of two parallel dials, so close its connection. If the peer had made this connection the
      // active one, the peer switches to the faster connection (links.ts).
      if (outcome.ok) outcome.connection.abort('hedged')
      return
    }
    // A TCP RST ends the dial immediately. After a timeout, wait for the parallel attempt if that is still running.
    if (!outcome.ok && outcome.failure === 'unreachable' && round.inFlight > 0) return
    round.settled = true
    this.#rounds.delete(entry)
    const nowMs = this.#now()
    // Update the average dial duration only if the remote daemon responded. A TCP accept alone is not enough.
    if (outcome.ok || round.answered) this.#typicalMs += LATEST_SHARE * (nowMs - round.startedAtMs - this.#typicalMs)
    if (outcome.ok) {
      if (nowMs - this.#halvedMs >= LATENESS_MS) this.#window = Math.min(this.#config.dialsMax, this.#window + 1)
      this.#onConnected(entry, outcome.connection)
    } else this.#failed(round, outcome.failure)
  }

  #onConnected(entry: DialEntry, connection: PeerConnection): void {
    if (this.#dialTable.has(entry)) this.#dialTable.recordConnected(entry, connection.peer, this.#now())
    this.#results.connected(entry, connection)
    // If another member advertises the same address and was not reached, the address will be dialed again. Record a
    // failure, so that the next dial waits for the backoff.
    if (this.#purpose(entry) !== undefined) this.#dialTable.failed(entry, this.#now())
    this.reconsider(entry)
  }

  #failed({ entry, accepted }: Round, failure: DialFailure): void {
    this.counters.dialsFailed++
    this.#dialTable.failed(entry, this.#now())
    if (failure === 'denied' || failure === 'self') entry.nextAtMs = this.#now() + UNWANTED_PAUSE_MS
    entry.keyFailures = failure === 'key' ? entry.keyFailures + 1 : 0
    const isUnproven = !entry.isProven && entry.failures >= UNPROVEN_FAILURES_MAX
    const isWorthless = isUnproven || this.#dialTable.isGivenUp(entry, this.#now())
    if (isWorthless && this.#purpose(entry) === 'background') {
      this.#dialTable.remove(entry)
    }
    this.reconsider(entry)
    this.#results.failed(entry, failure, accepted)
  }
}
