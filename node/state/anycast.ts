/**
 * Decides which anycast addresses this node announces. A routing daemon advertises the routes to the routers. No I/O.
 *
 *   this node                        withdraws its route if
 *   is drained                       a peer announces the address and serves it at least as well, unless this node
 *                                    is the last resort (policy/preference.ts)
 *   is unfit (fitness.ts)            a fitter peer announces the address
 *   reaches no server at all         a peer with a server announces the address, or did before this node lost its majority
 *   stalls (route-watchdog.ts)       a peer can serve the address
 *
 * The last route to a running server is never withdrawn. A faulty health check must not take the site offline, and a
 * node that has lost its peers may be the last survivor.
 */
import type { RoutePlan } from '../../datapath/host/plan.ts'
import { TIER } from '../../policy/preference.ts'
import type { ClusterState, KnownMember } from './cluster-state.ts'
import { FailbackDelays } from './failback-delays.ts'
import { FITNESS, fitnessOf, isFitter } from './fitness.ts'
import { lastPathReplyMs } from './path-choice.ts'
import { shareOf, votersOf } from './quorum.ts'
import { groupAt, tierIn } from './service-state.ts'
import { servesAny } from './services/advertised.ts'

/** A fault that affects all nodes makes each look worse than its peers until their member records arrive. */
const UNFIT_HOLD_MS = 2_000
/** A lost peer may be dead, so a restart of the last server must not cause a routing update. */
const LOST_PEER_HOLD_MS = 5_000

type View = Pick<ClusterState, 'addresses' | 'config' | 'known' | 'nowMs' | 'own' | 'self' | 'services' | 'stored'>

export class AnycastRoutes {
  /** For each announced address, since when there is a reason to withdraw it; Infinity if there is none. */
  #announced = new Map<string, number>()
  readonly #failback = new FailbackDelays()

  update(view: View): RoutePlan {
    const { config, nowMs, self } = view
    const unfit = config.anycast.filter((address) => fitnessOf(self.member.record, address) < FITNESS.fit)
    this.#failback.note(new Set(unfit), nowMs)
    const before = this.#announced
    this.#announced = new Map()
    for (const { address } of view.addresses) {
      if (!config.anycast.includes(address)) continue
      const isWaiting = !before.has(address) && this.#failback.isWaiting(address, nowMs)
      const holdMs = withdrawalHoldMs(view, address, (view.own.drained && !isLastResort(view, address)) || isWaiting)
      const sinceMs = holdMs === undefined ? Infinity : Math.min(nowMs, before.get(address) ?? -Infinity)
      if (nowMs < sinceMs + (holdMs ?? 0)) this.#announced.set(address, sinceMs)
    }
    const addresses = [...this.#announced.keys()]
    return {
      addresses,
      replaceable: addresses.filter((address) => isReplaceable(view, address)),
      leaseSeconds: Math.ceil(config.exits.restartLeaseMs / 1_000),
    }
  }
}

/**
 * Returns how long the reason to withdraw a route must last, or undefined if there is no reason.
 * @param yields whether a peer that serves equally well is a reason
 */
function withdrawalHoldMs(view: View, address: string, yields: boolean): number | undefined {
  const { known, own, self } = view
  const { record } = self.member
  const canTake = known.some((one) => isReached(one) && hasServer(view, one, address, own.drained))
  if (canTake && !yields && fitnessOf(record, address) === FITNESS.fit) return undefined
  const isBetter = (one: KnownMember): boolean =>
    tierAt(view, one, address) < tierAt(view, self, address) || isFitter(one.member.record, record, address)
  const announcing = known.filter((one) => one !== self && routeOf(one, address)?.announced === true)
  const peers = announcing.filter((one) => !one.policy.draining || (one.drains && isBetter(one)))
  const serving = peers.filter((one) => one.status === 'alive' && canEnter(view, one, address))
  const asFit = serving.filter(({ member }) => !isFitter(record, member.record, address))
  if (asFit.some((one) => yields || (!canTake && hasServer(view, one, address)))) return 0
  if (serving.some(({ member }) => isFitter(member.record, record, address))) return UNFIT_HOLD_MS
  return !canTake && peers.some(isLost) && mayOtherSideServe(view, address) ? LOST_PEER_HOLD_MS : undefined
}

/** Returns a node's best tier among the services at an address. */
function tierAt({ services }: View, node: KnownMember, address: string): number {
  const states = services.states.filter(({ service }) => service.vips?.includes(address) !== false)
  return Math.min(...states.map((state) => tierIn(groupAt(state, address), node)))
}

/** Whether this drained node has a healthy server at the address, and no other node has one that is not drained. */
function isLastResort(view: View, address: string): boolean {
  const isPreferred = (one: KnownMember): boolean =>
    (isRunning(one) || one.status === 'suspect') && tierAt(view, one, address) === TIER.healthy
  return tierAt(view, view.self, address) === TIER.drained && !view.known.some(isPreferred)
}

/** Whether clients are better off without this route during a stall. A drained peer announces its route again. */
function isReplaceable(view: View, address: string): boolean {
  const peers = view.known.filter((one) => one !== view.self && routeOf(one, address) !== undefined)
  if (peers.some((one) => isRunning(one) && canEnter(view, one, address))) return true
  return peers.some(isLost) && !hasServer(view, view.self, address) && mayOtherSideServe(view, address)
}

/**
 * Whether a node has a server that may answer at the address.
 * @param mustPass whether a failed health check counts for all services, and not only for those that fail closed
 */
function hasServer({ services }: View, { index }: KnownMember, address: string, mustPass = false): boolean {
  return services.states.some((state) => {
    if (state.service.vips?.includes(address) === false) return false
    const { backends, selection } = groupAt(state, address)
    return mustPass || selection?.failsClosed === true ? backends.get(index)?.health === 'healthy' : backends.has(index)
  })
}

/** Whether a peer can be the entry node: it runs a server, even a standby, or probably reaches a third node's. */
function canEnter(view: View, peer: KnownMember, address: string): boolean {
  if (servesAny(peer.member.record, view.stored, address)) return true
  return (
    fitnessOf(peer.member.record, address) === FITNESS.fit &&
    view.known.some(
      (one) => one !== view.self && one.status === 'alive' && !one.drains && hasServer(view, one, address),
    )
  )
}

/** A majority assumes that its lost peers are dead. It keeps its routes, so that it can reset their clients. */
function mayOtherSideServe(view: View, address: string): boolean {
  return (
    shareOf(votersOf(view.known.map(({ member }) => member))) !== 'majority' &&
    view.known.some((one) => isLost(one) && hasServer(view, one, address))
  )
}

function isReached(one: KnownMember): boolean {
  return one.member.self || one.isReturning || (one.policy.reachable && one.status === 'alive')
}

/** Only a daemon answers path probes, so a reply shows that only gossip has failed. */
function isRunning({ status, isReturning, path, member }: KnownMember): boolean {
  return status === 'alive' || isReturning || (path?.open === true && lastPathReplyMs(path) > member.statusSinceMs)
}

/** Whether a peer may be running beyond a partition. A host that refuses gossip connections has no daemon. */
function isLost({ status, member }: KnownMember): boolean {
  return status === 'suspect' || (status === 'dead' && member.deadReason !== 'daemon-only')
}

function routeOf({ member }: KnownMember, address: string) {
  return member.record.anycast?.find((route) => route.address === address)
}
