/** The daemon's watches: Services, EndpointSlices and Nodes, and DPR's own DaemonSet and Lease. */
import type { IDaemonSet } from 'kubernetes-models/apps/v1'
import type { ILease } from 'kubernetes-models/coordination.k8s.io/v1'
import type { IEndpointSlice } from 'kubernetes-models/discovery.k8s.io/v1'
import type { INode, IService } from 'kubernetes-models/v1'
import type { ApiClient } from './client.ts'
import { reduceNode, type KubeNode } from './nodes.ts'
import { reduceService, reduceSlice } from './objects.ts'
import type { KubeObjects, KubeService, KubeSlice } from './objects.ts'
import { Reflector } from './reflector.ts'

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
      reduce: ({ metadata, spec }: IDaemonSet) => {
        this.#owner = { apiVersion: 'apps/v1', kind: 'DaemonSet', name: resourceName, uid: metadata?.uid }
        return metadata?.deletionTimestamp ? undefined : (spec?.template.spec?.nodeSelector ?? {})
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
    if (this.#owner === undefined || !this.#daemonSet.isSynced || !this.#nodes.isSynced) return false
    const [selector] = this.#daemonSet.items.values()
    if (selector === undefined || !this.#nodes.items.has(`/${this.#node}`)) return true
    return Object.entries(selector).some(([key, value]) => this.#ownLabels[key] !== value)
  }
}

/** Services of other types have the class ''. */
function isLoadBalancer(service: KubeService | undefined): boolean {
  return service !== undefined && service.loadBalancerClass !== ''
}
