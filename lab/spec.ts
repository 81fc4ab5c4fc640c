/**
 * Lab specification as plain data: the hosts, their L2 segments, their addresses and what runs on them. Commands,
 * configuration files and diagrams are derived from it. This file has no side effects.
 *
 *   client 10.9.0.9 ── router .254 ─┬─ lan-a 10.1.0.0/24: h1 .1, h2 .2 …   VIPs 10.1.0.101, .102 …
 *                                   └─ lan-b 10.2.0.0/24: h3 .1, h4 .2 …   VIPs 10.2.0.101, .102 …
 *
 * `network: 'provider'` emulates rented servers in node-IP mode. Hosts reach each other only through the router, which
 * passes only TCP, UDP and ICMP from each host's node IP. With `family: '6'`, these hosts have no IPv4 address.
 *
 * With `arrivals: 'anycast'`, all hosts also announce 10.99.0.1, and the router spreads clients over them with ECMP.
 *
 * With IPv6, the client is 2001:db8:0:9::9, and 2001:db8:0:1::101 is a VIP on lan-a. Hosts have only link-local IPv6
 * addresses, as on a site that is just starting to offer IPv6.
 */
import { existsSync } from 'node:fs'
import { endpointText } from '../gossip/endpoint.ts'
import { POLICY_NAMES, type PolicyName } from '../policy/types.ts'
import { LabError } from './errors.ts'

/** Largest sizes: the last octets 1 to 26 (hosts) and 101 to 126 (published, inside .96/27) must not meet. */
export const SEGMENTS_MAX = 8
export const HOSTS_PER_SEGMENT_MAX = 26

/** Engines by name; `auto` is the bpf engine where it runs, else the tun engine. */
export const DATAPATH_NAMES = ['auto', 'bpf', 'tun'] as const
const LOAD_SOURCE_NAMES = ['flows', 'requests'] as const
export const ADDRESSING_NAMES = ['auto', 'mac', 'ipip', 'nat'] as const
export const ENCRYPTION_NAMES = ['none', 'cross-segment', 'all'] as const
/** Address families of what is published. */
export const FAMILY_NAMES = ['4', '6', 'both'] as const

/** Kinds of network: the hosts' own, or a provider's, which lets them do little. */
export const NETWORK_NAMES = ['own', 'provider'] as const

/** How VIPs are announced: by ARP only, or also by BGP. */
export const ARRIVALS_NAMES = ['arp', 'anycast'] as const

export const CLIENT_ADDRESS = '10.9.0.9'
export const CLIENT_GATEWAY = '10.9.0.254'
export const CLIENT_ADDRESS_IPV6 = '2001:db8:0:9::9'
/** Numbers of autonomous systems for private use (RFC 6996). */
export const ANYCAST_AS = { routers: 64_512, hosts: 64_513 } as const
const ANYCAST_ADDRESS = '10.99.0.1'
const ANYCAST_ADDRESS_IPV6 = '2001:db8:0:99::1'
/** The router's address on each of its links, the client's among them. */
export const ROUTER_LINK_ADDRESS = 'fe80::254'
/** Port of the service on every service address. */
export const SERVICE_PORT = 80
export const GOSSIP_PORT = 7600
/** Largest number of seeds in a host's config: enough to survive the loss of several, few enough to read. */
const SEEDS_MAX = 5
const WORKERS_MAX = 256
const SPEED_MIN = 0.01
const SPEED_MAX = 100

/** Capacity of the built-in web servers for requests that cost time (`GET /work`, see server/work.ts). */
export interface LabCapacity {
  /** Requests that each host works on at a time. */
  readonly workers: number
  /** Speed of a host's workers, by its name; 1 for those not named. */
  readonly speeds?: Readonly<Record<string, number>>
}

/** Addresses that a host's routing daemon is told. */
export interface RoutedHost {
  readonly routerId: string
  /** Address of the host's router. */
  readonly ipv4: string
  readonly ipv6?: { readonly router: string; readonly interface: string }
  /** Anycast addresses of the host. */
  readonly anycast: readonly string[]
}

