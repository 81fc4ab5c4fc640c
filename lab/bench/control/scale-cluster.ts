/**
 * One node's real control plane in a large cluster, fed with Kubernetes objects or with the services of a file. Gossip
 * is a list of members, and the datapath writes to ordinary memory.
 */
import type { Member, Membership } from '../../../gossip/types.ts'
import { parseConfig } from '../../../node/base/config/config.ts'
import type { Config } from '../../../node/base/config/keys.ts'
import { ControlPlane } from '../../../node/control/control-plane.ts'
import { Hosts } from '../../../node/features/reachability/hosts.ts'
import { OwnLoad } from '../../../node/features/health/load/own-load.ts'
import type { KubeNode } from '../../../node/features/kubernetes/nodes.ts'
import type { KubeService, KubeSlice } from '../../../node/features/kubernetes/objects.ts'
import { StoreFeed } from '../../../node/features/kubernetes/store-feed.ts'
import { linuxInterfaces } from '../../../node/host/linux/interfaces.ts'
import { ServiceStore } from '../../../node/state/services/store.ts'
import { ownRecord } from '../../../node/state/own-record.ts'
import { RestartLeases } from '../../../node/state/restart-leases.ts'
import { MemoryDatapath } from './memory-datapath.ts'

export interface ScaleSpec {
  services: number
  nodes: number
  /**
   * `Local` and `Cluster` are the traffic policies of Kubernetes Services with ten pods each. With `file`, each service
   * selects ten nodes, which advertise its health.
   */
  source: 'Local' | 'Cluster' | 'file'
}

const PODS = 10
const VIPS_MAX = 250
const FIRST_PORT = 20_000

export class ScaleCluster {
  readonly datapath = new MemoryDatapath()
  readonly store = new ServiceStore()
  readonly control: ControlPlane
  readonly #spec: ScaleSpec
  readonly #config: Config
  readonly #feed: StoreFeed
  readonly #vips: readonly string[]
  #nodes: KubeNode[]
  #services: KubeService[] = []
  #slices: KubeSlice[] = []
  #members: Member[]
  #version = 1
  #created = 0
  #seed = 505

