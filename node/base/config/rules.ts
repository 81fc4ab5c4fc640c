/**
 * Validation rules that involve several values, such as duplicates and address ranges. Each rule sees only the sections
 * that passed schema validation, so one typo does not hide errors in other keys.
 */
import { ALIAS_RANGE } from '../../../system/ip/alias-address.ts'
import { parseIpv4Block } from './ip.ts'
import { NODE_VIPS_MAX } from './keys.ts'
import { endpointText, hostOf, readEndpoint } from '../../../gossip/endpoint.ts'
import { FLOATING_IP_RULES } from './floating-ip-rules.ts'
import { kubernetesFits } from './kubernetes-rules.ts'
import { isPlaceholder } from './placeholder.ts'
import {
  blockContains,
  EVERYWHERE,
  once,
  repeated,
  type KeyPath,
  type Rule,
  type RuleProblem,
  type Sections,
} from './rule.ts'
import { SERVICE_RULES } from './service-rules.ts'
import { encryptionOf } from './encryption.ts'
import { defaultTunnels } from './tunnels.ts'

/** Returns this node's floating and anycast VIPs, each with its configuration path. */
function configuredVips({ published, anycast }: Sections): { text: string; path: KeyPath }[] {
  const listed = { published, anycast }
  return Object.entries(listed).flatMap(([key, texts]) =>
    (texts ?? []).map((text, index) => ({ text, path: [key, index] })),
  )
}

/** At least one VIP range is required, except in node-IP mode or with floating IPs. */
const hasServiceAddress: Rule = (sections) => {
  const { publishedRanges, publishNodeAddress, floatingIps } = sections
  if (publishedRanges === undefined || publishedRanges.length > 0) return []
  const isMalformed = !('floatingIps' in sections)
  if (publishNodeAddress === true || floatingIps !== undefined || isMalformed) return []
  const remedy = 'list at least one CIDR block, such as ["10.1.0.96/28"], or set publishNodeAddress: true'
  return [{ path: ['publishedRanges'], because: 'but publishNodeAddress is not true', remedy }]
}

/** Without a hook, ARP is what moves a VIP, so a node must not ignore a host that still answers for the VIP. */
const majorityHasHook: Rule = ({ hooks }) => {
  if (hooks?.failover !== 'majority' || hooks.announce !== undefined) return []
  const remedy = 'set hooks.announce to the program that moves a VIP, or remove hooks.failover'
  return [{ path: ['hooks', 'failover'], because: 'but hooks.announce is not set', remedy }]
}

const ownIpv6IsPublished: Rule = ({ publishNodeAddress, nodeAddressIpv6, publishedRanges }) => {
  if (nodeAddressIpv6 === undefined) return []
  const path = ['nodeAddressIpv6']
  if (publishNodeAddress !== true) {
    return [
      {
        path,
        because: 'but publishNodeAddress is not true',
        remedy: 'remove nodeAddressIpv6, or set publishNodeAddress: true',
      },
    ]
  }
  const range = publishedRanges?.find((range) => blockContains(range, nodeAddressIpv6))
  if (range === undefined) return []
  const because = `inside publishedRanges (${range}), so any node may claim it as a VIP`
  return [{ path, because, remedy: 'narrow publishedRanges so that it contains only VIPs' }]
}

const nodeIpIsNoAlias: Rule = ({ publishNodeAddress, nodeAddress }) => {
  if (publishNodeAddress !== true || !blockContains(ALIAS_RANGE, nodeAddress ?? '')) return []
  const because = `inside ${ALIAS_RANGE}, which node-IP mode uses for alias addresses`
  return [{ path: ['nodeAddress'], because, remedy: 'use another address of this host' }]
}

/** Node-IP mode needs tunnels: packets addressed to a node IP cannot be forwarded to a peer in any other way. */
const ownNeedsTunnels: Rule = ({ publishNodeAddress, addressing }) => {
  if (publishNodeAddress !== true || (addressing !== 'nat' && addressing !== 'mac')) return []
  const because = `but node-IP mode needs tunnels, which addressing ${addressing} does not use`
  return [{ path: ['publishNodeAddress'], because, remedy: 'use addressing auto or ipip on every node' }]
}

/**
 * An IPv6-only host needs WireGuard, because the other tunnels require IPv4. Such a host cannot be the preferred owner
 * of an IPv4 VIP, because it has no IPv4 address of its own.
 */
