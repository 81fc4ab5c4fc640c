/**
 * Decides whether flows to a peer that appears dead are forwarded, held or reset. Pure: the inputs are the membership,
 * the results of host probes and path probes, and the time. docs/design/restarts.md explains why a reset needs so much
 * evidence.
 *
 *   alive, suspect ──────────▶ forward
 *   dead ─┬─ host responds ──▶ forward: its kernel or its datapath is still serving
 *         ├─ path works ─────▶ forward: only gossip and the host probes are blocked
 *         ├─ unknown ────────▶ hold
 *         └─ confirmed down ─▶ reset
 *
 * A TCP RST cannot be undone, so a host is confirmed down only if all of these conditions hold:
 *
 *   - The host has sent no load report or probe reply for `resetAfterMs`. The wait is 30 s instead if the host has
 *     refused a connection, because a refusal shows that the host is up and only its daemon is dead, unless the host
 *     has also stopped answering ARP, which no firewall explains. It is also 30 s if the dead peer has answered a path
 *     probe, because path probes go unanswered while its daemon restarts.
 *   - At least three probes timed out in that time (ARP on the same L2 segment, otherwise ICMP and TCP), and each time
 *     another host on the same path (a witness) was reachable. If the only witness is a local router, the wait is 30 s,
 *     unless this node has since taken a floating IP from the peer. The provider's API is then the witness.
 *   - The peer has no active restart lease, and this node's cluster state is not stale after a stall.
 *   - At most a third of the cluster failed at the same time. If more nodes failed, a network partition is likely,
 *     and the wait is 30 s.
 *
 * A dead peer needs none of this evidence if a new id has replaced it on its host (gossip/replaced.ts).
 *
 * Normally only the peers to which this node redirects flows are probed. While flow misses are unresolved, all dead
 * peers are probed, because any of them may have those flows. A peer in node-IP mode is probed until it is confirmed
 * down, because this node then closes the connections that the peer has redirected (peer-failures.ts). So is a peer
 * whose clients this node may have to reset (`interestIn`).
 */
import { UNDECIDED_MAX_MS } from '../../../base/constants.ts'
import type { SnapshotMember } from '../../../../datapath/snapshot.ts'
import { confirmedSuccessorsOf } from '../../../../gossip/replaced.ts'
import type { Member } from '../../../../gossip/types.ts'

/**
 * Result of a host probe. A witness is another host on the same path, which shows whether the path works.
 * - `refuses`: the host is up but its daemon is not.
 * - `silent`: the host did not reply, but a witness did.
 * - `unvouched`: the host did not reply, and the only witness that replied is a local router.
 * - `unknown`: the probe could not be sent, or no witness replied.
 */
export type HostFinding = 'answers' | 'refuses' | 'silent' | 'unvouched' | 'unknown'

/**
 * Minimum time before flows are reset if a peer's daemon is dead but its host is up. The host's kernel keeps the
 * connections open until the daemon restarts.
 */
export const HOLD_AFTER_REFUSAL_MS = 30_000
/** Time to hold flows when more than a third of the cluster fails at once, because a network partition may heal. */
export const HOLD_AFTER_MASS_MS = 30_000
/**
 * Time to hold flows if the peer's host does not reply and only a local router is known to be reachable. The fault may
 * then be in the network beyond the router.
 */
export const HOLD_UNVOUCHED_MS = 30_000
/**
 * Node failures within this window are treated as simultaneous, because the suspicion timeouts of different nodes can
 * differ by this much.
 */
export const MASS_WINDOW_MS = 10_000
/** Time for a host probe to show that a partition has healed, once other peers have returned. */
const REJOIN_MS = 2_000
/** Maximum time that flow misses are held for a host that neither responds nor can be confirmed down. */
export const UNDECIDED_SILENT_MS = 30_000
/** Number of probe timeouts required to confirm that a host is down. */
export const PROBE_TIMEOUTS_MIN = 3
/** Probe intervals for an unresponsive host and for a host that responds. */
export const ASK_EVERY_MS = 500
export const PROBE_LIVE_EVERY_MS = 5_000
/** ARP is cheap, and the interval adds to the time until the clients of a host without a daemon are reset. */
const ARP_LIVE_EVERY_MS = 2_000
/** Maximum number of outstanding probes. Further probes are queued. */
export const ASKED_MAX = 32
/**
 * Maximum number of outstanding probes per host. Probes may overlap because the timeout of a routed probe (900 ms)
 * exceeds the probe interval. Three probes in sequence would delay the verdict by almost a second.
 */
