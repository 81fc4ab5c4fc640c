/**
 * Fills the service store from Services, EndpointSlices and Nodes. Every daemon does so for itself, so a node knows
 * where the pods are even while the daemons there are down. Does no I/O.
 *
 * Only the addresses and ports in a Service's status count, because the allocator has checked those for conflicts.
 */
import { isDeepStrictEqual } from 'node:util'
import { OFFERS_MAX } from '../../../gossip/offers.ts'
import { formatIpBlock, ipBlockOf, parseIpPrefix } from '../../base/config/ip.ts'
import type { Config } from '../../base/config/keys.ts'
import type { KubernetesConfig } from '../../base/config/kubernetes-keys.ts'
import { blockContains } from '../../base/config/rule.ts'
import { PREFIXES_MAX } from '../../base/config/service-rules.ts'
import type { Backends } from '../../state/services/service.ts'
import { definitionOf, type ServiceStore, type SourcedService } from '../../state/services/store.ts'
import { isSameList } from '../../base/memo.ts'
import type { KubeNode } from './nodes.ts'
import { oldestFirst, parsePortId, type KubeObjects, type KubeService, type KubeSlice } from './objects.ts'
import { fittest, isAvailable, isIncluded, isOurs, nodeIpsOf } from './scope.ts'
import type { SliceChange } from './watches.ts'

/**
 * Limit for the port names, and for the node names, that are read from one Service's slices. A tenant can create any
 * number of slices, and this many names take about 20 ms.
 */
export const SLICE_NAMES_MAX = 50_000

type TableConfig = Pick<Config, 'publishedRanges'> & { readonly kubernetes: KubernetesConfig }

/** The services of one Service, and the objects that they were derived from. */
interface Derived {
  readonly service: KubeService
  readonly slices: readonly KubeSlice[]
  readonly candidates: Candidates
  /** The source ranges; empty if the datapath has no space for them. */
  readonly allow: readonly string[]
  readonly parts: readonly SourcedService[]
}

/** The nodes that may serve a Service. Most Services share one such object. */
interface Candidates {
  readonly names: ReadonlySet<string>
  /** Those among `names` that are ready and have a pod network. */
  readonly available: ReadonlySet<string>
  /** Those among `available` that are not being deleted. */
  readonly staying: ReadonlySet<string>
  /**
   * `externalTrafficPolicy: Cluster`: kube-proxy on any node reaches every pod. A connection depends on that node's
   * conntrack entry, so only the fittest nodes are used.
   */
  readonly proxies: Backends
}

export class StoreFeed {
  readonly #config: TableConfig
  readonly #store: ServiceStore
  #nodes: readonly KubeNode[] = []
  /** By the addresses in the status; with a pool, there is only one entry. */
  #candidates = new Map<string, Candidates>()
  #derived = new Map<string, Derived>()

  constructor(config: TableConfig, store: ServiceStore) {
    this.#config = config
    this.#store = store
  }