const ipv6OnlyHostFits: Rule = (sections) => {
  const { nodeAddress, nodeAddressIpv6, reachedAt } = sections
  const encryption = encryptionOf(sections)
  if (nodeAddress?.includes(':') !== true) return []
  const because = 'but nodeAddress is an IPv6 address'
  const surplus = { nodeAddressIpv6, reachedAt }
  return [
    ...(encryption === 'all' || !('encryption' in sections)
      ? []
      : [
          {
            path: ['nodeAddress'],
            because: `an IPv6 address, but encryption is ${encryption} and IPv6-only nodes need WireGuard`,
            remedy: 'set encryption: all on every node',
          },
        ]),
    ...Object.entries(surplus).flatMap(([key, value]) =>
      value === undefined ? [] : [{ path: [key], because, remedy: 'remove the key' }],
    ),
    ...configuredVips(sections)
      .filter(({ text }) => !text.includes(':'))
      .map(({ path }) => ({ path, because, remedy: 'move this VIP to a node that has an IPv4 address' })),
  ]
}

/**
 * A node behind NAT needs WireGuard or UDP tunnels. The network would drop a plain IPIP packet because of the address
 * in its outer header.
 */
const translatedNeedsUdp: Rule = (sections) => {
  const { reachedAt, nodeAddress, tunnels = defaultTunnels(sections) } = sections
  const encryption = encryptionOf(sections)
  if (reachedAt === undefined || reachedAt === nodeAddress || encryption === 'all' || tunnels === 'udp') return []
  const because = `but encryption is ${encryption}, and only WireGuard and UDP tunnels work through NAT`
  return [{ path: ['reachedAt'], because, remedy: 'set encryption: all or tunnels: udp on every node' }]
}

const vipsWithinRanges: Rule = (sections) => {
  const { publishedRanges, addressing } = sections
  if (publishedRanges === undefined) return []
  return configuredVips(sections)
    .filter(({ text }) => !publishedRanges.some((range) => blockContains(range, text)))
    .map(({ text, path }) => ({
      path,
      because: `outside publishedRanges (${publishedRanges.join(', ') || 'which is empty'})`,
      remedy:
        text.includes(':') && !publishedRanges.some((range) => range.includes(':'))
          ? addressing === 'nat'
            ? 'remove it: addressing nat supports only IPv4'
            : 'add an IPv6 block to publishedRanges on every node'
          : 'correct the address, or widen publishedRanges on every node',
    }))
}

const vipIsNotNodeAddress: Rule = (sections) =>
  configuredVips(sections)
    .filter(({ text }) => text === sections.nodeAddress)
    .map(({ path }) => ({
      path,
      because: 'the nodeAddress of this node',
      remedy: 'use another address as the VIP: peers need the node IP to reach this node',
    }))

/** A VIP is either floating (announced with ARP) or anycast (announced with routes), never both. */
const floatingOrAnycast: Rule = ({ published, anycast, addressing }) => {
  if (anycast === undefined || anycast.length === 0) return []
  if (addressing === 'nat') {
    const because = 'but addressing nat supports only a single floating VIP'
    return [{ path: ['anycast', 0], because, remedy: 'remove it, or use another addressing mode on every node' }]
  }
  return anycast.flatMap((text, index) =>
    published?.includes(text) === true
      ? [{ path: ['anycast', index], because: 'which is also listed in published', remedy: 'remove one of the two' }]
      : [],
  )
}

/** The member record has one list for floating VIPs, anycast VIPs and node IPs. Peers reject a longer list. */
const addressesFitRecord: Rule = (sections) => {
  const { publishNodeAddress, nodeAddress, nodeAddressIpv6 } = sections
  const nodeIps = publishNodeAddress === true ? [nodeAddress, nodeAddressIpv6] : []
  const nodeIpCount = nodeIps.filter((address) => address !== undefined && !isPlaceholder(address)).length
  const surplus = configuredVips(sections).slice(NODE_VIPS_MAX - nodeIpCount)
  if (surplus[0] === undefined) return []
  const counted = nodeIpCount === 0 ? 'published and anycast' : 'published, anycast and its node IPs'
  const total = NODE_VIPS_MAX + surplus.length
  return [
    {
      path: surplus[0].path,
      because: `but a node can have at most ${NODE_VIPS_MAX} addresses in ${counted} together, and this node has ${total}`,
      remedy: `move ${surplus.length === 1 ? '1 VIP' : `${surplus.length} VIPs`} to another node`,
    },
  ]
}

