/**
 * The SWIM failure detector (Das, Gupta, Motivala 2002, sections 3.1 and 4.3): selects probe targets, sends indirect
 * probes and decides when a probe has failed. A member probes only its overlay neighbors, one per interval, regardless
 * of cluster size. Each member has up to 2K neighbors, so it is also probed about once per interval, each time by a
 * different neighbor. Targets are probed in shuffled round-robin order, so at most two rounds pass between two probes
 * of the same target.
 *
 *     ping sent ──ack──▶ done (alive)
 *        │ timeout
 *        ▼
 *     ping-req to k connected intermediaries ──direct or relayed ack──▶ done (alive)
 *        │ deadline: second ping; continue if fewer than k were asked, or their replies are overdue
 *        ▼
 *     ping-req to k more intermediaries, connected or not ──ack──▶ done (alive)
 *        │
 *        ▼
 *     failed: the target is suspected (member-status.ts). This happens at the deadline or later, once k
 *     intermediaries have sent a nack. Without enough nacks, it happens at the final timeout.
 *
 * As in Lifeguard (section IV-A), a missing reply from an intermediary (helper) is no evidence against the target. The
 * prober then waits long enough for two consecutive TCP retransmissions. This does not delay the detection of a dead
 * target, because its intermediaries send nacks. A false suspicion requires all k + 1 paths to fail at once.
 */
import { doubledMs } from '../../system/backoff.ts'
import { setNewest } from '../../system/bounded-map.ts'
import type { GossipConfig } from '../config.ts'
import type { Message } from './messages.ts'
import { isPresent, type MemberState } from './member-table.ts'
import type { Roster } from './roster.ts'
import type { Awareness } from './local-health.ts'
import type { CoreCounters } from '../counters.ts'

interface FailureDetectorActions {
  send(to: string, message: Message): void
  /** Sends a ping. The initial ping on a connection (`isInitial`) includes this node's full record. */
  ping(to: string, seq: number, isInitial: boolean, nowMs: number): void
  /** Called when an exchange initiated by this node succeeds. */
  succeeded(nowMs: number): void
  /** Returns the extension of the suspicion timeout on an overloaded machine, ms. */
  slackMs(nowMs: number): number
}

/**
 * Share of the overload extension that also applies to probes. Every accusation costs signatures and broadcasts, so false
 * accusations would add to the overload.
 */
const PROBE_SLACK_SHARE = 0.125

export class FailureDetector {
  readonly #config: GossipConfig
  readonly #roster: Roster
  readonly #awareness: Awareness
  readonly #counters: CoreCounters
  readonly #random: () => number
  readonly #actions: FailureDetectorActions
  readonly #order: ProbeOrder
  readonly #probes = new Probes()
  readonly #indirectProbes = new IndirectProbes()
  readonly #disputes = new DisputedMembers()
  /** Peers that are currently reported as connected. */
  readonly #linked = new Set<string>()
  #seq = 0
  #nowMs = 0
  #freshMs = 0

  constructor(
    config: GossipConfig,
    roster: Roster,
    awareness: Awareness,
    counters: CoreCounters,
    random: () => number,
    actions: FailureDetectorActions,
  ) {
    this.#config = config
    this.#roster = roster
    this.#awareness = awareness
    this.#counters = counters
    this.#random = random
    this.#actions = actions
    this.#order = new ProbeOrder(random)
  }

  connected(id: string, nowMs: number): void {
    this.#linked.add(id)
    this.start(id, true, nowMs)
  }

  closed(id: string, nowMs: number): void {
    this.#linked.delete(id)
    this.#introduced(id)
    if (this.#roster.overlay.has(id) && this.#roster.own.state.status !== 'left') this.probeAtOnce(id, nowMs)
  }

  /** Probes the next neighbor in round-robin order. */
  probeNext(nowMs: number): void {
    const neighbours = this.#roster.overlay.neighbours
    this.#nowMs = nowMs
    // Skip neighbors that sent a message recently (within half the time needed to probe all neighbors). Any message
    // shows that its sender is alive, just as an ack does.
    this.#freshMs = nowMs - (neighbours.length * this.#config.probeIntervalMs) / 2
    const target = this.#order.next(neighbours, this.#isReady, this.#isFresh)
    if (target !== undefined) this.start(target, false, nowMs)
  }

  readonly #isReady = (id: string): boolean => {
    const state = this.#roster.table.get(id)
    if (state === undefined) return false
    if (state.heardAtMs > -Infinity || this.#linked.has(id)) return true
    return this.#nowMs - state.introducedMs > this.#config.introductionMs
  }

  readonly #isFresh = (id: string): boolean => (this.#roster.table.get(id)?.heardAtMs ?? -Infinity) > this.#freshMs

  /** Ends a new member's grace period, so that it can be probed. */
  #introduced(id: string): void {
    const state = this.#roster.table.get(id)
    if (state !== undefined) state.introducedMs = -Infinity
  }

