/**
 * Keeps per-node state between control loop rounds: how many flows this node had redirected to a peer at the time of
 * the peer's latest load report, and since when the peer has been eligible. Pure: the time is an argument.
 *
 * The flow count is taken at the time the peer measured its load, not when the report arrived, because flows redirected
 * in between are not included in the reported load.
 */
import type { Member, MemberRecord } from '../../gossip/types.ts'

/** Retention time for flow count samples. No policy uses older load reports. */
const SAMPLES_MS = 6_000
/**
 * Minimum interval between samples. The control loop calls every 100 ms, and control socket requests add further calls.
 */
const SAMPLE_GAP_MS = 50
/**
 * Time for which a node is treated as a new member of the anycast (ECMP) group. Routers rehash flows within about a
 * second of a change. The period is longer so that every active client has sent at least one packet, such as a
 * keepalive, before it ends.
 */
const JOINING_MS = 30_000
/**
 * Time for which a draining node is still treated as a possible backend of rehashed anycast flows. Shorter than
 * `JOINING_MS`, because flows that start on the node in this time are lost when it stops.
 */
const LEAVING_MS = 5_000
/** Time after startup by which gossip has discovered all peers. */
const DISCOVERY_MS = 10_000

interface Remembered {
  reportVersion: number
  flowsAtReport: number
  ableSinceMs: number | undefined
  /** Whether the node's server is known to have had no clients since this daemon started. */
  wasIdle?: true
  /** Eligibility changes, oldest first. The first entry is the state `JOINING_MS` ago. */
  changes: { sinceMs: number; able: boolean }[]
  /** Samples of the number of flows that this node redirects to the peer, oldest first. */
  samples: { atMs: number; flows: number }[]
  /**
   * Whether the node advertises that it is draining, and since when; -Infinity if unchanged since it was first seen.
   */
  draining: { is: boolean; sinceMs: number } | undefined
  wasDrained?: boolean
  wasUnprobed?: boolean
  wasHostLost?: boolean
  generation?: number
  isJoining?: boolean
}

/** What tells a restarting daemon, whose server stays warm, from a node that is out of service. */
interface RoundHints {
  /** Whether an operator has drained this node. */
  isDrained: boolean
  /** Whether this daemon is the first after a reboot. */
  hasRebooted: boolean
  /** See `RestartLeases.isReturning`. */
  isReturning: (peer: Member) => boolean
}

export class MemberHistory {
  readonly #startedMs: number
  readonly #isNew: boolean
  /** Whether this node joined a cluster that was already running. */
  #isLate = false
  #slowStartMs: number
  #round: RoundHints = { isDrained: false, hasRebooted: false, isReturning: () => false }
  readonly #byId = new Map<string, Remembered>()

  /**
   * Nodes that are eligible when this daemon starts skip slow start. Slow start applies only to nodes that join or
   * recover later, and to this node after a reboot.
   * @param isNew true if this node is joining the cluster; false if its daemon has only restarted
   */
  constructor(startedMs: number, slowStartMs: number, isNew = false) {
    this.#startedMs = startedMs
    this.#isNew = isNew
    this.#slowStartMs = slowStartMs
  }

  /** Call it before the nodes of a round are observed. */
  setSlowStart(slowStartMs: number, round: RoundHints): void {
    this.#slowStartMs = slowStartMs
    this.#round = round
  }

  /**
   * Records the current state of a node.
   * @param able whether the node is eligible for new flows
   * @param flows number of flows redirected to the node, excluding flows learned through handoff
   * @returns that flow count at the time of the node's latest load report, and how long the node has been eligible
   */
  observe(member: Member, able: boolean, flows: number, nowMs: number): { flowsAtReport: number; ableForMs: number } {
    const known = this.#remembered(member.record.id)
    record(known.samples, flows, nowMs)
    if (member.reportVersion !== known.reportVersion) {
      known.reportVersion = member.reportVersion
      known.flowsAtReport = flowsAt(known.samples, nowMs - member.report.ageMs)
    }
    this.#followSlowStart(known, member, able, nowMs)
    this.#noteAble(known, able, nowMs)
    return {
      flowsAtReport: known.flowsAtReport,
      ableForMs: known.ableSinceMs === undefined ? 0 : nowMs - known.ableSinceMs,
    }
  }

  #followSlowStart(known: Remembered, member: Member, able: boolean, nowMs: number): void {
    const { isDrained, hasRebooted, isReturning } = this.#round
    const drains = member.self ? isDrained : known.wasDrained === true
    if (drains || (member.self && hasRebooted)) known.wasIdle = true
    if (able) known.ableSinceMs ??= !known.wasIdle && (member.self || this.#justStarted(nowMs)) ? -Infinity : nowMs
    else if (drains || !(member.self || isReturning(member))) known.ableSinceMs = undefined
  }

  /** Records whether a node is draining. Call it on every member record change. */
  noteDraining({ id, draining: is, accepts }: Pick<MemberRecord, 'id' | 'draining' | 'accepts'>, nowMs: number): void {
    const known = this.#remembered(id)
    if (accepts.length > 0) known.wasDrained = is
    if (known.draining?.is === is) return
    known.draining = { is, sinceMs: known.draining === undefined ? -Infinity : nowMs }
  }

