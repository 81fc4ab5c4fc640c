/** Describes a simulated site as plain data, and derives its addresses and its nodes' configuration files. */
import type { MoveBehavior } from '../cloud/network.ts'
import type { Delivery } from '../cloud/rules.ts'
import { GOSSIP_PORT } from '../simulate/identities.ts'

export const PORTS = { web: 80, voice: 5_060, ftp: 21, db: 5_432 } as const
/** `voice` uses UDP, `ftp` has sticky clients, and `db` has one active node. */
export type ServiceName = keyof typeof PORTS
export const DNS_NAME = 'www.example.org'
export const ANNOUNCE_HOOK = '/etc/dpr/announce'
/** The check of a `single-primary` database, which passes only on the primary. */
export const PRIMARY_PATH = '/primary'

export interface SiteSpec {
  mode: 'floating-vip' | 'node-ip' | 'anycast' | 'floating-ip'
  nodes: number
  datapath: 'bpf' | 'tun'
  policy: 'above-average' | 'ring'
  load: 'requests' | 'flows' | 'cpu'
  /** `two-segments` puts the last node behind the router. With `two-nics`, nodes gossip on a private network. */
  layout: 'one-segment' | 'two-segments' | 'two-nics'
  services: readonly ServiceName[]
  database: 'single-primary' | 'active-passive'
  /** The number of floating VIPs or floating IPs. They start on the first nodes. */
  vips: number
  /** Whether a hook moves the floating VIPs, on a network that answers ARP for dead hosts. */
  hooks: boolean
  /** Whether DNS failover maintains `DNS_NAME`. */
  dns: boolean
  /** How floating IPs arrive and move. */
  delivery: Delivery
  moves: MoveBehavior
  /** Whether the API confirms a move before it takes effect, as AWS does. */
  confirmsEarly: boolean
  /** Whether some connections last for the whole run, so that no drain completes. */
  hasLongLivedClients: boolean
  /** Whether servers can reach a floating IP. Default: true. */
  hasHairpin?: boolean
  /** Multiplies the number of web sessions. Default: 1. */
  webFactor?: number
  /** One-way delay of a LAN. Default: 0.1 ms. */
  lanMs?: number
  /** Replaces top-level configuration keys, by node name. */
  overrides?: Readonly<Record<string, object>>
}

export const DEFAULT_SITE: SiteSpec = {
  mode: 'floating-vip',
  nodes: 4,
  datapath: 'bpf',
  policy: 'above-average',
  load: 'requests',
  layout: 'one-segment',
  services: ['web'],
  database: 'single-primary',
  vips: 1,
  hooks: false,
  dns: false,
  delivery: 'routed',
  moves: { moveMs: 2_000 },
  confirmsEarly: false,
  hasLongLivedClients: true,
}

export interface NodeSpec {
  name: string
  /** Counted from 1. */
  number: number
  /** The second byte of the public address. */
  segment: 1 | 2
  /** The address of the NIC at which clients arrive. */
  publicAddress: string
  nodeAddress: string
  /** The address to which the cloud translates a floating IP. */
  anchor: string | undefined
}

export function nodesOf({ mode, nodes, layout, delivery }: SiteSpec): NodeSpec[] {
  return Array.from({ length: nodes }, (_, index) => {
    const number = index + 1
    const segment = layout === 'two-segments' && number === nodes ? 2 : 1
    const publicAddress = `10.${segment}.0.${number}`
    const nodeAddress = layout === 'two-nics' ? `10.3.0.${number}` : publicAddress
    const anchors = { routed: undefined, anchor: `10.19.0.${number}`, 'node-ip': publicAddress }
    const anchor = mode === 'floating-ip' ? anchors[delivery] : undefined
    return { name: `h${number}`, number, segment, publicAddress, nodeAddress, anchor }
  })
}

/** Whether each node has a /32 address behind a router that filters source addresses. */
export function isRented({ mode }: SiteSpec): boolean {
  return mode === 'node-ip' || mode === 'floating-ip'
}

/** The addresses to which clients connect. */
export function addressesOf(site: SiteSpec): string[] {
  if (site.mode === 'node-ip') return nodesOf(site).map(({ publicAddress }) => publicAddress)
  if (site.mode === 'anycast') return ['10.8.0.1']
  return Array.from({ length: site.vips }, (_, i) => `${isRented(site) ? '203.0.113' : '10.1.0'}.${101 + i}`)
}

/** Returns the content of a node's config.yaml: the defaults, with a small flow table. */
export function configOf(site: SiteSpec, node: NodeSpec): Record<string, unknown> {
  const peers = nodesOf(site).filter(({ name }) => name !== node.name)
  const names = { records: [DNS_NAME], server: '198.51.100.1', zone: 'example.org', keyFile: '/etc/dpr/dns.key' }
  return {
    name: node.name,
    nodeAddress: node.nodeAddress,
    gossip: { mdns: false, seeds: peers.map(({ nodeAddress }) => `${nodeAddress}:${GOSSIP_PORT}`) },
    services: site.services.map((name) => ({ name, protocol: 'tcp', port: PORTS[name], ...settingsOf(site, name) })),
    policy: { name: site.policy },
    ...(site.load === 'flows' && { load: { source: 'flows', fullAt: 20 } }),
    ...(site.load === 'cpu' && { load: { source: 'cpu' } }),
    datapath: { engine: site.datapath, flowTableEntries: 1_024 },
    // The simulated hosts have no WireGuard.
    encryption: 'none',
    // The default depends on the real machine.
    wireguard: { device: 'dprwg0' },
    ...addressKeys(site, node),
    ...(site.layout === 'two-nics' && { attachments: [{ interface: 'eth0' }, { interface: 'eth1' }] }),
    ...(site.hooks && { hooks: { announce: ANNOUNCE_HOOK, failover: 'majority' } }),
    // The simulated clients use the private node IPs.
    ...(site.dns && { names, privateAddress: 'publish' }),
    ...site.overrides?.[node.name],
  }
}

function addressKeys(site: SiteSpec, { number, anchor }: NodeSpec): object {
  const addresses = addressesOf(site)
  const anchors = anchor && { anchors: Object.fromEntries(addresses.map((address) => [address, anchor])) }
  return {
    'floating-vip': { publishedRanges: ['10.1.0.96/28'], published: addresses.slice(number - 1, number) },
    anycast: { publishedRanges: ['10.8.0.0/28'], anycast: addresses },
    'node-ip': { publishNodeAddress: true, publishedRanges: [] },
    'floating-ip': { floatingIps: { provider: 'hook', hook: '/etc/dpr/floating-ip', addresses, ...anchors } },
  }[site.mode]
}

function settingsOf(site: SiteSpec, name: ServiceName): object {
  const nodes = nodesOf(site).map((node) => node.name)
  const database = {
    'single-primary': { check: { type: 'http', path: PRIMARY_PATH } },
    'active-passive': {
      nodes,
      failback: false,
      failClosed: true,
      check: { type: 'http' },
    },
  }
  return {
    web: {},
    voice: { protocol: 'udp' },
    ftp: { affinity: 'client', check: { type: 'tcp', expect: '220' } },
    db: { mode: site.database, ...database[site.database] },
  }[name]
}