const nodeAddressOutsideRanges: Rule = (sections) => {
  const { nodeAddress, publishedRanges } = sections
  if (nodeAddress === undefined || configuredVips(sections).some(({ text }) => text === nodeAddress)) return []
  const range = publishedRanges?.find((range) => blockContains(range, nodeAddress))
  if (range === undefined) return []
  return [
    {
      path: ['nodeAddress'],
      because: `inside publishedRanges (${range}), so any node may claim it as a VIP`,
      remedy: 'narrow publishedRanges so that it contains only VIPs',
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
    because: 'the same file as clusterKeyFile',
    remedy: 'list only other keys here, such as the next or the previous cluster key',
  }
  return [problem, ...twice]
}

function placeOfGossip(nodeAddress: string, gossip: Sections['gossip']): string {
  return endpointText({ address: nodeAddress, port: gossip?.port ?? 0 })
}

/** Whether two listen addresses conflict: same port, and the same address or a wildcard. */
function endpointsConflict(one: string, other: string): boolean {
  const [a, b] = [readEndpoint(one), readEndpoint(other)]
  if (a === undefined || b === undefined || a.port !== b.port) return false
  return a.address === b.address || [a, b].some(({ address }) => EVERYWHERE.includes(address))
}

/**
 * The console exposes the whole cluster's state, so it may listen only on loopback or the node IP. With proxy
 * authentication it must listen on loopback, so that clients cannot bypass the proxy.
 */
const consoleListensLocally: Rule = ({ console: { listen, auth } = {}, nodeAddress = '', metrics, gossip }) => {
  if (listen === undefined) return []
  const path = ['console', 'listen']
  const address = hostOf(listen)
  const isLoopback = address.startsWith('127.') || address === '::1'
  if (auth === 'proxy' && !isLoopback) {
    const because = 'which lets clients bypass the proxy that auth: proxy relies on'
    return [{ path, because, remedy: 'use 127.0.0.1, and run the proxy on this host' }]
  }
  if (!isLoopback && address !== nodeAddress) {
    return [
      {
        path,
        because: 'neither a loopback address nor the node IP',
        remedy: 'use 127.0.0.1 or the address in nodeAddress',
      },
    ]
  }
  const isTaken =
    endpointsConflict(listen, metrics?.listen ?? '') || endpointsConflict(listen, placeOfGossip(nodeAddress, gossip))
  if (!isTaken) return []
  return [{ path, because: 'which conflicts with the metrics or gossip port', remedy: 'use another port' }]
}

/** Metrics must not be served on a VIP: a scrape could reach another node, and every client could read the metrics. */
const metricsApart: Rule = ({ metrics, gossip, nodeAddress = '', publishedRanges }) => {
  const listen = metrics?.listen
  if (listen === undefined) return []
  const address = hostOf(listen)
  const range = publishedRanges?.find((range) => blockContains(range, address))
  const remedy = 'use the node IP, 127.0.0.1 or another address that only this host has'
  if (range !== undefined) {
    return [{ path: ['metrics', 'listen'], because: `inside publishedRanges (${range})`, remedy }]
  }
  if (!endpointsConflict(listen, placeOfGossip(nodeAddress, gossip))) return []
  return [{ path: ['metrics', 'listen'], because: 'which conflicts with the gossip port', remedy: 'use another port' }]
}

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
      because: `but load.${key} is missing`,
      remedy:
        key === 'fullAt'
          ? 'set load.fullAt to the value that means full load'
          : `set load.${key} to the location of the load value`,
    })),
    ...idle.map(([key, sources]) => ({
      path: ['load', key],
      because: `but load source ${source} does not use this key`,
      remedy: `remove it, or use source ${sources.join(' or ')}`,
    })),
  ]
}

/** Records must be inside the zone, or the DNS server rejects the update. */
const recordsInZone: Rule = ({ names }) =>
  (names?.records ?? []).flatMap((record, index) =>
    names?.zone === undefined || record === names.zone || record.endsWith(`.${names.zone}`)
      ? []
      : [
          {
            path: ['names', 'records', index],
            because: `outside names.zone (${names.zone})`,
            remedy: record.includes('.') ? 'correct the name or the zone' : `write ${record}.${names.zone}`,
          },
        ],
  )

