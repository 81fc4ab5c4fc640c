/**
 * Finds the addresses that this node could not serve, and advertises them (../../../state/fitness.ts). Peers then take
 * over those that they can serve better. Floating IPs test the clients' path by themselves, through the provider.
 */
import type { Member, Unfit } from '../../../../gossip/types.ts'
import type { Condition } from '../../../base/conditions/condition.ts'
import { someOf } from '../../../base/format.ts'
import { Memo } from '../../../base/memo.ts'
import { isClaimed } from '../../../state/claims.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import { FailbackDelays } from '../../../state/failback-delays.ts'
import { addressSetOf, isConnected } from '../../../state/fitness.ts'
import type { DrainedServices } from '../../../state/own-record.ts'
import type { AnnouncedAddress } from '../../../state/vip-owners.ts'
import { REREAD_MS, type ClientLink, type ClientRoutes } from '../../reachability/client-routes.ts'
import type { Links } from '../../reachability/links.ts'
import { Uplink } from '../../reachability/uplink.ts'
import { BackendReach, lacksBackendNow } from './backend-reach.ts'
import { ReturnRoutes, type ReturnRoutesOptions } from './return-routes.ts'
import { YieldedServices } from './yielded-services.ts'

/** Intervals between tests. ARP requests are broadcast, so a node without a VIP sends fewer in a large cluster. */
const TEST_MS = { entryNode: 1_000, other: 3_000, perMember: 60 }

export interface FitnessWatchOptions extends ReturnRoutesOptions {
  clusterState: () => ClusterState
  links: Links
  routes: Pick<ClientRoutes, 'linkTo'>
  /** When a client last completed a handshake at an address through this node. */
  handshakeMs: (address: string) => number
  publish: (unfit: Unfit | undefined, yielded: DrainedServices) => void
  nowMs: () => number
}

interface Watched {
  uplink: Uplink
  route: ClientLink
  vips: AnnouncedAddress[]
  intervalMs: number
}

export class FitnessWatch {
  readonly #options: FitnessWatchOptions
  readonly #plan = new Memo<void>()
  readonly #reach = new BackendReach()
  readonly #returns: ReturnRoutes
  readonly #yielded = new YieldedServices()
  /** By interface and router. */
  #watched = new Map<string, Watched>()
  #uplinks = new Map<string, Uplink>()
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
    for (const watched of this.#watched.values()) this.#test(watched, clusterState, nowMs)
    const cutOff = [...this.#watched.values()].flatMap(({ uplink, vips }) => (uplink.isCutOff ? vips : []))
    this.#lacking = this.#reach.lacking(clusterState, this.#movable, nowMs)
    const unconfirmed = [...this.#watched.values()].flatMap(({ uplink, vips }) =>
      uplink.isCutOff || uplink.isConfirmed ? [] : vips.map(({ address }) => address),
    )
    this.#returns.tick(nowMs, sharedIntervalMs(clusterState, TEST_MS.entryNode))
    const { unrouted } = this.#returns
    const isFit =
      cutOff.length + this.#lacking.length + unconfirmed.length + unrouted.length === 0 && this.#yielded.isEmpty
    if (isFit && this.#isAtRest) return
    this.#isAtRest = isFit
    const cut = cutOff.map(({ address }) => address)
    const { length } = this.#movable
    this.#failback.note(new Set([...cut, ...this.#lacking]), nowMs)
    const waiting = this.#movable.filter(({ address }) => this.#failback.isWaiting(address, nowMs))
    this.#options.publish(
      length === 0
        ? undefined
        : {
            cutOff: addressSetOf(cut, length),
            lacksBackend: addressSetOf(this.#lacking, length),
            ...(unconfirmed.length > 0 && { unconfirmed: addressSetOf(unconfirmed, length) }),
            ...(unrouted.length > 0 && { unrouted: addressSetOf(unrouted, length) }),
          },
      this.#yielded.update(clusterState, cutOff, waiting, sharedIntervalMs(clusterState, TEST_MS.entryNode), nowMs),
    )
  }

  /** Whether the clients' network has been seen to reach this node since this time. If not, it is tested now. */
  isReached(address: string, sinceMs: number): boolean {
    return this.#uplinks.get(address)?.confirm(sinceMs, this.#options.nowMs()) ?? true
  }

  /** Whether this node may take a VIP from an owner that reports no fault. */
  isProven(address: string): boolean {
    const isWaiting = this.#failback.isWaiting(address, this.#options.nowMs())
    const isPlanned = this.#movable.length > 0
    const isReached = this.#uplinks.get(address)?.isProven !== false
    return isPlanned && !isWaiting && isReached && !lacksBackendNow(this.#options.clusterState(), address)
  }

  get conditions(): Condition[] {
    const found: Condition[] = []
    for (const { uplink, route, vips } of this.#watched.values()) {
      if (!uplink.isCutOff) continue
      const seen = route.router === undefined ? 'no other host answers' : `the router ${route.router} does not answer`
      const addresses = someOf(vips.map(({ address }) => address))
      const key = `${seen} on ${route.link.name}`
      const text = `${key}: this node serves ${addresses} only if no other node can`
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
    const before = this.#watched
    const uplinksBefore = this.#uplinks
    this.#watched = new Map()
    this.#uplinks = new Map()
    for (const vip of this.#movable.filter((one) => isClaimed(one) || (one.isAnycast && hasOneRouter))) {
      // A host may hide the addresses and routes of an interface without a carrier.
      const last = before.values().find(({ uplink }) => uplink === uplinksBefore.get(vip.address))?.route
      const isDown = links.claimLinks.some(({ ifindex, up }) => !up && ifindex === last?.link.ifindex)
      const route = isDown ? last : this.#options.routes.linkTo(vip, clusterState)
      if (route?.isAttached !== true) continue
      const key = `${route.link.name} ${route.router}`
      const uplink = before.get(key)?.uplink ?? new Uplink(this.#options.links)
      const watched = this.#watched.getOrInsert(key, { uplink, route, vips: [], intervalMs: Infinity })
      const leastMs = isEntry(vip) ? TEST_MS.entryNode : TEST_MS.other
      const intervalMs = isEntry(vip) && isClaimed(vip) ? leastMs : sharedIntervalMs(clusterState, leastMs)
      watched.intervalMs = Math.min(watched.intervalMs, intervalMs)
      watched.vips.push(vip)

      this.#uplinks.set(vip.address, watched.uplink)
    }
  }

  #test({ uplink, route, vips, intervalMs }: Watched, state: ClusterState, nowMs: number): void {
    const { links, members, config } = state
    const link = links.claimLinks.find(({ ifindex }) => ifindex === route.link.ifindex)
    if (link === undefined) return
    const isBeside = ({ self, status, record }: Member): boolean =>
      !self && status === 'alive' && record.attachments.some(({ segment }) => segment === link.segment)
    const facts = {
      link,
      route,
      hasPeers: members.some(isBeside),
      isPeerConnected: () => members.some((peer) => isBeside(peer) && isConnected(peer, vips[0]!.address)),
      isHooked: config.hooks.announce !== undefined,
      servedMs: () => Math.max(...vips.map(({ address }) => this.#options.handshakeMs(address))),
      exchangeMs: state.nowMs - state.lastExchangeAgeMs,
    }
    uplink.update(facts, intervalMs, nowMs)
  }
}

/** Returns the interval of a test that all nodes run. */
function sharedIntervalMs({ members }: ClusterState, leastMs: number): number {
  return Math.max(leastMs, members.length * TEST_MS.perMember)
}