export interface LabSpec {
  /** Name of the lab: part of those of its namespaces, `dpr-<name>-<node>`, and of its directory, /run/dpr-lab/<name>. */
  readonly name: string
  readonly segments: number
  readonly hostsPerSegment: number
  /** Wire MTU of every link, bytes. */
  readonly mtu: number
  /** Rate of every host's link in both directions, Mbit/s; undefined = as fast as the machine goes. */
  readonly linkMbit: number | undefined
  readonly policy: PolicyName
  readonly loadSource: (typeof LOAD_SOURCE_NAMES)[number]
  /** Flows at which a host is full, with load source `flows`. */
  readonly fullAt: number
  readonly datapath: (typeof DATAPATH_NAMES)[number]
  readonly addressing: (typeof ADDRESSING_NAMES)[number]
  readonly encryption: (typeof ENCRYPTION_NAMES)[number]
  readonly family: (typeof FAMILY_NAMES)[number]
  readonly network: (typeof NETWORK_NAMES)[number]
  readonly arrivals: (typeof ARRIVALS_NAMES)[number]
  /** Routing daemon of the hosts, which tells the router of anycast addresses. */
  readonly routing: 'bird' | 'frr'
  /** The daemons' `gossip.preset`. With `wan`, a daemon that stalls for a second or two is not suspected. */
  readonly gossipPreset?: 'wan'
  /** Shell command that serves instead of the built-in web server. */
  readonly server: string | undefined
  readonly capacity: LabCapacity
  /** Whether daemons run; without them there are bare hosts, no DPR. */
  readonly daemons: boolean
  /** Whether servers run; without them nothing listens on the service port. */
  readonly servers: boolean
  /** Top-level keys of a host's config that replace what the lab writes, by host name. */
  readonly overrides: Readonly<Record<string, Readonly<Record<string, unknown>>>>
}

/** Engine that is measured or compared, which must have a name: `auto` is none. */
export type DatapathName = Exclude<LabSpec['datapath'], 'auto'>

/** A host of a lab: all its names and addresses. */
export interface LabHostPlan {
  readonly name: string
  readonly namespace: string
  /** Name of the segment, `lan-a` …, and of the router's interface on it. */
  readonly segment: string
  /** Number of the segment, 1 for lan-a; the second octet of its addresses. */
  readonly segmentNumber: number
  /** Node address. */
  readonly address: string
  readonly mac: string
  readonly gateway: string
  /** VIPs whose preferred owner is this host. */
  readonly published: readonly string[]
  readonly published6: readonly string[]
}

/** Options of a lab. Everything may be left out; `labSpec` fills in the defaults. */
export type LabSpecOptions = { [K in keyof LabSpec]?: LabSpec[K] | undefined }

/**
 * Completes and checks a lab's description.
 * @throws LabError E_LAB_SPEC that names the option
 */