/** Without `names.zone`, the records must still share a zone, which has at least two labels. */
const recordsShareZone: Rule = ({ names }) => {
  if (names === undefined || names.zone !== undefined) return []
  const domains = names.records.map((record) => record.split('.').slice(-2).join('.'))
  const because = `which is not in the zone of ${names.records[0]}`
  return domains.flatMap((domain, index) =>
    domain === domains[0]
      ? []
      : [{ path: ['names', 'records', index], because, remedy: 'define that name as a CNAME' }],
  )
}

/** RFC 2136 needs a server and a zone. The other providers have an API instead of a server. */
const providerHasItsKeys: Rule = ({ names }) => {
  if (names === undefined) return []
  const { provider } = names
  const isServer = provider === 'rfc2136'
  const missing = isServer ? (['server', 'zone'] as const).filter((key) => names[key] === undefined) : []
  const unused = {
    rfc2136: ['zoneId', 'endpoint', 'credentials'],
    cloudflare: ['server', 'credentials'],
    route53: ['server'],
  } as const
  const surplus = unused[provider].filter((key) => names[key])
  return [
    ...missing.map((key) => ({
      path: ['names', key],
      because: '',
      remedy: `add names.${key}, or set names.provider to cloudflare or route53`,
    })),
    ...surplus.map((key) => ({
      path: ['names', key],
      because: `but the provider ${provider} does not use this key`,
      remedy: 'remove the key, or correct names.provider',
    })),
  ]
}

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
      because: 'the same as datapath.device, which DPR creates itself',
      remedy: 'name a network interface of this host here, or change datapath.device',
    },
  ]
}

/** Interface names that the daemon passes to commands. Must match `isInterfaceName` in datapath/host/plan.ts. */
export const USABLE_INTERFACE_NAME = /^\w[\w.+-]{0,14}$/u
const USABLE_NAME_TEXT = 'only letters, digits, _, ., + and -, starting with a letter, digit or _'
/** Names that the kernel refuses for a new device. `all` and `default` are directories in /proc/sys/net/ipv4/conf. */
const RESERVED_DEVICES = new Set(['lo', 'all', 'default'])

const deviceCanBeCreated: Rule = ({ datapath }) => {
  if (datapath === undefined) return []
  const path = ['datapath', 'device']
  if (RESERVED_DEVICES.has(datapath.device)) {
    return [{ path, because: 'a name that is reserved by the kernel', remedy: 'choose an unused name, such as dpr0' }]
  }
  if (USABLE_INTERFACE_NAME.test(datapath.device)) return []
  return [{ path, because: 'a name that DPR does not support', remedy: `use ${USABLE_NAME_TEXT}` }]
}

/** One usable name is enough, because the daemon starts without a further interface while that interface is missing. */
const someInterfaceIsUsable: Rule = ({ attachments = [] }) => {
  if (attachments.some((attachment) => USABLE_INTERFACE_NAME.test(attachment.interface))) return []
  return attachments.map((_attachment, index) => ({
    path: ['attachments', index, 'interface'],
    because: 'a name that DPR does not support',
    remedy: `rename the interface, using ${USABLE_NAME_TEXT}`,
  }))
}

/**
 * NAT mode needs exactly one VIP. The entry node overwrites the packet's destination address, and the backend node can
 * restore that address only if there is just one VIP.
 */
const natHasOneAddress: Rule = ({ addressing, publishedRanges }) => {
  if (addressing !== 'nat' || publishedRanges === undefined || publishedRanges.length === 0) return []
  const ipv6 = publishedRanges.findIndex((range) => range.includes(':'))
  if (ipv6 >= 0) {
    const because = 'an IPv6 block, but addressing nat supports only IPv4'
    return [
      { path: ['publishedRanges', ipv6], because, remedy: 'remove it, or use another addressing mode on every node' },
    ]
  }
  const [range, another] = publishedRanges
  if (another === undefined && parseIpv4Block(range ?? '')?.prefixLength === 32) return []
  const [path, because] =
    another === undefined
      ? [['publishedRanges', 0], 'more than one address, but addressing nat supports only one VIP']
      : [['publishedRanges', 1], 'a second block, but addressing nat supports only one VIP']
  return [
    {
      path,
      because,
      remedy: 'use a single /32 block, such as ["10.1.0.101/32"], on every node, or use another addressing mode',
    },
  ]
}

