/**
 * Whether the host of a peer is up, although gossip has lost its daemon (docs/design/reachability.md). Pure: it stores
 * the signs of life and the results of host probes (host-probe.ts), and schedules those probes.
 *
 * A host is *silent* while it gives no sign of life and a witness on the same path answers. The signs are a load report,
 * a reply to a host probe or a path probe, and an answer of an address that no live node has.
 */
import { UNDECIDED_MAX_MS } from '../../base/constants.ts'
import type { Member } from '../../../gossip/types.ts'

/**
 * Result of a host probe.
 * - `refuses`: the host is up but its daemon is not.
 * - `silent`: the host did not reply, but a witness did.
 * - `unvouched`: the host did not reply, and the only witness that replied is a local router.
 * - `unknown`: the probe could not be sent, or no witness replied.
 */
export type HostFinding = 'answers' | 'refuses' | 'silent' | 'unvouched' | 'unknown'

/** For how long a daemon's restart or a partition can explain a silence. */
export const AMBIGUOUS_MS = 30_000
/** Failures within this window are simultaneous, because the suspicion timeouts of nodes can differ by this much. */
export const MASS_WINDOW_MS = 10_000
/** Time for a host probe to show that a partition has healed, once other peers have returned. */
const REJOIN_MS = 2_000
/** Number of probe timeouts that make a host silent. */
const TIMEOUTS_MIN = 3
/** Probe intervals for an unresponsive host and for a host that responds. */
const ASK_EVERY_MS = 500
export const PROBE_LIVE_EVERY_MS = 5_000
/** ARP is cheap, and the interval adds to the time until the clients of a host without a daemon are reset. */
const ARP_LIVE_EVERY_MS = 2_000
/** Maximum number of outstanding probes. Further probes are queued. */
export const ASKED_MAX = 32
/** The timeout of a routed probe exceeds the interval. Three probes in sequence would delay the verdict by a second. */
export const ASKED_MAX_PER_HOST = 2
/** Maximum age of the latest timeout of a silent host. */
const FINDING_FRESH_MS = 1_500
/** Maximum age of a path probe reply that shows a working path. It allows for three lost probes (path-health.ts). */
export const PATH_REPLY_FRESH_MS = 3_000

interface Watched extends Pick<Member, 'status' | 'reportVersion'> {
  deadReason: Member['deadReason']
  /** The latest sign of life, or the latest time at which this node may have been unable to receive one. */
  lastSignMs: number
  /** Time of the latest sign of life from the host itself. */
  upMs: number
  /** The latest time at which the peer was alive in gossip, and the time at which it was declared dead. */
  aliveMs: number
  deadMs: number
  /** Times of the latest refused connection, and of the latest path probe reply since `aliveMs`. */
  refusedMs: number
  pathReplyMs: number
  /** Start of the latest silence for which a local router was the only witness. */
  unvouchedMs: number
  /** The latest time at which the peer was one of many that had failed together. */
  togetherMs: number
  /** The latest probe: its result, when that arrived, and whether it used ARP. */
  finding: HostFinding | undefined
  foundMs: number
  isOnLink: boolean
  timeouts: number
  askedMs: number
  /** Number of outstanding probes. */
  asked: number
}

export interface HostsInput {
  members: readonly Member[]
  /** Whether a caller needs to know about a peer that is suspect or dead. */
  isWanted: (member: Member) => boolean
  /** Time of a peer's latest reply to a path probe; 0 if there has been none. */
  pathReplyMs: (id: string) => number
  /** Whether an address on this dead peer's side of a partition answers its clients. */
  servesClients: (member: Member) => boolean
  isStale: boolean
  nowMs: number
}

export class Hosts {
  readonly #byId = new Map<string, Watched>()
  /** The last time at which a live peer became suspect or dead. */
  #failedMs = -Infinity
  /** When `update` must run again, if its input stays the same. */
  dueMs = Infinity

  /** Whether a host has answered the latest probe; undefined without a recent result. */
  answers(id: string, nowMs: number): boolean | undefined {
    const { finding = 'unknown', foundMs = -Infinity } = this.#byId.get(id) ?? {}
    return finding === 'unknown' || nowMs - foundMs > 2 * PROBE_LIVE_EVERY_MS ? undefined : isReply(finding)
  }

