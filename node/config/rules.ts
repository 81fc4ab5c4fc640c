/**
 * The rules that need more than one value: duplicates, and addresses that must or must not lie within each other. Each
 * rule sees only sections that are well-formed by themselves, so one typo does not hide the problems of other keys.
 */
import type { z } from 'zod'
import type { configSchema } from './keys.ts'
import { endpointText, hostOf, readEndpoint } from '../../gossip/endpoint.ts'
import { isIn, parseIp, parseIpBlock } from './ip.ts'
import { parseBlock } from './ipv4.ts'

const SSH_PORT = 22

/** Steps from the top of a configuration to a value: `gossip`, `seeds`, 0. */
export type KeyPath = readonly PropertyKey[]

export type Sections = Partial<z.output<typeof configSchema>>

export interface RuleProblem {
  path: KeyPath
  /** Reason, which follows `KEY is VALUE`; empty if the value alone says it. */
  because: string
  remedy: string
}

type Rule = (sections: Sections) => RuleProblem[]

/** Addresses that a node publishes, whichever way they are announced, each with its place in the configuration. */
function publishedHere({ published, anycast }: Sections): { text: string; path: KeyPath }[] {
  const listed = { published, anycast }
  return Object.entries(listed).flatMap(([key, texts]) =>
    (texts ?? []).map((text, index) => ({ text, path: [key, index] })),
  )
}

/** Some block must be published, except where clients are told the hosts' own addresses. */
const somethingIsPublished: Rule = ({ publishedRanges, publishNodeAddress }) => {
  if (publishedRanges === undefined || publishedRanges.length > 0 || publishNodeAddress === true) return []
  const remedy = 'use at least one block, such as ["10.1.0.96/28"], or publishNodeAddress: true'
  return [{ path: ['publishedRanges'], because: 'and publishNodeAddress is not true', remedy }]
}

/** Ports that a host needs for itself at its own address must not be given to the others. */
const ownPortsStay: Rule = (sections) => {
  const { publishNodeAddress, services, gossip, tunnels, wireguard, metrics, console, nodeAddress, nodeAddressIpv6 } =
    sections
  if (publishNodeAddress !== true) return []
  const portOf = (listen: string | undefined): number | undefined => {
    const { address = '', port } = readEndpoint(listen ?? '') ?? {}
    return [nodeAddress, nodeAddressIpv6, ...EVERYWHERE].includes(address) ? port : undefined
  }
  const taken = [
    { protocol: 'tcp', port: SSH_PORT, by: 'SSH listens: you would be logged in to any host' },
    { protocol: 'tcp', port: gossip?.port, by: 'gossip listens' },
    { protocol: 'udp', port: wireguard?.port, by: 'WireGuard listens' },
    { protocol: 'udp', port: tunnels === 'udp' ? gossip?.port : undefined, by: 'tunnels arrive' },
    { protocol: 'tcp', port: portOf(metrics?.listen), by: 'metrics are served' },
    { protocol: 'tcp', port: portOf(console?.listen), by: 'the console is' },
  ]
  return (services ?? []).flatMap(({ protocol, port }, index): RuleProblem[] => {
    const other = taken.find((one) => one.protocol === protocol && one.port === port)
    if (other === undefined) return []
    const because = `where ${other.by}, and publishNodeAddress is true`
    return [{ path: ['services', index, 'port'], because, remedy: 'use another port for one of the two' }]
  })
}

const ownIpv6IsPublished: Rule = ({ publishNodeAddress, nodeAddressIpv6, publishedRanges }) => {
  if (nodeAddressIpv6 === undefined) return []
  const path = ['nodeAddressIpv6']
  if (publishNodeAddress !== true) {
    return [{ path, because: 'and publishNodeAddress is not true', remedy: 'remove it, or publish both' }]
  }
  const range = publishedRanges?.find((range) => blockContains(range, nodeAddressIpv6))
  if (range === undefined) return []
  const because = `inside publishedRanges (${range}), where any node of the cluster may announce it`
  return [{ path, because, remedy: 'narrow publishedRanges so that it holds published addresses only' }]
}