/** Rejects settings that the eBPF datapath does not support or does not need. */
const bpfSettingsFit: Rule = ({ addressing, datapath }) => {
  if (datapath?.engine !== 'bpf') return []
  const problems: RuleProblem[] = []
  if (addressing === 'nat') {
    problems.push({
      path: ['datapath', 'engine'],
      because: 'which does not support addressing nat',
      remedy: 'set datapath.engine: tun, or use another addressing mode',
    })
  }
  if (datapath.workers !== 1 && datapath.workers !== 'auto') {
    problems.push({
      path: ['datapath', 'workers'],
      because: 'but only the TUN datapath has workers; the eBPF datapath already runs on every CPU',
      remedy: 'remove the key',
    })
  }
  return problems
}

/** Only tunnels are encrypted, so encryption needs a forwarding mode that uses tunnels. */
const encryptionFits: Rule = ({ addressing, encryption }) => {
  if (encryption === undefined || encryption === 'none') return []
  if (addressing !== 'nat' && addressing !== 'mac') return []
  const because = `but addressing ${addressing} has no tunnels to encrypt`
  return [
    { path: ['encryption'], because, remedy: 'use addressing auto or ipip on every node, or set encryption: none' },
  ]
}

/**
 * `tunnels: udp` needs a forwarding mode that uses tunnels. It may be combined with encryption, because some tunnels
 * stay unencrypted while encryption is being rolled out.
 */
const tunnelsFit: Rule = ({ addressing, tunnels }) => {
  if (tunnels !== 'udp' || (addressing !== 'nat' && addressing !== 'mac')) return []
  const because = `but addressing ${addressing} has no tunnels`
  return [{ path: ['tunnels'], because, remedy: 'remove the key, or use addressing auto or ipip on every node' }]
}

/** The WireGuard device and its ingress device must not share a name with any other configured interface. */
const wireguardHasItsDevice: Rule = (sections) => {
  const { wireguard, datapath, attachments } = sections
  if (encryptionOf(sections) !== 'none' && RESERVED_DEVICES.has(wireguard?.device ?? '')) {
    const because = 'a name that is reserved by the kernel'
    return [{ path: ['wireguard', 'device'], because, remedy: 'choose an unused name, such as dprwg0' }]
  }
  const names = [datapath?.device, ...(attachments ?? []).map((own) => own.interface)]
  const taken = [wireguard?.device, `${wireguard?.device}-in`].find((name) => names.includes(name))
  if (wireguard === undefined || taken === undefined) return []
  const other = 'the name of another interface in this configuration'
  const because = taken === wireguard.device ? other : `but its ingress device ${taken} has ${other}`
  return [{ path: ['wireguard', 'device'], because, remedy: 'choose an unused name' }]
}

const RULES: readonly Rule[] = [
  hasServiceAddress,
  ownIpv6IsPublished,
  majorityHasHook,
  nodeIpIsNoAlias,
  ownNeedsTunnels,
  ipv6OnlyHostFits,
  translatedNeedsUdp,
  tunnelsFit,
  encryptionFits,
  wireguardHasItsDevice,
  natHasOneAddress,
  bpfSettingsFit,
  vipsWithinRanges,
  vipIsNotNodeAddress,
  nodeAddressOutsideRanges,
  floatingOrAnycast,
  addressesFitRecord,
  once(['published'], ({ published }) => published),
  once(['anycast'], ({ anycast }) => anycast),
  once(['publishedRanges'], ({ publishedRanges }) => publishedRanges),
  once(['gossip', 'seeds'], ({ gossip }) => gossip?.seeds),
  once(['gossip', 'allow'], ({ gossip }) => gossip?.allow),
  keyFilesOnce,
  providerHasItsKeys,
  recordsInZone,
  recordsShareZone,
  once(['names', 'records'], ({ names }) => names?.records),
  metricsApart,
  consoleListensLocally,
  ...SERVICE_RULES,
  ...FLOATING_IP_RULES,
  kubernetesFits,
  loadFits,
  interfacesOnce,
  segmentsOnce,
  deviceIsNoAttachment,
  deviceCanBeCreated,
  someInterfaceIsUsable,
]

export function checkRules(sections: Sections): RuleProblem[] {
  return RULES.flatMap((rule) => rule(sections))
}