  /** Probes a member immediately because it may have failed. */
  probeAtOnce(id: string, nowMs: number): void {
    const state = this.#roster.table.get(id)
    if (state === undefined || state === this.#roster.own.state || !isPresent(state)) return
    this.start(id, false, nowMs)
  }

  /**
   * Starts a probe and returns its sequence number, or undefined if none was sent. `isInitial` marks the initial ping
   * on a new connection, whose failure causes no suspicion.
   */
  start(target: string, isInitial: boolean, nowMs: number): number | undefined {
    if (!isInitial && this.#probes.isProbing(target)) return undefined
    const seq = this.#nextSeq()
    const { probeTimeoutMs, probeDeadlineMs, probeFinalMs, indirectProbes } = this.#config
    const slackMs = PROBE_SLACK_SHARE * this.#actions.slackMs(nowMs)
    const timeoutMs = this.#awareness.scale(probeTimeoutMs) + slackMs / 2
    const deadlineMs = this.#awareness.scale(probeDeadlineMs) + slackMs
    this.#counters.probesSent++
    this.#probes.start({
      seq,
      target,
      timeoutAtMs: nowMs + timeoutMs,
      deadlineAtMs: nowMs + deadlineMs,
      // Unless a TCP segment was lost, the intermediaries' nacks arrive by this time.
      askAgainAtMs: nowMs + deadlineMs + timeoutMs,
      finalAtMs: nowMs + deadlineMs + probeFinalMs - probeDeadlineMs,
      asked: 0,
      repeated: false,
      helpers: new Set(),
      pending: new Set(),
      blaming: new Set(),
      nacks: 0,
      nacksWanted: indirectProbes,
      vouchers: 0,
      greeting: isInitial,
    })
    this.#actions.ping(target, seq, isInitial, nowMs)
    return seq
  }

