/**
 * Outlier detection: decides which backend nodes to eject for one service and address family (docs/design/ejection.md).
 * Does no I/O.
 *
 *     serving ──flows fail──▶ suspect ──the others complete theirs──▶ ejected
 *        ▲                       │ a flow completes, or the others fail too   │ a trial succeeds
 *        └───────────────────────┴────────────────────────────────────────────┘
 *
 * Suspect and ejected nodes alternate between a backoff without new flows and a trial with a few flows. The suspect
 * state is internal. It diverts new flows to the other nodes, whose results then serve as a baseline. Both states need
 * failures of enough distinct clients (client-log.ts).
 */
import type { HandshakeClients } from '../../../../datapath/datapath.ts'
import { doubledMs } from '../../../../system/backoff.ts'
import type { Restriction } from '../../../state/inputs.ts'
import { ClientLog } from './client-log.ts'
import {
  completesMost,
  CONFIRMED_MIN,
  confirmedFailures,
  failsHalf,
  failureStreak,
  isOutlier,
  isPartialOutlier,
  PARTIAL_PERIOD_MS,
  PARTIAL_PERIODS,
  referenceOf,
  RETRANSMIT_MS,
  ROUND_TRIP_MS,
  SAMPLE_MIN,
  type FailureStreak,
} from './evidence.ts'
import { addCounts, HandshakeHistory, HISTORY_MS, NO_COUNTS, type Counts } from './handshake-history.ts'

/** Number of consecutive failures (confirmed or silent) that make a node suspect. */
const SUSPECT_CONFIRMED = 2
const SUSPECT_TIMEOUTS = 5
/**
 * The local node becomes suspect without confirmed failures (retransmitted SYNs or refusals) only if it received
 * `SAMPLE_MIN` flows within this time. This keeps a port scan from making an idle node suspect.
 */
const SCAN_MS = 10_000
/** Initial and maximum backoff of each state. The backoff doubles after each failed trial. */
const SUSPECT_BACKOFF_MS = [300, 2_000] as const
/**
 * A suspect peer stays in backoff until at least this many flows have gone to other nodes. This gives the other nodes a
 * large enough baseline to eject the peer after two failed trials.
 */
const SUSPECT_BACKOFF_FLOWS = 7
/**
 * Initial and maximum backoff of an ejected node. The initial backoff lasts beyond the second retransmission of the
 * failed SYNs, so that those flows move to another node.
 */
const EJECTED_BACKOFF_MS = [3_000, 16_000] as const
/**
 * Initial and maximum time during which a node cannot become suspect again. This immunity starts when the flows
 * diverted from a suspect node fail on the other nodes too.
 */
const IMMUNITY_MS = [4_000, 64_000] as const
/** A trial stops taking flows after this many real flows, or this long after its first flow. */
const TRIAL_FLOWS = 3
const TRIAL_OPEN_MS = 500
/** Time for a trial's flows to complete or to be retransmitted. */
const TRIAL_WAIT_MS = RETRANSMIT_MS + 2 * ROUND_TRIP_MS
/**
 * Above this rate of real connections, a node on trial gets a reduced share of new flows, but at least
 * `TRIAL_SHARE_MIN`.
 */
const TRIAL_PER_SECOND = 50
const TRIAL_SHARE_MIN = 0.05
/** An ejection ends this long after its last observed failure, if trials get no flows. */
const EJECTION_EXPIRY_MS = 25_000
/**
 * If a node is ejected again within this time after its last ejection ended, its backoff keeps growing instead of
 * starting over.
 */
const RELAPSE_MS = 60_000
/**
 * Maximum time that an ejection is delayed until gossip shows that the node is still running. The delay leaves dead
 * nodes to the failure detector.
 */
const LIVENESS_WAIT_MS = 5_000
/**
 * Maximum age of the failures that can lead to a peer's ejection. For the local node the limit is shorter
 * (`HISTORY_MS`), so that rare failures on a quiet site do not make it redirect connections.
 */
const PEER_EVIDENCE_MS = 3_600_000
/** Time that the rule for partial failures looks back. */
const PARTIAL_MS = PARTIAL_PERIODS * PARTIAL_PERIOD_MS

/** A node that could act as backend for the service. */
export interface Candidate {
  readonly id: string
  /** Changes when the node restarts or rejoins. */
  readonly life: string
  readonly isSelf: boolean
  /** False if the node gets no new flows for another reason, such as a failed probe or a drain. */
  readonly isAvailable: boolean
  /** Time at which the node was last known to be running. */
  readonly heardMs: number
}

