/**
 * Assigns the node IPs to Services in node-IP mode. All Services share these addresses, so each port can be used once.
 * kube-proxy translates every port of a Service at the addresses in its status. A Service with a conflicting port
 * therefore gets no address at all, or it would take over that port of every host. A port that a Service already has is
 * never taken away: a later conflict is only reported. Pure.
 */
import type { Member } from '../../../gossip/types.ts'
import { present } from '../../state/claims.ts'
import { Capacity, openDecisions, type Decision, type Notice } from './decision.ts'
import { familyOf, type KubeObjects, type KubeService } from './objects.ts'
import type { PortReport } from './port-reports.ts'
import { isBeforeSwitch } from '../../state/encryption-stage.ts'
import { ipsOfNodes, isListedAt, proxiedPorts, reservedPorts, type PortsConfig } from './port-users.ts'
import { isIncluded, membersByName, nodeIpsOf } from './scope.ts'
import type { Steps } from './time-slices.ts'

/** Assumed to be in use on a node that has never reported its ports. */
const WELL_KNOWN_PORTS = new Map([
  ['tcp/179', 'BGP'],
  ['tcp/2379', 'etcd'],
  ['tcp/2380', 'etcd'],
  ['tcp/6443', 'the API server'],
  ['tcp/10256', 'kube-proxy'],
])
const USE_POOL = 'install DPR with a pool of floating VIPs'

export interface NodeIpInputs {
  config: PortsConfig
  objects: KubeObjects
  members: readonly Member[]
  /** By node name. */
  reports: ReadonlyMap<string, PortReport>
  host: HostFacts
}

/** What the allocating node observes on its own host. The other hosts are assumed to be alike. */
export interface HostFacts {
  isIpvs: boolean
  /** Whether the provider translates the Nodes' external IPv4 addresses to their internal IPs. */
  isBehindNat: boolean
}

/** A node whose IPs may be in a status. */
interface EntryNode {
  name: string
  ips: readonly string[]
  /** External IPs behind NAT are listed for clients, and internal ones for kube-proxy. */
  natIps: readonly string[]
  ports: PortReport['ports']
  /** Whether its IPs may be added to a status. Otherwise they only stay where they are. */
  isAddable: boolean
}

export function* assignNodeIps(services: readonly KubeService[], inputs: NodeIpInputs): Steps<Decision[]> {
  const { config, objects } = inputs
  const decisions = yield* openDecisions(services)
  const [reserved, proxied] = [reservedPorts(config, objects), yield* proxiedPorts(config, objects)]
  // A Service keeps WireGuard's port in a cluster that does not encrypt yet.
  const wireguardPort = `udp/${config.wireguard.port}`
  const isPending =
    config.encryption === undefined && inputs.members.some(({ record }) => isBeforeSwitch(record.encryptionStage))
  if (isPending && reserved.get(wireguardPort) === 'WireGuard') reserved.delete(wireguardPort)
  const [nodes, nodeIps] = [entryNodes(inputs), ipsOfNodes(objects.nodes)]
  const families = new Set(objects.nodes.flatMap((node) => nodeIpsOf(node, config.kubernetes).map(familyOf)))
  const capacity = new Capacity()
  const taken = new Map<string, string>()

  function* assign(decision: Decision): Steps<Notice | undefined> {
    const { service, ports, portSet } = decision
    const isWorking = isListedAt(service, nodeIps)
    const listed = new Set(service.assigned.addresses)
    // Another load balancer's status lists no ports.
    const isAdopted = isWorking && service.assigned.ports.length === 0
    const held = new Set(isAdopted ? ports.filter((id) => !reserved.has(id)) : isWorking ? service.assigned.ports : [])
    let notice: Notice | undefined
    for (const id of ports) {
      if (taken.has(id)) return refusal(`Service ${taken.get(id)}`, id)
      const other = proxied.get(id)
      const user = reserved.get(id) ?? (other?.service === service.key ? undefined : other?.user)
      if (user === undefined) continue
      if (!held.has(id)) return refusal(user, id)
      notice ??= lateConflict(user, id)
    }
    const chosen: EntryNode[] = []
    for (const node of nodes) {
      const isListed = node.ips.some((ip) => listed.has(ip))
      if (!isListed && !node.isAddable) continue
      const used: ReadonlyMap<string, string> = node.ports ?? WELL_KNOWN_PORTS
      const conflicts = portSet.intersection(used)
      const fresh = conflicts.values().find((id) => !held.has(id))
      if (fresh !== undefined) return refusal(`${used.get(fresh)} on ${node.name}`, fresh)
      const [late] = node.ports === undefined ? [] : conflicts
      if (late !== undefined) notice ??= (isListed ? lateConflict : omission)(`${used.get(late)} on ${node.name}`, late)
      if (late === undefined || isListed) chosen.push(node)
      yield
    }
    const addresses = new Set([...chosen.flatMap(({ natIps }) => natIps), ...chosen.flatMap(({ ips }) => ips)])
    decision.addresses = [...addresses].filter((ip) => service.families.includes(familyOf(ip)))
    for (const id of ports) taken.set(id, service.key)
    capacity.count(decision, Math.min(1, decision.addresses.length))
    return notice ?? ignoredRequest(decision)
  }

  for (const decision of decisions) {
    yield
    if (decision.ports.length === 0 || !capacity.fits(decision, 1)) continue
    const problem = modeProblem(decision.service, families, inputs.host) ?? (yield* assign(decision))
    if (problem !== undefined) decision.problems.push(problem)
  }
  return decisions
}