export const ASKED_MAX_PER_HOST = 2
/** Maximum age of a probe result that can confirm a host as down. */
const FINDING_FRESH_MS = 1_500
/** Maximum age of a path probe reply that shows a working path. It allows for three lost probes (path-health.ts). */
export const PATH_REPLY_FRESH_MS = 3_000

interface Watched {
  status: Member['status']
  deadReason: Member['deadReason']
  reportVersion: number
  /**
   * Start of the host's current unresponsive period. It is reset by every report or reply from the host, and whenever
   * this node may have been unable to receive one.
   */
  lastSignMs: number
  /** Earliest time at which the host can be confirmed down. */
  heldUntilMs: number
  /** The same after a refused connection. It does not apply if the host is probed by ARP. */
  refusedUntilMs: number
  /** The same if the only witness was a local router. */
  unvouchedUntilMs: number
  isOnLink: boolean
  /** Time at which the peer was last seen alive in gossip. */
  aliveMs: number
  /** Time of the latest path probe reply that arrived while the peer was suspect or dead. */
  pathReplyMs: number
  /** Time at which the peer was declared dead. */
  deadMs: number
  /** The last time at which the peer was one of many that had failed together. */
  togetherMs: number
  /** Time of the latest reply to a host probe. */
  hostReplyMs: number
  /** Latest probe result; `foundMs` is its arrival time. */
  finding: HostFinding | undefined
  foundMs: number
  silentRounds: number
  askedMs: number
  /** Number of outstanding probes. */
  asked: number
  isGone: boolean
  /** Whether clients connect to the peer's node IP. */
  hasNodeIp: boolean
  existing: SnapshotMember['existing']
}

export interface HostWatchInput {
  members: readonly Member[]
  /** Number of flows that this node redirects to a peer. */
  flowsAt: (id: string) => number
  /** Time of a peer's latest reply to a path probe; 0 if there has been none. */
  pathReplyMs: (id: string) => number
  /** Whether flow misses are pending that may belong to any dead peer. */
  flowMissesWait: boolean
  /** Whether programs on this host may have connections to any peer. `flowsAt` does not count those. */
  hasLocalClients?: boolean
  /** Whether sticky clients may have connections on any peer, also through other entry nodes. */
  hasStickyClients?: boolean
  /**
   * `verdict` if the peer may have served clients that this node must reset. `return` if routers may also send its host
   * new clients when it returns without its daemon, so that the verdict can become wrong.
   */
  interestIn?: (id: string) => 'verdict' | 'return' | undefined
  /** Time at which this node claimed a peer's floating IP that it now receives; −Infinity if there is none. */
  failoverMs?: (id: string) => number
  isRestarting: (id: string) => boolean
  isStale: boolean
  nowMs: number
}

export class HostWatch {
  readonly #resetAfterMs: number
  readonly #byId = new Map<string, Watched>()
  /** The last time at which no flow miss was unresolved. */
  #noMissesMs = -Infinity
  #hadMisses = false
  /** The last time at which a live peer became suspect or dead. */
  #failedMs = -Infinity
  /** Incremented whenever the result of `existing` changes for any node. */
  version = 0
  /** When `update` must run again for a probe or a verdict, if its input stays the same. */
  dueMs = Infinity

  constructor(resetAfterMs: number) {
    this.#resetAfterMs = resetAfterMs
  }

  existing(id: string): SnapshotMember['existing'] {
    return this.#byId.get(id)?.existing ?? 'forward'
  }

  /** Whether a peer's host has answered the latest probe; undefined without a recent result. */
  answers(id: string, nowMs: number): boolean | undefined {
    const { finding = 'unknown', foundMs = -Infinity } = this.#byId.get(id) ?? {}
    return finding === 'unknown' || nowMs - foundMs > 2 * PROBE_LIVE_EVERY_MS ? undefined : isReply(finding)
  }

