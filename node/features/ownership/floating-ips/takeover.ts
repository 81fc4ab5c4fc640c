/**
 * Decides whether this node may move a floating IP away from the server that has it. Pure.
 *
 *   this node's server ─────────────────────────────────▶ keep
 *   a live node that is not draining ───────────────────▶ leave
 *   a draining node, or no server ──────────────────────▶ take
 *   an unreachable node ─┬─ restarting ─────────────────▶ wait
 *                        ├─ got it since it was lost ───▶ leave: it is alive, beyond a partition
 *                        └─ otherwise ──────────────────▶ take, once until that node is reachable again
 *   a server outside the cluster ───────────────────────▶ take, once
 */
import type { Member } from '../../../../gossip/types.ts'
import { present } from '../../../state/claims.ts'
import { isDraining } from '../../../state/cluster-state.ts'
import { floatingIpOf, latestSighting } from '../../../state/floating-ips.ts'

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
  /** Whether this node has only just started, so that it may not have met all peers yet. */
  isAwaiting: boolean
  /** Whether this node has seeds, but has never met a peer. */
  isUnjoined: boolean
  /** Whether any node has a healthy service. */
  canServe: () => boolean
}

export type Verdict =
  | { do: 'keep' }
  | { do: 'take' }
  | { do: 'wait'; why?: string }
  /** `why` is set if the operator may have to act. */
  | { do: 'leave'; holder: Member | undefined; why?: string }

export interface SavedTakeovers {
  /** The unreachable nodes and foreign servers from which this node has taken the address. */
  takenFrom: string[]
  /** Whether this host has seen the address with a live owner since it booted. */
  hasSeenOwner: boolean
}

export class Takeovers {
  readonly #address: string
  saved: SavedTakeovers

  constructor(address: string, saved: SavedTakeovers = { takenFrom: [], hasSeenOwner: false }) {
    this.#address = address
    this.saved = saved
  }

  /** Forgets the takeovers from the nodes that are reachable again. */
  see(members: readonly Member[], hasOwner: boolean): void {
    const isBack = (key: string): boolean =>
      members.some(({ status, record }) => status === 'alive' && [record.id, record.floatingIps?.server].includes(key))
    const { takenFrom, hasSeenOwner } = this.saved
    this.saved = { takenFrom: takenFrom.filter((key) => !isBack(key)), hasSeenOwner: hasSeenOwner || hasOwner }
  }

  /** Records that the address has moved from a server to this node. */
  took(server: string, members: readonly Member[]): void {
    const key = this.#holder(server, members)?.record.id ?? server
    this.saved = { ...this.saved, takenFrom: [...new Set([...this.saved.takenFrom, key])].slice(-TAKEOVERS_MAX) }
  }

  /** @param server the server that has the address, according to the provider */
  verdict(server: string | undefined, view: ClusterView): Verdict {
    if (server === undefined) return { do: 'take' }
    const holder = this.#holder(server, view.members)
    if (holder === undefined) return this.#fromForeign(server, view)
    const { record } = holder
    if (holder.self) return { do: 'keep' }
    if (present(holder))
      return isDraining(record) && !view.self.record.draining ? { do: 'take' } : { do: 'leave', holder }
    const { epoch, sighting } = floatingIpOf(record, this.#address)!
    const wasReceiver = sighting?.receiver === record.id
    // After a crash during its move, a node's kernel cannot serve, because replies still go to the old receiver.
    const isExpected = view.isRestarting(holder) && (wasReceiver || record.restartLeaseMs > 0)
    if (isExpected || (view.isAwaiting && holder.metAt === undefined)) return { do: 'wait' }
    // The record of a node that was lost during a move still names it as the receiver.
    const isLastReceiver = wasReceiver && sighting.sequence === latestSighting(this.#address, view.members)!.sequence
    const hadIt = epoch > 0 || isLastReceiver || !this.saved.hasSeenOwner
    if (hadIt && !this.saved.takenFrom.includes(record.id)) return { do: 'take' }
    const why =
      `it was assigned to ${record.name} after this node lost contact with ${record.name}. ` +
      `${record.name} may still serve it. Only if the provider shows that ${record.name} is down, ` +
      `assign the address to another node at the provider, or run dpr peers forget ${record.name}`
    return { do: 'leave', holder, why }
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
