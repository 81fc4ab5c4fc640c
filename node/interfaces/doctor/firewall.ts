/**
 * Predicts whether the host firewall allows DPR's traffic. A drop is reported only if it is certain (see
 * ../../host/firewall/rules.ts).
 *
 * DPR normally uses eBPF to make a redirected connection look like a direct one, so the firewall only has to allow a
 * service on the interface and address that clients use. Without eBPF, or in NAT mode, new connections arrive on the
 * TUN device. In node-IP mode without eBPF, the destination of a redirected connection is an alias address.
 *
 * Incoming IPIP packets never reach the netfilter input hook, but outgoing IPIP packets pass the output hook. See
 * docs/network.md.
 */
import { isIpv6Text } from '../../../system/ip/ip-text.ts'
import type { ConfigFile } from '../../base/config/keys.ts'
import { formatPortRange, type PortRange } from '../../base/config/ports.ts'
import { hostAddress, isPlaceholder } from '../../base/config/placeholder.ts'
import {
  droppedBy,
  mayBeTranslated,
  type Hook,
  type FirewallPacket,
  type FirewallTable,
} from '../../host/firewall/rules.ts'
import { someOf } from '../../base/format.ts'
import { localServices } from '../../features/health/checks/service-addresses.ts'
import type { HostAttachment } from '../../host/links/host-facts.ts'
import { hasDetectedInterfaces, longestMatch, type PoolConfig } from '../../host/links/pool-subnets.ts'
import type { Service } from '../../state/services/service.ts'
import { serviceTableOf } from '../../state/services/table.ts'
import { orOk, problem, warning, type CheckResult } from './check.ts'
import { familiesOf, servedFamilies, servesIpv6, type AddressConfig, type ServedFamily } from './client-addresses.ts'
import type { LinkKind } from './interfaces.ts'
import { encryptionOf } from '../../base/config/encryption.ts'

export interface FirewallFacts {
  tables: readonly FirewallTable[]
  /** Names of the interfaces that receive client traffic. */
  attachments: readonly string[]
  /** The same interfaces with their subnets. Without it, any client may arrive on any interface. */
  inSubnets?: readonly Pick<HostAttachment, 'interface' | 'segment' | 'subnets'>[]
  /** Name of the TUN device. */
  device: string
  /** Whether DPR's eBPF programs can make redirected connections look like direct connections to the firewall. */
  isTransparent: boolean
  config: AddressConfig &
    PoolConfig &
    Pick<ConfigFile, 'addressing' | 'encryption' | 'gossip' | 'services' | 'wireguard' | 'tunnels' | 'name' | 'labels'>
}

/** First packet of an IPv4 connection. */
const FRESH = { ctstate: 'new', ctstatus: 'none', nfproto: 'ipv4' } as const

interface Need {
  hook: Hook
  packet: FirewallPacket
  what: string
  status: CheckResult['status']
  remedy: string
}

export function evaluateFirewall(facts: FirewallFacts): readonly CheckResult[] {
  const { tables, ...host } = facts
  const needs = [...gossipNeeds(host), ...tunnelNeeds(host), ...ipv6Needs(host)]
  const found = needs.flatMap(({ hook, packet, what, status, remedy }): CheckResult[] => {
    const chain = droppedBy(tables, hook, packet)
    return chain === undefined ? [] : [{ status, found: `${chain}, drops ${what}`, remedy }]
  })
  return orOk([...found, ...evaluateServices(facts)], 'found no rule that is certain to drop DPR traffic')
}

type Host = Omit<FirewallFacts, 'tables'>

/** Fields of a packet that a peer sends to this host's node IP. */
function toHost(
  config: Host['config'],
): Pick<FirewallPacket, 'ctstate' | 'ctstatus' | 'nfproto' | 'daddr' | 'daddrtype'> {
  const nfproto = isPlaceholder(config.nodeAddress) ? 'ipv6' : 'ipv4'
  return { ...FRESH, nfproto, daddr: hostAddress(config), daddrtype: 'local' }
}

