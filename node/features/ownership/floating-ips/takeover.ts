/**
 * Decides whether this node may move a floating IP away from the server that has it. Pure.
 *
 *   this node's server ─────────────────────────────────▶ keep
 *   a draining or less fit node, or no server ──────────▶ take
 *   another live node ──────────────────────────────────▶ leave
 *   an unreachable node ─┬─ restarting ─────────────────▶ wait
 *                        ├─ got it since it was lost ───▶ leave, until `#recoveryMs` has passed
 *                        ├─ this side cannot serve ─────▶ wait
 *                        ├─ it answers probes ──────────▶ wait, unless this side is a majority that serves as much
 *                        └─ otherwise ──────────────────▶ take, once until that node is reachable again
 *   a server outside the cluster ───────────────────────▶ take, once
 */
import type { Member } from '../../../../gossip/types.ts'
import { SUSPICION_MIN_MS } from '../../../base/constants.ts'
import type { Coverage } from '../../../routing/backends.ts'
import { present } from '../../../state/claims.ts'
import { floatingIpOf, latestSighting } from '../../../state/floating-ips.ts'
import { shareOf, votersOf, type Share } from '../../../state/quorum.ts'
import { yieldsTo } from './candidates.ts'
import type { ProbeState } from './repeated-probe.ts'

/** Maximum number of remembered takeovers per address. The oldest is forgotten. */
export const TAKEOVERS_MAX = 16
/**
 * For how long an address that does not answer is left beyond a partition. A partition that drops the probes looks like
 * the holder's death, so without other evidence the delay is long enough for a short partition to end.
 */
const RECOVERY_MS = { withEvidence: 2_000, majority: 30_000, half: 45_000, minority: Infinity }
/** When an address stops answering, a minority gives the other side this long for its own failover. */
const OTHER_SIDE_MS = 10_000
/** An outage of this node explains the peers that it declares dead within this time. */
const OUTAGE_MS = 8_000
/** A load report that arrives this soon after an outage may have been queued during it. */
const QUEUED_MS = 200
/** A gossip exchange this recent shows that no outage separates this node from its peers. Every stall is longer. */
const CONTACT_MS = SUSPICION_MIN_MS / 2

/** What failover needs to know about the cluster. */
export interface ClusterView {
  members: readonly Member[]
  self: Member
  /** Whether this node may claim and move addresses: it has started, and its cluster state is not stale. */
  isActive: boolean
  /** When a peer last answered a gossip probe. Replies that were queued during a stall do not count. */
  lastExchangeMs: number
  /** Whether the node's daemon is down but expected back, while its kernel keeps serving. */
  isRestarting: (member: Member) => boolean
  /** Whether a dead node answers path probes, which only a daemon does. */
  lacksOnlyGossip: (member: Member) => boolean
  /** Whether this node has only just started, so that it may not have met all peers yet. */
  isAwaiting: boolean
  /** Whether this node has seeds, but has never met a peer. */
  isUnjoined: boolean
  /** Whether any node has a healthy service. */
  canServe: () => boolean
  /** Whether `hooks.notifyMaster` is set, which may start the servers. */
  hasMasterHook: boolean
  coverage: (address: string) => Coverage
  /** Identifies the port to which arrival probes go. */
  probedPort: string
}

export interface TakeoverInput extends ClusterView {
  /** Whether the address answers this node's probes while no live node receives it. */
  holderProbe: ProbeState
  nowMs: number
}

export type Verdict =
  | { do: 'keep' }
  | { do: 'take' }
  /** `holder` is set if an unreachable node may serve the address better. */
  | { do: 'wait'; holder?: Member; why?: string }
  /** `why` is set if the operator may have to act. */
  | { do: 'leave'; holder: Member | undefined; why?: string }

export interface SavedTakeovers {
  /** The unreachable nodes and foreign servers from which this node or its side has taken the address. */
  takenFrom: string[]
  /** Whether this host has seen the address with a live owner since it booted. */
  hasSeenOwner: boolean
}

export class Takeovers {
  readonly #address: string
  saved: SavedTakeovers
  #answeredMs = -Infinity
  #outageMs = -Infinity
  /** The version of each peer's load report when the outage ended. A later report shows that contact had resumed. */
  #reportsAfterOutage = new Map<string, number>()
  /** The dead peers that this node has lost through an outage of its own, so no partition is known. */
  #lostInOutage = new Set<string>()
  /** The unreachable node to which the address is being left. */
  #left: { id: string; sinceMs: number } | undefined
  /** Epoch of the latest claim on this side for which the address has moved. */
  #movedEpoch: number | undefined

