/**
 * Builds the cluster state (cluster-state.ts) for each control loop round. Keeps the data that carries over between
 * rounds: node indices, node histories, VIP owners, service states, and the part that depends only on the membership.
 */
import type { Member } from '../../gossip/types.ts'
import { MEMBERS_MAX } from '../../datapath/snapshot.ts'
import type { HostPlan, RoutePlan } from '../../datapath/host/plan.ts'
import { ServiceStateTracker } from './service-states.ts'
import { VipOwners, type VipOwnerChange } from './vip-owners.ts'
import { AnycastRoutes } from './anycast.ts'
import type { RestartLeases } from './restart-leases.ts'
import { hashesOf, rendezvous } from './name-hashes.ts'
import type { LeftoverAddresses } from '../host/links/host-facts.ts'
import { hostPlan } from './host-plan.ts'
import { MemberHistory } from './member-history.ts'
import { MemberIndex, type MemberIndexFile } from './member-index.ts'
import {
  concludeMembers,
  isUnmet,
  makeMembershipState,
  type RoundFacts,
  type MembershipState,
  type Memory,
  type ClusterState,
} from './cluster-state.ts'

/** Maximum time to wait for path probes before announcing anycast routes, ms. Three probes take 1.5 s. */
const FIRST_CONTACT_MS = 10_000

export interface ClusterStateBuilderOptions {
  startedMs: number
  slowStartMs: number
  leases: RestartLeases
  /**
   * File that stores the node indices. Flow entries refer to nodes by index and stay in the datapath during a daemon
   * restart, so the next daemon must use the same indices.
   */
  indexFile?: MemberIndexFile | undefined
  /** Service addresses that the previous daemon left configured on this host. */
  left: Pick<LeftoverAddresses, 'served' | 'anycast'>
  /** Whether the datapath forwards nothing while the daemon is suspended. */
  isTun?: boolean
  /** Called when the owner of a service address changes. */
  onOwnerChange: (change: VipOwnerChange) => void
}

export class ClusterStateBuilder {
  readonly #options: ClusterStateBuilderOptions
  readonly #memory: Memory & { index: MemberIndex }
  #membershipState: { madeOf: readonly unknown[]; pathsVersion: number; clusterState: MembershipState } | undefined
  #plan: { madeOf: readonly unknown[]; plan: HostPlan } | undefined
  /** Whether there may be anycast routes to withdraw. */
  #hadAnycast: boolean
  /** Time at which this node became ready to announce anycast routes, ms. */
  #readySinceMs: number | undefined
  #hasReachedPeers = false
  #number = 0
  readonly #services = new ServiceStateTracker()
  readonly #anycast = new AnycastRoutes()

  constructor(options: ClusterStateBuilderOptions) {
    const { startedMs, slowStartMs, leases, indexFile, left } = options
    const kept = indexFile?.read()
    this.#options = options
    this.#hadAnycast = left.anycast.length > 0
    this.#memory = {
      index: new MemberIndex(MEMBERS_MAX, kept),
      history: new MemberHistory(startedMs, slowStartMs, kept?.length === 0),
      vipOwners: new VipOwners(rendezvous),
      leases,
      hashes: hashesOf,
      rendezvous,
    }
  }

  make(facts: RoundFacts): ClusterState {
    const { index, history } = this.#memory
    const { leases } = this.#options
    const { hasRebooted } = leases
    const isReturning = (peer: Member): boolean => leases.isReturning(peer, facts.nowMs)
    history.setSlowStart(facts.slowStartMs, { isDrained: facts.own.drained, hasRebooted, isReturning })
    if (!facts.isAwaiting) index.giveUp()
    const membershipState = this.#membershipStateOf(facts)
    const services = this.#services.update(facts.stored, membershipState.serviceContext, facts.nowMs)
    const members = concludeMembers(facts, membershipState, services, this.#memory)
    void this.#options.indexFile?.follow(index)
    const plan = this.#planOf(facts, membershipState, { ...members, services })
    return Object.freeze({
      number: ++this.#number,
      ...facts,
      ...membershipState,
      ...members,
      services,
      plan,
      membershipState,
    })
  }

  #membershipStateOf(facts: RoundFacts): MembershipState {
    const { version, config, claims, links, routers, absent, nowMs, members, stored, slowStartMs } = facts
    const madeOf = [
      version,
      config,
      claims,
      links,
      routers,
      absent,
      stored.table.listsVips,
      slowStartMs,
      facts.wireguardPeers,
    ]
    const pathsVersion = facts.engine.paths?.version ?? 0
    const known = this.#membershipState
    const isSame = known !== undefined && isMadeOf(known.madeOf, madeOf)
    // A path change affects this cached state only through the tunnel MTU, which may become too small for IPv6. Path
    // changes are therefore ignored if the cluster has no IPv6 service address.
    const haveMoved = known?.clusterState.serviceContext.isIpv6 === true && known.pathsVersion !== pathsVersion
    if (isSame && !haveMoved) return known.clusterState
    this.#options.leases.note(members, nowMs)
    const { membershipState, changes } = makeMembershipState(facts, this.#memory)
    this.#membershipState = { madeOf, pathsVersion, clusterState: membershipState }
    for (const change of changes) this.#options.onOwnerChange(change)
    return membershipState
  }

  #planOf(
    facts: RoundFacts,
    membershipState: MembershipState,
    members: Pick<ClusterState, 'self' | 'known' | 'services'>,
  ): HostPlan {
    const { wanted, wgIngress, isAwaiting, config, stored } = facts
    const routes = this.#routes(facts, membershipState, members)
    const madeOf = [membershipState, wanted, wgIngress, isAwaiting, config, stored.table, JSON.stringify(routes)]
    if (this.#plan === undefined || !isMadeOf(this.#plan.madeOf, madeOf)) {
      const { served, anycast } = this.#options.left
      const known = new Set(membershipState.addresses.map(({ address }) => address))
      const kept = isAwaiting ? served.filter((address) => !known.has(address)) : []
      this.#plan = {
        madeOf,
        plan: hostPlan(membershipState, wanted, config, stored.table, wgIngress, kept, anycast, routes),
      }
    }
    return this.#plan.plan
  }

  /**
   * Returns the anycast routes to announce. No route is announced until this node is serving and has probed the paths
   * to its peers. As soon as a route exists, routers may send this node UDP packets that it must forward to a peer.
   */
  #routes(
    { own, config, stored, mayAnnounce, nowMs }: RoundFacts,
    { addresses }: MembershipState,
    { self, known, services }: Pick<ClusterState, 'self' | 'known' | 'services'>,
  ): RoutePlan | undefined {
    // The previous daemon may have announced addresses that have since been removed from the configuration.
    if (!own.announces || (config.anycast.length === 0 && !this.#hadAnycast)) return undefined
    // A restart withdraws nothing, so the routes of the previous daemon are renewed at once.
    if (!mayAnnounce && this.#options.left.anycast.length === 0) return undefined
    this.#hadAnycast = true
    this.#readySinceMs ??= nowMs
    this.#hasReachedPeers ||=
      !known.some(({ status, path }) => isUnmet(status, path)) || nowMs - this.#readySinceMs >= FIRST_CONTACT_MS
    if (!this.#hasReachedPeers) return undefined
    const routes = this.#anycast.update({ addresses, config, known, nowMs, own, self, services, stored })
    return this.#options.isTun === true ? { ...routes, stallSeconds: 0 } : routes
  }
}

function isMadeOf(before: readonly unknown[], now: readonly unknown[]): boolean {
  return now.every((part, i) => part === before[i])
}
