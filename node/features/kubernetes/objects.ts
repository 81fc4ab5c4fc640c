/** The parts of Services, EndpointSlices and Nodes that DPR uses, and how they are read from API objects. Pure. */
import { createHash } from 'node:crypto'
import type { IEndpointSlice } from 'kubernetes-models/discovery.k8s.io/v1'
import type { IService } from 'kubernetes-models/v1'
import { z } from 'zod'
import { canonicalIp } from '../../base/config/ip.ts'
import { FRONTENDS_MAX } from '../../base/config/service-rules.ts'
import { nodeSchema } from './nodes.ts'

export const ANNOTATIONS = {
  addresses: 'dpr/addresses',
  addressCount: 'dpr/address-count',
  sharedAddress: 'dpr/shared-address',
  pool: 'dpr/pool',
} as const
/** MetalLB's current prefix, and its legacy prefix. */
const METALLB = ['metallb.io', 'metallb.universe.tf']
const KUBE_VIP_ADDRESSES = 'kube-vip.io/loadbalancerIPs'
/** kube-vip has no sharing key: Services share an address if they request it. */
export const SHARED_ON_REQUEST = KUBE_VIP_ADDRESSES
/** Maximum addresses of one family per Service. DNS responses with more addresses outgrow a UDP packet. */
export const ADDRESS_COUNT_MAX = 16
/** A longer list of source ranges is left to kube-proxy, which enforces it anyway. */
export const SOURCE_RANGES_MAX = 1_024
/** Maximum addresses read from a status, which is enough for four on each of 1,024 nodes, and from `spec.externalIPs`. */
const ADDRESSES_MAX = 4_096
const EXTERNAL_IPS_MAX = 1_024
/** A Service with a longer selector counts as having none. */
const SELECTOR_LABELS_MAX = 16
/** Longer than any address or name. The annotations of a Service may have 256 KiB. */
const WORD_CHARACTERS_MAX = 256
const SOURCE_RANGES = 'service.beta.kubernetes.io/load-balancer-source-ranges'
const SERVICE_LABEL = 'kubernetes.io/service-name'

const texts = z.array(z.string())
const counts = z.record(z.string(), z.number())

const serviceSchema = z.object({
  /** `NAMESPACE/NAME`. */
  key: z.string(),
  uid: z.string(),
  resourceVersion: z.string(),
  createdAt: z.string(),
  /** Empty unless the Service has type LoadBalancer, so that no load balancer serves it. */
  loadBalancerClass: z.string().optional(),
  /** `id` is the protocol and number, such as `tcp/80`. The list ends one port after FRONTENDS_MAX. */
  ports: z.array(z.object({ id: z.string(), name: z.string() })),
  /** `IPv4` and `IPv6`, the primary family first. */
  families: texts,
  requiresDualStack: z.boolean(),
  isLocal: z.boolean(),
  hasAffinity: z.boolean(),
  sourceRanges: texts,
  /** The next four are as the user wrote them. */
  requested: texts,
  addressCount: z.string().optional(),
  sharingKey: z.string().optional(),
  pool: z.string().optional(),
  /** Set if `requested` or `pool` comes from an annotation of MetalLB or kube-vip. */
  hasForeignRequest: z.literal(true).optional(),
  /** Port ids of the NodePorts. */
  nodePorts: texts.optional(),
  externalIps: texts.optional(),
  selector: z.record(z.string(), z.string()).optional(),
  /** The addresses and port ids in the status. */
  assigned: z.object({ addresses: texts, ports: texts }),
})

const sliceSchema = z.object({
  service: z.string(),
  family: z.string(),
  portNames: texts,
  /** Numbers of endpoints by node name. Terminating endpoints count only while they are serving. */
  ready: counts,
  terminating: counts,
  /** Only for the Service `default/kubernetes`: the addresses and port ids of the API servers. */
  apiServers: texts.optional(),
  apiPorts: texts.optional(),
})

/** Everything that the service table is derived from. This is also the format of the state file. */
export const objectsSchema = z.object({
  services: z.array(serviceSchema),
  slices: z.array(sliceSchema),
  nodes: z.array(nodeSchema),
})

export type KubeService = z.infer<typeof serviceSchema>
export type KubeSlice = z.infer<typeof sliceSchema>
export type KubeObjects = z.infer<typeof objectsSchema>
export type Assignment = KubeService['assigned']

/**
 * Returns undefined unless the Service can use a port of a VIP or node IP. Every list is cut to its limit first, so
 * that a huge Service costs no more than a large one.
 */
export function reduceService({ metadata = {}, spec, status }: IService): KubeService | undefined {
  const externalIps = spec?.externalIPs?.slice(0, EXTERNAL_IPS_MAX).map(canonicalIp) ?? []
  const isBalanced = spec?.type === 'LoadBalancer'
  if (spec === undefined || !(isBalanced || spec.type === 'NodePort' || externalIps.length > 0)) return undefined
  const { annotations = {} } = metadata
  const ports = spec.ports ?? []
  const ingress = status?.loadBalancer?.ingress?.slice(0, ADDRESSES_MAX) ?? []
  const ranges = spec.loadBalancerSourceRanges ?? listed(annotations[SOURCE_RANGES], SOURCE_RANGES_MAX + 1)
  const nodePorts = ports.flatMap(({ protocol, nodePort }) => (nodePort ? portId({ protocol, port: nodePort }) : []))
  return {
    key: `${metadata.namespace}/${metadata.name}`,
    uid: metadata.uid!,
    resourceVersion: metadata.resourceVersion!,
    createdAt: metadata.creationTimestamp ?? '',
    loadBalancerClass: isBalanced ? spec.loadBalancerClass : '',
    ports: ports.slice(0, FRONTENDS_MAX + 1).map((port) => ({ id: portId(port), name: port.name ?? '' })),
    families: spec.ipFamilies ?? ['IPv4'],
    requiresDualStack: spec.ipFamilyPolicy === 'RequireDualStack',
    isLocal: spec.externalTrafficPolicy === 'Local',
    hasAffinity: spec.sessionAffinity === 'ClientIP',
    sourceRanges: ranges.length > SOURCE_RANGES_MAX ? [] : ranges.map((range) => range.trim()),
    ...requestOf(annotations, spec.loadBalancerIP),
    ...(nodePorts.length > 0 && { nodePorts }),
    ...(externalIps.length > 0 && { externalIps }),
    ...(spec.selector && Object.keys(spec.selector).length <= SELECTOR_LABELS_MAX && { selector: spec.selector }),
    assigned: {
      addresses: ingress.flatMap(({ ip }) => (ip ? canonicalIp(ip) : [])),
      ports: ingress[0]?.ports?.slice(0, FRONTENDS_MAX).map(portId) ?? [],
    },
  }
}

