/**
 * Derives the state of one service: which nodes can serve it, for each address family and VIP. Services with equal
 * groups share a routing table. Normally everything is healthy, and all services with the same nodes and policy have
 * equal groups. Pure.
 *
 * A node is `refused`, and so in no group, if it does not run the service, cannot serve the address family, or has no
 * server at the VIP. Whether a node is alive or draining does not matter here.
 */
import { TIER, tierOf } from '../../policy/preference.ts'
import type { Role, Selection } from '../../policy/types.ts'
import { failsClosed, hasGate } from '../base/config/gates.ts'
import { isIpv6Text } from '../../system/ip/ip-text.ts'
import { serviceOn, type MemberService, type ServingRecord } from './services/advertised.ts'
import {
  entryOf,
  rankOf,
  runsOn,
  worstOf,
  type Backends,
  type Health,
  type Selectable,
  type Service,
} from './services/service.ts'

/** The facts about a node that the states of services depend on. */
export interface ServingNode {
  readonly id: string
  readonly index: number
  readonly record: ServingRecord
  /** False for an IPv6-only host. */
  readonly hasIpv4: boolean
  /**
   * False if the node does not accept the IPv6 addresses that this node announces, has no route to IPv6 clients, or has
   * too small a tunnel MTU.
   */
  readonly hasIpv6: boolean
  /** This node's VIPs that the node does not accept yet, if it remains usable at the others. */
  readonly missingVips: readonly string[]
  /** The VIPs whose subnet a peer's replies would not reach. */
  readonly unroutedVips?: readonly string[]
}

export interface ServiceContext {
  readonly nodes: readonly ServingNode[]
  readonly self: Selectable
  /** Which address families the cluster has service addresses of. */
  readonly isIpv4: boolean
  readonly isIpv6: boolean
  /** The service addresses at which clients can reach this node. */
  readonly reachable: ReadonlySet<string>
  /** The service addresses for which this node is the entry node. */
  readonly arriving: ReadonlySet<string>
  readonly slowStartMs: number
}

export interface Backend {
  readonly health: Exclude<Health, 'refused'>
  readonly isHung?: true
  readonly isStopping?: true
  /** Time of the service's recovery on the node while slow start lasts; otherwise -Infinity. */
  readonly sinceMs: number
  readonly share: number | undefined
  readonly endpoints: number | undefined
  readonly role?: Role
  /** Set if the node does not accept the group's VIP yet. It keeps its role, so that no standby gets its clients. */
  readonly lacksVip?: true
}

export interface ServiceGroup extends Pick<Service, 'policy' | 'affinity'> {
  /** Equal for equal groups. */
  readonly key: string
  /** Whether this node does not run the service, and so must never serve it. */
  readonly isRemote: boolean
  /** Whether the service has its own selection of nodes. A cluster may have a thousand different selections. */
  readonly isSelective: boolean
  /** Set if only some of the backend nodes get new flows. */
  readonly selection?: Selection
  /** By member index. */
  readonly backends: ReadonlyMap<number, Backend>
}

interface Change {
  readonly health: Health
  readonly sinceMs: number
}

/** The last change of health on each node, by node id. A node that has always been healthy has none. */
type Changes = ReadonlyMap<string, Change>

export interface ServiceState {
  readonly service: Service
  readonly backends: Backends | undefined
  readonly group: ServiceGroup
  /** Undefined if the cluster has no IPv6 service address. */
  readonly ipv6Group: ServiceGroup | undefined
  /** The VIPs that have their own group, because some node refuses connections there. */
  readonly byVip: ReadonlyMap<string, ServiceGroup>
  /** Whether some node refuses connections at some addresses. Only then do `reachable` and `arriving` matter. */
  readonly isPartial: boolean
  /** By VIP, `IPv4` or `IPv6`, under `SHOWN` for `shownHealth`, and under `PAUSES` for a share of 0. */
  readonly changes: ReadonlyMap<string, Changes>
  /** Time at which a slow start ends and the state must be derived again; Infinity if there is none. */
  readonly staleMs: number
}

const SHOWN = 'shown'
const PAUSES = 'pauses'

function healthySinceMs(changes: Changes | undefined, id: string): number {
  const change = changes?.get(id)
  return change?.health === 'healthy' ? change.sinceMs : -Infinity
}