  /** Whether packets from this node reach the host. */
  isReached(id: string, nowMs: number): boolean {
    return isReached(this.#byId.get(id)!, nowMs)
  }

  /** Time of the latest sign of life, and of the latest one or the end of this node's own isolation. */
  signsOf(id: string): Readonly<Pick<Watched, 'upMs' | 'lastSignMs' | 'deadMs'>> {
    return this.#byId.get(id)!
  }

  /** Whether probes time out now although a witness answers. */
  isSilent(id: string, nowMs: number): boolean {
    const { finding, foundMs } = this.#byId.get(id)!
    return finding === 'silent' && nowMs - foundMs <= FINDING_FRESH_MS
  }

  /**
   * Whether a dead peer's host has been silent for `forMs`, or for `AMBIGUOUS_MS` if there is another explanation. Call
   * it after each update until it is true.
   * @param witnessedMs when a witness beyond the local router, such as a provider's API, last answered
   */
  isDown(id: string, forMs: number, witnessedMs: number, nowMs: number): boolean {
    const watched = this.#byId.get(id)!
    const { timeouts, lastSignMs, refusedMs, pathReplyMs, deadMs, unvouchedMs } = watched
    const silentMs = nowMs - lastSignMs
    if (!this.isSilent(id, nowMs)) return false
    // After a partition, peers return one by one. The last one must not look as if it had failed alone.
    if (silentMs < AMBIGUOUS_MS && this.#fellTogether(watched, nowMs)) watched.togetherMs = nowMs
    const ambiguousMs = Math.max(
      // The daemon may be restarting, perhaps behind a blocked gossip port.
      refusedMs,
      pathReplyMs > deadMs ? pathReplyMs : -Infinity,
      // The network may have failed beyond the router, or between many nodes.
      witnessedMs > lastSignMs ? -Infinity : unvouchedMs,
      nowMs - watched.togetherMs < REJOIN_MS ? lastSignMs : -Infinity,
    )
    return timeouts >= TIMEOUTS_MIN && silentMs >= forMs && nowMs - ambiguousMs >= AMBIGUOUS_MS
  }

  /**
   * Whether a dead peer's host is up, or has not been silent for `AMBIGUOUS_MS`. A host that was never probed counts as up.
   * @param askedMs when the caller began to wait for the answer
   */
  mayBeUp(id: string, askedMs: number, nowMs: number): boolean {
    const watched = this.#byId.get(id)!
    const { finding, lastSignMs, deadMs } = watched
    if (nowMs - deadMs >= UNDECIDED_MAX_MS) return false
    if (finding === undefined || isReply(finding) || nowMs - lostMs(watched) < AMBIGUOUS_MS) return true
    // Without a witness, this node may have been the isolated one, and clients may be the first to reach it again.
    // A probe that was sent just before the link returned ends as `silent`, because a witness has replied by then.
    return (finding === 'unknown' || nowMs - lastSignMs < REJOIN_MS) && nowMs - askedMs < REJOIN_MS
  }

  /** @returns the peers whose hosts must be probed now */
  update(input: HostsInput): Member[] {
    const { nowMs, isWanted } = input
    const peers = input.members.filter(({ self, status }) => !self && status !== 'left')
    for (const member of peers) this.#note(member, input)
    if (this.#byId.size > peers.length)
      for (const id of new Set(this.#byId.keys()).difference(new Set(peers.map(({ record }) => record.id))))
        this.#byId.delete(id)
    let free = ASKED_MAX
    this.dueMs = Infinity
    const due: [Member, Watched][] = []
    for (const member of peers) {
      const watched = this.#byId.get(member.record.id)!
      free -= watched.asked
      if (member.status === 'alive') continue
      if (nowMs - watched.pathReplyMs < PATH_REPLY_FRESH_MS)
        this.dueMs = Math.min(this.dueMs, watched.pathReplyMs + PATH_REPLY_FRESH_MS)
      if (!isWanted(member)) continue
      // Another peer's failure may be a partition, and `#fellTogether` must know in time whether it affects this host.
      const probeMs = watched.askedMs + (watched.askedMs < this.#failedMs ? ASK_EVERY_MS : probeIntervalMs(watched))
      const isDue = nowMs >= probeMs && watched.asked < ASKED_MAX_PER_HOST
      if (isDue) due.push([member, watched])
      this.dueMs = Math.min(this.dueMs, isDue ? nowMs + probeIntervalMs(watched) : probeMs)
    }
    if (due.length > free) this.dueMs = nowMs
    // Probe the least recently probed hosts first, so that none starves.
    due.sort(([, a], [, b]) => a.askedMs - b.askedMs)
    return due.slice(0, Math.max(0, free)).map(([member, watched]) => {
      watched.asked++
      watched.askedMs = nowMs
      return member
    })
  }

  /**
   * Records the result of a probe that `update` requested at `askedMs`.
   * @param isOnLink whether the host was probed by ARP
   */
  found(id: string, finding: HostFinding, askedMs: number, nowMs: number, isOnLink = false): void {
    const watched = this.#byId.get(id)
    if (watched === undefined) return
    watched.asked = Math.max(0, watched.asked - 1)
    // Ignore a timeout if the host has responded since the probe was sent, for example to a later probe.
    const isTimeout = finding === 'silent' || finding === 'unvouched'
    if (isTimeout && askedMs < watched.lastSignMs) return
    if (isTimeout && isOnLink) {
      // No firewall explains this.
      watched.refusedMs = -Infinity
      // A responding host is probed less often, so it may have been up until just now.
      if (watched.status === 'dead' && isReply(watched.finding)) watched.lastSignMs = askedMs
    }
    const next = isTimeout ? 'silent' : finding
    if (watched.finding !== next || (isTimeout && !this.isSilent(id, nowMs))) this.dueMs = nowMs
    Object.assign(watched, { finding: next, foundMs: nowMs, isOnLink })
    if (finding === 'unvouched') watched.unvouchedMs = watched.lastSignMs
    if (finding === 'refuses') watched.refusedMs = nowMs
    if (isTimeout) watched.timeouts++
    else sign(watched, nowMs, finding !== 'unknown')
  }

  #note(member: Member, { nowMs, isStale, pathReplyMs, servesClients }: HostsInput): void {
    const { record, status, deadReason, reportVersion } = member
    const known = this.#byId.get(record.id)
    const watched = known ?? this.#byId.getOrInsert(record.id, newcomer(member, nowMs))
    if (status === 'dead' && (known?.status !== 'dead' || known.deadReason !== deadReason)) {
      watched.deadMs = nowMs
      if (deadReason === 'daemon-only') {
        sign(watched, nowMs, false)
        Object.assign(watched, { finding: 'refuses', foundMs: nowMs, refusedMs: nowMs })
      }
    }
    if (watched.status === 'alive' && status !== 'alive') this.#failedMs = nowMs
    // A report from a dead peer was already in flight when the peer died, so it does not show that the host is up.
    if (isStale || (reportVersion !== watched.reportVersion && status !== 'dead')) sign(watched, nowMs, false)
    watched.status = status
    watched.deadReason = deadReason
    watched.reportVersion = reportVersion
    if (status === 'alive') {
      watched.finding = undefined
      watched.refusedMs = watched.unvouchedMs = watched.pathReplyMs = -Infinity
      watched.aliveMs = nowMs
      return
    }
    // Replies from before the suspicion are ignored, so that they do not delay the verdict on a host that has died.
    const isNewReply = pathReplyMs(record.id) > Math.max(watched.aliveMs, watched.pathReplyMs)
    if (isNewReply) watched.pathReplyMs = pathReplyMs(record.id)
    if (isNewReply || (status === 'dead' && servesClients(member))) sign(watched, nowMs, true)
  }

  /** Whether this peer, another one and more than a third of the cluster failed at about the same time. */
  #fellTogether(watched: Watched, nowMs: number): boolean {
    let together = 0
    // Count this node too.
    let all = 1
    for (const other of this.#byId.values()) {
      const { status, deadReason, deadMs } = other
      const isSimultaneous =
        Math.abs(deadMs - watched.deadMs) <= MASS_WINDOW_MS ||
        (!isReached(other, nowMs) && Math.abs(lostMs(other) - lostMs(watched)) <= MASS_WINDOW_MS)
      const fell = status === 'suspect' || (status === 'dead' && deadReason !== 'daemon-only' && isSimultaneous)
      if (fell) together++
      if (fell || status === 'alive' || deadReason === 'daemon-only') all++
    }
    return together > 1 && together * 3 > all
  }
}

/** @param isUp false if the silence only starts again, because this node may have missed the host's replies */
function sign(watched: Watched, nowMs: number, isUp: boolean): void {
  watched.lastSignMs = nowMs
  watched.timeouts = 0
  if (isUp) watched.upMs = nowMs
}

/** Returns when contact with a dead peer ended. Its host may have answered probes long after its gossip failed. */
function lostMs({ deadMs, upMs }: Watched): number {
  return Math.max(deadMs, upMs)
}

function isReached({ finding, pathReplyMs }: Watched, nowMs: number): boolean {
  return isReply(finding) || nowMs - pathReplyMs < PATH_REPLY_FRESH_MS
}

function isReply(finding: HostFinding | undefined): boolean {
  return finding === 'answers' || finding === 'refuses'
}

function probeIntervalMs({ status, finding, isOnLink }: Watched): number {
  if (status !== 'dead' || !isReply(finding)) return ASK_EVERY_MS
  return isOnLink ? ARP_LIVE_EVERY_MS : PROBE_LIVE_EVERY_MS
}

function newcomer({ status, deadReason, reportVersion }: Member, nowMs: number): Watched {
  return {
    status,
    deadReason,
    reportVersion,
    lastSignMs: nowMs,
    upMs: -Infinity,
    aliveMs: nowMs,
    deadMs: nowMs,
    refusedMs: -Infinity,
    pathReplyMs: -Infinity,
    unvouchedMs: -Infinity,
    togetherMs: -Infinity,
    // After a restart, all saved peers are dead at first. They count as up until a probe times out.
    finding: status === 'dead' ? 'answers' : undefined,
    foundMs: -Infinity,
    isOnLink: false,
    timeouts: 0,
    askedMs: -Infinity,
    asked: 0,
  }
}
