/** Decides the status of every Service that DPR is responsible for, and finds the problems to report. Pure. */
import type { Member } from '../../../gossip/types.ts'
import { formatIp, ipBlockOf, parseIpPrefix } from '../../base/config/ip.ts'
import type { Config } from '../../base/config/keys.ts'
import type { KubernetesConfig } from '../../base/config/kubernetes-keys.ts'
import { someOf } from '../../base/format.ts'
import type { Decision } from './decision.ts'
import { assignNodeIps, type HostFacts, type NodeIpInputs } from './node-ip-allocator.ts'
import { EXCLUDED_LABEL } from './nodes.ts'
import type { KubeObjects } from './objects.ts'
import { allocateFromPool, type PoolInputs } from './pool-allocator.ts'
import { Pools } from './pools.ts'
import { isIncluded, isOurs } from './scope.ts'
import type { Steps } from './time-slices.ts'

export interface PlanInputs extends Pick<NodeIpInputs, 'reports'>, Pick<PoolInputs, 'isEdited'> {
  config: Config & { readonly kubernetes: KubernetesConfig }
  objects: KubeObjects
  members: readonly Member[]
  /** Addresses of this node's routers. */
  gateways: Iterable<string>
  /** Called only in node-IP mode. */
  host: () => HostFacts
}

export function* planStatuses(inputs: PlanInputs): Steps<Decision[]> {
  const { config, objects, members, isEdited } = inputs
  const services = objects.services.filter((service) => isOurs(service, config.kubernetes))
  const decisions =
    config.publishedRanges.length > 0
      ? yield* allocateFromPool(services, {
          pools: new Pools(config.publishedRanges, config.kubernetes.pools),
          reserved: yield* reservedAddresses(inputs),
          broadcasts: broadcastAddresses(members),
          isEdited,
        })
      : yield* assignNodeIps(services, { ...inputs, host: inputs.host() })
  yield* reportExclusions(decisions, inputs)
  return decisions
}

/** Whether the Service's status must be written. The order of addresses and ports does not matter. */
export function isChange({
  service: { assigned },
  addresses,
  ports,
}: Pick<Decision, 'service' | 'addresses' | 'ports'>): boolean {
  const differ = (a: string[], b: string[]): boolean => a.length !== b.length || !new Set(a).isSubsetOf(new Set(b))
  return differ(addresses, assigned.addresses) || (addresses.length > 0 && differ(ports, assigned.ports))
}

function* reservedAddresses({ config, objects, gateways }: PlanInputs): Steps<Map<string, string>> {
  const users = new Map<string, string>()
  const add = (user: string, addresses: Iterable<string>): void => {
    for (const address of addresses) users.set(address, user)
  }
  for (const service of objects.services) {
    if (!isOurs(service, config.kubernetes))
      add(`Service ${service.key} of another load balancer`, service.assigned.addresses)
    yield
  }
  for (const { apiServers = [] } of objects.slices) add('the API server', apiServers)
  for (const { name, internalIps, externalIps } of objects.nodes) add(`Node ${name}`, [...internalIps, ...externalIps])
  add('a router', gateways)
  return users
}

/** A /31 or /32 subnet has no broadcast address (RFC 3021). */
function broadcastAddresses(members: readonly Member[]): Set<string> {
  const subnets = members.flatMap(({ record }) =>
    record.attachments.flatMap(({ segment, subnets: more = [] }) => [segment, ...more]),
  )
  return new Set(
    [...new Set(subnets)].flatMap((subnet) => {
      const { address, prefixLength = 32 } = parseIpPrefix(subnet) ?? {}
      if (typeof address !== 'number' || prefixLength > 30) return []
      return formatIp(Number(ipBlockOf(address, prefixLength).base) + 2 ** (32 - prefixLength) - 1)
    }),
  )
}

/** Reports the Services whose pods get no traffic because of the exclusion label. */
function* reportExclusions(decisions: readonly Decision[], { config, objects }: PlanInputs): Steps<void> {
  const { nodes, slices } = objects
  const excluded = new Set(nodes.filter((node) => !isIncluded(node, config.kubernetes)).map(({ name }) => name))
  const remedy = `remove the label ${EXCLUDED_LABEL}, or install DPR with includeExcludedNodes=true`
  if (excluded.size === 0) return
  if (excluded.size === nodes.length) {
    const message = `all nodes are excluded from load balancing; ${remedy}`
    for (const { problems } of decisions) problems.push({ reason: 'NoEligibleNodes', message })
    return
  }
  const idle = new Map<string, Set<string>>()
  for (const { service, ready } of slices) {
    for (const name in ready) if (excluded.has(name)) idle.getOrInsertComputed(service, () => new Set()).add(name)
    yield
  }
  for (const { service, problems } of decisions) {
    const names = service.isLocal ? idle.get(service.key) : undefined
    if (names === undefined) continue
    const message = `the pods on ${someOf([...names].toSorted())} get no connections; ${remedy}`
    problems.push({ reason: 'ExcludedNodes', message })
    yield
  }
}