/** Returns the state of a service on a node, or undefined if the node does not have the service. */
export function stateOn(
  { service, backends }: Pick<ServiceState, 'service' | 'backends'>,
  { record, missingVips }: Pick<ServingNode, 'record' | 'missingVips'>,
): MemberService | undefined {
  const state = serviceOn(record, service, backends)
  if (state?.runs !== true || missingVips.length === 0) return state
  const missing = service.vips?.filter((vip) => missingVips.includes(vip)) ?? []
  // A standby may replace only a node that accepts no VIP of the service, or both would be active.
  const entry = entryOf(service)
  if (entry.mode === 'single-primary' || (hasGate(entry) && missing.length !== service.vips?.length)) return state
  return missing.length === 0 ? state : { ...state, refusedAt: [...state.refusedAt, ...missing] }
}

/** Returns the VIPs of a service that a node runs, but does not accept yet. */
export function lackedVips(
  { vips }: Service,
  { missingVips }: Pick<ServingNode, 'missingVips'>,
  state: MemberService | undefined,
): readonly string[] {
  if (state?.runs !== true || missingVips.length === 0) return []
  return vips?.filter((vip) => missingVips.includes(vip)) ?? missingVips
}

/** Returns the group for a service's connections to an address. */
export function groupAt({ group, ipv6Group = group, byVip }: ServiceState, address: string): ServiceGroup {
  return byVip.get(address) ?? (isIpv6Text(address) ? ipv6Group : group)
}

/** Returns a node's place in the order of preference. */
export function tierIn({ backends }: ServiceGroup, { index, drains }: { index: number; drains: boolean }): number {
  const backend = backends.get(index)
  return backend === undefined ? TIER.none : tierOf(backend, drains)
}

/** Returns a service's IPv4 health on a node for display, and the time of its last change, if there was one. */
export function shownHealth(state: ServiceState, node: ServingNode): { health: Health; sinceMs?: number } {
  return state.changes.get(SHOWN)?.get(node.id) ?? { health: stateOn(state, node)?.health ?? 'refused' }
}

/**
 * @param before the previous state of the service with this name
 * @param groups known groups by key, to which new ones are added. It only saves memory.
 */
