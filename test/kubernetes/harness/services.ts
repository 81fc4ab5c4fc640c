/** Creates Services for the test application, and waits until kube-proxy and DPR have applied them. */
import { expect } from 'vitest'
import { eventually, untilPasses } from '../../patience.ts'
import type { Target } from './client.ts'
import type { Daemons } from './daemons.ts'
import type { Mode } from './installation.ts'
import type { Api } from './json-request.ts'
import { untilProxiesSynced } from './kube-proxy.ts'
import { ipv4Of, type NodeName } from './network.ts'

export const SERVICES = '/api/v1/namespaces/default/services'
export const SLICES = '/apis/discovery.k8s.io/v1/namespaces/default/endpointslices'
const POLLING = { everyMs: 100 }

export interface ServiceOptions {
  labels?: Record<string, string>
  annotations?: Record<string, string>
  /** Replaces fields of the default: class `dpr`, policy `Local`, the pods of `app=web`, and ports `http` and `echo`. */
  spec?: Record<string, unknown>
}

export interface Service {
  name: string
  /** Port numbers that no other Service has. */
  http: number
  echo: number
}

/** A Service that is in force. */
export interface Served extends Service {
  addresses: string[]
}

/** A Service with the targets at which its connections arrive at one node. */
export interface Entry extends Service {
  requests: Target
  held: Target
}

interface ServiceObject {
  metadata: { name: string }
  spec: {
    externalTrafficPolicy: string
    ipFamilies: string[]
    sessionAffinity: string
    loadBalancerSourceRanges?: string[]
  }
  status: { loadBalancer: { ingress?: { ip: string }[] } }
}

interface Slice {
  addressType: string
  endpoints: { nodeName: string; conditions: { ready?: boolean; serving?: boolean } }[] | null
}

export class Services {
  readonly #api: Api
  readonly #daemons: Daemons
  readonly #mode: Mode
  #created = 0

  constructor(api: Api, daemons: Daemons, mode: Mode) {
    this.#api = api
    this.#daemons = daemons
    this.#mode = mode
  }