  constructor(address: string, saved: SavedTakeovers = { takenFrom: [], hasSeenOwner: false }) {
    this.#address = address
    this.saved = saved
  }

  /**
   * Call it in every update. Forgets the takeovers from the nodes that are reachable again.
   * @param hasOutage whether this node is the owner, but is cut off, starting or stale
   */
  see(input: TakeoverInput, owner: Member | undefined, hasOutage: boolean): void {
    const { members, holderProbe, lastExchangeMs, nowMs } = input
    const isBack = (key: string): boolean =>
      members.some(({ status, record }) => status === 'alive' && [record.id, record.floatingIps?.server].includes(key))
    const { takenFrom, hasSeenOwner } = this.saved
    this.saved = {
      takenFrom: takenFrom.filter((key) => !isBack(key)),
      hasSeenOwner: hasSeenOwner || owner !== undefined,
    }
    if (holderProbe === 'answers') this.#answeredMs = nowMs
    if (nowMs - lastExchangeMs < CONTACT_MS) this.#outageMs = -Infinity
    else if (hasOutage) this.#outageMs = nowMs
    if (nowMs - this.#outageMs <= QUEUED_MS)
      this.#reportsAfterOutage = new Map(members.map(({ record, reportVersion }) => [record.id, reportVersion]))
    const dead = members.filter(({ status }) => status === 'dead')
    const isExplained = ({ record, statusSinceMs, reportVersion }: Member): boolean =>
      this.#lostInOutage.has(record.id) ||
      (Math.abs(statusSinceMs - this.#outageMs) < OUTAGE_MS &&
        reportVersion === this.#reportsAfterOutage.get(record.id))
    this.#lostInOutage = new Set(dead.filter(isExplained).map(({ record }) => record.id))
    const claim = owner && floatingIpOf(owner.record, this.#address)
    if (dead.every(({ record }) => record.id !== this.#left?.id)) this.#left = undefined
    if (claim?.lastMoveMs === undefined || claim.epoch === this.#movedEpoch) return
    this.#movedEpoch = claim.epoch
    this.#left = undefined
    // A side without a majority has one takeover, not one for each pair of nodes.
    const isMajority = shareOf(votersOf(members)) === 'majority'
    // In a majority, the move has superseded the claims of the dead nodes, so no candidate may act on them again.
    const hasClaim = ({ record }: Member): boolean => (floatingIpOf(record, this.#address)?.epoch ?? 0) > 0
    this.#remember((isMajority ? dead.filter(hasClaim) : dead).map(({ record }) => record.id))
  }

  /** Records that the address has moved from a server to this node. */
  took(server: string, members: readonly Member[]): void {
    this.#remember([this.#holder(server, members)?.record.id ?? server])
  }

  #remember(keys: readonly string[]): void {
    this.saved = { ...this.saved, takenFrom: [...new Set([...this.saved.takenFrom, ...keys])].slice(-TAKEOVERS_MAX) }
  }

  /** @param server the server that has the address, according to the provider */
  verdict(server: string | undefined, view: TakeoverInput): Verdict {
    if (server === undefined) return { do: 'take' }
    const holder = this.#holder(server, view.members)
    if (holder === undefined) return this.#fromForeign(server, view)
    if (holder.self) return { do: 'keep' }
    if (!present(holder)) return this.#fromUnreachable(holder, view)
    // A suspect node that has the address without a known claim may have become fit since its last record. A claim from
    // before this node's own move does not explain the assignment either.
    const isUnexplained =
      floatingIpOf(holder.record, this.#address)!.epoch === 0 ||
      floatingIpOf(view.self.record, this.#address)?.isAssigned === true
    if (holder.status === 'suspect' && isUnexplained) return { do: 'leave', holder }
    return yieldsTo(holder.record, view.self.record, this.#address) ? { do: 'take' } : { do: 'leave', holder }
  }

  #fromUnreachable(holder: Member, view: TakeoverInput): Verdict {
    const { record } = holder
    const { members, nowMs } = view
    const { epoch, sighting } = floatingIpOf(record, this.#address)!
    const wasReceiver = sighting?.receiver === record.id
    // After a crash during its move, a node's kernel cannot serve, because replies still go to the old receiver.
    const isExpected = view.isRestarting(holder) && (wasReceiver || record.restartLeaseMs > 0)
    if (isExpected || (view.isAwaiting && holder.metAt === undefined)) return { do: 'wait' }
    // The record of a node that was lost during a move still names it as the receiver.
    const isLastReceiver = wasReceiver && sighting.sequence === latestSighting(this.#address, view.members)!.sequence
    // A node that has just started cannot tell when the holder got the address, unless a peer has seen it move there.
    const isWitness = (peer: Member): boolean =>
      !peer.self && present(peer) && floatingIpOf(peer.record, this.#address)?.sighting?.receiver === record.id
    const knowsHistory = this.saved.hasSeenOwner || (holder.metAt === undefined && members.some(isWitness))
    const hadIt = epoch > 0 || isLastReceiver || !knowsHistory
    const share = shareOf(votersOf(members))
    const coverage = view.coverage(this.#address)
    // A kernel without its daemon also answers, but follows no health checks.
    const mayHaveDaemon = holder.deadReason !== 'daemon-only' || view.lacksOnlyGossip(holder)
    const isAnswering = mayHaveDaemon && nowMs - this.#answeredMs <= (share === 'minority' ? OTHER_SIDE_MS : 0)
    if (hadIt && !this.saved.takenFrom.includes(record.id)) {
      // A majority will promote a primary, and the move should not wait for that.
      const willServe = !view.self.record.draining && (share === 'majority' || view.hasMasterHook)
      if (coverage === 'none' && (isAnswering || !willServe))
        return {
          do: 'wait',
          holder,
          why: `it stays on ${record.name}, because no reachable node has a healthy service`,
        }
      return isAnswering && (share !== 'majority' || coverage === 'fewer') ? { do: 'wait', holder } : { do: 'take' }
    }
    if (this.#left?.id !== record.id) this.#left = { id: record.id, sinceMs: nowMs }
    if (!isAnswering && nowMs - this.#left.sinceMs >= this.#recoveryMs(holder, share, coverage, view))
      return { do: 'take' }
    const why =
      `it was assigned to ${record.name} after this node lost contact with ${record.name}. ` +
      `${record.name} may still serve it. Only if the provider shows that ${record.name} is down, ` +
      `assign the address to another node at the provider, or run dpr peers forget ${record.name}`
    return { do: 'leave', holder, why }
  }

  /** Returns when to take back a silent address from a node that was alive after this node had lost it. */
  #recoveryMs({ record }: Member, share: Share, coverage: Coverage, { holderProbe }: TakeoverInput): number {
    if (coverage === 'none') return Infinity
    if (holderProbe === 'stopped') return RECOVERY_MS.withEvidence
    if (share !== 'majority' && this.saved.takenFrom.includes(record.id)) return Infinity
    if (this.#lostInOutage.has(record.id)) return RECOVERY_MS.withEvidence
    // A minority never counts as better, because the majority may have replaced its primary.
    return RECOVERY_MS[(coverage === 'more' || coverage === 'only') && share !== 'minority' ? 'withEvidence' : share]
  }

  #fromForeign(server: string, { members, isAwaiting, isUnjoined, canServe }: ClusterView): Verdict {
    const assigned = `it is assigned to the server ${server}, which is no node that serves it`
    if (this.saved.takenFrom.includes(server)) {
      const why = `${assigned} and got the address back after a repair; assign it to a node at the provider`
      return { do: 'leave', holder: undefined, why }
    }
    if (isAwaiting) return { do: 'wait' }
    if (isUnjoined)
      return { do: 'wait', why: `${assigned}, but this node has not reached its seeds yet; check the gossip port` }
    const unknown = members.filter(present).find(({ record: { floatingIps: own } }) => own && own.server === undefined)
    if (unknown !== undefined) {
      const { name } = unknown.record
      return {
        do: 'wait',
        why: `${assigned}, unless it is ${name}, which cannot use the API; run dpr doctor on ${name}`,
      }
    }
    return canServe() ? { do: 'take' } : { do: 'wait', why: `${assigned}, but no node has a healthy service` }
  }

  /** Returns the node on a server. A reinstalled host has a live and a dead identity. */
  #holder(server: string, members: readonly Member[]): Member | undefined {
    const found = members.filter(
      ({ status, record }) =>
        status !== 'left' && record.floatingIps?.server === server && floatingIpOf(record, this.#address) !== undefined,
    )
    return found.find(({ self }) => self) ?? found.find(present) ?? found[0]
  }
}