export function deriveService(
  stored: Pick<ServiceState, 'service' | 'backends'>,
  before: ServiceState | undefined,
  context: ServiceContext,
  nowMs: number,
  groups = new Map<string, ServiceGroup>(),
): ServiceState {
  const { service, backends } = stored
  const { nodes, slowStartMs } = context
  const states = nodes.map((node) => stateOn(stored, node))
  const changes = new Map<string, Changes>()
  let staleMs = Infinity

  /** Records health changes. @param usual the health of a node that needs no record */
  const follow = (scope: string, health: readonly Health[], usual: (place: number) => Health): Changes => {
    const known = before?.changes.get(scope)
    const next = new Map<string, Change>()
    nodes.forEach(({ id }, place) => {
      const last = known?.get(id)
      if (last?.health === health[place]) next.set(id, last!)
      else if (last !== undefined || health[place] !== usual(place))
        next.set(id, { health: health[place]!, sinceMs: nowMs })
    })
    if (next.size > 0) changes.set(scope, next)
    return next
  }

  // A deploy of single services pauses them with a share of 0.
  const unpaused = states.map((state): Health => (state?.share === 0 ? 'refused' : 'healthy'))
  const pauses = follow(PAUSES, unpaused, () => 'healthy')

  const { affinity } = service
  const selection = selectionOf(service)
  const policy = selection?.isSingle ? 'ring' : service.policy
  const isLocal = service.transition?.isLocal === true
  const isRemote = !isLocal && (!runsOn(service, context.self, backends) || service.check?.type === 'missing')
  const isSelective = backends !== undefined || service.nodes !== undefined
  const groupOf = (isIpv6: boolean, vip?: string): ServiceGroup => {
    const reported = nodes.map((node, place): Health => {
      const state = states[place]
      if (isLocal && node.record.name !== context.self.name) return 'refused'
      const hasFamily = isIpv6 ? node.hasIpv6 : node.hasIpv4 || !context.isIpv4
      if (state === undefined || !hasFamily || (vip !== undefined && state.refusedAt.includes(vip))) return 'refused'
      return isIpv6 ? state.ipv6 : state.health
    })
    // All VIPs must agree on a single active node.
    const health = vip === undefined || selection?.isSingle ? reported : withoutUnrouted(reported, nodes, vip)
    // Slow start follows a recovery, which takes health checks. A service that is healthy when first seen has none.
    const changed = backends || isLocal ? undefined : follow(vip ?? (isIpv6 ? 'IPv6' : 'IPv4'), health, () => 'healthy')
    const members = new Map<number, Backend>()
    const key: unknown[] = [policy, affinity, isRemote, isSelective]
    if (selection !== undefined) key.push(JSON.stringify(selection))
    nodes.forEach(({ id, index, record, missingVips }, place) => {
      const own = health[place]!
      if (own === 'refused') return
      const recoveredMs =
        own === 'healthy' ? Math.max(healthySinceMs(changed, id), healthySinceMs(pauses, id)) : -Infinity
      const isRamping = nowMs < recoveredMs + slowStartMs
      if (isRamping) staleMs = Math.min(staleMs, recoveredMs + slowStartMs)
      const { share, isStopping } = states[place]!
      // Client affinity ignores the numbers of endpoints.
      const endpoints = affinity === undefined ? states[place]!.endpoints : undefined
      const isPlain = own === 'healthy' && !isRamping && !isStopping && share === undefined && endpoints === undefined
      const sinceMs = isRamping ? recoveredMs : -Infinity
      const isHung = own === 'failing' && states[place]!.isHung
      const backend = isPlain
        ? HEALTHY
        : { health: own, sinceMs, share, endpoints, ...(isHung && { isHung }), ...(isStopping && { isStopping }) }
      const role = selection && { ...rankOf(entryOf(service), record), term: states[place]!.term ?? 0 }
      members.set(index, role ? { ...backend, role } : backend)
      key.push(isPlain ? index : `${index} ${isHung ? 'hung' : own} ${sinceMs} ${share} ${endpoints} ${isStopping}`)
      if (role !== undefined) key.push(JSON.stringify(role))
      if (vip === undefined || !missingVips.includes(vip)) return
      members.set(index, { ...members.get(index)!, lacksVip: true })
      key.push('lacks VIP')
    })
    const text = key.join()
    return groups.getOrInsertComputed(text, () => ({
      key: text,
      policy,
      affinity,
      isRemote,
      isSelective,
      ...(selection && { selection }),
      backends: members,
    }))
  }

  const refusedAt = new Set<string>()
  for (const state of states) for (const address of state?.refusedAt ?? []) refusedAt.add(address)
  for (const node of nodes) for (const address of node.unroutedVips ?? []) refusedAt.add(address)
  for (const [place, node] of nodes.entries())
    for (const vip of lackedVips(service, node, states[place])) refusedAt.add(vip)
  const byVip = new Map<string, ServiceGroup>()
  for (const vip of refusedAt) {
    if (context.reachable.has(vip) && service.vips?.includes(vip) !== false)
      byVip.set(vip, groupOf(isIpv6Text(vip), vip))
  }
  const group = groupOf(false)
  const ipv6Group = context.isIpv6 ? groupOf(true) : undefined

  // A node shows its worst health at this node's VIPs. VIPs at which no node has a server are ignored, because mail and
  // web servers may each listen on a separate VIP.
  const served = [...byVip].filter(([vip, at]) => context.arriving.has(vip) && !isIpv6Text(vip) && at.backends.size > 0)
  const shown = nodes.map(({ index, unroutedVips }, place) =>
    served
      .filter(([vip]) => unroutedVips?.includes(vip) !== true)
      .reduce<Health>(
        (worst, [, at]) => worstOf([worst, at.backends.get(index)?.health ?? 'refused']),
        states[place]?.health ?? 'refused',
      ),
  )
  // Most nodes have no pod of a given service, which needs no record.
  const earlier = before?.backends ?? backends
  follow(SHOWN, shown, (place) => (earlier?.has(nodes[place]!.record.name) === false ? 'refused' : 'healthy'))
  return { service, backends, group, ipv6Group, byVip, isPartial: refusedAt.size > 0, changes, staleMs }
}

/** A node without a route to a VIP's subnet remains the last resort, because it may reach clients elsewhere. */
function withoutUnrouted(health: Health[], nodes: readonly ServingNode[], vip: string): Health[] {
  const routed = health.map((own, place) => (nodes[place]!.unroutedVips?.includes(vip) ? 'refused' : own))
  return routed.includes('healthy') ? routed : health
}

function selectionOf(staged: Service): Selection | undefined {
  const service = entryOf(staged)
  const { mode, failback } = service
  if (!hasGate(service) || staged.transition?.isLocal) return undefined
  const isSticky = mode === 'single-primary' || failback === false
  return {
    failsClosed: failsClosed(service),
    isSingle: mode !== undefined,
    isSticky,
    needsTerm: mode === 'single-primary',
    ...(staged.transition?.isReselected && { isChanging: true }),
  }
}

const HEALTHY: Backend = { health: 'healthy', sinceMs: -Infinity, share: undefined, endpoints: undefined }

/** Returns the group that stands for the services of a cluster that has none. */
export function idleGroup(nodes: readonly ServingNode[]): ServiceGroup {
  const backends = new Map(nodes.map(({ index }) => [index, HEALTHY]))
  return { key: `idle ${[...backends.keys()].join()}`, isRemote: false, isSelective: false, backends }
}