  /**
   * Whether a dead peer may still have flows that no other node knows about. A host that is up keeps its sockets
   * until its daemon returns. A host that has not been probed counts as up, because only held flow misses start the
   * probes.
   */
  isAnyUndecided(nowMs: number): boolean {
    for (const watched of this.#byId.values()) {
      const { status, isGone, deadMs, finding } = watched
      if (status !== 'dead' || isGone || nowMs - deadMs >= UNDECIDED_MAX_MS) continue
      if (finding === undefined || isReply(finding)) return true
      if (nowMs - lostMs(watched) < UNDECIDED_SILENT_MS) return true
      // Without a witness, this node may have been the isolated one, and clients may be the first to reach it again.
      // A probe that was sent just before the link returned ends as `silent`, because a witness has replied by then.
      const wasIsolated = finding === 'unknown' || nowMs - watched.lastSignMs < REJOIN_MS
      if (wasIsolated && nowMs - this.#noMissesMs < REJOIN_MS) return true
    }
    return false
  }

  /**
   * Updates the state of every peer.
   * @returns ids of the peers whose hosts must be probed now
   */
  update(input: HostWatchInput): string[] {
    // The previous update may be a second old, but the first flow miss triggers one.
    if (!input.flowMissesWait || !this.#hadMisses) this.#noMissesMs = input.nowMs
    this.#hadMisses = input.flowMissesWait
    const ids = new Set<string>()
    for (const member of input.members) {
      if (member.self || member.status === 'left') continue
      ids.add(member.record.id)
      this.#note(member, input)
    }
    for (const id of this.#byId.keys()) if (!ids.has(id)) this.#byId.delete(id)
    let free = ASKED_MAX
    this.dueMs = Infinity
    const due: [string, Watched][] = []
    const replaced = confirmedSuccessorsOf(input.members)
    for (const [id, watched] of this.#byId) {
      this.#conclude(id, watched, input, replaced.has(id))
      free -= watched.asked
      if (watched.status === 'alive') continue
      const needsVerdict =
        (watched.hasNodeIp || input.hasLocalClients === true || input.hasStickyClients === true) && !watched.isGone
      const isWanted = input.flowMissesWait || needsVerdict || input.flowsAt(id) > 0 || isOfInterest(id, watched, input)
      // Another peer's failure may be a partition, and `#fellTogether` must know in time whether it affects this host.
      const intervalMs = watched.askedMs < this.#failedMs ? ASK_EVERY_MS : probeIntervalMs(watched)
      const probeMs = isWanted ? watched.askedMs + intervalMs : Infinity
      const isDue = input.nowMs >= probeMs && watched.asked < ASKED_MAX_PER_HOST
      if (isDue) due.push([id, watched])
      const nextMs = isDue ? input.nowMs + probeIntervalMs(watched) : probeMs
      this.dueMs = Math.min(this.dueMs, nextMs, verdictDueMs(watched, input.nowMs))
    }
    if (due.length > free) this.dueMs = input.nowMs
    // Probe the least recently probed hosts first, so that none starves.
    if (due.length > free) due.sort(([, a], [, b]) => a.askedMs - b.askedMs)
    return due.slice(0, Math.max(0, free)).map(([id, watched]) => {
      watched.asked++
      watched.askedMs = input.nowMs
      return id
    })
  }

  /**
   * Records the result of a probe that `update` requested.
   * @param askedMs time at which `update` requested the probe
   * @param isOnLink whether the host was probed by ARP
   */
  found(id: string, finding: HostFinding, askedMs: number, nowMs: number, isOnLink = false): void {
    const watched = this.#byId.get(id)
    if (watched === undefined) return
    watched.asked = Math.max(0, watched.asked - 1)
    // Ignore a timeout if the host has responded since the probe was sent, for example to a later probe.
    const isUnresponsive = finding === 'silent' || finding === 'unvouched'
    if (isUnresponsive && askedMs < watched.lastSignMs) return
    watched.isOnLink = isOnLink
    if (isUnresponsive && isOnLink) {
      watched.refusedUntilMs = -Infinity
      // A responding host is probed less often, so it may have been up until just now.
      if (watched.status === 'dead' && isReply(watched.finding)) watched.lastSignMs = askedMs
    }
    if (watched.finding !== finding || (isUnresponsive && !watched.isGone)) this.dueMs = nowMs
    watched.finding = isUnresponsive ? 'silent' : finding
    watched.foundMs = nowMs
    if (finding === 'unvouched') watched.unvouchedUntilMs = watched.lastSignMs + HOLD_UNVOUCHED_MS
    if (isUnresponsive) {
      watched.silentRounds++
      return
    }
    // An inconclusive probe restarts the timeout just as a reply does, because this node may have been unable to
    // receive the host's earlier replies.
    this.#sign(watched, nowMs)
    if (finding === 'refuses') watched.refusedUntilMs = nowMs + HOLD_AFTER_REFUSAL_MS
    if (finding === 'unknown') return
    watched.isGone = false
    watched.hostReplyMs = nowMs
  }

  #note(member: Member, { nowMs, isStale, pathReplyMs }: HostWatchInput): void {
    const { record, status, deadReason, reportVersion } = member
    const known = this.#byId.get(record.id)
    const watched = known ?? newcomer(member, nowMs)
    if (known === undefined) this.#byId.set(record.id, watched)
    const died = status === 'dead' && (watched.status !== 'dead' || watched.deadReason !== deadReason)
    if (known === undefined ? status === 'dead' : died) {
      watched.deadMs = nowMs
      if (deadReason === 'daemon-only') {
        this.#sign(watched, nowMs)
        watched.finding = 'refuses'
        watched.foundMs = nowMs
        watched.refusedUntilMs = nowMs + HOLD_AFTER_REFUSAL_MS
      }
    }
    if (watched.status === 'alive' && status !== 'alive') this.#failedMs = nowMs
    watched.status = status
    watched.deadReason = deadReason
    watched.hasNodeIp = (record.own?.length ?? 0) > 0
    if (reportVersion !== watched.reportVersion) {
      watched.reportVersion = reportVersion
      // A report from a dead peer was already in flight when the peer died, so it does not show that the host is up.
      if (status !== 'dead') this.#sign(watched, nowMs)
    }
    if (isStale) this.#sign(watched, nowMs)
    if (status === 'alive') {
      watched.isGone = false
      watched.finding = undefined
      watched.heldUntilMs = -Infinity
      watched.refusedUntilMs = -Infinity
      watched.unvouchedUntilMs = -Infinity
      watched.aliveMs = nowMs
      watched.pathReplyMs = -Infinity
    } else this.#notePathReply(watched, pathReplyMs(record.id), nowMs)
  }

  /** Replies from before the suspicion are ignored, so that they do not delay the verdict on a host that has died. */
  #notePathReply(watched: Watched, replyMs: number, nowMs: number): void {
    if (replyMs <= Math.max(watched.aliveMs, watched.pathReplyMs)) return
    watched.pathReplyMs = replyMs
    watched.isGone = false
    this.#sign(watched, nowMs)
    if (watched.status === 'dead') watched.heldUntilMs = nowMs + HOLD_AFTER_REFUSAL_MS
  }

  #sign(watched: Watched, nowMs: number): void {
    watched.lastSignMs = nowMs
    watched.silentRounds = 0
  }