export type Change =
  /** `counts` are the handshake counts of the failed flows. */
  | { type: 'ejected' | 'trial-failed'; id: string; counts: Counts }
  | { type: 'restored'; id: string; reason: 'recovered' | 'expired' | 'restarted' | 'removed' }

type Phase =
  | { name: 'backoff'; sinceMs: number; untilMs: number }
  | { name: 'trial'; sinceMs: number; share: number }
  | { name: 'waiting'; sinceMs: number; untilMs: number }

interface Exclusion {
  readonly state: 'suspect' | 'ejected'
  readonly sinceMs: number
  /** Start of the failures that caused the exclusion. */
  readonly failingSinceMs: number
  phase: Phase
  /** Number of the current backoff, starting at 0. */
  attempt: number
  failedMs: number
}

interface Backend {
  candidate: Candidate
  readonly history: HandshakeHistory
  readonly clients: ClientLog
  exclusion: Exclusion | undefined
  /**
   * Keeps the node from becoming suspect again after the other nodes failed in the same way. The immunity ends when the
   * node completes a handshake. If it was granted for unanswered handshakes only, confirmed failures (retransmitted
   * SYNs or refusals) can still make the node suspect.
   */
  immunity: { sinceMs: number; attempt: number; coversConfirmed: boolean } | undefined
  lastEjection: { endedMs: number; attempt: number } | undefined
}

export class OutlierDetector {
  /** Whether the service has client affinity. */
  hasAffinity = false

  readonly #isUdp: boolean
  readonly #backends = new Map<string, Backend>()
  /**
   * Time after which no node's handshake history has dropped entries. Earlier failures are ignored, because the other
   * nodes' counts for that period may be missing.
   */
  #comparableAfterMs = -Infinity

  /**
   * @param protocol for UDP, the local node is never ejected: its flows are only sampled, and serve as a baseline for
   * its peers
   */
  constructor(protocol: 'tcp' | 'udp') {
    this.#isUdp = protocol === 'udp'
  }

  /** Records handshake counts. Ignores nodes that were not passed to `setCandidates`. */
  observe(id: string, counts: Counts, clients: HandshakeClients, nowMs: number): void {
    const backend = this.#backends.get(id)
    if (backend === undefined) return
    backend.history.add(backend.clients.add(counts, clients, nowMs), nowMs)
    this.#comparableAfterMs = Math.max(this.#comparableAfterMs, backend.history.completeAfterMs)
    if (counts.completed > 0 && backend.immunity !== undefined && !failsHalf(backend.history, nowMs)) {
      backend.immunity = undefined
    }
  }

  /** Whether some node is suspect or ejected. */
  get isExcluding(): boolean {
    return this.#backends.values().some(({ exclusion }) => exclusion !== undefined)
  }

  /** Whether a node is taking trial flows. If so, call `evaluate` immediately after each of its reports. */
  isOnTrial(id: string): boolean {
    return this.#backends.get(id)?.exclusion?.phase.name === 'trial'
  }

  /** Sets the live nodes. Forgets a node that is no longer listed, and all but the clients of a restarted node. */
  setCandidates(candidates: readonly Candidate[]): Change[] {
    const changes: Change[] = []
    const lives = new Map(candidates.map(({ id, life }) => [id, life]))
    for (const [id, { candidate, exclusion, clients }] of this.#backends) {
      if (lives.get(id) === candidate.life) continue
      if (lives.has(id)) this.#backends.set(id, newBackend(candidate, clients))
      else this.#backends.delete(id)
      const reason = lives.has(id) ? 'restarted' : 'removed'
      if (exclusion?.state === 'ejected') changes.push({ type: 'restored', id, reason })
    }
    for (const candidate of candidates) {
      const backend = this.#backends.getOrInsertComputed(candidate.id, () => newBackend(candidate, new ClientLog()))
      backend.candidate = candidate

      if (!candidate.isAvailable) discardEvidence(backend)
    }
    return changes
  }

