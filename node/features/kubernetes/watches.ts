/** The daemon's watches: Services, EndpointSlices and Nodes, and DPR's own DaemonSet and Lease. */
import { setTimeout as sleep } from 'node:timers/promises'
import type { IDaemonSet } from 'kubernetes-models/apps/v1'
import type { ILease } from 'kubernetes-models/coordination.k8s.io/v1'
import type { IEndpointSlice } from 'kubernetes-models/discovery.k8s.io/v1'
import type { INode, IService } from 'kubernetes-models/v1'
import { hasStatus, type ApiClient } from './client.ts'
import { reduceNode, type KubeNode } from './nodes.ts'
import { reduceService, reduceSlice } from './objects.ts'
import type { KubeObjects, KubeService, KubeSlice } from './objects.ts'
import { Reflector } from './reflector.ts'

/** How long SIGTERM waits for the API server. The daemon keeps serving meanwhile. */
const CHECK_MS_MAX = 2_000
/** The same after a refusal, which makes an uninstall likely. With the drain, it must fit the pod's grace period. */
const REFUSED_CHECK_MS_MAX = 10_000
const POLL_MS = 20

type Labels = Readonly<Record<string, string>>

export interface SliceChange {
  before: KubeSlice | undefined
  now: KubeSlice | undefined
}

export interface WatchesOptions {
  client: ApiClient
  /** Name of this node. */
  node: string
  resourceName: string
  /** Called when `objects` may have changed, with the details if one EndpointSlice has. */
  changed: (kind: 'services' | 'endpointslices' | 'nodes', slice?: SliceChange) => void
  /** Called with the reason when a watch fails, and with undefined when it works. */
  failed: (kind: string, reason: string | undefined) => void
}

export class Watches {
  readonly services: Reflector<IService, KubeService>
  readonly lease: Reflector<ILease, ILease>
  readonly leasePath: string
  readonly #slices: Reflector<IEndpointSlice, KubeSlice>
  readonly #nodes: Reflector<INode, KubeNode>
  /** The node selector of the DaemonSet, unless the DaemonSet is being deleted. */
  readonly #daemonSet: Reflector<IDaemonSet, Labels>
  readonly #node: string
  #ownLabels: Labels = {}
  /** A reference to the DaemonSet, once it has been seen. */
  #owner: object | undefined
  readonly #client: ApiClient
  readonly #resourceName: string
  /** Whether a direct read has shown that no pod will follow. */
  #isUninstallConfirmed = false

