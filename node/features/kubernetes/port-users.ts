/** What the configuration and the API objects say about the ports of the node IPs, and the guard that follows. Pure. */
import type { PortGuard } from '../../../datapath/host/plan.ts'
import { encryptionOf } from '../../base/config/encryption.ts'
import { parseIp } from '../../base/config/ip.ts'
import type { Config } from '../../base/config/keys.ts'
import type { KubernetesConfig } from '../../base/config/kubernetes-keys.ts'
import { mergePorts } from '../../base/config/ports.ts'
import { splitEndpoint } from '../../base/config/values.ts'
import { toNodePort } from '../../state/services/node-ports.ts'
import { portSetOf } from './decision.ts'
import type { KubeNode } from './nodes.ts'
import { parsePortId, type KubeObjects, type KubeService } from './objects.ts'
import { nonUnicastKind } from './pools.ts'
import { isOurs } from './scope.ts'
import type { Steps } from './time-slices.ts'

export type PortsConfig = Pick<
  Config,
  'name' | 'gossip' | 'tunnels' | 'encryption' | 'publishNodeAddress' | 'wireguard' | 'metrics' | 'console'
> & { readonly kubernetes: KubernetesConfig }

export function ipsOfNodes(nodes: readonly KubeNode[]): Set<string> {
  return new Set(nodes.flatMap(({ internalIps, externalIps }) => [...internalIps, ...externalIps]))
}

/** Returns the users of the ports that must stay free even while their server restarts, by port id. */
export function reservedPorts(config: PortsConfig, { nodes, slices }: KubeObjects): Map<string, string> {
  const { gossip, tunnels, wireguard, metrics, console, kubernetes } = config
  const nodeIps = ipsOfNodes(nodes)
  const users = new Map([['tcp/22', 'SSH']])
  for (const { kubeletPort } of nodes) users.set(`tcp/${kubeletPort}`, 'the kubelet')
  for (const { apiServers, apiPorts = [] } of slices) {
    if (apiServers?.some((ip) => nodeIps.has(ip))) for (const id of apiPorts) users.set(id, 'the API server')
  }
  for (const { listen = '' } of [metrics, console]) {
    const endpoint = splitEndpoint(listen)
    if (endpoint !== undefined && nonUnicastKind(endpoint.ip) !== 'loopback') users.set(`tcp/${endpoint.port}`, 'DPR')
  }
  users.set(`tcp/${gossip.port}`, 'DPR')
  if (tunnels === 'udp') users.set(`udp/${gossip.port}`, 'DPR')
  if (encryptionOf(config) !== 'none') users.set(`udp/${wireguard.port}`, 'WireGuard')
  for (const port of kubernetes.reservedPorts)
    for (const protocol of ['tcp', 'udp']) users.set(`${protocol}/${port}`, 'an entry of reservedPorts')
  return users
}

export interface ProxiedPort {
  /** Key of the Service. */
  service: string
  user: string
}

/** Returns the ports that kube-proxy translates at node IPs without DPR, by port id. */
export function* proxiedPorts(config: PortsConfig, { services, nodes }: KubeObjects): Steps<Map<string, ProxiedPort>> {
  const nodeIps = ipsOfNodes(nodes)
  const isNodeIp = (address: string): boolean => nodeIps.has(address)
  const users = new Map<string, ProxiedPort>()
  for (const service of services) {
    const { key, nodePorts = [], externalIps = [], assigned, ports } = service
    const isOthers = !isOurs(service, config.kubernetes) && assigned.addresses.some(isNodeIp)
    if (isOthers || externalIps.some(isNodeIp)) {
      const user = isOthers ? `Service ${key} of another load balancer` : `an external IP of Service ${key}`
      const proxied = { service: key, user }
      for (const { id } of ports) if (!users.has(id)) users.set(id, proxied)
    }
    for (const id of nodePorts) users.set(id, { service: key, user: `a NodePort of Service ${key}` })
    yield
  }
  return users
}

/** Whether the Service's status lists one of the addresses, so that kube-proxy translates its ports there. */
export function isListedAt({ assigned }: KubeService, addresses: ReadonlySet<string>): boolean {
  return assigned.addresses.some((address) => addresses.has(address))
}

