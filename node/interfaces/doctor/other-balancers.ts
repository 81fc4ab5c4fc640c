/**
 * Finds other load balancers in a Kubernetes cluster, and their conflicts with DPR. DPR's pod sees neither other pods
 * nor the host's processes, so a balancer is recognized by what it writes to Services. Pure.
 */
import type { INode, IService } from 'kubernetes-models/v1'
import { canonicalIp } from '../../base/config/ip.ts'
import type { ConfigFile } from '../../base/config/keys.ts'
import type { KubernetesConfig } from '../../base/config/kubernetes-keys.ts'
import { blockContains } from '../../base/config/rule.ts'
import { someOf } from '../../base/format.ts'
import { ok, orOk, warning, type CheckResult } from './check.ts'

type BalancerConfig = Pick<ConfigFile, 'publishedRanges'> & { readonly kubernetes: KubernetesConfig }

export interface ClusterFacts {
  services: readonly IService[]
  nodes: readonly INode[]
}

interface BalancedService {
  /** `NAMESPACE/NAME`. */
  key: string
  loadBalancerClass: string | undefined
  addresses: readonly string[]
  ports: readonly string[]
  isOwn: boolean
  /** The other load balancer that serves it, if any. */
  balancer: string | undefined
}

/** The annotations that a balancer itself writes when it serves a Service. */
const ANNOTATIONS = {
  MetalLB: ['metallb.io/ip-allocated-from-pool', 'metallb.universe.tf/ip-allocated-from-pool'],
  'kube-vip': ['kube-vip.io/vipHost', 'kube-vip.io/loadbalancerIPs'],
}
/** A cloud controller adds this finalizer to the Services that it serves. In k3s, that controller is ServiceLB. */
const CLOUD_FINALIZER = 'service.kubernetes.io/load-balancer-cleanup'
const SERVICE_LB = 'k3s ServiceLB'

export function evaluateOtherBalancers(
  { services, nodes }: ClusterFacts,
  config: BalancerConfig,
): readonly CheckResult[] {
  const { kubernetes, publishedRanges: pool } = config
  const isK3s = nodes.some(({ spec }) => spec?.providerID?.startsWith('k3s://'))
  const nodeIps = new Set(
    nodes.flatMap(({ status }) => status?.addresses ?? []).map(({ address }) => canonicalIp(address)),
  )
  const all = services.flatMap((object): BalancedService | [] => {
    const { metadata, spec, status } = object
    if (spec?.type !== 'LoadBalancer') return []
    const { loadBalancerClass } = spec
    const isOwn =
      loadBalancerClass === undefined ? kubernetes.includeUnclassed : loadBalancerClass === kubernetes.loadBalancerClass
    const addresses = (status?.loadBalancer?.ingress ?? []).flatMap(({ ip }) => (ip ? canonicalIp(ip) : []))
    const balancer = balancerOf(object, isK3s) ?? (!isOwn && addresses.length > 0 ? 'another load balancer' : undefined)
    const ports = (spec.ports ?? []).map(({ protocol = 'TCP', port }) => `${protocol}/${port}`)
    return { key: `${metadata?.namespace}/${metadata?.name}`, loadBalancerClass, addresses, ports, isOwn, balancer }
  })
  const ownPorts = new Set(all.flatMap(({ isOwn, ports }) => (isOwn ? ports : [])))
  const isInPool = ({ addresses }: BalancedService) =>
    addresses.some((address) => pool.some((range) => blockContains(range, address)))
  const sharesNodePort = ({ addresses, ports }: BalancedService) =>
    pool.length === 0 && addresses.some((ip) => nodeIps.has(ip)) && ports.some((port) => ownPorts.has(port))

  const found = [...Map.groupBy(all, ({ balancer }) => balancer)].flatMap(([balancer, served]) => {
    if (balancer === undefined) return []
    const foreign = served.filter(({ isOwn }) => !isOwn)
    const disable = balancer === SERVICE_LB ? 'start k3s with --disable=servicelb' : `disable ${balancer}`
    const conflicts = [
      ...warnAbout(
        // A balancer ignores the Services of DPR's class, so their annotations are only leftovers.
        served.filter(({ isOwn, loadBalancerClass }) => isOwn && loadBalancerClass === undefined),
        (names) =>
          `${balancer} has also served ${names}: if it still runs, it and DPR overwrite each other's addresses`,
        `set includeUnclassed to false, or ${disable} and remove its annotations and finalizers from those Services`,
      ),
      ...warnAbout(
        foreign.filter(isInPool),
        (names) => `${balancer} uses addresses from DPR's pool for ${names}: two nodes may answer ARP for one address`,
        'give each load balancer its own address range',
      ),
      ...warnAbout(
        foreign.filter(sharesNodePort),
        (names) => `${balancer} serves ${names} at node IPs, on a port that one of DPR's Services also requests`,
        `change the port of one Service, or ${disable}`,
      ),
    ]
    if (conflicts.length > 0 || foreign.length === 0) return conflicts
    return [ok(`${balancer} serves ${namesOf(foreign)}, without a conflict with DPR`)]
  })
  return orOk(found, 'no other load balancer serves a Service')
}

function balancerOf({ metadata, spec }: IService, isK3s: boolean): string | undefined {
  const { annotations = {}, finalizers = [] } = metadata ?? {}
  const [named] = Object.entries(ANNOTATIONS).find(([, keys]) => keys.some((key) => key in annotations)) ?? []
  if (named !== undefined || spec?.loadBalancerClass !== undefined || !finalizers.includes(CLOUD_FINALIZER))
    return named
  return isK3s ? SERVICE_LB : 'the cloud controller'
}

function warnAbout(
  services: readonly BalancedService[],
  found: (names: string) => string,
  remedy: string,
): CheckResult[] {
  return services.length === 0 ? [] : [warning(found(namesOf(services)), remedy)]
}

function namesOf(services: readonly BalancedService[]): string {
  return someOf(services.map(({ key }) => key))
}