  /** Discards all counts and suspicions, after a stall of this process has distorted their timing. Ejections remain. */
  discardEvidence(): void {
    for (const backend of this.#backends.values()) discardEvidence(backend)
  }

  /** Advances all states. Call it about ten times a second. */
  evaluate(nowMs: number): Change[] {
    // Evaluate the local node last. The last serving node is never excluded, so the local node keeps serving if all
    // nodes fail.
    const backends = [...this.#backends.values()].toSorted((a, b) => +a.candidate.isSelf - +b.candidate.isSelf)
    const changes = backends.flatMap((backend) =>
      backend.exclusion?.state === 'ejected'
        ? this.#evaluateEjected(backend, backend.exclusion, nowMs)
        : this.#evaluateServing(backend, nowMs),
    )
    for (const backend of backends) {
      if (backend.exclusion?.state === 'suspect') this.#evaluateSuspect(backend, backend.exclusion, nowMs)
    }
    return changes
  }

  /** Restrictions by node id. If no other node is left, this node serves even if it is ejected. */
  restrictions(): Map<string, Restriction> {
    const isAnyLeft = this.#backends.values().some(isServing)
    const restrictions = new Map<string, Restriction>()
    for (const [id, { candidate, exclusion }] of this.#backends) {
      if (exclusion === undefined || (candidate.isSelf && !isAnyLeft)) continue
      const { state, phase } = exclusion
      // For UDP, leave `isRefusing` off while waiting for the result of a trial. The flag moves all of the node's UDP
      // flows to other nodes, including trial flows that got a reply.
      const isRefusing = state === 'ejected' && (phase.name === 'backoff' || (phase.name === 'waiting' && !this.#isUdp))
      const share = phase.name === 'trial' ? phase.share : 0
      if (share < 1) restrictions.set(id, { share, isRefusing })
    }
    return restrictions
  }

  /** Histories of the other nodes that take new flows. */
  #others(backend: Backend): HandshakeHistory[] {
    return [...this.#backends.values()].filter((one) => one !== backend && isServing(one)).map(({ history }) => history)
  }

  #streak({ candidate, history, lastEjection }: Backend, nowMs: number): FailureStreak | undefined {
    // Ignore failures from before the last ejection ended, unless a new confirmed failure has occurred since.
    const endedMs = lastEjection?.endedMs ?? -Infinity
    const ignoredUntilMs = confirmedFailures(history.sum(endedMs, nowMs)) > 0 ? -Infinity : endedMs
    const afterMs = Math.max(this.#comparableAfterMs, nowMs - evidenceMs(candidate), ignoredUntilMs)
    return failureStreak(history, afterMs, nowMs)
  }

  #isWidespread(backend: Backend, sinceMs: number, isConfirmed: boolean, nowMs: number): boolean {
    const peers = [...this.#backends.values()].filter((one) => one !== backend).map(({ clients }) => clients)
    return backend.clients.isWidespread({ sinceMs, isConfirmed }, peers, this.hasAffinity, nowMs)
  }

  /** Returns the failure streak without each kind of failure that affects too few clients. */
  #widespreadStreak(backend: Backend, nowMs: number): FailureStreak | undefined {
    const streak = this.#streak(backend, nowMs)
    if (streak === undefined) return undefined
    const { sinceMs, dropped, refused, silent } = streak
    return {
      ...streak,
      ...(dropped + refused > 0 && !this.#isWidespread(backend, sinceMs, true, nowMs) && { dropped: 0, refused: 0 }),
      ...(silent >= SUSPECT_TIMEOUTS && !this.#isWidespread(backend, sinceMs, false, nowMs) && { silent: 0 }),
    }
  }

  /** Whether at least half of the node's real flows fail, and the failures affect enough clients. */
  #failsHalf(backend: Backend, nowMs: number): boolean {
    return failsHalf(backend.history, nowMs) && this.#isWidespread(backend, nowMs - PARTIAL_MS, true, nowMs)
  }

  /** Ejects a serving or suspect node, or makes a serving one suspect. */
  #evaluateServing(backend: Backend, nowMs: number): Change[] {
    const { candidate, history } = backend
    if (!candidate.isAvailable || (this.#isUdp && candidate.isSelf)) return []
    const isFailingHalf = this.#failsHalf(backend, nowMs)
    if (isFailingHalf && isPartialOutlier(history, () => this.#others(backend), nowMs)) {
      return [this.#eject(backend, nowMs - PARTIAL_PERIOD_MS, nowMs)]
    }
    const streak = this.#widespreadStreak(backend, nowMs)
    const symptom = symptomOf(streak, isFailingHalf, nowMs)
    if (symptom === undefined) return []
    const others = this.#others(backend)
    if (
      streak !== undefined &&
      hasSurvived(candidate, streak.sinceMs, nowMs) &&
      isOutlier(history, streak, others, nowMs)
    ) {
      return [this.#eject(backend, streak.sinceMs, nowMs)]
    }
    if (backend.exclusion === undefined && maySuspect(backend, symptom, others, nowMs)) {
      const phase = backoff(SUSPECT_BACKOFF_MS, 0, nowMs)
      backend.exclusion = {
        state: 'suspect',
        sinceMs: nowMs,
        failingSinceMs: symptom.sinceMs,
        phase,
        attempt: 0,
        failedMs: nowMs,
      }
    }
    return []
  }

  #eject(backend: Backend, failingSinceMs: number, nowMs: number): Change {
    const { lastEjection: last } = backend
    const attempt = last !== undefined && nowMs - last.endedMs < RELAPSE_MS ? last.attempt + 1 : 0
    const phase = backoff(EJECTED_BACKOFF_MS, attempt, nowMs)
    backend.exclusion = { state: 'ejected', sinceMs: nowMs, failingSinceMs, phase, attempt, failedMs: nowMs }
    return { type: 'ejected', id: backend.candidate.id, counts: backend.history.sum(failingSinceMs, nowMs) }
  }

  #evaluateSuspect(backend: Backend, exclusion: Exclusion, nowMs: number): void {
    const streak = this.#streak(backend, nowMs)
    const others = this.#others(backend)
    const isUnbroken = streak !== undefined && streak.sinceMs <= exclusion.sinceMs
    const isFailingHalf = this.#failsHalf(backend, nowMs)
    const isConfirmed = !isUnbroken || symptomOf(streak, isFailingHalf, nowMs)?.isConfirmed === true
    const isOverdue = nowMs - exclusion.sinceMs >= evidenceMs(backend.candidate) / 2
    if (!isUnbroken && !isFailingHalf) {
      backend.exclusion = undefined
    } else if (others.length === 0 || isOverdue || haveFailedToo(others, isConfirmed, exclusion.sinceMs, nowMs)) {
      backend.exclusion = undefined
      const attempt = (backend.immunity?.attempt ?? -1) + 1
      backend.immunity = { sinceMs: nowMs, attempt, coversConfirmed: isConfirmed }
    } else if (this.#advanceTrial(backend, exclusion, nowMs)) {
      // Increase the backoff only if all flows failed. If some completed, keep the backoff short, because comparing
      // failure rates needs a steady supply of flows.
      exclusion.attempt = isUnbroken ? exclusion.attempt + 1 : 0
      exclusion.phase = backoff(SUSPECT_BACKOFF_MS, exclusion.attempt, nowMs)
    }
  }

  #evaluateEjected(backend: Backend, exclusion: Exclusion, nowMs: number): Change[] {
    const { id } = backend.candidate
    const { phase } = exclusion
    if (phase.name !== 'waiting') {
      if (this.#advanceTrial(backend, exclusion, nowMs) && phase.name === 'trial') {
        exclusion.phase = { name: 'waiting', sinceMs: phase.sinceMs, untilMs: nowMs + TRIAL_WAIT_MS }
        return []
      }
      return nowMs - exclusion.failedMs < EJECTION_EXPIRY_MS ? [] : [restore(backend, exclusion, 'expired', nowMs)]
    }
    if (nowMs < phase.untilMs) return []
    const counts = backend.history.sum(phase.sinceMs, nowMs)
    const failed = confirmedFailures(counts)
    if (counts.completed > 2 * failed) return [restore(backend, exclusion, 'recovered', nowMs)]
    exclusion.phase = backoff(EJECTED_BACKOFF_MS, ++exclusion.attempt, nowMs)
    const hasUnanswered = counts.started > counts.replied
    const isFlooded = isFlood(referenceOf(this.#others(backend), phase.sinceMs, nowMs))
    // A trial that may have received only spoofed SYNs is inconclusive.
    if (failed === 0 && (!hasUnanswered || isFlooded)) return []
    // So is a trial in which only a few clients failed, if the node has turned out to have more.
    if (!this.#isWidespread(backend, exclusion.failingSinceMs, false, nowMs)) return []
    exclusion.failedMs = nowMs
    return [{ type: 'trial-failed', id, counts }]
  }

  /** Starts a trial when the backoff is over. @returns whether a trial has had enough flows */
  #advanceTrial(backend: Backend, exclusion: Exclusion, nowMs: number): boolean {
    const { phase } = exclusion
    if (phase.name !== 'trial' && nowMs < phase.untilMs) return false
    const others = this.#others(backend)
    if (phase.name === 'backoff' && exclusion.state === 'suspect' && !backend.candidate.isSelf) {
      const diverted = others.reduce((sum, other) => sum + other.sum(phase.sinceMs, nowMs).started, 0)
      if (diverted < SUSPECT_BACKOFF_FLOWS) return false
    }
    const lastSecond = referenceOf(others, nowMs - 1_000, nowMs)
    if (phase.name !== 'trial') {
      const share = Math.min(1, Math.max(TRIAL_SHARE_MIN, TRIAL_PER_SECOND / lastSecond.completed))
      exclusion.phase = { name: 'trial', sinceMs: nowMs, share }
      return false
    }
    const realFraction = isFlood(lastSecond) ? lastSecond.completed / lastSecond.started : 1
    const { history } = backend
    return (
      history.sum(phase.sinceMs, nowMs).started * realFraction >= TRIAL_FLOWS ||
      nowMs - history.first('started', phase.sinceMs) >= TRIAL_OPEN_MS
    )
  }
}

function newBackend(candidate: Candidate, clients: ClientLog): Backend {
  const history = new HandshakeHistory()
  return { candidate, history, clients, exclusion: undefined, immunity: undefined, lastEjection: undefined }
}

function evidenceMs({ isSelf }: Candidate): number {
  return isSelf ? HISTORY_MS : PEER_EVIDENCE_MS
}

function isServing({ candidate, exclusion }: Backend): boolean {
  return candidate.isAvailable && exclusion === undefined
}

function discardEvidence(backend: Backend): void {
  backend.history.clear()
  if (backend.exclusion?.state === 'suspect') backend.exclusion = undefined
}

function restore(backend: Backend, { attempt }: Exclusion, reason: 'recovered' | 'expired', nowMs: number): Change {
  backend.exclusion = undefined
  backend.lastEjection = { endedMs: nowMs, attempt }
  if (reason === 'recovered') backend.history.clear()
  return { type: 'restored', id: backend.candidate.id, reason }
}

function backoff(range: readonly [number, number], attempt: number, nowMs: number): Phase {
  return { name: 'backoff', sinceMs: nowMs, untilMs: nowMs + doubledMs(range, attempt) }
}

/** Failures that are frequent enough to justify a comparison with the other nodes. */
interface Symptom {
  readonly sinceMs: number
  readonly isConfirmed: boolean
}

function symptomOf(streak: FailureStreak | undefined, isFailingHalf: boolean, nowMs: number): Symptom | undefined {
  if (streak !== undefined && streak.dropped + streak.refused >= SUSPECT_CONFIRMED) {
    return { sinceMs: streak.sinceMs, isConfirmed: true }
  }
  if (isFailingHalf) return { sinceMs: nowMs - PARTIAL_PERIOD_MS, isConfirmed: true }
  return streak !== undefined && streak.silent >= SUSPECT_TIMEOUTS
    ? { sinceMs: streak.sinceMs, isConfirmed: false }
    : undefined
}

function isFlood({ started, completed }: Counts): boolean {
  return started >= SAMPLE_MIN && completed < started / 2
}

/**
 * Whether a node was still running after its flows began to fail. Also true once `LIVENESS_WAIT_MS` has passed without
 * that proof.
 */
function hasSurvived({ heardMs }: Candidate, failingSinceMs: number, nowMs: number): boolean {
  return heardMs > failingSinceMs || nowMs - failingSinceMs >= LIVENESS_WAIT_MS
}

function maySuspect(
  { candidate, history, immunity }: Backend,
  { sinceMs, isConfirmed }: Symptom,
  others: readonly HandshakeHistory[],
  nowMs: number,
): boolean {
  if (others.length === 0) return false
  // A port scan alone should not make an idle node redirect its clients.
  const isSlow = history.sum(nowMs - SCAN_MS, nowMs).started < SAMPLE_MIN
  if (candidate.isSelf && !isConfirmed && isSlow) return false
  const reference = referenceOf(others, sinceMs, nowMs)
  if (reference.completed >= SAMPLE_MIN && completesMost(reference)) return true
  const isImmune = immunity !== undefined && nowMs - immunity.sinceMs < doubledMs(IMMUNITY_MS, immunity.attempt)
  if (isConfirmed) return !(isImmune && immunity.coversConfirmed)
  return !isImmune && !isFlood(reference)
}

/** Whether the flows diverted from a suspect node fail in the same way on the other nodes. */
function haveFailedToo(
  others: readonly HandshakeHistory[],
  isConfirmed: boolean,
  suspectSinceMs: number,
  nowMs: number,
): boolean {
  const sumUntil = (toMs: number): Counts =>
    others.reduce((sum, history) => addCounts(sum, history.sum(suspectSinceMs, toMs)), NO_COUNTS)
  const all = sumUntil(nowMs)
  if (isConfirmed) return confirmedFailures(all) >= Math.max(CONFIRMED_MIN, all.completed / 2)
  return isFlood({ ...all, started: sumUntil(nowMs - ROUND_TRIP_MS).started })
}