export function labSpec(options: LabSpecOptions = {}): LabSpec {
  const spec: LabSpec = {
    name: options.name ?? 'lab',
    segments: options.segments ?? 2,
    hostsPerSegment: options.hostsPerSegment ?? 2,
    mtu: options.mtu ?? 1500,
    linkMbit: options.linkMbit,
    policy: options.policy ?? 'above-average',
    loadSource: options.loadSource ?? (options.fullAt === undefined ? 'requests' : 'flows'),
    fullAt: options.fullAt ?? 1_000,
    datapath: options.datapath ?? (process.env['DPR_LAB_DATAPATH'] as LabSpec['datapath'] | undefined) ?? 'auto',
    addressing: options.addressing ?? 'auto',
    encryption: options.encryption ?? usualEncryption(options),
    family: options.family ?? usualFamily(options),
    network: options.network ?? 'own',
    arrivals: options.arrivals ?? 'arp',
    routing: options.routing ?? 'bird',
    ...(options.gossipPreset && { gossipPreset: options.gossipPreset }),
    server: options.server,
    capacity: options.capacity ?? { workers: 1 },
    daemons: options.daemons ?? true,
    servers: options.servers ?? true,
    overrides: options.overrides ?? {},
  }
  checkName(spec.name)
  checkRange('segments', spec.segments, 1, SEGMENTS_MAX)
  checkRange('hosts-per-segment', spec.hostsPerSegment, 1, HOSTS_PER_SEGMENT_MAX)
  checkRange('mtu', spec.mtu, 576, 9_000)
  checkRange('full-at', spec.fullAt, 1, 10_000_000)
  if (spec.linkMbit !== undefined) checkRange('link-mbit', spec.linkMbit, 1, 100_000)
  checkChoice('policy', spec.policy, POLICY_NAMES)
  checkChoice('load-source', spec.loadSource, LOAD_SOURCE_NAMES)
  checkChoice('datapath', spec.datapath, DATAPATH_NAMES)
  checkChoice('addressing', spec.addressing, ADDRESSING_NAMES)
  checkChoice('encryption', spec.encryption, ENCRYPTION_NAMES)
  checkChoice('family', spec.family, FAMILY_NAMES)
  checkChoice('network', spec.network, NETWORK_NAMES)
  checkChoice('arrivals', spec.arrivals, ARRIVALS_NAMES)
  if (spec.network === 'provider') {
    if (spec.arrivals === 'anycast') throw invalid('a provider network does not support anycast; arrivals must be arp')
    if (spec.addressing === 'nat' || spec.addressing === 'mac') {
      throw invalid(`addressing ${spec.addressing} does not work in a provider network; it must be auto or ipip`)
    }
    if (spec.family === '6' && spec.encryption !== 'all') {
      throw invalid('IPv6-only nodes need WireGuard to reach each other; encryption must be all')
    }
  }
  if (spec.arrivals === 'anycast' && spec.addressing === 'nat') {
    throw invalid('addressing nat requires a single VIP owner; arrivals must be arp')
  }
  if (spec.family !== '4' && spec.addressing === 'nat')
    throw invalid('addressing nat supports only IPv4; family must be 4')
  checkRange('capacity.workers', spec.capacity.workers, 1, WORKERS_MAX)
  const { speeds = {} } = spec.capacity
  checkHosts(spec, 'overrides', spec.overrides)
  checkHosts(spec, 'capacity.speeds', speeds)
  for (const [name, speed] of Object.entries(speeds)) {
    if (speed >= SPEED_MIN && speed <= SPEED_MAX) continue
    throw invalid(`capacity.speeds gives ${name} a speed of ${speed}; it must be ${SPEED_MIN} to ${SPEED_MAX}`)
  }
  return Object.freeze(spec)
}

function usualFamily({ network }: LabSpecOptions): LabSpec['family'] {
  const wanted = (process.env['DPR_LAB_FAMILY'] as LabSpec['family'] | undefined) ?? '4'
  return network === 'provider' && wanted === '6' ? 'both' : wanted
}

/** Whether hosts are rented, and without an address of IPv4. */
export function areIpv6Alone({ network, family }: Pick<LabSpecOptions, 'network' | 'family'>): boolean {
  return network === 'provider' && family === '6'
}

/** Encryption unless an option names it. Addressing `nat` goes with none. */
function usualEncryption(options: LabSpecOptions): LabSpec['encryption'] {
  const { addressing } = options
  if (areIpv6Alone(options)) return 'all'
  const wanted = process.env['DPR_LAB_ENCRYPTION'] as LabSpec['encryption'] | undefined
  return addressing === 'nat' ? 'none' : (wanted ?? 'none')
}

/** Checks a lab's name, which is part of namespace names, paths and a socket path of at most 107 bytes. */
export function checkName(name: string): void {
  if (!/^[a-z0-9][a-z0-9-]{0,23}$/.test(name)) {
    throw invalid(`the lab name "${name}" must be 1 to 24 lower-case letters, digits and hyphens`)
  }
}

function checkRange(option: string, value: number, min: number, max: number): void {
  if (!Number.isInteger(value) || value < min || value > max) {
    throw invalid(`${option} is ${value}; it must be an integer from ${min} to ${max}`)
  }
}

function checkHosts(spec: LabSpec, option: string, byHost: Readonly<Record<string, unknown>>): void {
  const names = new Set(labHosts(spec).map((host) => host.name))
  for (const name of Object.keys(byHost)) {
    if (!names.has(name)) throw invalid(`${option} refers to host ${name}, which is not in this lab`)
  }
}

