/**
 * Cables a site. At a hosting provider, each node has a link of its own to the router instead of a LAN.
 *
 *   clients 192.0.2.0/24 ──┐        ┌── lan1 10.1.0.0/24 ── h1, h2, … ── private 10.3.0.0/24 (`two-nics`)
 *                          ├ router ┤
 *   API 198.51.100.1 ──────┘        └── lan2 10.2.0.0/24 ── the last node (`two-segments`)
 */
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { API_ADDRESS } from '../../cloud/rules.ts'
import { GOSSIP_PORT } from '../../simulate/identities.ts'
import type { NicSpec } from '../machine/stack.ts'
import { addressesOf, isRented, type NodeSpec, nodesOf, type SiteSpec } from '../spec.ts'
import type { Scheduler } from '../time/scheduler.ts'
import { NO_DATA, udpFrame } from './frames.ts'
import { Router, ROUTER } from './router.ts'
import { Fabric, type Hop, Switch } from './switch.ts'

const LAN_MS = 0.1
const INTERNET_MS = 5
const CLIENTS = 8
const GOSSIP_FRAME = udpFrame({ local: 0, localPort: 0, remote: 0, remotePort: GOSSIP_PORT }, NO_DATA)

export class Topology {
  readonly fabric = new Fabric()
  readonly router: Router
  readonly clients: NicSpec
  readonly api: NicSpec
  /** By node name. The first NIC is the public one. */
  readonly nics: ReadonlyMap<string, readonly NicSpec[]>
  readonly #scheduler: Scheduler
  readonly #switches = new Map<string, Switch>()
  readonly #hasVips: boolean
  #macs = 0

  constructor(site: SiteSpec, scheduler: Scheduler) {
    this.#scheduler = scheduler
    this.#hasVips = site.mode !== 'node-ip'
    this.router = new Router(scheduler, this.#hasVips ? addressesOf(site).map(parseIpv4) : [])
    const nicsOf = (node: NodeSpec): NicSpec[] => [
      isRented(site)
        ? this.#rented(node)
        : this.#routed(`lan${node.segment}`, [node.publicAddress], site.lanMs ?? LAN_MS),
      ...(site.layout === 'two-nics' ? [this.#nic('private', [node.nodeAddress], LAN_MS)] : []),
    ]
    this.nics = new Map(nodesOf(site).map((node) => [node.name, nicsOf(node)]))
    const clients = Array.from({ length: CLIENTS }, (_, i) => `192.0.2.${10 + i}`)
    this.clients = this.#routed('internet', clients, INTERNET_MS)
    this.api = this.#routed('provider', [API_ADDRESS], INTERNET_MS)
  }

  /** Whether the faults in effect let frames pass both ways between a node's public NIC and the router. */
  reachesRouter(node: string): boolean {
    return this.#passes(node, ROUTER, this.nics.get(node)![0]!, NO_DATA)
  }

  /** Whether two nodes can exchange gossip and redirected packets. */
  cooperate(a: string, b: string): boolean {
    return this.#passes(a, b, this.nics.get(a)!.at(-1)!, GOSSIP_FRAME)
  }

  /** Whether a probe through the gateway to an address at the node `to` would arrive, and its reply would return. */
  hasView(from: string, to: string): boolean {
    return (
      this.reachesRouter(from) &&
      this.reachesRouter(to) &&
      this.#passes(from, to, this.nics.get(to)![0]!, NO_DATA, this.#hasVips)
    )
  }

  /** Whether a hop connects two nodes without the router. */
  isSwitched({ from, to, via }: Hop): boolean {
    return [from, to].every((node) => this.nics.get(node)?.some((nic) => nic.switch.name === via))
  }

  #passes(a: string, b: string, { switch: { name: via } }: NicSpec, frame: Uint8Array, isClientPath = false): boolean {
    const drops = (from: string, to: string): boolean => this.fabric.drops({ from, to, via, isClientPath }, frame)
    return !drops(a, b) && !drops(b, a)
  }

  #nic(name: string, addresses: readonly string[], latencyMs: number): NicSpec {
    const found = this.#switches.getOrInsertComputed(
      name,
      () => new Switch(name, this.#scheduler, this.fabric, latencyMs),
    )
    const mac = Uint8Array.of(2, 0, 0, 0, 0, ++this.#macs)
    return { switch: found, mac, addresses: [...new Set(addresses)].map(parseIpv4), prefixLength: 24 }
  }

  #routed(name: string, addresses: readonly string[], latencyMs: number): NicSpec {
    const isNew = !this.#switches.has(name)
    const nic = this.#nic(name, addresses, latencyMs)
    const gateway = ((nic.addresses[0]! | 0xff) >>> 0) - 1
    if (isNew) this.router.connect({ switch: nic.switch, address: gateway, has: (one) => (one ^ gateway) >>> 8 === 0 })
    return { ...nic, gateway }
  }

  #rented({ name, publicAddress, anchor = publicAddress }: NodeSpec): NicSpec {
    const nic = this.#nic(`link-${name}`, [publicAddress, anchor], LAN_MS)
    const gateway = parseIpv4('172.31.1.1')
    this.router.connect({
      switch: nic.switch,
      address: gateway,
      has: (one) => nic.addresses.includes(one),
      isProxy: true,
    })
    return { ...nic, prefixLength: 32, gateway }
  }
}