/** A pod that declares ports of its host. */
export interface PodPorts {
  namespace: string
  labels: Readonly<Record<string, string>>
  /** If set, the pod has sockets instead of DNAT rules. */
  isHostNetwork: boolean
  ports: { id: string; ip?: string }[]
}

/**
 * A Service does not conflict with its own pods, such as an ingress controller with a hostPort.
 * @param pods by port id
 * @returns the ports whose pod is selected by the Service that has the port, or else by all that wait for it
 */
export function* portsOfOwnPods(
  config: PortsConfig,
  services: readonly KubeService[],
  pods: ReadonlyMap<string, PodPorts>,
): Steps<Set<string>> {
  const [ofHolder, ofWaiting] = [new Map<string, boolean>(), new Map<string, boolean>()]
  for (const service of pods.size === 0 ? [] : services) {
    yield
    const ids = isOurs(service, config.kubernetes) ? portSetOf(service).intersection(pods) : new Set<string>()
    const held = new Set(ids.size > 0 ? service.assigned.ports : [])
    const selector = Object.entries(service.selector ?? {})
    for (const id of ids) {
      const { namespace, labels } = pods.get(id)!
      const isSelected = selector.length > 0 && selector.every(([name, value]) => labels[name] === value)
      const verdicts = held.has(id) ? ofHolder : ofWaiting
      verdicts.set(id, verdicts.get(id) !== false && isSelected && service.key.startsWith(`${namespace}/`))
    }
  }
  return new Set(pods.keys().filter((id) => ofHolder.get(id) ?? ofWaiting.get(id)))
}

export interface LocalPorts {
  listening: ReadonlySet<string>
  /** The ports that a hostPort or another DNAT rule of this host translates. */
  translated: ReadonlySet<string>
}

/**
 * kube-proxy translates a port that is added to a Service at once, at the IPs of all nodes, before DPR can withdraw
 * them. At its own IPs, a node therefore guards the ports of its servers. At the other nodes' IPs it guards every port
 * that no Service has been given, and so leaves the decision to that node.
 */
export function* portGuardOf(config: PortsConfig, objects: KubeObjects, local: LocalPorts): Steps<PortGuard> {
  const own = ipsOfNodes(objects.nodes.filter(({ name }) => name === config.name))
  const all = ipsOfNodes(objects.nodes)
  const translated = new Set((yield* proxiedPorts(config, objects)).keys())
  // An entry of reservedPorts without a listener may belong to a DNAT rule that DPR cannot see, and must not disable.
  const builtIn = reservedPorts({ ...config, kubernetes: { ...config.kubernetes, reservedPorts: [] } }, objects)
  const guarded = new Set([...builtIn.keys(), ...local.listening])
  for (const id of guarded) if (translated.has(id) || local.translated.has(id)) guarded.delete(id)
  for (const service of objects.services) {
    if (!isOurs(service, config.kubernetes) || !isListedAt(service, all)) continue
    for (const id of service.assigned.ports) translated.add(id)
    if (isListedAt(service, own)) for (const id of service.assigned.ports) guarded.delete(id)
    yield
  }
  // A Node's status is not validated, and one malformed address would fail the whole table.
  const valid = (ips: ReadonlySet<string>) => [...ips].filter((ip) => parseIp(ip) !== undefined).toSorted()
  return {
    own: valid(own),
    guarded: yield* rangesOf(guarded),
    peers: valid(all.difference(own)),
    translated: yield* rangesOf(translated),
  }
}

function* rangesOf(ids: ReadonlySet<string>): Steps<PortGuard['guarded']> {
  const ranges: PortGuard['guarded'][] = []
  for (const protocol of ['tcp', 'udp'] as const) {
    const ports: number[] = []
    for (const id of ids) {
      if (id.startsWith(protocol)) ports.push(parsePortId(id).port)
      yield
    }
    const singles = [...Uint16Array.from(ports).toSorted()].filter(Boolean).map((port) => ({ first: port, last: port }))
    ranges.push(mergePorts(singles).map((range) => toNodePort(protocol, range)))
  }
  return ranges.flat()
}