/** Own addresses need tunnels: nothing else carries their packets to another host. */
const ownNeedsTunnels: Rule = ({ publishNodeAddress, addressing }) => {
  if (publishNodeAddress !== true || (addressing !== 'nat' && addressing !== 'mac')) return []
  const because = `and addressing ${addressing} has no tunnels, by which alone others can serve clients of that address`
  return [{ path: ['publishNodeAddress'], because, remedy: 'use addressing auto or ipip on every node' }]
}

/**
 * Hosts with IPv6 alone need WireGuard, which alone carries tunnels between hosts without a common IPv4. They cannot
 * publish IPv4, since they have no such address to answer from.
 */
const ipv6Alone: Rule = (sections) => {
  const { nodeAddress, nodeAddressIpv6, reachedAt, encryption } = sections
  if (nodeAddress?.includes(':') !== true) return []
  const because = 'and nodeAddress is of IPv6'
  const surplus = { nodeAddressIpv6, reachedAt }
  return [
    ...(encryption === 'all' || encryption === undefined
      ? []
      : [
          {
            path: ['nodeAddress'],
            because: `of IPv6, and encryption is ${encryption}, while only WireGuard carries connections between hosts by IPv6`,
            remedy: 'use encryption: all on every node',
          },
        ]),
    ...Object.entries(surplus).flatMap(([key, value]) =>
      value === undefined ? [] : [{ path: [key], because, remedy: 'remove the key' }],
    ),
    ...publishedHere(sections)
      .filter(({ text }) => !text.includes(':'))
      .map(({ path }) => ({ path, because, remedy: 'let a host publish it that has IPv4 itself' })),
  ]
}

/**
 * Hosts with a translated address need tunnels that are encrypted or in UDP. In clear, a tunnel's outer header would
 * bear an address that the network takes from nobody.
 */
const translatedNeedsUdp: Rule = ({ reachedAt, nodeAddress, encryption, tunnels }) => {
  if (reachedAt === undefined || reachedAt === nodeAddress || encryption === 'all' || tunnels === 'udp') return []
  const because = `and encryption is ${encryption}, while tunnels pass such a network only in UDP`
  return [{ path: ['reachedAt'], because, remedy: 'use encryption: all, or tunnels: udp, on every node' }]
}

const publishedWithinRanges: Rule = (sections) => {
  const { publishedRanges, addressing } = sections
  if (publishedRanges === undefined) return []
  return publishedHere(sections)
    .filter(({ text }) => !publishedRanges.some((range) => blockContains(range, text)))
    .map(({ text, path }) => ({
      path,
      because: `outside publishedRanges (${publishedRanges.join(', ')})`,
      remedy:
        text.includes(':') && !publishedRanges.some((range) => range.includes(':'))
          ? addressing === 'nat'
            ? 'remove it: addressing nat is for IPv4 alone'
            : 'add a block of IPv6 to publishedRanges on every node'
          : 'correct the address, or widen publishedRanges on every node',
    }))
}

const publishedIsNotNodeAddress: Rule = (sections) =>
  publishedHere(sections)
    .filter(({ text }) => text === sections.nodeAddress)
    .map(({ path }) => ({
      path,
      because: 'the nodeAddress of this node',
      remedy: 'publish another address: the node address is where peers reach this host itself',
    }))

/** An address is announced in one way: either the host answers ARP for it, or routers spread it. */
const announcedOneWay: Rule = ({ published, anycast, addressing }) => {
  if (anycast === undefined || anycast.length === 0) return []
  if (addressing === 'nat') {
    const because = 'and addressing is nat, where one host announces the one address that there is'
    return [{ path: ['anycast', 0], because, remedy: 'remove it, or use another addressing on every node' }]
  }
  return anycast.flatMap((text, index) =>
    published?.includes(text) === true
      ? [{ path: ['anycast', index], because: 'in published as well', remedy: 'remove one of the two' }]
      : [],
  )
}

const nodeAddressOutsideRanges: Rule = (sections) => {
  const { nodeAddress, publishedRanges } = sections
  if (nodeAddress === undefined || publishedHere(sections).some(({ text }) => text === nodeAddress)) return []
  const range = publishedRanges?.find((range) => blockContains(range, nodeAddress))
  if (range === undefined) return []
  return [
    {
      path: ['nodeAddress'],
      because: `inside publishedRanges (${range}), where any node of the cluster may announce it`,
      remedy: 'narrow publishedRanges so that it holds published addresses only',
    },
  ]
}