type Request = Pick<KubeService, 'requested' | 'addressCount' | 'sharingKey' | 'pool' | 'hasForeignRequest'>

/** DPR's annotations take precedence over MetalLB's, and those over kube-vip's. An empty one counts as absent. */
function requestOf(annotations: Readonly<Record<string, string>>, loadBalancerIp: string | undefined): Request {
  const metalLb = (name: string) => METALLB.map((prefix) => annotations[`${prefix}/${name}`]).find(Boolean)
  const [ownAddresses, ownPool] = [annotations[ANNOTATIONS.addresses], annotations[ANNOTATIONS.pool]]
  const kubeVip = annotations[KUBE_VIP_ADDRESSES] || undefined
  const addresses = ownAddresses || (metalLb('loadBalancerIPs') ?? kubeVip)
  // A pool of MetalLB must not override or contradict a request that is addressed to DPR.
  const pool = ownPool || (ownAddresses ? undefined : metalLb('address-pool'))
  const key = annotations[ANNOTATIONS.sharedAddress] || (metalLb('allow-shared-ip') ?? (kubeVip && SHARED_ON_REQUEST))
  const words = listed(addresses ?? loadBalancerIp, 2 * ADDRESS_COUNT_MAX + 1)
  return {
    requested: [...new Set(words.map((word) => canonicalIp(word.slice(0, WORD_CHARACTERS_MAX))))],
    addressCount: annotations[ANNOTATIONS.addressCount]?.slice(0, WORD_CHARACTERS_MAX),
    sharingKey: key && key.length > WORD_CHARACTERS_MAX ? createHash('sha256').update(key).digest('hex') : key,
    pool: pool?.slice(0, WORD_CHARACTERS_MAX),
    ...(!ownAddresses && !ownPool && (addresses ?? pool) !== undefined && { hasForeignRequest: true }),
  }
}

/** Returns the status that `reduceService` reads as this assignment. Only the first address lists the ports. */
export function statusOf({ addresses, ports }: Assignment): object {
  const listedPorts = ports.map(parsePortId).map(({ protocol, port }) => ({ protocol: protocol.toUpperCase(), port }))
  // With ipMode Proxy, kube-proxy would not translate packets to the address.
  const ingress = addresses.map((ip, at) => ({ ip, ipMode: 'VIP', ...(at === 0 && { ports: listedPorts }) }))
  return { loadBalancer: { ingress: ingress.length > 0 ? ingress : null } }
}

export function reduceSlice({ metadata, addressType, ports, endpoints }: IEndpointSlice): KubeSlice | undefined {
  const name = metadata?.labels?.[SERVICE_LABEL]
  if (name === undefined) return undefined
  const [ready, terminating] = [new Map<string, number>(), new Map<string, number>()]
  // The API returns null for an empty list, and an absent condition counts as true.
  const all = (endpoints as typeof endpoints | null) ?? []
  for (const { nodeName = '', conditions = {} } of all) {
    const isDraining = conditions.terminating === true && conditions.serving !== false
    const byNode = conditions.ready !== false ? ready : isDraining ? terminating : undefined
    byNode?.set(nodeName, (byNode.get(nodeName) ?? 0) + 1)
  }
  const service = `${metadata!.namespace}/${name}`
  return {
    service,
    family: addressType,
    portNames: (ports ?? []).map((port) => port.name ?? ''),
    ready: Object.fromEntries(ready),
    terminating: Object.fromEntries(terminating),
    ...(service === 'default/kubernetes' && {
      apiServers: all.flatMap(({ addresses }) => addresses.slice(0, 1).map(canonicalIp)),
      apiPorts: (ports ?? []).flatMap(({ protocol, port }) => (port ? portId({ protocol, port }) : [])),
    }),
  }
}

export function familyOf(address: string): string {
  return address.includes(':') ? 'IPv6' : 'IPv4'
}

export function parsePortId(id: string): { protocol: string; port: number } {
  const [protocol, port] = id.split('/')
  return { protocol: protocol!, port: Number(port) }
}

/** Sorts Services by age, so that all nodes resolve a conflict in the same way. */
export function oldestFirst(services: readonly KubeService[]): KubeService[] {
  return services.toSorted((a, b) =>
    (a.createdAt === b.createdAt ? a.key < b.key : a.createdAt < b.createdAt) ? -1 : 1,
  )
}

export function portId({ protocol = 'TCP', port }: { protocol?: string | undefined; port: number }): string {
  return `${protocol.toLowerCase()}/${port}`
}

function listed(text: string | undefined, most: number): string[] {
  return (text ?? '')
    .matchAll(/[^\s,]+/gu)
    .take(most)
    .map(([word]) => word)
    .toArray()
}