  constructor({ client, node, resourceName, changed, failed }: WatchesOptions) {
    const of = (kind: 'services' | 'endpointslices' | 'nodes', prefix: string) => ({
      client,
      path: `${prefix}/${kind}`,
      changed: () => changed(kind),
      failed: (reason: string | undefined) => failed(kind, reason),
    })
    const own = (kind: string, prefix: string) => ({
      client,
      path: `${prefix}/namespaces/${client.namespace}/${kind}`,
      selectors: { fieldSelector: `metadata.name=${resourceName}` },
      changed: () => undefined,
      failed: (reason: string | undefined) => failed(kind, reason),
    })
    this.#node = node
    this.#client = client
    this.#resourceName = resourceName
    this.services = new Reflector({ ...of('services', '/api/v1'), reduce: reduceService })
    this.#slices = new Reflector({
      ...of('endpointslices', '/apis/discovery.k8s.io/v1'),
      selectors: { labelSelector: '!service.kubernetes.io/headless' },
      reduce: reduceSlice,
      changed: (slice) => changed('endpointslices', slice),
    })
    this.#nodes = new Reflector({
      ...of('nodes', '/api/v1'),
      reduce: (object: INode) => {
        if (object.metadata?.name === node) this.#ownLabels = object.metadata.labels ?? {}
        return reduceNode(object)
      },
    })
    this.#daemonSet = new Reflector({
      ...own('daemonsets', '/apis/apps/v1'),
      reduce: (object: IDaemonSet) => {
        this.#owner = { apiVersion: 'apps/v1', kind: 'DaemonSet', name: resourceName, uid: object.metadata?.uid }
        return selectorOf(object)
      },
    })
    const leases = own('leases', '/apis/coordination.k8s.io/v1')
    this.lease = new Reflector({ ...leases, reduce: (lease: ILease) => lease })
    this.leasePath = `${leases.path}/${resourceName}`
  }

  /** Starts the watches. They run until the client is closed. */
  start(): void {
    for (const reflector of [this.services, this.#slices, this.#nodes, this.#daemonSet, this.lease])
      void reflector.run()
  }

  get isSynced(): boolean {
    return this.services.isSynced && this.#slices.isSynced && this.#nodes.isSynced
  }

  /** Whether the Nodes follow the API server. */
  get areNodesCurrent(): boolean {
    return this.#nodes.isCurrent
  }

  /** Returns the owner references with which Kubernetes deletes an object together with DPR; undefined if it is too late. */
  owners(): object[] | undefined {
    if (this.#owner === undefined) return this.#daemonSet.isSynced ? [] : undefined
    return this.isUninstalled ? undefined : [this.#owner]
  }

  /** Returns the current objects. Use it only if `isSynced`. */
  objects(): KubeObjects {
    return {
      services: [...this.services.items.values()],
      slices: [...this.#slices.items.values()].filter(
        ({ service, apiServers }) => isLoadBalancer(this.services.items.get(service)) || apiServers !== undefined,
      ),
      nodes: [...this.#nodes.items.values()].toSorted((a, b) => (a.name < b.name ? -1 : 1)),
    }
  }

  /**
   * Whether no pod will follow this one: the DaemonSet or the Node has been deleted, or the node selector no longer
   * matches. An established watch reports this even if an uninstall has already removed the permissions.
   */
  get isUninstalled(): boolean {
    if (this.#isUninstallConfirmed) return true
    if (this.#owner === undefined || !this.#daemonSet.isSynced || !this.#nodes.isSynced) return false
    const [selector] = this.#daemonSet.items.values()
    return !this.#nodes.items.has(`/${this.#node}`) || !selects(selector, this.#ownLabels)
  }

  /**
   * Like `isUninstalled`, but allows for watches that lag behind the kubelet: reads the objects directly, and waits for
   * the watches if that fails. A refusal alone proves nothing, because the permissions may just be broken.
   */
  async checkUninstalled(nowMs: () => number): Promise<boolean> {
    if (this.#owner === undefined || this.isUninstalled) return this.isUninstalled
    const startedMs = nowMs()
    let limitMs = CHECK_MS_MAX
    const readDirectly = async (): Promise<void> => {
      const [daemonSet, node] = await Promise.all([
        this.#read<IDaemonSet>(`/apis/apps/v1/namespaces/${this.#client.namespace}/daemonsets`, this.#resourceName),
        this.#read<INode>('/api/v1/nodes', this.#node),
      ])
      this.#isUninstallConfirmed = !daemonSet || !node || !selects(selectorOf(daemonSet), node.metadata?.labels)
      limitMs = 0
    }
    readDirectly().catch((error: unknown) => {
      if (hasStatus(error, 401, 403)) limitMs = REFUSED_CHECK_MS_MAX
    })
    const isDecided = (): boolean => this.isUninstalled || nowMs() - startedMs >= limitMs
    while (!isDecided()) await sleep(POLL_MS)
    return this.isUninstalled
  }

  /** Uses a list, which needs no further permission. Unlike a 404, an empty list cannot be a proxy's error page. */
  async #read<T>(path: string, name: string): Promise<T | undefined> {
    let found: T | undefined
    const query = `fieldSelector=metadata.name%3D${name}`
    const { resourceVersion } = await this.#client.list(`${path}?${query}`, (object) => (found = object))
    if (resourceVersion === undefined) throw new Error('the response is not a list')
    return found
  }
}

function selectorOf({ metadata, spec }: IDaemonSet): Labels | undefined {
  return metadata?.deletionTimestamp ? undefined : (spec?.template.spec?.nodeSelector ?? {})
}

function selects(selector: Labels | undefined, labels: Labels = {}): boolean {
  return selector !== undefined && Object.entries(selector).every(([key, value]) => labels[key] === value)
}

/** Services of other types have the class ''. */
function isLoadBalancer(service: KubeService | undefined): boolean {
  return service !== undefined && service.loadBalancerClass !== ''
}