const keyFilesOnce: Rule = ({ gossip, clusterKeyFile }) => {
  const others = gossip?.otherClusterKeyFiles
  const same = others?.indexOf(clusterKeyFile ?? '') ?? -1
  const twice = repeated(
    others,
    (text) => text,
    (path) => ['gossip', 'otherClusterKeyFiles', path],
  )
  if (same === -1) return twice
  const problem: RuleProblem = {
    path: ['gossip', 'otherClusterKeyFiles', same],
    because: 'the clusterKeyFile itself',
    remedy: 'name the files of other keys here: the one to come, or the one before',
  }
  return [problem, ...twice]
}

const EVERYWHERE: readonly string[] = ['0.0.0.0', '::']

function placeOfGossip(nodeAddress: string, gossip: Sections['gossip']): string {
  return endpointText({ address: nodeAddress, port: gossip?.port ?? 0 })
}

/** Whether two endpoints meet, so that only one of them can be listened on. */
function meet(one: string, other: string): boolean {
  const [a, b] = [readEndpoint(one), readEndpoint(other)]
  if (a === undefined || b === undefined || a.port !== b.port) return false
  return a.address === b.address || [a, b].some(({ address }) => EVERYWHERE.includes(address))
}

/**
 * The console listens on loopback or the node address: whoever reaches it sees the whole cluster. Behind a proxy nobody
 * else may reach it, so it listens on loopback alone.
 */
const consoleAtHome: Rule = ({ console: { listen, auth } = {}, nodeAddress = '', metrics, gossip }) => {
  if (listen === undefined) return []
  const path = ['console', 'listen']
  const address = hostOf(listen)
  const isLoopback = address.startsWith('127.') || address === '::1'
  if (auth === 'proxy' && !isLoopback) {
    const because = 'an address where others can come past the proxy, with auth: proxy'
    return [{ path, because, remedy: 'use 127.0.0.1, and let the proxy run on this host' }]
  }
  if (!isLoopback && address !== nodeAddress) {
    return [{ path, because: 'neither a loopback address nor the node address', remedy: 'use one of these' }]
  }
  const isTaken = meet(listen, metrics?.listen ?? '') || meet(listen, placeOfGossip(nodeAddress, gossip))
  if (!isTaken) return []
  return [{ path, because: 'where metrics or gossip listen', remedy: 'use another port' }]
}

/** Metrics are on no published address: there the figures of some other host would answer, or this one's to every client. */
const metricsApart: Rule = ({ metrics, gossip, nodeAddress = '', publishedRanges }) => {
  const listen = metrics?.listen
  if (listen === undefined) return []
  const address = hostOf(listen)
  const range = publishedRanges?.find((range) => blockContains(range, address))
  const remedy = 'use the node address, 127.0.0.1 or another address of this host alone'
  if (range !== undefined) {
    return [{ path: ['metrics', 'listen'], because: `inside publishedRanges (${range})`, remedy }]
  }
  if (!meet(listen, placeOfGossip(nodeAddress, gossip))) return []
  return [{ path: ['metrics', 'listen'], because: 'where gossip listens', remedy: 'use another port' }]
}

const servicesOnce: Rule = ({ services }) =>
  repeated(
    services,
    ({ protocol, port }) => `${protocol}/${port}`,
    (path) => ['services', path],
  )

/** Keys of a check, with the types that have a use for them. A key that does nothing is a mistake about what is checked. */
const CHECK_KEYS = [
  { key: 'path', types: ['web', 'http', 'https'] },
  { key: 'host', types: ['web', 'http', 'https'] },
  { key: 'statuses', types: ['http', 'https'] },
  { key: 'insecure', types: ['https'] },
  { key: 'ca', types: ['https'] },
] as const

const checksFit: Rule = ({ services }) =>
  (services ?? []).flatMap(({ protocol, check }, index): RuleProblem[] => {
    if (check === undefined) return []
    const at = (key: string): KeyPath => ['services', index, 'check', key]
    if (protocol === 'udp') {
      return [
        {
          path: at('type'),
          because: 'and the service is UDP, which has no checks: silence proves nothing there',
          remedy: 'remove the check, or check a TCP service of the same server',
        },
      ]
    }
    const { type } = check
    const idle = CHECK_KEYS.filter(({ key, types }) => check[key] !== undefined && !types.some((one) => one === type))
    const problems = idle.map(({ key, types }) => ({
      path: at(key),
      because: `and a check of type ${type} has no use for it`,
      remedy: `remove it, or use type ${types.join(', ').replace(/, (?=\w+$)/u, ' or ')}`,
    }))
    if (check.insecure !== true || check.ca === undefined) return problems
    const because = 'and insecure is true, so that no authority is asked'
    return [...problems, { path: at('ca'), because, remedy: 'remove one of the two' }]
  })