function modeProblem(service: KubeService, nodeFamilies: ReadonlySet<string>, host: HostFacts): Notice | undefined {
  if (host.isIpvs) {
    const message = `kube-proxy in IPVS mode would add every node's IP to every node; use another mode, or ${USE_POOL}`
    return { reason: 'UnsupportedProxyMode', message }
  }
  const { requested, hasForeignRequest, assigned, families } = service
  if (!families.some((family) => nodeFamilies.has(family))) {
    const message = `no Node has an ${families.join(' or ')} address; change spec.ipFamilies, or ${USE_POOL}`
    return { reason: 'NoEligibleNodes', message }
  }
  return requested.length > 0 && hasForeignRequest !== true && assigned.addresses.length === 0 ? NO_POOL : undefined
}

const NO_POOL: Notice = {
  reason: 'AddressNotInPool',
  message: `an address is requested, but DPR assigns node IPs; remove the request, or ${USE_POOL}`,
}

function ignoredRequest({ service: { hasForeignRequest, requested }, addresses }: Decision): Notice | undefined {
  return hasForeignRequest === true && requested.some((address) => !addresses.includes(address)) ? NO_POOL : undefined
}

function refusal(user: string, id: string): Notice {
  return { reason: 'PortConflict', message: `${user} uses ${id} on the node IPs; change the port, or ${USE_POOL}` }
}

function lateConflict(user: string, id: string): Notice {
  const message = `${user} also uses ${id}; the Service keeps its addresses, so change the port of one of them`
  return { reason: 'PortConflict', message }
}

function omission(user: string, id: string): Notice {
  return { reason: 'PortConflict', message: `${user} uses ${id}, so the Service does not get that node's IP` }
}

/** Removing an IP stops its node from serving, so gossip and Kubernetes must both consider the node down. */
function entryNodes({ config, objects, members, reports, host }: NodeIpInputs): EntryNode[] {
  const byName = membersByName(members)
  return objects.nodes.flatMap((node) => {
    const { name, externalIps } = node
    const isUp = node.isReady || node.isKubeletStarting === true
    const [member, report] = [byName.get(name), reports.get(name)]
    const isPresent = member !== undefined && present(member)
    const hasStopped = member?.status === 'left' && member.record.restartLeaseMs === 0
    if (!isIncluded(node, config.kubernetes) || !(isPresent || (isUp && !hasStopped))) return []
    return {
      name,
      ips: nodeIpsOf(node, config.kubernetes),
      natIps: externalIps.filter((ip) => host.isBehindNat && familyOf(ip) === 'IPv4'),
      ports: report?.ports,
      isAddable: isPresent && report?.isCurrent === true,
    }
  })
}
