/**
 * Predicts whether the host firewall lets DPR's traffic pass. Only certain drops are reported (../firewall/rules.ts).
 *
 * With transparent delivery a redirected connection looks like a direct one, so a service only has to be open on the
 * interface and address that clients use. Without it, new connections arrive on the TUN device, and in node-IP mode
 * redirected ones have an alias address as destination. Incoming IPIP packets never reach the input hook; outgoing ones
 * do pass the output hook. See docs/network.md.
 */
import { isIpv6Text } from '../../datapath/packet/ip-text.ts'
import type { Config } from '../config/keys.ts'
import { hostAddress, isStandIn } from '../config/stand-in.ts'
import { droppedBy, mayBeTranslated, type Hook, type FirewallPacket, type FirewallTable } from '../firewall/rules.ts'
import { someOf } from '../warnings.ts'
import { orOk, problem, warning, type Judgement } from './check.ts'
import { servedFamilies, servesIpv6, type AddressConfig, type ServedFamily } from './client-addresses.ts'
import type { LinkKind } from './interfaces.ts'

export interface FirewallFacts {
  tables: readonly FirewallTable[]
  /** Names of the interfaces on which clients' packets arrive. */
  attachments: readonly string[]
  /** Name of the TUN device. */
  device: string
  /** Whether redirected connections are delivered like direct ones. */
  isTransparent: boolean
  config: AddressConfig & Pick<Config, 'addressing' | 'encryption' | 'gossip' | 'services' | 'wireguard'>
}

/** First packet of an IPv4 connection. */
const FRESH = { ctstate: 'new', ctstatus: 'none', nfproto: 'ipv4' } as const

interface Need {
  hook: Hook
  packet: FirewallPacket
  what: string
  status: Judgement['status']
  remedy: string
}

export function judgeFirewall(facts: FirewallFacts): readonly Judgement[] {
  const { tables, ...host } = facts
  const needs = [...gossipNeeds(host), ...tunnelNeeds(host), ...ipv6Needs(host)]
  const found = needs.flatMap(({ hook, packet, what, status, remedy }): Judgement[] => {
    const chain = droppedBy(tables, hook, packet)
    return chain === undefined ? [] : [{ status, found: `${chain}, drops ${what}`, remedy }]
  })
  return orOk(
    [...found, ...host.config.services.flatMap((service) => judgeService(facts, service))],
    'no rule surely drops what DPR needs',
  )
}

type Host = Omit<FirewallFacts, 'tables'>

/** Packet that another node sends to this host itself. */
function toHost(
  config: Host['config'],
): Pick<FirewallPacket, 'ctstate' | 'ctstatus' | 'nfproto' | 'daddr' | 'daddrtype'> {
  const nfproto = isStandIn(config.nodeAddress) ? 'ipv6' : 'ipv4'
  return { ...FRESH, nfproto, daddr: hostAddress(config), daddrtype: 'local' }
}

function gossipNeeds({ attachments, config }: Host): Need[] {
  const port = String(config.gossip.port)
  const common = { hook: 'input', remedy: `let tcp/${port} in from the other nodes` } as const
  const { nodeAddress, nodeAddressIpv6: daddr } = config
  return attachments.flatMap((iifname) => {
    const packet = { ...toHost(config), iifname, protocol: 'tcp', dport: port }
    const what = `gossip from other nodes (tcp/${port} from ${iifname})`
    const needs: Need[] = [{ ...common, packet, what, status: 'problem' }]
    if (daddr === undefined || isStandIn(nodeAddress)) return needs
    const byIpv6 = { ...packet, nfproto: 'ipv6' as const, daddr }
    return [...needs, { ...common, packet: byIpv6, what: `${what}, of those that have no IPv4`, status: 'warning' }]
  })
}

type Service = Config['services'][number]

/** Where the first packet of a connection enters the stack. An absent destination may be any VIP. */
interface Arrival {
  iifname: string
  nfproto: ServedFamily['nfproto']
  daddr?: string
}

/** It is a problem if no client can reach the service, and a warning if some cannot. */
function judgeService(facts: FirewallFacts, service: Service): Judgement[] {
  const { tables, attachments, device, isTransparent, config } = facts
  const name = `${service.protocol}/${service.port}`
  const families = servedFamilies(config)
  const chainOf = (arrival: Arrival): string | undefined => droppingChain(tables, service, arrival)
  const direct = attachments.flatMap((iifname) => families.flatMap((family) => arrivalsOn(iifname, family)))
  const viaDevice = families.flatMap((family) => [...arrivalsOn(device, family), ...aliasArrivals(device, family)])
  const needed = isTransparent ? direct : [...viaDevice, ...direct]
  const remedy = `allow ${name} on ${[...new Set(needed.map(({ iifname }) => iifname))].join(' and ')}`
  // Transparent delivery falls back to the TUN device on a host that only accepts connections there.
  const chains = (isTransparent ? [...direct, ...viaDevice] : viaDevice).map(chainOf)
  if (chains.length > 0 && !chains.includes(undefined)) {
    return [problem(`${chains[0]}, drops all new clients of ${name}`, remedy)]
  }
  const dropped = needed.filter((arrival) => chainOf(arrival) !== undefined)
  return [
    ...Map.groupBy(
      dropped,
      (arrival) => `${chainOf(arrival)}, drops clients of ${name} that arrive from ${arrival.iifname}`,
    ),
  ].map(([found, arrivals]) => warning(`${found} (to ${someOf(arrivals.map(destinationText), NAMED_MAX)})`, remedy))
}