  #conclude(id: string, watched: Watched, input: HostWatchInput, isReplaced: boolean): void {
    const mayReset = !input.isStale && (isReplaced || !input.isRestarting(id))
    // After a partition, peers return one by one. The last one must not look as if it had failed alone.
    const isUndecided =
      watched.finding === 'silent' && !watched.isGone && input.nowMs - watched.lastSignMs < HOLD_AFTER_MASS_MS
    if (watched.status === 'dead' && isUndecided && this.#fellTogether(watched)) watched.togetherMs = input.nowMs
    if (watched.status === 'dead' && mayReset) watched.isGone ||= isReplaced || this.#isProven(id, watched, input)
    const existing =
      watched.status !== 'dead' ? 'forward' : watched.isGone && mayReset ? 'reset' : held(watched, input.nowMs)
    if (existing !== watched.existing) this.version++
    watched.existing = existing
  }

  #isProven(id: string, watched: Watched, { nowMs, failoverMs }: HostWatchInput): boolean {
    const { silentRounds, finding, foundMs, heldUntilMs, refusedUntilMs, lastSignMs } = watched
    if (finding !== 'silent' || nowMs - foundMs > FINDING_FRESH_MS || silentRounds < PROBE_TIMEOUTS_MIN) return false
    if (nowMs < Math.max(heldUntilMs, refusedUntilMs)) return false
    if (nowMs < watched.unvouchedUntilMs && (failoverMs?.(id) ?? -Infinity) <= lastSignMs) return false
    const unresponsiveMs = nowMs - lastSignMs
    if (unresponsiveMs < this.#resetAfterMs) return false
    return unresponsiveMs >= HOLD_AFTER_MASS_MS || nowMs - watched.togetherMs >= REJOIN_MS
  }