  /** Applies a complete set of objects. Only Services whose objects have changed are derived again. */
  replace({ services, slices, nodes }: KubeObjects): void {
    const { kubernetes } = this.#config
    const included = nodes.filter((node) => isIncluded(node, kubernetes))
    const known = isSameList(included, this.#nodes) ? this.#candidates : undefined
    this.#nodes = included
    this.#candidates = new Map()
    const slicesOf = Map.groupBy(slices, ({ service }) => service)
    let prefixes = 0
    const derive = (service: KubeService): Derived => {
      const [own, before] = [slicesOf.get(service.key) ?? [], this.#derived.get(service.key)]
      const candidates = this.#candidatesOf(service, known)
      const { assigned, sourceRanges } = service
      const fits = assigned.addresses.length > 0 && prefixes + sourceRanges.length <= PREFIXES_MAX
      if (fits) prefixes += sourceRanges.length
      const allow = fits && sourceRanges.length > 0 ? canonicalBlocks(sourceRanges) : NO_RANGES
      const isSame = before?.service === service && before.candidates === candidates && before.allow === allow
      if (isSame && isSameList(own, before.slices)) return before
      const inputs = { service, slices: own, candidates, allow }
      return { ...inputs, parts: this.#partsOf(inputs) }
    }
    const ours = oldestFirst(services.filter((service) => isOurs(service, kubernetes)))
    this.#derived = new Map(ours.map((service) => [service.key, derive(service)]))
    this.#storeAll()
  }

  /** Applies changes of EndpointSlices, in order. Each Service is derived once. */
  changeSlice(...changes: readonly SliceChange[]): void {
    const changed = new Map<string, Set<KubeSlice>>()
    const slicesOf = ({ service }: KubeSlice): Set<KubeSlice> | undefined => {
      const known = this.#derived.get(service)
      if (known !== undefined && !changed.has(service)) changed.set(service, new Set(known.slices))
      return changed.get(service)
    }
    for (const { before, now } of changes) {
      if (before !== undefined) slicesOf(before)?.delete(before)
      if (now !== undefined) slicesOf(now)?.add(now)
    }
    let isRedefined = false
    for (const [key, [...slices]] of changed) {
      const known = this.#derived.get(key)!
      const parts = this.#partsOf({ ...known, slices })
      this.#derived.set(key, { ...known, slices, parts })
      const { table } = this.#store.current
      const isStored = (part: SourcedService): boolean =>
        isDeepStrictEqual(definitionOf(part), table.all[table.placeOf(part.name)])
      // If the definitions change, so may the services that fit within the limits.
      if (parts.length === known.parts.length && parts.every(isStored))
        for (const part of parts) this.#store.upsert(part)
      else isRedefined = true
    }
    if (isRedefined) this.#storeAll()
  }

  #storeAll(): void {
    this.#store.replace(withinLimits([...this.#derived.values()].flatMap(({ parts }) => parts)))
  }

  #candidatesOf({ assigned }: KubeService, known: ReadonlyMap<string, Candidates> | undefined): Candidates {
    const { publishedRanges: pool, kubernetes } = this.#config
    const key = pool.length > 0 ? '' : assigned.addresses.join()
    let candidates = this.#candidates.get(key) ?? known?.get(key)
    if (candidates === undefined) {
      // Without a pool, kube-proxy translates packets to a node IP only if the status lists that IP.
      const listed = new Set(assigned.addresses)
      const nodes = this.#nodes.filter(
        (node) => pool.length > 0 || nodeIpsOf(node, kubernetes).some((ip) => listed.has(ip)),
      )
      const proxies = new Map(fittest(nodes, (node) => node).map(({ name }) => [name, {}]))
      const namesOf = (some: readonly KubeNode[]) => new Set(some.map(({ name }) => name))
      const available = nodes.filter(isAvailable)
      const staying = namesOf(available.filter(({ isDeleting }) => isDeleting !== true))
      candidates = { names: namesOf(nodes), available: namesOf(available), staying, proxies }
    }
    this.#candidates.set(key, candidates)
    return candidates
  }

  /** Returns one service for each protocol and set of backend nodes. Named target ports may exist on only some pods. */
  #partsOf({ service, slices, candidates, allow }: Omit<Derived, 'parts'>): SourcedService[] {
    const { publishedRanges: pool } = this.#config
    const { addresses } = service.assigned
    const admitted = new Set(service.assigned.ports)
    const vips = addresses.filter((address) => pool.some((range) => blockContains(range, address)))
    if ((pool.length > 0 ? vips.length : candidates.names.size) === 0) return []
    const backendsOf = backendFinder(service, slices, candidates)
    const ports = service.ports.flatMap(({ id, name }) => {
      const { protocol, port } = parsePortId(id)
      if (!admitted.has(id) || (protocol !== 'tcp' && protocol !== 'udp')) return []
      return { id, protocol, port, ...backendsOf(name) } as const
    })
    const groups = Map.groupBy(ports, ({ protocol, group }) => `${protocol} ${group}`)
    return [...groups.values()].map((same, at) => {
      const { id, protocol, port, backends } = same[0]!
      return {
        name: at === 0 ? service.key : `${service.key}:${id}`,
        protocol,
        port,
        ports: same.map((one) => ({ first: one.port, last: one.port })),
        backends,
        ...(pool.length > 0 && { vips }),
        // kube-proxy remembers a client's pod only on one node, so the client must always reach that node.
        ...(service.hasAffinity && { affinity: 'client' as const }),
        ...(allow.length > 0 && { allow }),
      }
    })
  }
}

interface PortBackends {
  backends: Backends
  /** The same number for equal backends. */
  group: number
}

