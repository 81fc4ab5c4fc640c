/**
 * Finds out on which side of a failure this node is when peers stop responding: with a majority, with only a witness such
 * as its gateway, or isolated. Only evidence from after the failure counts.
 */
import type { ClusterState } from '../../../state/cluster-state.ts'
import { Quorum, votersOf } from '../../../state/quorum.ts'
import type { Links } from '../../reachability/links.ts'

export type Reach = 'nothing' | 'witness' | 'majority'

/**
 * When a partition ends, the gateway and some peers answer before the active node does. Contact that was lost therefore
 * counts again only after this time, which covers gossip's reconnection, or when all peers are back.
 */
const REGAINED_MS = 15_000
/** The peers behind one failure become suspect within this time of each other. */
const SAME_FAILURE_MS = 1_000
/** For this long a failure is recent, and the witnesses are probed at the faster rate. */
const RECENT_MS = 3_000
const PROBE_EVERY_MS = { recent: 200, later: 1_000 }
/** Silence of all witnesses after which this node is isolated. */
const ISOLATED_MS = 600
/** The longest time for which a daemon that has started or stalled waits for its peers' claims. */
const CATCH_UP_MS = 3_000
/** After a shorter stall, no peer has replaced this node. */
const STALL_MS = 1_300

export interface ContactParts {
  links: Pick<Links, 'ask' | 'connectedMs' | 'isCutOff'>
}

export class Contact {
  reach: Reach = 'nothing'
  /** Whether peers may hold claims that this node will receive in a moment. */
  isCatchingUp = true
  /** Whether this node is known to reach neither a majority nor a witness now. */
  isIsolated = false
  readonly #links: ContactParts['links']
  readonly #quorum = new Quorum()
  #state: ClusterState | undefined
  /** The ids and statuses of the suspect and dead peers. */
  #missing: ReadonlySet<string> = new Set()
  /** The last time of each event. While the node is `settled`, it needs no witness. */
  readonly #lastMs = {
    update: -Infinity,
    resumed: -Infinity,
    failure: -Infinity,
    minority: -Infinity,
    isolated: -Infinity,
    settled: -Infinity,
  }

  constructor({ links }: ContactParts) {
    this.#links = links
  }

  /** Whether this node has just lost a peer through no fault of its own, and has had a majority since a time before. */
  hasOutlastedPeer(sinceMs: number): boolean {
    const { update, failure, resumed } = this.#lastMs
    const isRecent = failure > sinceMs && update - failure < RECENT_MS && failure - resumed > RECENT_MS
    return isRecent && this.#missing.size > 0 && this.reach !== 'nothing' && this.#quorum.confirmedMs > sinceMs
  }

  /** Whether a cluster state is from after the last stall. */
  isCurrent({ isStale, nowMs }: ClusterState): boolean {
    return !isStale && nowMs >= this.#lastMs.resumed
  }

  /** Detects starts and stalls. Call it several times a second. */
  tick(nowMs: number): void {
    const last = this.#lastMs
    if (nowMs - last.update > STALL_MS) last.resumed = nowMs
    last.update = nowMs
  }

  /** Call it after `tick` while some service needs a claim. */
  update(state: ClusterState, nowMs: number): void {
    const last = this.#lastMs
    if (state !== this.#state) this.#followMembers(state, nowMs)
    const isCurrent = this.isCurrent(state)
    const isWhole = state.isCalm && state.members.length > 1
    const missesPeers = state.members.length > 1 && nowMs - last.resumed < CATCH_UP_MS && !(isCurrent && isWhole)
    this.isCatchingUp = !state.mayAnnounce || missesPeers
    if (isWhole) [last.minority, last.isolated] = [-Infinity, -Infinity]
    else if (this.#quorum.share !== 'majority' || state.members.length === 1) last.minority = nowMs
    const isCutOff = !state.isCalm && this.#links.isCutOff('outside', last.settled, ISOLATED_MS)
    if (isCutOff) last.isolated = nowMs
    this.isIsolated = isCutOff && this.#quorum.share !== 'majority'
    const reach = isWhole ? 'majority' : this.#provenReach(nowMs)
    this.reach = isCurrent ? reach : 'nothing'
    if (reach === 'majority' || state.isCalm) last.settled = nowMs
    else this.#links.ask('outside', PROBE_EVERY_MS[nowMs - last.failure < RECENT_MS ? 'recent' : 'later'])
  }

  #followMembers(state: ClusterState, nowMs: number): void {
    const voters = votersOf(state.members)
    const missing = voters.flatMap(({ status, record }) => (status === 'alive' ? [] : `${record.id} ${status}`))
    if (missing.some((one) => !this.#missing.has(one))) this.#lastMs.failure = nowMs
    this.#missing = new Set(missing)
    this.#quorum.update(voters, nowMs)
    this.#state = state
  }

  #provenReach(nowMs: number): Reach {
    const { failure, minority, isolated } = this.#lastMs
    if (nowMs - minority > REGAINED_MS && this.#quorum.confirmedMs > failure + SAME_FAILURE_MS) return 'majority'
    return nowMs - isolated > REGAINED_MS && this.#links.connectedMs('outside') > failure ? 'witness' : 'nothing'
  }
}