const loadFits: Rule = ({ load }) => {
  if (load === undefined) return []
  const { source } = load
  const needs = {
    flows: [],
    requests: [],
    cpu: [],
    psi: [],
    http: ['url', 'fullAt'],
    file: ['path', 'fullAt'],
  } as const
  const has = {
    url: ['http'],
    path: ['file'],
    key: ['http', 'file'],
    fullAtFlows: ['requests', 'cpu', 'psi', 'http', 'file'],
    refuseAboveMs: ['requests'],
  } as const
  const missing = needs[source].filter((key) => load[key] === undefined)
  const idle = Object.entries(has).filter(
    ([key, sources]) => load[key as keyof typeof has] !== undefined && !sources.some((one) => one === source),
  )
  return [
    ...missing.map((key) => ({
      path: ['load', 'source'],
      because: `and load.${key} is missing`,
      remedy: key === 'fullAt' ? 'say at which value this host is full' : `say where the value is, by load.${key}`,
    })),
    ...idle.map(([key, sources]) => ({
      path: ['load', key],
      because: `and source ${source} has no use for it`,
      remedy: `remove it, or use source ${sources.join(' or ')}`,
    })),
  ]
}

/** Records must be in the zone: a name server refuses to change what its zone does not have. */
const recordsInZone: Rule = ({ names }) =>
  (names?.records ?? []).flatMap((record, index) =>
    names === undefined || record === names.zone || record.endsWith(`.${names.zone}`)
      ? []
      : [
          {
            path: ['names', 'records', index],
            because: `outside names.zone (${names.zone})`,
            remedy: record.includes('.') ? 'correct the name or the zone' : `write ${record}.${names.zone}`,
          },
        ],
  )

const interfacesOnce: Rule = ({ attachments }) =>
  repeated(
    attachments,
    (attachment) => attachment.interface,
    (path) => ['attachments', path, 'interface'],
  )

const segmentsOnce: Rule = ({ attachments }) =>
  repeated(
    attachments,
    (attachment) => attachment.segment,
    (path) => ['attachments', path, 'segment'],
  )

const deviceIsNoAttachment: Rule = ({ attachments, datapath }) => {
  const index = attachments?.findIndex((attachment) => attachment.interface === datapath?.device) ?? -1
  if (index === -1) return []
  return [
    {
      path: ['attachments', index, 'interface'],
      because: 'the name of datapath.device, which dpr creates itself',
      remedy: 'name the interface of the network here, and another datapath.device',
    },
  ]
}

/** Addressing nat needs one published address: what was replaced in packets can be put back only if it can have been no other. */
const natHasOneAddress: Rule = ({ addressing, publishedRanges }) => {
  if (addressing !== 'nat' || publishedRanges === undefined) return []
  const ipv6 = publishedRanges.findIndex((range) => range.includes(':'))
  if (ipv6 >= 0) {
    const because = 'IPv6, and addressing is nat, which is for IPv4 alone'
    return [{ path: ['publishedRanges', ipv6], because, remedy: 'remove it, or use another addressing on every node' }]
  }
  const [range, another] = publishedRanges
  if (another === undefined && parseBlock(range ?? '')?.prefixLength === 32) return []
  const [path, because] =
    another === undefined
      ? [['publishedRanges', 0], 'more than one address, and addressing is nat']
      : [['publishedRanges', 1], 'a second block, and addressing is nat']
  return [
    {
      path,
      because,
      remedy: 'use one block of one address, such as ["10.1.0.101/32"], on every node, or another addressing',
    },
  ]
}

/** The engine bpf refuses settings for what the programs in the kernel do not do, or do by themselves. */
const bpfGoesAlone: Rule = ({ addressing, datapath }) => {
  if (datapath?.engine !== 'bpf') return []
  const problems: RuleProblem[] = []
  if (addressing === 'nat') {
    problems.push({
      path: ['datapath', 'engine'],
      because: 'an engine without addressing nat',
      remedy: 'use the engine tun, or another addressing',
    })
  }
  if (datapath.workers !== 1 && datapath.workers !== 'auto') {
    problems.push({
      path: ['datapath', 'workers'],
      because: 'for the engine tun; the programs of bpf run on every processor as it is',
      remedy: 'remove the key',
    })
  }
  return problems
}