  /** @param nowMs the control plane's clock. If it stands still, every round finishes its work. */
  constructor(spec: ScaleSpec, nowMs = () => 0) {
    const text = 'name: n1\nnodeAddress: 10.1.0.1\npublishedRanges: [10.1.1.0/24]\nkubernetes: {}'
    const file = parseConfig(text, 'config.yaml', {})
    this.#spec = spec
    this.#vips = Array.from({ length: Math.min(VIPS_MAX, Math.ceil(spec.services / 2)) }, (_, i) => `10.1.1.${i + 1}`)
    this.#config = { ...file, published: this.#vipsOf(0) }
    this.#feed = new StoreFeed({ ...file, kubernetes: file.kubernetes! }, this.store)
    this.#nodes = Array.from({ length: spec.nodes }, (_, i) => kubeNode(i))
    this.#createServices()
    this.#members = this.#nodes.map((_, i) => this.#memberOf(i))
    const membership = {
      id: 'id-n1',
      members: () => this.#members,
      version: () => this.#version,
      isStale: () => false,
      lastExchangeAgeMs: () => 10,
      setRecord: () => undefined,
      setLoad: () => undefined,
      onAsk: () => () => undefined,
      ask: () => Promise.resolve(new Uint8Array()),
    } satisfies Partial<Membership>
    const hosts = new Hosts()
    this.control = new ControlPlane({
      routes: linuxInterfaces.routes,
      config: this.#config,
      services: this.store,
      attachments: [attachmentOf(0)],
      bootId: 'boot',
      membership: membership as unknown as Membership,
      datapath: this.datapath,
      load: new OwnLoad({ config: this.#config, reader: () => undefined, nowMs: nowMs() }),
      nowMs,
      leases: new RestartLeases(),
      reachability: {
        hosts,
        followHosts: (state, isWanted) =>
          void hosts.update({ ...state, isWanted, pathReplyMs: () => 0, servesClients: () => false }),
      },
    })
    this.control.setAccepted(this.#vips)
    this.control.runRound()
  }

  /** Runs the rounds that a change needs beyond the first, and returns what `measure` returns for each. */
  settle<Result>(measure: (round: () => void) => Result): Result[] {
    const results: Result[] = []
    while (this.control.published.routing.isBehind) results.push(measure(() => this.control.runRound()))
    return results
  }

  /** Moves a pod of a random Service to another node, so that every Service keeps its size. */
  moveEndpoint(): void {
    const place = this.#random(this.#spec.services)
    const before = this.#slices[place]!
    const pods = Object.entries(before.ready).flatMap(([node, count]) => Array.from({ length: count }, () => node))
    const [from] = pods.splice(this.#random(PODS), 1)
    while (pods.length < PODS) pods.push(...[this.#randomNode()].filter((node) => node !== from))
    const now = { ...before, ready: countsOf(pods) }
    this.#slices[place] = now
    this.#feed.changeSlice({ before, now })
    this.control.adopt(this.#config)
  }

  /** Deletes all services, and creates others with the same addresses and ports. */
  replaceServices(): void {
    this.#createServices()
    this.control.adopt(this.#config)
  }

  /** Changes a node's status, load or member record. */
  changeMember(place: number, change: (member: Member) => Partial<Member>): void {
    const member = this.#members[place]!
    this.#members = this.#members.with(place, { ...member, ...change(member) })
    this.#version++
    this.control.runRound()
  }

  cordon(place: number, isCordoned: boolean): void {
    this.#nodes = this.#nodes.with(place, { ...this.#nodes[place]!, isCordoned })
    this.#feed.replace({ services: this.#services, slices: this.#slices, nodes: this.#nodes })
    this.control.adopt(this.#config)
  }

  #createServices(): void {
    const { services, source } = this.#spec
    this.#services = Array.from({ length: services }, (_, i) =>
      kubeService(`shop/s${this.#created++}`, this.#vips[i % this.#vips.length]!, FIRST_PORT + i, source === 'Local'),
    )
    this.#slices = this.#services.map(({ key }) => {
      const ready = countsOf(Array.from({ length: PODS }, () => this.#randomNode()))
      return { service: key, family: 'IPv4', portNames: [''], ready, terminating: {} }
    })
    if (source !== 'file')
      return this.#feed.replace({ services: this.#services, slices: this.#slices, nodes: this.#nodes })
    this.store.replace(
      this.#slices.map(({ service: name, ready }, i) => {
        const port = FIRST_PORT + i
        return { name, protocol: 'tcp', port, ports: [{ first: port, last: port }], nodes: Object.keys(ready) }
      }),
    )
  }

  #memberOf(place: number): Member {
    const [name, attachment, published] = [`n${place + 1}`, attachmentOf(place), this.#vipsOf(place)]
    const config = { ...this.#config, name, nodeAddress: attachment.address, published }
    const claims = published.map((address) => ({ address, epoch: 1 }))
    const own = { stage: 'serving', drained: false, accepts: this.#vips, claims } as const
    const record = ownRecord(config, this.store.current.table, [attachment], `boot-${name}`, own)
    return {
      record: { ...record, id: `id-${name}`, incarnation: 1, protocol: { min: 1, max: 1 }, software: '0' },
      status: 'alive',
      self: place === 0,
      statusSinceMs: 0,
      reportVersion: 1,
      report: { load: 0, source: 'flows', ageMs: 100 },
    }
  }

  #vipsOf(place: number): string[] {
    return this.#vips.filter((_, i) => i % this.#spec.nodes === place)
  }

  #randomNode(): string {
    return `n${this.#random(this.#spec.nodes) + 1}`
  }

  #random(below: number): number {
    this.#seed = (Math.imul(this.#seed, 1_664_525) + 1_013_904_223) >>> 0
    return (this.#seed >>> 8) % below
  }
}

function countsOf(nodes: readonly string[]): Record<string, number> {
  return Object.fromEntries([...Map.groupBy(nodes, (node) => node)].map(([node, some]) => [node, some.length]))
}

function attachmentOf(place: number) {
  const [address, mac] = [`10.1.0.${place + 1}`, `02:00:00:00:00:${(place + 1).toString(16).padStart(2, '0')}`]
  return {
    interface: 'none0',
    ifindex: 7,
    segment: '10.1.0.0/16',
    address,
    prefixLength: 16,
    mac,
    mtu: 1_500,
    up: true,
  }
}

function kubeNode(place: number): KubeNode {
  const flags = { isReady: true, isCordoned: false, isExcluded: false }
  return { name: `n${place + 1}`, internalIps: [`10.1.0.${place + 1}`], externalIps: [], kubeletPort: 10_250, ...flags }
}

function kubeService(key: string, vip: string, port: number, isLocal: boolean): KubeService {
  const id = `tcp/${port}`
  return {
    key,
    uid: key,
    resourceVersion: '1',
    createdAt: '2026-01-01T00:00:00Z',
    loadBalancerClass: 'dpr',
    ports: [{ id, name: '' }],
    families: ['IPv4'],
    requiresDualStack: false,
    isLocal,
    hasAffinity: false,
    sourceRanges: [],
    requested: [],
    assigned: { addresses: [vip], ports: [id] },
  }
}
