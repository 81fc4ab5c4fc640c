/** Decides which connections of routed clients stay on this node (docs/design/routed-clients.md). Pure. */
import type { RoutedAddress, RoutedPlan, RoutedRule } from '../../datapath/host/routed-rules.ts'
import { isAliasAddress } from '../../system/ip/alias-address.ts'
import { isIpv6Text } from '../../system/ip/ip-text.ts'
import { failsClosed, hasGate, needsEnforcement } from '../base/config/gates.ts'
import { enclosingBlocks } from '../base/config/ip.ts'
import { isPlaceholder } from '../base/config/placeholder.ts'
import { longestMatch } from '../host/links/pool-subnets.ts'
import { mayGetSuccessor } from '../state/gate-lease.ts'
import type { ClusterState } from '../state/cluster-state.ts'
import { arrivingNodeIps } from '../state/own-record.ts'
import { groupAt, type ServiceState } from '../state/service-state.ts'
import type { Service } from '../state/services/service.ts'
import type { RoutingTables } from './routing-tables.ts'

/** As for the gates in the kernel. */
const LEASE_SECONDS_MIN = 2
const EVERY_PORT = [{ first: 0, last: 65_535 }]

export interface RoutedInputs {
  cluster: ClusterState
  routing: Pick<RoutingTables, 'tables' | 'tablesOf'>
  isStarting: boolean
  nodeIpv6: string | undefined
  /** The names of the fail-closed services whose gate admits no client. */
  shut: Record<'ipv4' | 'ipv6', readonly string[]>
  /** The services whose server is bound to the anchor of a floating IP. */
  anchored: readonly { name: string; address: string }[]
}

interface Address extends RoutedAddress {
  /** The service address in the cluster state, which for a node IP is its alias address. */
  vip: string
  /** Whether every connection goes to the VIP's owner, because this node is still starting. */
  awaitsStart: boolean
}

type Decision = Omit<RoutedRule, 'addresses' | 'protocol' | 'ports'>

/** @returns undefined if no service places local clients */
export function routedPlan(inputs: RoutedInputs): RoutedPlan | undefined {
  const { plan, config, services, wanted } = inputs.cluster
  if (!plan.hasLocalClients || config.kubernetes !== undefined || wanted.length === 0) return undefined
  const addresses = addressesOf(inputs)
  const nodeIps = [config.nodeAddress, inputs.nodeIpv6 ?? []].flat().filter((one) => !isPlaceholder(one))
  const hasCleartextPath = () =>
    inputs.cluster.known.some(
      ({ mode, allowedPaths }) =>
        mode === 'mac' || mode === 'nat' || (mode === 'ipip' && allowedPaths.encryption === 'none'),
    )
  const excluding = new Map<string, Set<Service>>()
  const excludes = (service: Service, nodeIp: string | undefined): boolean =>
    nodeIp !== undefined &&
    excluding.getOrInsertComputed(nodeIp, () => excludingServices(services.states, nodeIp)).has(service)
  // A service that lists a VIP takes precedence over one without `vips`.
  const ordered = services.states.toSorted((a, b) => Number(!a.service.vips) - Number(!b.service.vips))
  const ofServices = ordered.flatMap((state) => {
    const { protocol, ports, vips } = state.service
    const own = addresses.filter(({ address }) => vips?.includes(address) !== false)
    return rulesOf({ protocol, ports }, own, (at) => {
      const nodeIp = nodeIps.find((one) => isIpv6Text(one) === isIpv6Text(at.address))
      const decision = decide(state, at, inputs)
      const isDropped = decision.action === 'try-peer' && excludes(state.service, nodeIp) && hasCleartextPath()
      return isDropped ? { ...decision, keepsMasqueraded: true } : decision
    })
  })
  const vips = plan.placesAllLocalClients ? addresses.filter(({ owner }) => owner !== 'node-ip') : []
  const ofOtherPorts = (['tcp', 'udp'] as const).flatMap((protocol) =>
    rulesOf({ protocol, ports: EVERY_PORT }, vips, ({ owner }) =>
      owner === 'other' ? { action: 'try-peer', stale: 'staying' } : { action: 'stay', stale: 'leaving' },
    ),
  )
  return {
    interfaces: [...plan.interfaces.map(({ name }) => name), plan.device],
    addresses,
    rules: [...ofServices, ...ofOtherPorts],
    nodeIps,
    leaseSeconds: Math.max(LEASE_SECONDS_MIN, Math.ceil(config.exits.restartLeaseMs / 1_000)),
    isStarting: inputs.isStarting,
  }
}