/** Peers arrive on the node IP's interface, which is first, if the others are there for floating IPs or VIP subnets. */
function facingPeers({ attachments, inSubnets, config }: Host): readonly string[] {
  if (inSubnets !== undefined && hasDetectedInterfaces(config)) return attachments.slice(0, 1)
  return config.floatingIps !== undefined && config.publishedRanges.length === 0 ? attachments.slice(0, 1) : attachments
}

function gossipNeeds(host: Host): Need[] {
  const { config } = host
  const port = String(config.gossip.port)
  const common = { hook: 'input', remedy: `allow inbound tcp/${port} from the other nodes` } as const
  const { nodeAddress, nodeAddressIpv6: daddr } = config
  return facingPeers(host).flatMap((iifname) => {
    const packet = { ...toHost(config), iifname, protocol: 'tcp', dport: port }
    const what = `gossip from other nodes (tcp/${port} on ${iifname})`
    const needs: Need[] = [{ ...common, packet, what, status: 'problem' }]
    if (daddr === undefined || isPlaceholder(nodeAddress)) return needs
    const byIpv6 = { ...packet, nfproto: 'ipv6' as const, daddr }
    return [
      ...needs,
      { ...common, packet: byIpv6, what: `${what} over IPv6, which IPv6-only nodes need`, status: 'warning' },
    ]
  })
}

/** Ingress interface and destination of a connection's first packet. An absent `daddr` means any VIP. */
interface Arrival {
  iifname: string
  nfproto: ServedFamily['nfproto']
  daddr?: string
}

/** Approximate number of combinations of a port and a VIP to test. With more, each port is tested on fewer VIPs. */
const COMBINATIONS_MAX = 2_048

/** Checks the services that this node runs. DPR redirects the other services before the firewall sees them. */
function evaluateServices(facts: FirewallFacts): CheckResult[] {
  const { config } = facts
  const served = servedFamilies(config)
  const ports = localServices(config, serviceTableOf(config)).flatMap((service) =>
    service.ports.map((range) => ({ service, range })),
  )
  const vipsMax = Math.ceil(COMBINATIONS_MAX / ports.length)
  return ports.flatMap(({ service, range }) => {
    const families = familiesOf(served, serviceTableOf(config), service, range.first)
    const sampled = families.map((family) => ({ ...family, vips: family.vips.slice(0, vipsMax) }))
    return evaluatePorts(facts, service, range, sampled)
  })
}

/**
 * Reports a problem if the firewall blocks all clients of a port, and a warning if it blocks only some. A range is
 * tested at both ends, and gets at most a warning, because a conntrack helper may open its ports on demand.
 */
function evaluatePorts(
  { tables, attachments, inSubnets = [], device, isTransparent, config }: FirewallFacts,
  { protocol, vips, targetPort }: Service,
  range: PortRange,
  families: readonly ServedFamily[],
): CheckResult[] {
  const name = `${protocol}/${formatPortRange(range)}${vips === undefined ? '' : ` at ${someOf(vips, NAMED_MAX)}`}`
  const isRange = range.first < range.last
  const chainAt = (arrival: Arrival): string | undefined =>
    droppingChain(tables, { protocol, port: range.first }, arrival) ??
    (isRange ? droppingChain(tables, { protocol, port: range.last }, arrival) : undefined)
  const chainOf = (arrival: Arrival): string | undefined => {
    const { daddr = '', ...anywhere } = arrival
    const nodeIp = arrival.nfproto === 'ipv4' ? config.nodeAddress : config.nodeAddressIpv6
    if (targetPort !== undefined) return chainAt({ ...anywhere, ...(nodeIp !== undefined && { daddr: nodeIp }) })
    const anchor = config.floatingIps?.anchors?.[daddr]
    return anchor !== undefined && chainAt({ ...arrival, daddr: anchor }) === undefined ? undefined : chainAt(arrival)
  }
  const direct = attachments
    .flatMap((iifname) => families.flatMap((family) => arrivalsOn(iifname, family)))
    .filter((arrival) => !isTransparent || isExpected(arrival, inSubnets, config))
  const viaDevice = families.flatMap((family) => [...arrivalsOn(device, family), ...aliasArrivals(device, family)])
  const needed = isTransparent ? direct : [...viaDevice, ...direct]
  const remedy = `allow ${name} on ${[...new Set(needed.map(({ iifname }) => iifname))].join(' and ')}`
  // If the firewall accepts connections only on the TUN device, the daemon falls back to that device. The service is
  // therefore fully blocked only if the TUN device is blocked too.
  const chains = (isTransparent ? [...direct, ...viaDevice] : viaDevice).map(chainOf)
  if (chains.length > 0 && !chains.includes(undefined)) {
    if (isRange) return [warning(`${chains[0]}, drops new connections to some or all of ${name}`, remedy)]
    return [problem(`${chains[0]}, drops all new connections to ${name}`, remedy)]
  }
  const dropped = needed.filter((arrival) => chainOf(arrival) !== undefined)
  return [
    ...Map.groupBy(
      dropped,
      (arrival) => `${chainOf(arrival)}, drops connections to ${name} that arrive on ${arrival.iifname}`,
    ),
  ].map(([found, arrivals]) => warning(`${found} (to ${someOf(arrivals.map(destinationText), NAMED_MAX)})`, remedy))
}

