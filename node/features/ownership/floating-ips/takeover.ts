/**
 * Decides whether this node may move a floating IP away from the server that has it. Pure.
 *
 *   this node's server ─────────────────────────────────▶ keep
 *   a draining or less fit node, or no server ──────────▶ take
 *   another live node ──────────────────────────────────▶ leave
 *   a restarting node ──────────────────────────────────▶ wait
 *   an unreachable node ────────────────────────────────▶ ../takeover-rule.ts
 *   a server outside the cluster ───────────────────────▶ take, once
 */
import type { Member } from '../../../../gossip/types.ts'
import type { Coverage } from '../../../routing/backends.ts'
import { present } from '../../../state/claims.ts'
import { floatingIpOf, latestSighting } from '../../../state/floating-ips.ts'
import { shareOf, votersOf } from '../../../state/quorum.ts'
import type { AddressView } from '../../reachability/address-watch.ts'
import { hasExpired, takeoverAtMs } from '../takeover-rule.ts'
import { yieldsTo } from './candidates.ts'

/** Maximum number of remembered takeovers per address. The oldest is forgotten. */
export const TAKEOVERS_MAX = 16

/** What failover needs to know about the cluster. */
export interface ClusterView {
  members: readonly Member[]
  self: Member
  /** Whether this node may claim and move addresses: it has started, and its cluster state is not stale. */
  isActive: boolean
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
  addressView: AddressView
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
  /** Whether this node had an outage as the owner, and the address has not been on its side since. */
  #wasAway = false
  /** The unreachable node that has taken the address from this side. */
  #overwriter: { id: string; sinceMs: number } | undefined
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
  see({ members }: ClusterView, owner: Member | undefined, hasOutage: boolean): void {
    const isBack = (key: string): boolean =>
      members.some(({ status, record }) => status === 'alive' && [record.id, record.floatingIps?.server].includes(key))
    const { takenFrom, hasSeenOwner } = this.saved
    this.saved = {
      takenFrom: takenFrom.filter((key) => !isBack(key)),
      hasSeenOwner: hasSeenOwner || owner !== undefined,
    }
    this.#wasAway = hasOutage || (this.#wasAway && (owner === undefined || owner.self || owner.status !== 'alive'))
    const dead = members.filter(({ status }) => status === 'dead')
    const claim = owner && floatingIpOf(owner.record, this.#address)
    if (dead.every(({ record }) => record.id !== this.#overwriter?.id)) this.#overwriter = undefined
    if (claim?.lastMoveMs === undefined || claim.epoch === this.#movedEpoch) return
    this.#movedEpoch = claim.epoch
    this.#overwriter = undefined
    // A side without a majority has one takeover, not one for each pair of nodes.
    const isMajority = shareOf(votersOf(members)) === 'majority'
    // In a majority, the move has superseded the claims of the dead nodes, so no candidate may act on them again.
    const hasClaim = ({ record }: Member): boolean => (floatingIpOf(record, this.#address)?.epoch ?? 0) > 0
    this.#remember((isMajority ? dead.filter(hasClaim) : dead).map(({ record }) => record.id))
  }

  /** Records that a read has shown the address on this node. @param from the server from which it has just moved */
  confirmed(from: string | undefined, members: readonly Member[]): void {
    this.#wasAway = false
    if (from !== undefined) this.#remember([this.#holder(from, members)?.record.id ?? from])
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
    const { members, addressView, hasMasterHook, nowMs } = view
    const { epoch, sighting } = floatingIpOf(record, this.#address)!
    const wasReceiver = sighting?.receiver === record.id
    // After a crash during its move, a node's kernel cannot serve, because replies still go to the old receiver.
    const isExpected = view.isRestarting(holder) && (wasReceiver || record.restartLeaseMs > 0)
    if (isExpected || (view.isAwaiting && holder.metAt === undefined)) return { do: 'wait' }
    // The record of a node that was lost during a move still names it as the receiver.
    const isLastReceiver = wasReceiver && sighting.sequence === latestSighting(this.#address, view.members)!.sequence
    const hasWritten = this.saved.takenFrom.includes(record.id)
    // A host that has just booted cannot tell when the holder got the address.
    const isOverwritten = hasWritten || (epoch === 0 && !isLastReceiver && this.saved.hasSeenOwner)
    if (isOverwritten && this.#overwriter?.id !== record.id) this.#overwriter = { id: record.id, sinceMs: nowMs }
    // The watch starts when the holder becomes suspect.
    const lostMs = Math.min(holder.statusSinceMs, addressView.sinceMs > -Infinity ? addressView.sinceMs : Infinity)
    const sinceMs = isOverwritten ? this.#overwriter!.sinceMs : lostMs
    const loss = { sinceMs, hasWritten, isOverwritten, wasAway: this.#wasAway && isOverwritten }
    const isExpired = hasExpired(holder, view.lacksOnlyGossip(holder))
    const coverage = view.coverage(this.#address)
    if (nowMs >= takeoverAtMs({ ...loss, members, view: addressView, isExpired, coverage, hasMasterHook, nowMs }))
      return { do: 'take' }
    const isSilent = addressView.sinceMs > -Infinity && ['silent', 'stopped'].includes(addressView.is)
    if (!isOverwritten) {
      const why = `it stays on ${record.name}, because no reachable node has a healthy service`
      return { do: 'wait', holder, ...(isSilent && coverage === 'none' && { why }) }
    }
    const why =
      `it was assigned to ${record.name} after this node lost contact with ${record.name}. ` +
      `${record.name} may still serve it. Only if the provider shows that ${record.name} is down, ` +
      `assign the address to another node at the provider, or run dpr peers forget ${record.name}`
    return { do: 'leave', holder, ...(isSilent && !loss.wasAway && { why }) }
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