  /**
   * Whether more than a third of the cluster failed at about the same time as this peer. Always false if only one node
   * failed, even in a small cluster.
   */
  #fellTogether(watched: Watched): boolean {
    let together = 0
    // Count this node too.
    let all = 1
    for (const other of this.#byId.values()) {
      const { status, deadReason, deadMs, existing } = other
      const isSimultaneous =
        Math.abs(deadMs - watched.deadMs) <= MASS_WINDOW_MS ||
        (existing !== 'forward' && Math.abs(lostMs(other) - lostMs(watched)) <= MASS_WINDOW_MS)
      const isUnresponsive = status === 'dead' && deadReason !== 'daemon-only' && isSimultaneous
      const fell = status === 'suspect' || isUnresponsive
      if (fell) together++
      if (fell || status === 'alive' || (status === 'dead' && deadReason === 'daemon-only')) all++
    }
    return together > 1 && together * 3 > all
  }
}

/** Returns when contact with a dead peer ended. Its host may have answered probes long after its gossip failed. */
function lostMs({ deadMs, hostReplyMs, pathReplyMs }: Watched): number {
  return Math.max(deadMs, hostReplyMs, pathReplyMs)
}

/** Decides how to handle flows to a dead peer whose host is not confirmed down. */
function held({ finding, silentRounds, pathReplyMs }: Watched, nowMs: number): 'forward' | 'hold' {
  if (nowMs - pathReplyMs < PATH_REPLY_FRESH_MS) return 'forward'
  return isReply(finding) && silentRounds === 0 ? 'forward' : 'hold'
}

function isOfInterest(id: string, { isGone, deadMs }: Watched, { interestIn, nowMs }: HostWatchInput): boolean {
  if (isGone && nowMs - deadMs >= UNDECIDED_MAX_MS) return false
  const interest = interestIn?.(id)
  return interest === 'return' || (interest === 'verdict' && !isGone)
}

function isReply(finding: HostFinding | undefined): boolean {
  return finding === 'answers' || finding === 'refuses'
}

function probeIntervalMs({ status, finding, isOnLink }: Watched): number {
  if (status !== 'dead' || !isReply(finding)) return ASK_EVERY_MS
  return isOnLink ? ARP_LIVE_EVERY_MS : PROBE_LIVE_EVERY_MS
}

/** Returns the earliest time at which the verdict can change without a new probe result. */
function verdictDueMs({ finding, foundMs, isGone, pathReplyMs }: Watched, nowMs: number): number {
  if (nowMs - pathReplyMs < PATH_REPLY_FRESH_MS) return pathReplyMs + PATH_REPLY_FRESH_MS
  return finding === 'silent' && !isGone && nowMs - foundMs <= FINDING_FRESH_MS ? nowMs : Infinity
}

function newcomer({ status, deadReason, reportVersion }: Member, nowMs: number): Watched {
  return {
    status,
    deadReason,
    reportVersion,
    lastSignMs: nowMs,
    heldUntilMs: -Infinity,
    refusedUntilMs: -Infinity,
    unvouchedUntilMs: -Infinity,
    isOnLink: false,
    aliveMs: nowMs,
    pathReplyMs: -Infinity,
    deadMs: nowMs,
    togetherMs: -Infinity,
    hostReplyMs: -Infinity,
    // After a restart, all saved peers are dead at first. Keep forwarding until a probe shows that a host is down.
    finding: status === 'dead' ? 'answers' : undefined,
    foundMs: -Infinity,
    silentRounds: 0,
    askedMs: -Infinity,
    asked: 0,
    isGone: false,
    hasNodeIp: false,
    existing: 'forward',
  }
}
