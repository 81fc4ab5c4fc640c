/**
 * The addresses and nftables rules of the emulated cloud's router. The functions are pure.
 *
 *   client 192.0.2.10 ── router ─┬─ h1 10.1.0.1/32, anchor 10.19.0.1
 *   API 198.51.100.1 ─────┘      └─ h2 10.1.0.2/32, anchor 10.19.0.2
 *
 * The rules keep no state, so a move affects established connections at once. They mark each packet with the number of
 * its destination host, and the mark selects a routing table. One transaction can therefore change the source filter,
 * the NAT and the routing together. The NAT does not translate the header that an ICMP error quotes.
 */
import { serviceAddressesOf, type LabHostPlan } from '../spec.ts'

/** The client's source address for floating IPs. Node IPs see its private address. */
export const PUBLIC_CLIENT_ADDRESS = '192.0.2.10'
export const API_ADDRESS = '198.51.100.1'

/**
 * How a floating IPv4 address arrives at its server. IPv6 addresses are always routed.
 * - `routed`: unchanged (Hetzner, AWS secondary private IP)
 * - `anchor`: by 1:1 NAT to a second address (DigitalOcean, AWS Elastic IP)
 * - `node-ip`: by 1:1 NAT to the node IP (AWS Elastic IP)
 */
export type Delivery = 'routed' | 'anchor' | 'node-ip'
/** `public-ip`, which the simulator lacks: by NAT to a public address that has clients of its own. */
export type LabDelivery = Delivery | 'public-ip'

/** The two halves of an assignment, which differ during a move. */
export interface Binding {
  /** Host to which the address is routed. */
  receiver: string | undefined
  /** Host that may send from the address. */
  sender: string | undefined
}

export interface RouterState {
  readonly hosts: readonly LabHostPlan[]
  readonly delivery: LabDelivery
  /** Whether hosts can reach a floating IP. */
  readonly hairpin: boolean
  readonly bindings: ReadonlyMap<string, Binding>
  /** Hosts that cannot exchange packets with the other hosts. */
  readonly partitioned: readonly string[]
}

/** Number of a host, from 1. It is also its packet mark and the id of its routing table. */
export function hostNumber(host: LabHostPlan): number {
  return Number(host.name.slice(1))
}

/** The host's address at which translated floating IPs arrive. */
export function anchorOf(host: LabHostPlan, delivery: LabDelivery): string | undefined {
  if (delivery === 'routed') return undefined
  if (delivery === 'public-ip') return publicAddressOf(host)
  return delivery === 'node-ip' ? host.address : `10.19.0.${hostNumber(host)}`
}

function addressesOf(host: LabHostPlan, delivery: LabDelivery): string[] {
  return [...new Set([...serviceAddressesOf(host), anchorOf(host, delivery) ?? host.address])]
}

/** The source address of a host's hairpinned packets, if the cloud translates node IPs. */
function publicAddressOf(host: LabHostPlan): string {
  return `198.51.100.${100 + hostNumber(host)}`
}

function family(address: string): 'ip' | 'ip6' {
  return address.includes(':') ? 'ip6' : 'ip'
}

/** Returns an nft script that replaces the router's rules. */
export function routerRules(state: RouterState): string {
  const chain = (name: string, hook: string, rules: readonly string[]) =>
    `chain ${name} {\ntype filter hook ${hook}\n${rules.join('\n')}\n}`
  return [
    // Adding a table first makes its deletion succeed. Table `provider` has the lab's own source filter.
    ...['provider', 'cloud'].map((table) => `add table inet ${table}; delete table inet ${table}`),
    'table inet cloud {',
    chain('sources', 'prerouting priority -300', sourceFilter(state)),
    chain('translation', 'prerouting priority -290', sourceNat(state)),
    chain('destinations', 'prerouting priority -280', destinations(state)),
    chain('forwarding', 'forward priority 0', forwardFilter(state)),
    chain('redirects', 'output priority 0', ['icmpv6 type nd-redirect drop']),
    '}\n',
  ].join('\n')
}

function sourceFilter({ hosts, delivery, bindings }: RouterState): string[] {
  const allowed = hosts.flatMap((host) => {
    const floating = [...bindings]
      .filter(([address, { sender }]) => sender === host.name && (delivery === 'routed' || family(address) === 'ip6'))
      .map(([address]) => address)
    return [...addressesOf(host, delivery), ...floating].map(
      (address) => `ether saddr ${host.mac} ${family(address)} saddr ${address} accept`,
    )
  })
  return [
    'iifname { "client", "lo" } accept',
    'meta l4proto != { tcp, udp, icmp, ipv6-icmp } counter drop',
    'ip6 saddr fe80::/10 accept',
    ...allowed,
    'counter drop',
  ]
}

/** Translates packets to the internet. Packets to private addresses and to the API keep their source address. */
function sourceNat({ hosts, delivery, bindings }: RouterState): string[] {
  if (delivery === 'routed') return []
  const translated = [...bindings].filter(([address]) => family(address) === 'ip')
  return [
    `ip daddr { 10.0.0.0/8, ${API_ADDRESS} } accept`,
    ...hosts.flatMap((host) =>
      translated
        .filter(([, { sender }]) => sender === host.name)
        .map(([address]) => `ip saddr ${anchorOf(host, delivery)} ip saddr set ${address} accept`),
    ),
    // Without a floating IP, a private anchor has no access to the internet.
    ...hosts.flatMap((host) => [
      ...(delivery === 'node-ip'
        ? [`ip saddr ${host.address} ip daddr != ${PUBLIC_CLIENT_ADDRESS} ip saddr set ${publicAddressOf(host)} accept`]
        : []),
      ...(delivery === 'public-ip' ? [] : [`ip saddr ${anchorOf(host, delivery)} counter drop`]),
    ]),
  ]
}

function destinations({ hosts, delivery, hairpin, bindings }: RouterState): string[] {
  const deliver = (address: string, host: LabHostPlan, translated?: string) =>
    `${family(address)} daddr ${address} ${translated === undefined ? '' : `ip daddr set ${translated} `}` +
    `meta mark set ${hostNumber(host)} accept`
  return [
    ...[...bindings].flatMap(([address, { receiver }]) => {
      const host = hosts.find(({ name }) => name === receiver)
      const match = `${family(address)} daddr ${address}`
      if (host === undefined) return [`${match} counter drop`]
      return [
        ...(hairpin ? [] : [`iifname != "client" ${match} counter drop`]),
        deliver(address, host, family(address) === 'ip' ? anchorOf(host, delivery) : undefined),
      ]
    }),
    ...hosts.flatMap((host) => [
      ...addressesOf(host, delivery).map((address) => deliver(address, host)),
      ...(delivery === 'node-ip' ? [deliver(publicAddressOf(host), host, host.address)] : []),
    ]),
  ]
}

function forwardFilter({ hosts, partitioned }: RouterState): string[] {
  const isCutOff = ({ name }: LabHostPlan) => partitioned.includes(name)
  return hosts.flatMap((from) =>
    hosts
      .filter((to) => isCutOff(to) !== isCutOff(from))
      .map((to) => `ether saddr ${from.mac} meta mark ${hostNumber(to)} drop`),
  )
}