/** Whether clients arrive this way. Those of a VIP in an interface's subnet arrive only on that interface. */
function isExpected(
  { iifname, nfproto, daddr }: Arrival,
  attachments: NonNullable<FirewallFacts['inSubnets']>,
  { publishedRanges, kubernetes }: Host['config'],
): boolean {
  const ranges = publishedRanges.filter((range) => isIpv6Text(range) === (nfproto === 'ipv6'))
  const addresses = daddr === undefined ? ranges.map((range) => range.split('/', 1)[0]!) : [daddr]
  const names = addresses.map((address) => longestMatch(address, attachments)?.attachment.interface ?? iifname)
  return kubernetes !== undefined || ranges.length === 0 || names.includes(iifname)
}

/** Maximum number of addresses listed in one finding. */
const NAMED_MAX = 3

function destinationText({ nfproto, daddr }: Arrival): string {
  return daddr ?? `any ${nfproto === 'ipv4' ? 'IPv4' : 'IPv6'} VIP`
}

function arrivalsOn(iifname: string, { nfproto, own, hasVips, vips }: ServedFamily): Arrival[] {
  const addresses = own === undefined ? vips : [own.address, ...vips]
  const known = addresses.map((daddr) => ({ iifname, nfproto, daddr }))
  return hasVips && vips.length === 0 ? [...known, { iifname, nfproto }] : known
}

/**
 * Returns a test packet for redirected connections in node-IP mode. Real packets are addressed to a peer's alias
 * address. Those addresses are not in the configuration, so the test uses this node's alias address.
 */
function aliasArrivals(iifname: string, { nfproto, own }: ServedFamily): Arrival[] {
  return own === undefined ? [] : [{ iifname, nfproto, daddr: own.inner }]
}

/** Returns the chain, if any, that drops a new connection before it reaches a local server or a container. */
function droppingChain(
  tables: readonly FirewallTable[],
  { protocol, port }: Pick<Service, 'protocol' | 'port'>,
  arrival: Arrival,
): string | undefined {
  const packet = { ...FRESH, ...arrival, protocol, dport: String(port), daddrtype: 'local' }
  const early = droppedBy(tables, 'prerouting', packet)
  if (early !== undefined) return early
  if (!mayBeTranslated(tables, packet)) return droppedBy(tables, 'input', packet)
  // Test the forward hook without a destination address or port, because their values after DNAT are unknown.
  const { iifname, nfproto } = arrival
  return droppedBy(tables, 'forward', { ...FRESH, iifname, nfproto, protocol, ctstatus: 'dnat' })
}