function checkChoice(option: string, value: string, choices: readonly string[]): void {
  if (!choices.includes(value)) throw invalid(`${option} is ${value}; it must be one of ${choices.join(', ')}`)
}

function invalid(message: string): LabError {
  return new LabError('E_LAB_SPEC', message, 'correct the option; see `dpr lab up --help`')
}

export function namespaceOf(labName: string, node: string): string {
  return `dpr-${labName}-${node}`
}

export function segmentName(segmentNumber: number): string {
  return `lan-${String.fromCodePoint(96 + segmentNumber)}`
}

/** Whether this kernel knows IPv6. */
export function hasIpv6(): boolean {
  return existsSync('/proc/sys/net/ipv6')
}

/** All hosts, h1 to hN, segment by segment. */
export function labHosts(spec: LabSpec): LabHostPlan[] {
  const hosts: LabHostPlan[] = []
  // A rented host has nothing but its own addresses.
  const vipOffset = spec.network === 'provider' ? 0 : 100
  for (let segmentNumber = 1; segmentNumber <= spec.segments; segmentNumber++) {
    for (let k = 1; k <= spec.hostsPerSegment; k++) {
      const name = `h${hosts.length + 1}`
      hosts.push({
        name,
        namespace: namespaceOf(spec.name, name),
        segment: segmentName(segmentNumber),
        segmentNumber,
        address: areIpv6Alone(spec) ? `2001:db8:0:${segmentNumber}::${k}` : `10.${segmentNumber}.0.${k}`,
        // A locally administered address that says who it is: 02, "dpr" in ASCII, segment, host.
        mac: ['02', '64', '70', '72', octet(segmentNumber), octet(k)].join(':'),
        gateway: `10.${segmentNumber}.0.254`,
        // Addressing `nat` supports one VIP per cluster. The lab uses the first host's VIP.
        published:
          spec.family === '6' || (spec.addressing === 'nat' && hosts.length > 0)
            ? []
            : [`10.${segmentNumber}.0.${vipOffset + k}`],
        published6: spec.family === '4' ? [] : [`2001:db8:0:${segmentNumber}::${vipOffset + k}`],
      })
    }
  }
  return hosts
}

/** A host's IPv4 and IPv6 service addresses. */
export function serviceAddressesOf({ published, published6 }: LabHostPlan): string[] {
  return [...published, ...published6]
}

/** The addresses that all hosts publish at once, of each family in use. */
export function anycastOf({ arrivals, family }: Pick<LabSpec, 'arrivals' | 'family'>): string[] {
  if (arrivals === 'arp') return []
  return [...(family === '6' ? [] : [ANYCAST_ADDRESS]), ...(family === '4' ? [] : [ANYCAST_ADDRESS_IPV6])]
}

/** Block that holds this address and nothing else. */
export function blockOfOne(address: string): string {
  return `${address}/${address.includes(':') ? 128 : 32}`
}

/** URL of the service at an address, on the default HTTP port. */
export function urlOf(address: string): string {
  return `http://${address.includes(':') ? `[${address}]` : address}/`
}

function octet(value: number): string {
  return value.toString(16).padStart(2, '0')
}

/** The allowed VIP ranges of the cluster, one per segment. */
export function publishedRanges(spec: LabSpec): string[] {
  if (spec.network === 'provider') return []
  if (spec.addressing === 'nat') return labHosts(spec).flatMap(({ published }) => published.map((one) => `${one}/32`))
  const ranges = Array.from({ length: spec.segments }, (_, index) => [
    ...(spec.family === '6' ? [] : [`10.${index + 1}.0.96/27`]),
    ...(spec.family === '4' ? [] : [`2001:db8:0:${index + 1}::100/120`]),
  ]).flat()
  return [...ranges, ...anycastOf(spec).map(blockOfOne)]
}

/** Seeds of a host, which it asks first: the other hosts, nearest neighbours in the list first. */
export function seedsOf(spec: LabSpec, host: LabHostPlan): string[] {
  const hosts = labHosts(spec)
  const own = hosts.findIndex((other) => other.name === host.name)
  const others = hosts.slice(own + 1).concat(hosts.slice(0, own))
  return others.slice(0, SEEDS_MAX).map(({ address }) => endpointText({ address, port: GOSSIP_PORT }))
}