function addressesOf({ cluster, isStarting }: RoutedInputs): Address[] {
  const { plan, config, wanted, announced } = cluster
  // The interface selects the masqueraded source, which must pass the backend node's reverse path filter.
  const vipLinks = plan.placesAllLocalClients ? plan.vipLinks : undefined
  const linkOf = new Map(vipLinks?.map(({ address, ifindex }) => [address, ifindex]))
  const interfaceOf = (address: string) =>
    longestMatch(address, wanted)?.attachment.interface ??
    plan.interfaces.find(({ ifindex }) => ifindex === linkOf.get(address))?.name ??
    wanted[0]!.interface
  const known = new Map(cluster.addresses.map((one) => [one.address, one]))
  const vips = plan.vips
    .filter((address) => !isAliasAddress(address))
    .map((address): Address => {
      const { isFloatingIp, receiver } = known.get(address) ?? {}
      const isElsewhere = isFloatingIp
        ? receiver?.self === false
        : !announced.includes(address) && !plan.anycast?.includes(address)
      const [owner, awaitsStart] = [isElsewhere ? 'other' : 'self', isStarting && isElsewhere] as const
      return { address, vip: address, interface: interfaceOf(address), owner, awaitsStart }
    })
  const nodeIps = arrivingNodeIps(config).map(({ address, inner }): Address => {
    return { address, vip: inner, interface: interfaceOf(address), owner: 'node-ip', awaitsStart: false }
  })
  return [...vips, ...nodeIps]
}

/** Returns one rule for each group of addresses with the same decision. */
function rulesOf(
  shared: Pick<RoutedRule, 'protocol' | 'ports'>,
  addresses: readonly Address[],
  decisionAt: (address: Address) => Decision,
): RoutedRule[] {
  const rules = new Map<string, RoutedRule & { addresses: string[] }>()
  for (const one of addresses) {
    const decision = decisionAt(one)
    const rule = rules.getOrInsertComputed(JSON.stringify(decision), () => ({ ...shared, ...decision, addresses: [] }))
    rule.addresses.push(one.address)
  }
  return [...rules.values()]
}

function decide(state: ServiceState, { vip, awaitsStart }: Address, inputs: RoutedInputs): Decision {
  const { cluster, routing } = inputs
  const { service } = state
  const { protocol } = service
  const { targetPort } = service.transition ?? service
  const placesAll = cluster.plan.placesAllLocalClients === true
  // Without `localClients`, the local server keeps the clients that it may serve.
  if (!placesAll && !needsEnforcement(service)) return { action: 'stay' }
  const { byVip, table, ipv6Table } = routing.tablesOf(service.name)
  const { index } = byVip.get(vip) ?? (isIpv6Text(vip) ? ipv6Table : table)
  const { sendsLocalClients, isRemote } = routing.tables[index]!
  const { backends } = groupAt(state, vip)
  const health = backends.get(cluster.self.index)?.health
  const closed = failsClosed(service) && { failsClosed: true as const }
  const isShut = inputs.shut[isIpv6Text(vip) ? 'ipv6' : 'ipv4'].includes(service.name)
  if (awaitsStart || (placesAll ? sendsLocalClients : isRemote) || isShut) {
    const isStale = protocol === 'udp' && (isRemote === true || isShut || health !== 'healthy')
    return { action: needsEnforcement(service) ? 'leave' : 'try-peer', ...closed, ...(isStale && { stale: 'staying' }) }
  }
  const hasPeer = () =>
    cluster.known.some(
      (one) => one !== cluster.self && one.existing === 'forward' && backends.get(one.index)?.health === 'healthy',
    )
  // The probe for the source address costs a packet, which a UDP client may not repeat.
  const needsSource = protocol === 'tcp'
  const isAnchored = inputs.anchored.some(({ name, address }) => name === service.name && address === vip)
  return {
    action: 'stay',
    ...(isAnchored && { anchor: cluster.config.floatingIps!.anchors![vip]! }),
    ...((closed || mayGetSuccessor(service, cluster.members)) && { failsClosed: true as const }),
    ...(targetPort !== undefined && { targetPort }),
    ...(needsSource && (placesAll ? hasGate(service) : targetPort !== undefined) && { isMasqueraded: true }),
    ...(protocol === 'udp' && (service.mode !== undefined || !hasPeer()) && { stale: 'leaving' }),
  }
}

/** Compares the blocks as text, which is canonical, because parsing full lists would stall the daemon. */
function excludingServices(states: readonly ServiceState[], address: string): Set<Service> {
  const listed = states.map(({ service }) => service).filter(({ allow, deny }) => allow ?? deny)
  const blocks = new Set(listed.length === 0 ? [] : enclosingBlocks(`${address}/${isIpv6Text(address) ? 128 : 32}`))
  const contains = (block: string): boolean => blocks.has(block)
  return new Set(listed.filter(({ allow, deny = [] }) => allow?.some(contains) === false || deny.some(contains)))
}