function tunnelNeeds(host: Host): Need[] {
  const { config } = host
  const attachments = facingPeers(host)
  const { addressing, nodeAddress, wireguard } = config
  const encryption = encryptionOf(config)
  if (addressing === 'mac' || addressing === 'nat') return []
  if (encryption !== 'none') {
    const port = String(wireguard.port)
    return attachments.map((iifname) => ({
      hook: 'input',
      packet: { ...toHost(config), iifname, protocol: 'udp', dport: port },
      what: `WireGuard packets from other nodes (udp/${port} on ${iifname})`,
      status: encryption === 'all' ? 'problem' : 'warning',
      remedy: `allow inbound udp/${port} from the other nodes`,
    }))
  }
  const protocols = [['ipencap', 4] as const, ...(servesIpv6(config) ? [['ipv6', 41] as const] : [])]
  return attachments.flatMap((oifname) =>
    protocols.map(([protocol, number]): Need => ({
      hook: 'output',
      packet: { ...FRESH, oifname, protocol, saddr: nodeAddress },
      what: `tunnel packets to nodes in other L2 segments (outbound IP protocol ${number} on ${oifname})`,
      status:
        addressing === 'ipip' || (config.floatingIps !== undefined && config.tunnels === 'ip') ? 'problem' : 'warning',
      remedy: `allow outbound IP protocol ${number} to the other nodes`,
    })),
  )
}

/**
 * If eBPF is unavailable, IPv6 connections arrive on the TUN device and their replies leave through another interface.
 * firewalld's default reverse path filter drops such connections.
 */
function ipv6Needs({ device, isTransparent, config }: Host): Need[] {
  const [service] = localServices(config, serviceTableOf(config))
  if (isTransparent || service === undefined || !servesIpv6(config)) return []
  const { protocol, port } = service
  const packet = {
    ...FRESH,
    nfproto: 'ipv6',
    iifname: device,
    protocol,
    dport: String(port),
    returns: 'false',
  } as const
  const what = `IPv6 connections that arrive on ${device}, because replies leave through another interface`
  const remedy =
    'with firewalld, set IPv6_rpfilter=no in /etc/firewalld/firewalld.conf and run systemctl restart firewalld'
  return [
    {
      hook: 'prerouting',
      packet,
      what,
      status: config.publishedRanges.some(isIpv6Text) ? 'problem' : 'warning',
      remedy,
    },
  ]
}

export interface BridgeFacts extends Omit<FirewallFacts, 'config' | 'isTransparent'> {
  links: readonly LinkKind[]
  /** Whether net.bridge.bridge-nf-call-iptables is enabled. Docker and kube-proxy enable it. */
  isFiltered: boolean
  services: readonly Service[]
}

/** Checks bridge interfaces. With bridge netfilter, the firewall sees frames before DPR's steering filters do. */
export function evaluateBridges(facts: BridgeFacts): readonly CheckResult[] {
  const bridges = facts.links.filter(
    ({ name, kind, isFiltered }) =>
      kind === 'bridge' && facts.attachments.includes(name) && (facts.isFiltered || isFiltered),
  )
  const remedy = 'run sysctl -w net.bridge.bridge-nf-call-iptables=0, unless other software on this host needs it'
  const ports = facts.services.flatMap(({ protocol, ports: ranges }) => ranges.map((range) => ({ protocol, range })))
  const distinct = new Map(ports.map((one) => [`${one.protocol}/${formatPortRange(one.range)}`, one]))
  return bridges.flatMap(({ name }) =>
    [...distinct].flatMap(([portName, { protocol, range }]): CheckResult[] => {
      const packet = { ...FRESH, iifname: name, protocol, dport: String(range.first) }
      const why = `${name} is a bridge with bridge netfilter enabled`
      if (mayBeTranslated(facts.tables, { ...packet, daddrtype: 'local' })) {
        const what = `a DNAT rule (for example to a container) rewrites ${portName} before DPR sees it`
        return [warning(`${why}: ${what}`, remedy)]
      }
      const chain = droppedBy(facts.tables, 'forward', { ...packet, oifname: name })
      if (chain === undefined) return []
      return [warning(`${why}: ${chain}, drops ${portName} between hosts on the bridge`, remedy)]
    }),
  )
}