  /** Records whether the path to a peer is in use without probes. */
  noteUnprobed(id: string, isUnprobed: boolean): void {
    this.#remembered(id).wasUnprobed = isUnprobed
  }

  wasUnprobed(id: string): boolean {
    return this.#byId.get(id)?.wasUnprobed === true
  }

  /** Returns whether a dead peer's host has answered ever since the death, so that it cannot have rebooted. */
  followHost({ record, status, dial }: Member, isAnswering: boolean): boolean {
    const known = this.#remembered(record.id)
    // A host that receives nothing still sends ARP requests, whereas the port of a hung daemon accepts connections.
    known.wasHostLost = status === 'dead' && (known.wasHostLost === true || !isAnswering || dial === 'no-answer')
    return status === 'dead' && !known.wasHostLost
  }

  /**
   * Returns whether a peer has not been reachable since its first start, a stop or a reboot. Unlike during a restart,
   * its host may drop redirected packets.
   * @param hadPath whether this daemon or its predecessor has had a working path to the peer
   */
  followJoining({ record: own, status }: Member, generation: number, hadPath: boolean, isReachable: boolean): boolean {
    const known = this.#remembered(own.id)
    known.isJoining ??= !hadPath && own.draining && own.accepts.length === 0
    if (status === 'left' || generation !== (known.generation ?? generation)) known.isJoining = true
    if (isReachable && own.accepts.length > 0) known.isJoining = false
    known.generation = generation
    return known.isJoining
  }

  /** Whether a node was draining when it last accepted addresses. The record of a starting node does not show this. */
  wasDrained(id: string): boolean {
    return this.#byId.get(id)?.wasDrained === true
  }

  /**
   * Returns when this node saw the peer start draining; undefined if it is not draining or was draining when first
   * seen.
   */
  drainingSinceMs(id: string): number | undefined {
    const { is, sinceMs } = this.#byId.get(id)?.draining ?? { is: false, sinceMs: 0 }
    return is && sinceMs !== -Infinity ? sinceMs : undefined
  }

  #noteAble(known: Remembered, able: boolean, nowMs: number): void {
    // A peer discovered right after startup was already in the cluster.
    const wasThere = able && nowMs - this.#startedMs < DISCOVERY_MS
    if (known.changes.length === 0 || wasThere) known.changes = [{ sinceMs: -Infinity, able: wasThere }]
    if (known.changes.at(-1)!.able !== able) known.changes.push({ sinceMs: nowMs, able })
    while (known.changes.length > 1 && known.changes[1]!.sinceMs <= nowMs - JOINING_MS) known.changes.shift()
  }

  /**
   * Detects whether this node joined a cluster that was already running, so that its peers treat it as new. Compares
   * incarnation numbers, which are initialized to each daemon's start time in seconds.
   */
  noteLives(members: readonly Member[]): void {
    const own = members.find(({ self }) => self)?.record.incarnation ?? 0
    const isOlder = ({ status, record }: Member) =>
      status === 'alive' && (own - record.incarnation) * 1_000 > DISCOVERY_MS
    this.#isLate ||= this.#isNew && members.some(isOlder)
  }

  /**
   * Whether a node was serving before the latest membership change. The policy needs this to find the backend node of
   * an anycast flow that routers have rehashed to another entry node.
   */
  served({ self, record: { id, draining } }: Member, nowMs: number): boolean {
    if (self && this.#isLate && nowMs - this.#startedMs < JOINING_MS) return false
    const wasAble = this.#byId.get(id)?.changes[0]?.able === true
    return wasAble && (!draining || nowMs - (this.drainingSinceMs(id) ?? -Infinity) < LEAVING_MS)
  }

  keepOnly(ids: ReadonlySet<string>): void {
    for (const id of this.#byId.keys()) if (!ids.has(id)) this.#byId.delete(id)
  }

  #remembered(id: string): Remembered {
    const known = this.#byId.getOrInsertComputed(id, () => ({
      reportVersion: -1,
      flowsAtReport: 0,
      ableSinceMs: undefined,
      changes: [],
      samples: [],
      draining: undefined,
    }))
    return known
  }

  /**
   * Whether this node has just started. During that time it discovers all its peers, so a newly discovered peer must
   * not be mistaken for a peer that has just joined.
   */
  #justStarted(nowMs: number): boolean {
    return nowMs - this.#startedMs < this.#slowStartMs
  }
}

function record(samples: Remembered['samples'], flows: number, nowMs: number): void {
  const last = samples.at(-1)
  if (last !== undefined && nowMs - last.atMs < SAMPLE_GAP_MS) last.flows = flows
  else samples.push({ atMs: nowMs, flows })
  while (samples.length > 1 && samples[1]!.atMs < nowMs - SAMPLES_MS) samples.shift()
}

/**
 * Returns the flow count of the latest sample at or before the given time, or of the oldest sample if all are later.
 */
function flowsAt(samples: Remembered['samples'], atMs: number): number {
  return (samples.findLast((sample) => sample.atMs <= atMs) ?? samples[0]!).flows
}