/** Returns a function from a port's name to its backend nodes. Ports with the same slices share the work. */
function backendFinder(
  { families, isLocal }: KubeService,
  slices: readonly KubeSlice[],
  candidates: Candidates,
): (portName: string) => PortBackends {
  const placesOf = new Map<string, number[]>()
  let [portNamesRead, nodeNamesRead] = [0, 0]
  for (const [place, { family, portNames }] of slices.entries()) {
    if (family !== families[0]) continue
    portNamesRead += portNames.length
    if (portNamesRead > SLICE_NAMES_MAX) break
    for (const name of portNames) placesOf.getOrInsert(name, []).push(place)
  }
  const [bySlices, groups] = [new Map<string, PortBackends>(), new Map<string, number>()]
  return (portName) => {
    const places = placesOf.get(portName) ?? []
    const key = places.join()
    return bySlices.getOrInsertComputed(key, () => {
      const own: KubeSlice[] = []
      for (const slice of places.map((place) => slices[place]!)) {
        if (nodeNamesRead >= SLICE_NAMES_MAX) break
        nodeNamesRead += 1 + Object.keys(slice.ready).length + Object.keys(slice.terminating).length
        own.push(slice)
      }
      const backends = isLocal ? nodesWithPods(own, candidates) : hasPods(own) ? candidates.proxies : NO_BACKENDS
      const content = backends === candidates.proxies ? '' : JSON.stringify([...backends])
      return { backends, group: groups.getOrInsert(content, groups.size) }
    })
  }
}

/**
 * `externalTrafficPolicy: Local`: the nodes with ready pods, or else those whose terminating pods still serve.
 * A node that is being deleted serves only if no other has a ready pod. Unavailable nodes are the last resort.
 */
function nodesWithPods(slices: readonly KubeSlice[], candidates: Candidates): Backends {
  const count = (state: 'ready' | 'terminating', nodes: ReadonlySet<string>): Backends => {
    const pods = new Map<string, number>()
    for (const [name, number] of slices.flatMap((slice) => Object.entries(slice[state])))
      pods.set(name, (pods.get(name) ?? 0) + number)
    const names = [...pods.keys()].filter((name) => nodes.has(name)).toSorted()
    return new Map(names.map((name) => [name, { endpoints: pods.get(name)! }]))
  }
  const staying = count('ready', candidates.staying)
  if (staying.size > 0) return staying
  for (const nodes of [candidates.available, candidates.names]) {
    for (const state of ['ready', 'terminating'] as const) {
      const backends = count(state, nodes)
      if (backends.size > 0) return backends
    }
  }
  return NO_BACKENDS
}

const NO_BACKENDS: Backends = new Map()

function hasPods(slices: readonly KubeSlice[]): boolean {
  return slices.some(({ ready, terminating }) => Object.keys({ ...ready, ...terminating }).length > 0)
}

const NO_RANGES: readonly string[] = []
const canonical = new WeakMap<readonly string[], readonly string[]>()

function canonicalBlocks(ranges: readonly string[]): readonly string[] {
  return canonical.getOrInsertComputed(ranges, () => ranges.flatMap(canonicalBlock))
}

/** Kubernetes accepts host bits in a source range. */
function canonicalBlock(text: string): string[] {
  const prefix = parseIpPrefix(text)
  return prefix === undefined ? [] : [formatIpBlock(ipBlockOf(prefix.address, prefix.prefixLength))]
}

/**
 * Drops services that overlap an older one, which happens only if someone else writes a status, and everything that the
 * datapath has no space for. kube-proxy still enforces a dropped list of source ranges.
 */
function withinLimits(services: readonly SourcedService[]): SourcedService[] {
  const taken = new Set<string>()
  let prefixes = 0
  return services.slice(0, OFFERS_MAX).flatMap((service) => {
    const { protocol, ports, vips = [''], allow = [] } = service
    const frontends = vips.flatMap((vip) => ports.map(({ first }) => `${vip} ${protocol} ${first}`))
    if (frontends.some((frontend) => taken.has(frontend))) return []
    for (const frontend of frontends) taken.add(frontend)
    if (prefixes + allow.length > PREFIXES_MAX) return { ...service, allow: undefined }
    prefixes += allow.length
    return service
  })
}
