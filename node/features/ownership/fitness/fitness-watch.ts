/**
 * Finds the addresses that this node could not serve, and advertises them (../../../state/fitness.ts). Peers then take
 * over those that they can serve better. Floating IPs test the clients' path by themselves, through the provider.
 */
import type { Unfit } from '../../../../gossip/types.ts'
import type { Condition } from '../../../base/conditions/condition.ts'
import { someOf } from '../../../base/format.ts'
import { Memo } from '../../../base/memo.ts'
import { isClaimed } from '../../../state/claims.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import { FailbackDelays } from '../../../state/failback-delays.ts'
import { addressSetOf } from '../../../state/fitness.ts'
import type { DrainedServices } from '../../../state/own-record.ts'
import type { AnnouncedAddress } from '../../../state/vip-owners.ts'
import { REREAD_MS } from '../../reachability/client-routes.ts'
import type { Uplinks } from '../../reachability/uplink.ts'
import { BackendReach, lacksBackendNow } from './backend-reach.ts'
import { ReturnRoutes, type ReturnRoutesOptions } from './return-routes.ts'
import { YieldedServices } from './yielded-services.ts'

/** Intervals between tests. ARP requests are broadcast, so a node without a VIP sends fewer in a large cluster. */
const TEST_MS = { entryNode: 1_000, other: 3_000, perMember: 60 }

export interface FitnessWatchOptions extends ReturnRoutesOptions {
  clusterState: () => ClusterState
  uplinks: Uplinks
  /** When a client last completed a handshake at an address through this node. */
  handshakeMs: (address: string) => number
  publish: (unfit: Unfit | undefined, yielded: DrainedServices) => void
  nowMs: () => number
}

export class FitnessWatch {
  readonly #options: FitnessWatchOptions
  readonly #plan = new Memo<void>()
  readonly #reach = new BackendReach()
  readonly #returns: ReturnRoutes
  readonly #yielded = new YieldedServices()
  #movable: AnnouncedAddress[] = []
  #lacking: string[] = []
  /** Whether the member record is up to date, and lists no fault. */
  #isAtRest = false
  readonly #failback = new FailbackDelays()

  constructor(options: FitnessWatchOptions) {
    this.#options = options
    this.#returns = new ReturnRoutes(options)
  }

  /** Call it several times per second. */
  tick(): void {
    const clusterState = this.#options.clusterState()
    const { addresses, links, routers, own, isStale } = clusterState
    if (isStale || !own.announces) return
    this.#plan.get([addresses, links, routers, Math.floor(clusterState.nowMs / REREAD_MS)], () =>
      this.#replan(clusterState),
    )
    if (this.#isAtRest && this.#movable.length === 0) return
    const nowMs = this.#options.nowMs()
    const uplinks = this.#options.uplinks.all
    for (const uplink of uplinks) uplink.update(clusterState, this.#options.handshakeMs, nowMs)
    const cut = uplinks.flatMap((uplink) => (uplink.isCutOff ? uplink.addresses : []))
    this.#lacking = this.#reach.lacking(clusterState, this.#movable, nowMs)
    const unconfirmed = uplinks.flatMap((uplink) => (uplink.isCutOff || uplink.isConfirmed ? [] : uplink.addresses))
    const testMs = sharedIntervalMs(clusterState, TEST_MS.entryNode)
    this.#returns.tick(nowMs, testMs)
    const { unrouted } = this.#returns
    const isFit =
      cut.length + this.#lacking.length + unconfirmed.length + unrouted.length === 0 && this.#yielded.isEmpty
    if (isFit && this.#isAtRest) return
    this.#isAtRest = isFit
    const { length } = this.#movable
    this.#failback.note(new Set([...cut, ...this.#lacking]), nowMs)
    const isWaiting = (address: string): boolean => length > 0 && this.#failback.isWaiting(address, nowMs)
    this.#options.publish(
      length === 0
        ? undefined
        : {
            cutOff: addressSetOf(cut, length),
            lacksBackend: addressSetOf(this.#lacking, length),
            ...(unconfirmed.length > 0 && { unconfirmed: addressSetOf(unconfirmed, length) }),
            ...(unrouted.length > 0 && { unrouted: addressSetOf(unrouted, length) }),
          },
      this.#yielded.update(clusterState, new Set(cut), isWaiting, testMs, nowMs),
    )
  }

  /** Whether the clients' network has been seen to reach this node since this time. If not, it is tested now. */
  isReached(address: string, sinceMs: number): boolean {
    return this.#options.uplinks.of(address)?.confirm(sinceMs, this.#options.nowMs()) ?? true
  }

  /** Whether this node may take a VIP from an owner that reports no fault. */
  isProven(address: string): boolean {
    const isWaiting = this.#failback.isWaiting(address, this.#options.nowMs())
    const isPlanned = this.#movable.length > 0
    const isReached = this.#options.uplinks.of(address)?.isProven !== false
    return isPlanned && !isWaiting && isReached && !lacksBackendNow(this.#options.clusterState(), address)
  }

  get conditions(): Condition[] {
    const found: Condition[] = []
    for (const { isCutOff, route, addresses } of this.#options.uplinks.all) {
      if (!isCutOff) continue
      const seen = route.router === undefined ? 'no other host answers' : `the router ${route.router} does not answer`
      const key = `${seen} on ${route.link.name}`
      const text = `${key}: this node serves ${someOf(addresses)} only if no other node can`
      found.push({ code: 'router-unreachable', key, text })
    }
    if (this.#lacking.length > 0) {
      const text = `a service at ${someOf(this.#lacking)} has healthy nodes, but this node has no path to any of them`
      found.push({ code: 'backends-unreachable', text })
    }
    const { unrouted } = this.#returns
    if (unrouted.length > 0) {
      const text = `no working route to the subnet of ${someOf(unrouted)}: this node gets those clients only if no other node can serve them`
      found.push({ code: 'vip-route-missing', text })
    }
    return found
  }

  #replan(clusterState: ClusterState): void {
    const { addresses, members, links, config } = clusterState
    const isEntry = ({ vipOwners }: AnnouncedAddress): boolean => vipOwners.some(({ self }) => self)
    this.#isAtRest = false
    this.#movable = addresses
      .filter(({ own }) => own === undefined && members.length > 1)
      .toSorted((a, b) => Number(isEntry(b)) - Number(isEntry(a)))
    const accepted = new Set(config.kubernetes === undefined ? clusterState.own.accepts : [])
    this.#returns.plan(
      this.#movable.filter((one) => isClaimed(one) && accepted.has(one.address)),
      members,
      links.usable,
    )
    // With several routers, the routing protocol finds those that work.
    const hasOneRouter = clusterState.isAnycast && links.claimLinks.flatMap(({ gateways }) => gateways).length <= 1
    const intervalOf = (vip: AnnouncedAddress): number => {
      const leastMs = isEntry(vip) ? TEST_MS.entryNode : TEST_MS.other
      return isEntry(vip) && isClaimed(vip) ? leastMs : sharedIntervalMs(clusterState, leastMs)
    }
    const tested = this.#movable.filter((one) => isClaimed(one) || (one.isAnycast && hasOneRouter))
    this.#options.uplinks.plan(tested, intervalOf, clusterState)
  }
}

/** Returns the interval of a test that all nodes run. */
function sharedIntervalMs({ members }: ClusterState, leastMs: number): number {
  return Math.max(leastMs, members.length * TEST_MS.perMember)
}