  /** Processes expired timeouts and deadlines. */
  advance(nowMs: number): void {
    if (nowMs < this.nextDueMs()) return
    const { wantHelpers, repeats, failed, vouched } = this.#probes.due(nowMs)
    for (let left = vouched; left > 0; left--) this.#answeredIndirectly(nowMs)
    for (const probe of wantHelpers) this.#askForHelp(probe)
    // Repeat the ping in case the first one or its ack was lost. The repeat waits until the probe deadline, because an
    // earlier ping would add load to a slow target.
    for (const { target, seq } of repeats) if (this.#linked.has(target)) this.#actions.ping(target, seq, false, nowMs)
    for (const probe of failed) {
      if (probe.greeting) continue
      this.#counters.probesFailed++
      this.#awareness.probeFailed(probe.blaming.size)
      const state = this.#roster.table.get(probe.target)
      if (state === undefined) continue
      if (probe.vouchers > 0) this.#disputes.accused(state, nowMs)
      this.#roster.statuses.accuse(state, 'silent', nowMs)
    }
    for (const indirectProbe of this.#indirectProbes.expired(nowMs))
      this.#decline(indirectProbe.requester, indirectProbe.requesterSeq)
  }

  /**
   * Sends indirect probe requests. The first round uses only connected intermediaries, because most late acks are due
   * to one lost segment and do not justify new handshakes.
   */
  #askForHelp(probe: Probe): void {
    const { target, seq, helpers, pending, blaming } = probe
    const { near, far } = this.#helpersFor(target)
    const candidates = probe.asked === 1 ? near : [...near, ...far]
    for (const helper of candidates.filter((id) => !helpers.has(id)).slice(0, this.#config.indirectProbes)) {
      helpers.add(helper)
      pending.add(helper)
      // A missing reply worsens this node's local health score only if the intermediary is already connected. An
      // unconnected intermediary may not reply because the dial is slow.
      if (near.includes(helper)) blaming.add(helper)
      this.#counters.indirectProbesSent++
      this.#actions.send(helper, { type: 'ping-req', seq, target })
    }
    probe.nacksWanted = Math.max(1, Math.min(this.#config.indirectProbes, near.length + far.length))
  }

  /** Returns the possible intermediaries: the target's neighbors. Those in `near` are also connected to this node. */
  #helpersFor(target: string): { near: string[]; far: string[] } {
    const near: string[] = []
    const far: string[] = []
    const state = this.#roster.table.get(target)
    if (state === undefined) return { near, far }
    const { overlay, own, table } = this.#roster
    for (const id of overlay.neighboursOf(state)) {
      if (id === own.state.id || table.get(id)?.status !== 'alive') continue
      if (overlay.has(id) && this.#linked.has(id)) near.push(id)
      else far.push(id)
    }
    return { near: shuffle(near, this.#random), far: shuffle(far, this.#random) }
  }

  // -- responses ------------------------------------------------------------------------------------------------------

  onAck(seq: number, from: string, nowMs: number): void {
    const indirectProbe = this.#indirectProbes.answered(seq, from)
    if (indirectProbe !== undefined) {
      this.#actions.send(indirectProbe.requester, { type: 'relayed-ack', seq: indirectProbe.requesterSeq })
      this.#succeeded(nowMs)
    } else if (this.#probes.answered(seq, from, false) !== undefined) {
      this.#counters.probesAnswered++
      this.#succeeded(nowMs)
    }
  }

  onRelayedAck(seq: number, from: string, nowMs: number): void {
    const target = this.#probes.targetOf(seq)
    if (target !== undefined && this.#isLongUnresponsive(target, nowMs)) this.#probes.vouch(seq, from)
    else if (this.#probes.answered(seq, from, true) !== undefined) this.#answeredIndirectly(nowMs)
  }

  /**
   * Whether a member that used to send directly to this node has sent nothing for a long time. A relayed ack for such a
   * member means that the direct link is broken or that the intermediary is malicious.
   */
  #isLongUnresponsive(target: string, nowMs: number): boolean {
    const state = this.#roster.table.get(target)
    if (state === undefined || state.heardAtMs === -Infinity) return false
    const { suspicionMinMs, suspicionMaxFactor } = this.#config
    // Do not scale this timeout by the awareness (local health) score, because an attacker could raise the score by
    // accusing this node repeatedly.
    const maxWaitMs = suspicionMinMs * suspicionMaxFactor
    return nowMs - state.heardAtMs > maxWaitMs && !this.#disputes.isSettled(state, maxWaitMs, nowMs)
  }

  #answeredIndirectly(nowMs: number): void {
    this.#counters.probesAnswered++
    this.#counters.probesAnsweredIndirectly++
    this.#succeeded(nowMs)
  }

  onNack(seq: number, from: string, nowMs: number): void {
    this.#probes.nack(seq, from)
    this.advance(nowMs)
  }

  onPingReq(requesterSeq: number, from: string, target: string, nowMs: number): void {
    if (target === this.#roster.own.state.id || !this.#roster.table.get(target) || this.#indirectProbes.isFull) {
      this.#counters.errandsDeclined++
      this.#decline(from, requesterSeq)
      return
    }
    this.#counters.errands++
    const seq = this.#nextSeq()
    const maxWaitMs = this.#config.probeDeadlineMs * HELPER_SHARE
    this.#indirectProbes.start(seq, { requester: from, requesterSeq, target, deadlineAtMs: nowMs + maxWaitMs })
    this.#actions.ping(target, seq, false, nowMs)
  }

  /** Called when a frame for the member could not be sent. */
  unreachable(id: string, nowMs: number): void {
    this.#probes.unreachable(id, nowMs)
    this.#introduced(id)
    for (const indirectProbe of this.#indirectProbes.expired(nowMs, id))
      this.#decline(indirectProbe.requester, indirectProbe.requesterSeq)
    this.advance(nowMs)
  }

  // -- timers ---------------------------------------------------------------------------------------------------------

  shift(ms: number): void {
    this.#probes.shift(ms)
  }

  /** Drops all pending probes after a local stall or a leave, because their results are no longer meaningful. */
  clear(): void {
    this.#probes.clear()
    this.#indirectProbes.clear()
  }

  nextDueMs(): number {
    return Math.min(this.#probes.nextDueMs(), this.#indirectProbes.nextDueMs())
  }

  #decline(requester: string, seq: number): void {
    this.#actions.send(requester, { type: 'nack', seq })
  }

  #succeeded(nowMs: number): void {
    this.#awareness.probeSucceeded()
    this.#actions.succeeded(nowMs)
  }

  #nextSeq(): number {
    this.#seq = (this.#seq + 1) >>> 0
    return this.#seq
  }
}

/**
 * An intermediary's probe timeout as a share of `probeDeadlineMs`. The value is high enough to tolerate one lost TCP
 * segment, and low enough for the nack to reach the requester before its deadline.
 */
const HELPER_SHARE = 0.85

export interface Probe {
  seq: number
  target: string
  timeoutAtMs: number
  deadlineAtMs: number
  /** Time at which more intermediaries are asked if the first ones have not replied. ≥ deadlineAtMs. */
  askAgainAtMs: number
  finalAtMs: number
  /** Rounds of indirect probes so far: 0 to ASKED_MAX. */
  asked: number
  /** Whether the second ping was sent at the deadline. */
  repeated: boolean
  /** All intermediaries that were asked. */
  helpers: Set<string>
  /** Intermediaries that have not replied yet. */
  pending: Set<string>
  /** Connected intermediaries that have not replied yet. Their missing replies lower this node's local health. */
  blaming: Set<string>
  /** Number of nacks received, and number required. */
  nacks: number
  nacksWanted: number
  /**
   * Number of intermediaries that relayed an ack from a target that has long been unresponsive to this node. These acks
   * are evaluated when the probe ends.
   */
  vouchers: number
  /** Whether this is the initial ping on a new connection. Its failure causes no suspicion. */
  greeting: boolean
}

/** Maximum rounds of indirect probes. */
const ASKED_MAX = 2

/** Whether enough intermediaries sent a nack and no replies are outstanding. */
function isCorroborated({ pending, nacks, nacksWanted }: Probe): boolean {
  return pending.size === 0 && nacks >= nacksWanted
}

function hasFailed(probe: Probe, nowMs: number): boolean {
  if (probe.greeting) return nowMs >= probe.deadlineAtMs
  return nowMs >= probe.finalAtMs || (nowMs >= probe.deadlineAtMs && isCorroborated(probe))
}

/** Time of the next round of indirect probes. */
function helpAtMs({ greeting: isInitial, asked, pending, timeoutAtMs, deadlineAtMs, askAgainAtMs }: Probe): number {
  if (isInitial || asked === ASKED_MAX) return Infinity
  if (asked === 0) return timeoutAtMs
  return pending.size === 0 ? deadlineAtMs : askAgainAtMs
}

function repeatAtMs({ greeting: isInitial, repeated, deadlineAtMs }: Probe): number {
  return isInitial || repeated ? Infinity : deadlineAtMs
}

function dueMs(probe: Probe): number {
  if (probe.greeting || isCorroborated(probe)) return probe.deadlineAtMs
  return Math.min(helpAtMs(probe), repeatAtMs(probe), probe.finalAtMs)
}

/**
 * Shuffled round-robin order of probe targets. New members are inserted at a random position in the current round. A
 * target that sent a message recently is skipped, unless all did. Probing the least recently seen members first cuts
 * 0.2 s from the slowest 10 % of detections in a five-node cluster.
 */
export class ProbeOrder {
  #order: string[] = []
  #known: ReadonlySet<string> = new Set()
  #candidates: readonly string[] = []
  readonly #random: () => number

  constructor(random: () => number) {
    this.#random = random
  }

  /** Returns the next candidate that is ready to be probed, or undefined if there is none. */
  next(
    candidates: readonly string[],
    isReady: (id: string) => boolean,
    isFresh: (id: string) => boolean,
  ): string | undefined {
    if (candidates !== this.#candidates) this.#adopt(candidates)
    return this.#takeStale(isReady, isFresh) ?? this.#newRound(isReady, isFresh)
  }

  #adopt(candidates: readonly string[]): void {
    for (const id of candidates) {
      if (!this.#known.has(id)) this.#order.splice(Math.floor(this.#random() * (this.#order.length + 1)), 0, id)
    }
    this.#candidates = candidates
    this.#known = new Set(candidates)
  }

  #newRound(isReady: (id: string) => boolean, isFresh: (id: string) => boolean): string | undefined {
    this.#order = shuffle(this.#candidates.filter(isReady), this.#random)
    const last = this.#order.findLastIndex((id) => !isFresh(id))
    return last < 0 ? this.#order.pop() : this.#order.splice(last, 1)[0]
  }

  #takeStale(isReady: (id: string) => boolean, isFresh: (id: string) => boolean): string | undefined {
    for (;;) {
      const id = this.#order.pop()
      if (id === undefined || (this.#known.has(id) && isReady(id) && !isFresh(id))) return id
    }
  }
}

/** Pending probes. */
export class Probes {
  readonly #bySeq = new Map<number, Probe>()

  start(probe: Probe): void {
    this.#bySeq.set(probe.seq, probe)
  }

  isProbing(target: string): boolean {
    for (const probe of this.#bySeq.values()) if (probe.target === target && !probe.greeting) return true
    return false
  }

  /** Completes a probe after a direct or relayed ack. Returns undefined if the ack matches no pending probe. */
  answered(seq: number, from: string, relayed: boolean): Probe | undefined {
    const probe = this.#bySeq.get(seq)
    if (probe === undefined) return undefined
    if (relayed ? !probe.helpers.has(from) : probe.target !== from) return undefined
    this.#bySeq.delete(seq)
    return probe
  }

  targetOf(seq: number): string | undefined {
    return this.#bySeq.get(seq)?.target
  }

  /** Records a relayed ack without completing the probe, because other intermediaries may contradict it. */
  vouch(seq: number, from: string): void {
    const probe = this.#bySeq.get(seq)
    if (probe?.pending.delete(from) !== true) return
    probe.blaming.delete(from)
    probe.vouchers++
  }

  /** Records a nack from an intermediary. */
  nack(seq: number, from: string): void {
    const probe = this.#bySeq.get(seq)
    if (probe?.pending.delete(from) !== true) return
    probe.blaming.delete(from)
    probe.nacks++
  }

  /**
   * Updates the pending probes after sending to a member has failed. If the member is an intermediary, the probe stops
   * waiting for its reply. If the member is the target, indirect probes start now.
   */
  unreachable(id: string, nowMs: number): void {
    for (const probe of this.#bySeq.values()) {
      probe.pending.delete(id)
      probe.blaming.delete(id)
      if (probe.target === id) probe.timeoutAtMs = Math.min(probe.timeoutAtMs, nowMs)
    }
  }

  /**
   * Returns the probes that need indirect probes, need a second ping, or have failed. Failed probes are removed. An
   * expired probe is treated as successful if it has at least two relayed acks and more acks than nacks. `vouched` is
   * the number of those probes.
   */
  due(nowMs: number): { wantHelpers: Probe[]; repeats: Probe[]; failed: Probe[]; vouched: number } {
    let vouched = 0
    const wantHelpers: Probe[] = []
    const repeats: Probe[] = []
    const failed: Probe[] = []
    for (const probe of this.#bySeq.values()) {
      if (hasFailed(probe, nowMs)) {
        this.#bySeq.delete(probe.seq)
        if (probe.vouchers > Math.max(1, probe.nacks)) vouched++
        else failed.push(probe)
        continue
      }
      if (nowMs >= repeatAtMs(probe)) {
        probe.repeated = true
        repeats.push(probe)
      }
      if (nowMs >= helpAtMs(probe)) {
        probe.asked++
        wantHelpers.push(probe)
      }
    }
    return { wantHelpers, repeats, failed, vouched }
  }

  /** Extends all probe deadlines by the length of a local delay. */
  shift(ms: number): void {
    for (const probe of this.#bySeq.values()) {
      probe.timeoutAtMs += ms
      probe.deadlineAtMs += ms
      probe.askAgainAtMs += ms
      probe.finalAtMs += ms
    }
  }

  clear(): void {
    this.#bySeq.clear()
  }

  nextDueMs(): number {
    let next = Infinity
    for (const probe of this.#bySeq.values()) next = Math.min(next, dueMs(probe))
    return next
  }
}

/**
 * Maximum doublings of the period in which relayed acks for a member are trusted. Each refutation by the member doubles
 * the period.
 */
const DOUBLINGS_MAX = 4

interface Dispute {
  /** Incarnation of the member when it was accused. */
  incarnation: number
  atMs: number
  /** Number of accusations that the member has refuted since its last direct message. */
  refuted: number
}

/**
 * Tracks members that this node accused even though an intermediary relayed an ack for them. If the relayed ack was
 * real, the member is alive and refutes the accusation. A refutation cannot be forged, so it proves that only the
 * direct link is broken. Relayed acks for the member are then trusted for a period that doubles with each refutation.
 */
export class DisputedMembers {
  readonly #disputes = new Map<string, Dispute>()

  accused({ id, record, heardAtMs }: DisputedMember, nowMs: number): void {
    const before = this.#disputes.get(id)
    const { incarnation } = record
    // The previous accusation has not been refuted yet.
    if (before?.incarnation === incarnation) return
    const refuted = before === undefined || before.atMs < heardAtMs ? 0 : before.refuted + 1
    setNewest(this.#disputes, id, { incarnation, atMs: nowMs, refuted }, DISPUTES_MAX)
  }

  /** Whether the member refuted recently, which proves that it is alive and only the direct link is broken. */
  isSettled({ id, record, heardAtMs }: DisputedMember, maxWaitMs: number, nowMs: number): boolean {
    const dispute = this.#disputes.get(id)
    if (dispute === undefined || dispute.atMs < heardAtMs || dispute.incarnation >= record.incarnation) return false
    return nowMs - dispute.atMs <= doubledMs([maxWaitMs, Infinity], Math.min(DOUBLINGS_MAX, dispute.refuted + 1))
  }
}

type DisputedMember = Pick<MemberState, 'id' | 'record' | 'heardAtMs'>
/** Maximum tracked members. A node never has more neighbors than this. */
const DISPUTES_MAX = 256

/** An indirect probe performed for another member. It ends with a relayed ack, or with a nack at its deadline. */
interface IndirectProbe {
  requester: string
  requesterSeq: number
  target: string
  deadlineAtMs: number
}

/** Maximum concurrent indirect probes for other members. Further requests get an immediate nack. */
const INDIRECT_PROBES_MAX = 256

export class IndirectProbes {
  readonly #bySeq = new Map<number, IndirectProbe>()

  get isFull(): boolean {
    return this.#bySeq.size >= INDIRECT_PROBES_MAX
  }

  start(seq: number, indirectProbe: IndirectProbe): void {
    this.#bySeq.set(seq, indirectProbe)
  }

  answered(seq: number, from: string): IndirectProbe | undefined {
    const indirectProbe = this.#bySeq.get(seq)
    if (indirectProbe === undefined || indirectProbe.target !== from) return undefined
    this.#bySeq.delete(seq)
    return indirectProbe
  }

  /** Removes and returns the indirect probes that have timed out or whose target is unreachable. */
  expired(nowMs: number, unreachable?: string): IndirectProbe[] {
    const expired: IndirectProbe[] = []
    for (const [seq, indirectProbe] of this.#bySeq) {
      if (nowMs < indirectProbe.deadlineAtMs && indirectProbe.target !== unreachable) continue
      this.#bySeq.delete(seq)
      expired.push(indirectProbe)
    }
    return expired
  }

  clear(): void {
    this.#bySeq.clear()
  }

  nextDueMs(): number {
    let next = Infinity
    for (const indirectProbe of this.#bySeq.values()) next = Math.min(next, indirectProbe.deadlineAtMs)
    return next
  }
}

/** Shuffles a list in place (Fisher-Yates). */
export function shuffle<T>(list: T[], random: () => number): T[] {
  for (let i = list.length - 1; i > 0; i--) {
    const j = Math.floor(random() * (i + 1))
    ;[list[i], list[j]] = [list[j]!, list[i]!]
  }
  return list
}