/** Most addresses that one finding names. */
const NAMED_MAX = 3

function destinationText({ nfproto, daddr }: Arrival): string {
  return daddr ?? `any ${nfproto === 'ipv4' ? 'IPv4' : 'IPv6'} VIP`
}

function arrivalsOn(iifname: string, { nfproto, own, hasVips, vips }: ServedFamily): Arrival[] {
  const addresses = own === undefined ? vips : [own.address, ...vips]
  const known = addresses.map((daddr) => ({ iifname, nfproto, daddr }))
  return hasVips && vips.length === 0 ? [...known, { iifname, nfproto }] : known
}

/** The node's own alias address stands for those of its peers, which the configuration does not name. */
function aliasArrivals(iifname: string, { nfproto, own }: ServedFamily): Arrival[] {
  return own === undefined ? [] : [{ iifname, nfproto, daddr: own.inner }]
}

/** The chain that drops a new connection on its way to a local server or to a container. */
function droppingChain(
  tables: readonly FirewallTable[],
  { protocol, port }: Service,
  arrival: Arrival,
): string | undefined {
  const packet = { ...FRESH, ...arrival, protocol, dport: String(port), daddrtype: 'local' }
  const early = droppedBy(tables, 'prerouting', packet)
  if (early !== undefined) return early
  if (!mayBeTranslated(tables, packet)) return droppedBy(tables, 'input', packet)
  // The destination after DNAT is not known here.
  const { iifname, nfproto } = arrival
  return droppedBy(tables, 'forward', { ...FRESH, iifname, nfproto, protocol, ctstatus: 'dnat' })
}

function tunnelNeeds({ attachments, config }: Host): Need[] {
  const { addressing, encryption, nodeAddress, wireguard } = config
  if (addressing === 'mac' || addressing === 'nat') return []
  if (encryption !== 'none') {
    const port = String(wireguard.port)
    return attachments.map((iifname) => ({
      hook: 'input',
      packet: { ...toHost(config), iifname, protocol: 'udp', dport: port },
      what: `encrypted packets of other nodes (udp/${port} from ${iifname})`,
      status: encryption === 'all' ? 'problem' : 'warning',
      remedy: `let udp/${port} in from the other nodes`,
    }))
  }
  const protocols = [['ipencap', 4] as const, ...(servesIpv6(config) ? [['ipv6', 41] as const] : [])]
  return attachments.flatMap((oifname) =>
    protocols.map(([protocol, number]): Need => ({
      hook: 'output',
      packet: { ...FRESH, oifname, protocol, saddr: nodeAddress },
      what: `tunnels to members in other segments (protocol ${number} out by ${oifname})`,
      status: addressing === 'ipip' ? 'problem' : 'warning',
      remedy: `let protocol ${number} out to the other nodes`,
    })),
  )
}

/**
 * Without transparent delivery, IPv6 connections arrive on the TUN device and replies leave by another interface. That
 * fails firewalld's default reverse path filter.
 */
function ipv6Needs({ device, isTransparent, config }: Host): Need[] {
  const [service] = config.services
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
  const what = `clients of IPv6 that arrive from ${device}, since their answers leave elsewhere`
  const remedy = 'with firewalld: IPv6_rpfilter=no in /etc/firewalld/firewalld.conf, then systemctl restart firewalld'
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
  /** Whether net.bridge.bridge-nf-call-iptables is on; docker and kube-proxy turn it on. */
  isFiltered: boolean
  services: Config['services']
}

/** Judges bridges, whose frames may pass the firewall before anything else sees them, the steering included. */
export function judgeBridges(facts: BridgeFacts): readonly Judgement[] {
  const bridges = facts.links.filter(
    ({ name, kind, isFiltered }) =>
      kind === 'bridge' && facts.attachments.includes(name) && (facts.isFiltered || isFiltered),
  )
  const remedy = 'sysctl -w net.bridge.bridge-nf-call-iptables=0, if nothing else here needs it'
  return bridges.flatMap(({ name }) =>
    facts.services.flatMap(({ protocol, port }): Judgement[] => {
      const packet = { ...FRESH, iifname: name, protocol, dport: String(port) }
      const why = `${name} is a bridge whose frames pass the firewall first`
      if (mayBeTranslated(facts.tables, { ...packet, daddrtype: 'local' })) {
        const what = `rules translate ${protocol}/${port}, to a container say, and DPR does not see it`
        return [warning(`${why}: ${what}`, remedy)]
      }
      const chain = droppedBy(facts.tables, 'forward', { ...packet, oifname: name })
      if (chain === undefined) return []
      return [warning(`${why}: ${chain}, drops ${protocol}/${port} between machines on it`, remedy)]
    }),
  )
}