/** Encryption needs an addressing with tunnels: they are encrypted, and nothing else. */
const encryptionFits: Rule = ({ addressing, encryption }) => {
  if (encryption === undefined || encryption === 'none') return []
  if (addressing !== 'nat' && addressing !== 'mac') return []
  const because = `more than addressing ${addressing} can do, which has no tunnels`
  return [{ path: ['encryption'], because, remedy: 'use addressing auto or ipip on every node, or encryption none' }]
}

/** Tunnels in UDP need an addressing that has tunnels. While a cluster begins to encrypt, some tunnels are in clear still. */
const tunnelsFit: Rule = ({ addressing, tunnels }) => {
  if (tunnels !== 'udp' || (addressing !== 'nat' && addressing !== 'mac')) return []
  const because = `and addressing is ${addressing}, which has no tunnels`
  return [{ path: ['tunnels'], because, remedy: 'remove the key, or use addressing auto or ipip on every node' }]
}

/** WireGuard's devices need names of their own: the kernel would give one device two masters. */
const wireguardHasItsDevice: Rule = ({ wireguard, datapath, attachments }) => {
  const names = [datapath?.device, ...(attachments ?? []).map((own) => own.interface)]
  const taken = [wireguard?.device, `${wireguard?.device}-in`].find((name) => names.includes(name))
  if (wireguard === undefined || taken === undefined) return []
  const other = 'another interface of this configuration'
  const because = taken === wireguard.device ? other : `and ${taken}, which it makes as well, is ${other}`
  return [{ path: ['wireguard', 'device'], because, remedy: 'use a name of its own' }]
}

const RULES: readonly Rule[] = [
  somethingIsPublished,
  ownPortsStay,
  ownIpv6IsPublished,
  ownNeedsTunnels,
  ipv6Alone,
  translatedNeedsUdp,
  tunnelsFit,
  encryptionFits,
  wireguardHasItsDevice,
  natHasOneAddress,
  bpfGoesAlone,
  publishedWithinRanges,
  publishedIsNotNodeAddress,
  nodeAddressOutsideRanges,
  announcedOneWay,
  once(['published'], ({ published }) => published),
  once(['anycast'], ({ anycast }) => anycast),
  once(['publishedRanges'], ({ publishedRanges }) => publishedRanges),
  once(['gossip', 'seeds'], ({ gossip }) => gossip?.seeds),
  once(['gossip', 'allow'], ({ gossip }) => gossip?.allow),
  keyFilesOnce,
  recordsInZone,
  once(['names', 'records'], ({ names }) => names?.records),
  metricsApart,
  consoleAtHome,
  servicesOnce,
  checksFit,
  loadFits,
  interfacesOnce,
  segmentsOnce,
  deviceIsNoAttachment,
]

export function checkRules(sections: Sections): RuleProblem[] {
  return RULES.flatMap((rule) => rule(sections))
}

function blockContains(range: string, address: string): boolean {
  const block = parseIpBlock(range)
  const ip = parseIp(address)
  return block !== undefined && ip !== undefined && isIn(block, ip)
}

/** Rule that no text of a list is there twice. */
function once(list: KeyPath, textsOf: (sections: Sections) => readonly string[] | undefined): Rule {
  return (sections) =>
    repeated(
      textsOf(sections),
      (text) => text,
      (index) => [...list, index],
    )
}

/** Problems of items that an earlier one equals; items without a key are never equal. */
function repeated<Item>(
  items: readonly Item[] | undefined,
  keyOf: (item: Item) => string | undefined,
  pathOf: (index: number) => KeyPath,
): RuleProblem[] {
  const seen = new Set<string>()
  const problems: RuleProblem[] = []
  for (const [index, item] of (items ?? []).entries()) {
    const key = keyOf(item)
    if (key === undefined) continue
    if (seen.has(key)) problems.push({ path: pathOf(index), because: 'listed twice', remedy: 'remove one of the two' })
    seen.add(key)
  }
  return problems
}