  async create({ labels, annotations, spec }: ServiceOptions = {}): Promise<Service> {
    const number = ++this.#created
    const service = { name: `service-${number}`, http: 11_000 + number, echo: 13_000 + number }
    const defaults = {
      type: 'LoadBalancer',
      loadBalancerClass: 'dpr',
      externalTrafficPolicy: 'Local',
      allocateLoadBalancerNodePorts: false,
      selector: { app: 'web' },
      ports: [
        { name: 'http', port: service.http, targetPort: 8080 },
        { name: 'echo', port: service.echo, targetPort: 7070 },
      ],
    }
    await this.#api('POST', SERVICES, {
      metadata: { name: service.name, labels, annotations },
      spec: { ...defaults, ...spec },
    })
    return service
  }

  /** Creates a Service and waits until it is in force. */
  async serve(options?: ServiceOptions): Promise<Served> {
    return this.untilInForce(await this.create(options))
  }

  /** Like `serve`, with an address at which connections arrive at the given node. A hash selects each VIP's owner. */
  async serveVia(node: NodeName, options?: ServiceOptions): Promise<Entry> {
    const service = await this.create(options)
    const { items } = await this.#api<{ items: ServiceObject[] }>('GET', SERVICES)
    const taken = new Set(items.filter(({ metadata }) => metadata.name !== service.name).flatMap(addressesOf))
    let address = ipv4Of(node)
    for (let host = 30; this.#mode === 'floating-vip'; host--) {
      expect(host, `${node} owns no VIP`).toBeGreaterThan(1)
      address = `10.77.1.${host}`
      if (taken.has(address)) continue
      await this.patch(service, { metadata: { annotations: { 'dpr/addresses': address } } })
      await this.untilAddresses(service, ([first]) => first === address)
      if ((await this.untilOwned(address)) === node) break
    }
    await this.untilInForce(service)
    return { ...service, requests: { address, port: service.http }, held: { address, port: service.echo } }
  }

  async patch({ name }: Service, change: object): Promise<void> {
    await this.#api('PATCH', `${SERVICES}/${name}`, change)
  }

  /** Assigns addresses, as another load balancer does. */
  async writeStatus({ name }: Service, addresses: readonly string[]): Promise<void> {
    const ingress = addresses.map((ip) => ({ ip, ipMode: 'VIP' }))
    await this.#api('PATCH', `${SERVICES}/${name}/status`, { status: { loadBalancer: { ingress } } })
  }

  async delete({ name }: Service): Promise<void> {
    await this.#api('DELETE', `${SERVICES}/${name}`)
  }

  /** One request per Service, because the API server limits the duration of a request. */
  async deleteAll(): Promise<void> {
    const path = `${SERVICES}?fieldSelector=spec.type%3DLoadBalancer`
    const { items } = await this.#api<{ items: ServiceObject[] }>('GET', path)
    for (const { metadata } of items) await this.#api('DELETE', `${SERVICES}/${metadata.name}`)
  }

  async addresses({ name }: Service): Promise<string[]> {
    return addressesOf(await this.#api('GET', `${SERVICES}/${name}`))
  }

  untilAddresses(service: Service, areRight = (all: string[]) => all.length > 0): Promise<string[]> {
    const limits = { withinMs: 300_000 }
    return eventually(`addresses of ${service.name}`, () => this.addresses(service), areRight, limits)
  }

  /** Waits for an Event on the Service, and returns its type and message. */
  async untilEvent({ name }: Service, reason: string): Promise<string> {
    const path = `/api/v1/namespaces/default/events?fieldSelector=involvedObject.name%3D${name}`
    const list = () => this.#api<{ items: { type: string; reason: string; message: string }[] }>('GET', path)
    const texts = async () => (await list()).items.map((one) => `${one.reason} ${one.type}: ${one.message}`)
    const matches = (text: string): boolean => text.startsWith(`${reason} `)
    const all = await eventually(`Event ${reason} on ${name}`, texts, (found) => found.some(matches), POLLING)
    return all.find(matches)!.slice(reason.length + 1)
  }

  /** Waits until all daemons agree that a VIP is at its preferred owner, and returns that node. */
  untilOwned(vip: string): Promise<NodeName> {
    return untilPasses(async () => {
      const statuses = await Promise.all(this.#daemons.nodes.map((node) => this.#daemons.status(node)))
      const rows = statuses.map(({ addresses }) => addresses.find(({ address }) => address === vip))
      const owner = rows[0]?.announcer
      for (const row of rows) expect(row, `VIP ${vip}`).toMatchObject({ announcer: owner, homes: [owner] })
      return owner as NodeName
    }, POLLING)
  }

  /** Waits by reading state, without test traffic, so that the first connection afterwards must succeed. */
  async untilInForce(service: Service): Promise<Served> {
    const nodeCount = this.#daemons.nodes.length
    await this.untilAddresses(service, ({ length }) => length >= (this.#mode === 'node-ip' ? nodeCount : 1))
    const check = () => untilPasses(() => this.#checkDaemons(service), POLLING)
    await check()
    await untilProxiesSynced(this.#api, this.#daemons.nodes)
    // After an outage of the API server, kube-proxy needs up to a minute, in which the endpoints may change.
    const addresses = await check()
    if (this.#mode === 'floating-vip') {
      for (const vip of addresses) await this.untilOwned(vip)
      // Only a VIP's owner shows which backend nodes do not accept that VIP yet.
      await this.#daemons.untilConnected()
      await check()
    }
    return { ...service, addresses }
  }

  /** @returns the Service's addresses @throws unless every daemon has the Service's current settings and endpoints */
  async #checkDaemons({ name }: Service): Promise<string[]> {
    const object = await this.#api<ServiceObject>('GET', `${SERVICES}/${name}`)
    const { externalTrafficPolicy, ipFamilies, sessionAffinity, loadBalancerSourceRanges } = object.spec
    const endpoints = await this.#endpointNodes(name, ipFamilies)
    const isIt = ({ service }: { service: string }): boolean => service === `default/${name}`
    for (const node of this.#daemons.nodes) {
      const settings = (await this.#daemons.status(node)).serviceSettings?.find(isIt)
      expect(settings, `${name} on ${node}`).toBeDefined()
      expect([settings!.vips?.toSorted(), settings!.affinity, settings!.allowEntries]).toEqual([
        this.#mode === 'floating-vip' ? addressesOf(object).toSorted() : undefined,
        sessionAffinity === 'ClientIP' ? 'client' : undefined,
        loadBalancerSourceRanges?.length,
      ])
      const peers = await this.#daemons.peers(node)
      for (const peer of this.#daemons.nodes) {
        const row = peers.find((one) => one.name === peer && one.status === 'alive')
        const state = row?.services.find(isIt)
        const count = endpoints.filter((one) => one === peer).length
        const healthy = { health: 'healthy', ...(externalTrafficPolicy === 'Local' && { endpoints: count }) }
        const expected = externalTrafficPolicy === 'Local' && count === 0 ? { excluded: true } : healthy
        expect(state, `${name} on ${peer}, as ${node} sees it`).toMatchObject(expected)
        expect(state?.byVip).toBeUndefined()
        // The path to a peer opens before that peer has set up the node IP of a new node.
        if (this.#mode === 'node-ip' && count > 0 && !row!.draining)
          expect(row!.eligible, `${node} may redirect to ${peer}`).toBe(true)
      }
    }
    return addressesOf(object)
  }

  /** The node of each endpoint that should get connections. @throws while a family has no endpoint */
  async #endpointNodes(name: string, families: readonly string[]): Promise<string[]> {
    const path = `${SLICES}?labelSelector=kubernetes.io/service-name%3D${name}`
    const { items } = await this.#api<{ items: Slice[] }>('GET', path)
    const byFamily = families.map((family) => {
      const all = items.flatMap(({ addressType, endpoints }) => (addressType === family ? (endpoints ?? []) : []))
      const ready = all.filter(({ conditions }) => conditions.ready !== false)
      const chosen = ready.length > 0 ? ready : all.filter(({ conditions }) => conditions.serving === true)
      expect(chosen, `${family} endpoints of ${name}`).not.toEqual([])
      return chosen.map(({ nodeName }) => nodeName)
    })
    return byFamily[0]!
  }
}

export function addressesOf({ status }: Pick<ServiceObject, 'status'>): string[] {
  return (status.loadBalancer.ingress ?? []).map(({ ip }) => ip)
}
