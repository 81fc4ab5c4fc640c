/**
 * Generates the nftables rules for routed clients: containers and other clients whose packets reach a service address
 * through an interface without the datapath (docs/design/routed-clients.md). Pure.
 *
 *   first packet ─▶ stays:  the host's DNAT, or the target port ─▶ INPUT ─▶ the local server
 *                └▶ leaves: placeholder ─▶ routing ─▶ VIP again ─▶ FORWARD ─▶ the host's SNAT ─▶ eBPF datapath ─▶ peer
 *
 * A conntrack label keeps the decision. The kernel forwards no packet to or from a local address, so a placeholder
 * replaces the VIP during the routing decision. No rule of the host sees it.
 */
import { isIpv6Text } from '../../system/ip/ip-text.ts'
import { CLIENT_LABELS } from '../../system/sockets/routed-connections.ts'
import { CHECK_PRIORITY } from '../kernel/filters-layout.generated.ts'
import { PROBE_INTERFACES } from './nft-matches.ts'

/** What happens to new connections to some ports. The first matching rule applies; without one, a connection stays. */
export interface RoutedRule {
  addresses: readonly string[]
  protocol: 'tcp' | 'udp'
  ports: readonly { first: number; last: number }[]
  /** With `try-peer`, a client stays if the host does not forward it, or if no peer has a route back to it. */
  action: 'stay' | 'try-peer' | 'leave'
  /** If set, no client stays unless the action is `stay` and the daemon's lease holds. */
  failsClosed?: true
  /** For clients that stay: the server's port at the node IP. */
  targetPort?: number
  /** For clients that stay: the server's address, if it is bound to the anchor of a floating IP. */
  anchor?: string
  /** For clients that stay: whether a TCP server sees the source address that a peer's server would see. */
  isMasqueraded?: true
  /** With `try-peer`: a masqueraded client stays, because the peers' access lists would drop the node IP. */
  keepsMasqueraded?: true
  /** UDP: the sessions that have lost their server, and must be decided again. */
  stale?: 'staying' | 'leaving'
}

export interface RoutedAddress {
  address: string
  /** The interface through which the host would reach the address if it were not local. */
  interface: string
  /** Who has the address: always this host, at present this node, or another host. */
  owner: 'node-ip' | 'self' | 'other'
}

export interface RoutedPlan {
  /** The interfaces whose packets the datapath has handled. */
  interfaces: readonly string[]
  addresses: readonly RoutedAddress[]
  rules: readonly RoutedRule[]
  /** This node's IPs, at most one per family. */
  nodeIps: readonly string[]
  /** How long fail-closed services admit clients without a daemon. */
  leaseSeconds: number
  /** True until the node serves. The rules of a previous daemon are then more accurate. */
  isStarting: boolean
}

export interface Family {
  name: 'ip' | 'ip6'
  type: string
  has: (address: string) => boolean
  /** All placeholders. They are never on the wire. */
  range: string
  /** Returns a placeholder by its 16-bit number. */
  placeholder: (number: number) => string
  /** Prefix length of the placeholders of one interface. */
  blockLength: number
  /** The next hop of the placeholders' routes, which does not exist. */
  gateway: string
}

export const FAMILIES: readonly Family[] = [
  {
    name: 'ip',
    type: 'ipv4_addr',
    has: (address) => !isIpv6Text(address),
    range: '0.77.0.0/16',
    placeholder: (number) => `0.77.${number >> 8}.${number & 0xff}`,
    blockLength: 22,
    gateway: '0.78.0.1',
  },
  {
    name: 'ip6',
    type: 'ipv6_addr',
    has: isIpv6Text,
    range: '100::4450:53:0/112',
    placeholder: (number) => `100::4450:53:${number.toString(16)}`,
    blockLength: 118,
    gateway: 'fe80::4450:53',
  },
]

/** Placeholders per interface: one for each possible service address. */
export const BLOCK_SIZE = 1_024
/** Kubernetes nodes use this table for the port filter. */
export const ROUTED_TABLE = 'inet dpr_ports'

/** Hook priorities before and after all rules of the host. The extreme values belong to the kernel. */
const FIRST = -2_000_000_000
const LAST = 2_000_000_000
const BEFORE_DNAT = -110
const AFTER_SNAT = 110
/** Size of the sets that remember clients. A client that does not fit keeps its source address, or has no fallback. */
const CLIENTS_MAX = 16_384
/** Longer than a packet needs to pass the host, and shorter than a SYN's retransmission timeout. */
const IN_FLIGHT = '500ms'
/** Fits the smallest MTU of IPv6 and of common VPNs, 1,280 bytes. */
const SAFE_MSS = 1_220
const SYN = 'tcp flags & (syn | ack) == syn'
const EXPIRED = 'meta nfproto != @lease'
const UNANSWERED_UNMASQUERADED = 'ct status & (confirmed | snat | seen-reply) == confirmed'
/** Matches any socket. `wildcard` would miss one in TIME_WAIT, which hides the listener. */
const HAS_SOCKET = 'socket transparent <= 1'
const LEASE_SET = '{ type nf_proto; flags timeout; }'
const { stays, leaves, isTrial, isProbe, isMasqueraded, cameBack } = CLIENT_LABELS

const HOOKS = {
  closed: `filter hook prerouting priority ${BEFORE_DNAT}`,
  deciding: `nat hook prerouting priority ${BEFORE_DNAT}`,
  targeting: `nat hook prerouting priority ${LAST}`,
  routing: `filter hook prerouting priority ${LAST}`,
  routed: `filter hook forward priority ${FIRST}`,
  forwarded: `filter hook forward priority ${LAST}`,
  passed: `nat hook postrouting priority ${BEFORE_DNAT}`,
  translated: `filter hook postrouting priority ${AFTER_SNAT}`,
  masquerading: `nat hook input priority ${AFTER_SNAT}`,
  programs: `nat hook output priority ${BEFORE_DNAT}`,
}

/** Rules by chain name. */
type Chains = Partial<Record<string, readonly string[]>>

export interface RoutedScript {
  /** Replaces the rules, and keeps the learned source addresses. */
  text: string
  /** The base chains. If they change, the table must be deleted first, because even an empty one costs time. */
  hooks: string
}

/**
 * The rules that a forwarding host gets. `stateless` needs no conntrack, and only guards fail-closed services. `labels`
 * is one NAT chain, which sees only a connection's first packet, and in node-IP mode `redirectedBackChains`. With `full`,
 * connections can leave or be translated.
 */
export type RuleLevel = 'stateless' | 'labels' | 'full'

/** Whether the kernel's own delivery to the local server does not suffice. */
export function needsFullRules({ rules }: RoutedPlan): boolean {
  return rules.some(
    (rule) => rule.action !== 'stay' || (rule.targetPort ?? rule.anchor ?? rule.isMasqueraded) !== undefined,
  )
}

/**
 * @param forwarded the families that the host forwards. The others get no rule that needs conntrack.
 * @param hasSocketMatch whether the kernel has the module nft_socket
 * @returns undefined if the host needs no rules
 */
export function routedScript(
  plan: RoutedPlan,
  forwarded: readonly Family[],
  level: RuleLevel,
  hasSocketMatch: boolean,
): RoutedScript | undefined {
  const parts = FAMILIES.flatMap((family): Chains[] => {
    const own = planOfFamily(plan, family)
    if (!forwarded.includes(family)) return [{ closed: closedRules(own, family) }]
    if (level === 'stateless') return [{ closed: [...closedRules(own, family), ...expiredRules(own, family)] }]
    const redirectedBack = redirectedBackChains(own, family)
    if (level === 'labels') return [redirectedBack, { ...decisionChains(own, family), forwarded: [], programs: [] }]
    return [
      redirectedBack,
      decisionChains(own, family),
      forwardingChains(own, family, hasSocketMatch),
      sourceChains(own, family),
      udpFallbackChains(own, family),
    ]
  })
  const names = [...new Set(parts.flatMap((part) => Object.keys(part)))]
  const rulesOf = (name: string) => [...new Set(parts.flatMap((part) => part[name] ?? []))]
  const hooks = Object.entries(HOOKS).filter(([name]) => rulesOf(name).length > 0)
  if (hooks.length === 0) return undefined
  const skipped = skippedInterfaces(plan)
  const openings: Chains = {
    closed: skipped,
    deciding: [...(names.includes('back') ? ['iif lo jump back'] : []), ...skipped],
    routing: ['iif lo accept'],
    translated: ['oif lo accept'],
    programs: [
      `meta priority ${(CHECK_PRIORITY >>> 16).toString(16)}:${(CHECK_PRIORITY & 0xffff).toString(16)} accept`,
    ],
  }
  const chain = (name: string, ...head: string[]) => [`chain ${name} {`, ...head, ...rulesOf(name), '}']
  const lines = [
    `add table ${ROUTED_TABLE}; flush table ${ROUTED_TABLE}`,
    // nft 0.9.8 crashes at its exit if the block of a table that the script has flushed declares a set.
    `add set ${ROUTED_TABLE} lease ${LEASE_SET}`,
    ...forwarded.flatMap(setsOf),
    `table ${ROUTED_TABLE} {`,
    ...names.flatMap((name) => (name in HOOKS ? [] : chain(name))),
    ...hooks.flatMap(([name, hook]) => chain(name, `type ${hook}; policy accept`, ...(openings[name] ?? []))),
    '}',
    // The host's rules may have changed.
    ...forwarded.flatMap(({ name }) =>
      ['blocked', 'probed', 'unanswered'].map((set) => `flush set ${ROUTED_TABLE} ${set}_${name}`),
    ),
    leaseScript(),
  ]
  return { text: lines.join('\n'), hooks: hooks.map(([name]) => name).join() }
}

/** Returns a one-line script that lets fail-closed services admit clients, by default for an unlimited time. */
export function leaseScript(seconds?: number): string {
  const set = `${ROUTED_TABLE} lease`
  const timeout = seconds === undefined ? '' : ` timeout ${seconds}s`
  const renewal = `flush set ${set}; add element ${set} { ipv4${timeout}, ipv6${timeout} };\n`
  return seconds === undefined ? renewal : `add table ${ROUTED_TABLE}; add set ${set} ${LEASE_SET}; ${renewal}`
}

function planOfFamily(plan: RoutedPlan, { has }: Family): RoutedPlan {
  const rules = plan.rules.map((rule) => ({ ...rule, addresses: rule.addresses.filter(has) }))
  return {
    ...plan,
    addresses: plan.addresses.filter(({ address }) => has(address)),
    rules: rules.filter(({ addresses }) => addresses.length > 0),
    nodeIps: plan.nodeIps.filter(has),
  }
}

function setsOf({ name, type }: Family): string[] {
  const dynamic = (key: string, timeout: string) =>
    `{ type ${key}; flags dynamic,timeout; timeout ${timeout}; size ${CLIENTS_MAX}; }`
  const client = `${type} . ${type} . inet_proto . inet_service`
  return [
    `add set ${ROUTED_TABLE} trying_${name} ${dynamic(client, IN_FLIGHT)}`,
    `add set ${ROUTED_TABLE} blocked_${name} ${dynamic(client, '10m')}`,
    `add set ${ROUTED_TABLE} waiting_${name} ${dynamic(type, IN_FLIGHT)}`,
    `add set ${ROUTED_TABLE} unanswered_${name} ${dynamic(type, '10m')}`,
    `add set ${ROUTED_TABLE} probing_${name} ${dynamic('iface_index', IN_FLIGHT)}`,
    `add set ${ROUTED_TABLE} probed_${name} ${dynamic('iface_index', '1d')}`,
    `add map ${ROUTED_TABLE} sources_${name} ${dynamic(`${type} : ${type}`, '7d')}`,
  ]
}

/**
 * The chains for a connection that a peer has redirected back (redirect-back.h), and that the host's DNAT may give to a
 * container. The replies are for the node IP, so only a placeholder takes them to the NIC's egress program. Without DNAT,
 * Docker's proxy serves UDP, the host's other source addresses, and a retransmitted SYN that FORWARD has blocked.
 */
function redirectedBackChains(plan: RoutedPlan, family: Family): Chains {
  const { name } = family
  const nodeIp = plan.addresses.find(({ owner }) => owner === 'node-ip')?.address
  if (nodeIp === undefined) return {}
  const { hide, restore } = placeholderSwaps(plan, family)
  const client = `ct original ${name} saddr . ct original ${name} daddr . meta l4proto . ct original proto-dst`
  const [trying, blocked] = [`@trying_${name}`, `@blocked_${name}`]
  const opening = `${name} saddr ${nodeIp} ${SYN}`
  return {
    back: [`${name} daddr ${nodeIp} goto back_${name}`],
    [`back_${name}`]: [
      `${opening} ${client} != ${blocked} ct label set ${cameBack} accept`,
      `${opening} ${client} ${trying} ct label set ${cameBack} accept`,
      `dnat ${name} to ${nodeIp}`,
    ],
    routing: [`ct label ${cameBack} ${name} daddr ${nodeIp} ${hide('daddr')} accept`],
    routed: [
      `ct label ${cameBack} ${opening} add ${trying} { ${client} } add ${blocked} { ${client} }`,
      restore('daddr'),
    ],
    passed: [`ct label ${cameBack} ${opening} delete ${blocked} { ${client} }`],
  }
}

/** Returns the statement that replaces an address with its placeholder, and the rule that restores the address. */
function placeholderSwaps({ addresses, interfaces }: RoutedPlan, { name, range, placeholder }: Family) {
  const pairs = addresses.map((one, at) => [
    one.address,
    placeholder(interfaces.indexOf(one.interface) * BLOCK_SIZE + at),
  ])
  const back = pairs.map((pair) => pair.toReversed())
  const swap = (field: string, map: readonly string[][]) =>
    `${name} ${field} set ${name} ${field} map ${list(map.map((pair) => pair.join(' : ')))}`
  return {
    hide: (field: string) => swap(field, pairs),
    restore: (field: string) => `${name} ${field} ${range} ${swap(field, back)}`,
  }
}

function skippedInterfaces({ interfaces }: RoutedPlan): string[] {
  return [
    'iif lo accept',
    `iifname ${list(interfaces.map((name) => `"${name}"`))} accept`,
    ...PROBE_INTERFACES.map((name) => `iifname "${name}" accept`),
    'meta iifkind "vrf" accept',
    // Bridge netfilter also shows the frames that a bridge only switches.
    'meta iifkind "bridge" fib saddr . iif oif missing accept',
  ]
}

/** Drops instead of rejecting, so that the retransmission succeeds on a host that has just begun to forward. */
function closedRules({ rules }: RoutedPlan, family: Family): string[] {
  return rules
    .filter(({ failsClosed, action }) => failsClosed && action !== 'stay')
    .map((rule) => dropRule(rule, family))
}

function expiredRules({ rules }: RoutedPlan, family: Family): string[] {
  return rules
    .filter(({ failsClosed, action }) => failsClosed && action === 'stay')
    .map((rule) => `${EXPIRED} ${dropRule(rule, family)}`)
}

/** A staying UDP session needs the lease for every datagram. DNAT may have changed its destination. */
function expiredSessionRules({ rules }: RoutedPlan, { name }: Family): string[] {
  return rules
    .filter(({ failsClosed, protocol }) => failsClosed && protocol === 'udp')
    .flatMap((rule) => {
      const session = `ct label ${stays} meta l4proto udp ct original ${name} daddr ${list(rule.addresses)}`
      // nft 1.0.6 lists a set of these ports in a form that it cannot load again.
      return portsOf(rule).map((ports) => `${EXPIRED} ${session} ct original proto-dst ${ports} drop`)
    })
}

function dropRule(rule: RoutedRule, family: Family): string {
  return `${matchOf(rule, family)} ${rule.protocol === 'tcp' ? SYN : ''} counter drop`
}

/** The NAT chains, which see only a connection's first packet. */
function decisionChains(plan: RoutedPlan, family: Family): Chains {
  const { name } = family
  const { rules, addresses } = plan
  const client = `${name} saddr . ${name} daddr . meta l4proto . th dport`
  // Netfilter skips the later NAT chains, such as Docker's for published ports.
  const keepDestination = `dnat ${name} to ${name} daddr`
  const served = `${name} daddr ${list(addresses.map(({ address }) => address))}`
  const leaving = rules.slice(0, rules.findLastIndex(({ action }) => action !== 'stay') + 1)
  return {
    [`stay_${name}`]: [`ct label set ${stays} accept`],
    [`leave_${name}`]: [`ct label set ${leaves} ${keepDestination}`],
    // A client is noted as blocked until its packet has passed the host's FORWARD rules.
    [`try_${name}`]: [
      `${client} != @trying_${name} ${client} @blocked_${name} goto stay_${name}`,
      `add @trying_${name} { ${client} } add @blocked_${name} { ${client} }`,
      `ct label set ${isTrial} goto leave_${name}`,
    ],
    forwarded: [`ct label ${isTrial} ct state new delete @blocked_${name} { ${client} }`],
    translated: [
      // A REJECT rule must not end the attempt. The other ports of a VIP do not justify a chain that all packets pass.
      ...(rules.some((rule) => rule.isMasqueraded || (rule.action === 'try-peer' && !isEveryPort(rule)))
        ? [`ct label ${isTrial} ct direction reply ct status & confirmed == 0 drop`]
        : []),
      ...rules
        .filter((rule) => rule.keepsMasqueraded)
        .map(
          (rule) =>
            `${matchOf(rule, family)} ct label ${isTrial} ct status & (confirmed | snat) == snat ` +
            `add @blocked_${name} { ct original ${client} } drop`,
        ),
    ],
    ...Object.fromEntries(rules.map((rule, at) => [`rule_${at}_${name}`, actionRules(rule, plan, family)])),
    [`new_${name}`]: [
      'tcp flags & (syn | ack) != syn accept',
      ...rules.map((rule, at) => `${matchOf(rule, family)} goto rule_${at}_${name}`),
      `goto stay_${name}`,
    ],
    deciding: [`${served} goto new_${name}`],
    targeting: rules.some(({ targetPort, anchor }) => (targetPort ?? anchor) !== undefined)
      ? [`ct label ${stays} meta l4proto tcp dnat ${name} to ${name} daddr : tcp dport`]
      : [],
    [`program_${name}`]: leaving.map(
      (rule) => `${matchOf(rule, family)} ${rule.action === 'stay' ? 'accept' : keepDestination}`,
    ),
    programs: [`${served} goto program_${name}`],
  }
}

function actionRules(rule: RoutedRule, { nodeIps: [nodeIp] }: RoutedPlan, family: Family): string[] {
  const { name } = family
  const { action, protocol, targetPort } = rule
  if (action === 'leave') return [`goto leave_${name}`]
  if (action === 'try-peer') return [`goto ${hasUdpFallback(rule) ? 'try_udp' : 'try'}_${name}`]
  const server = targetPort === undefined ? rule.anchor : nodeIp
  return [
    ...(rule.failsClosed ? [`${EXPIRED} goto leave_${name}`] : []),
    ...(rule.isMasqueraded ? [`jump source_${name}`] : []),
    server === undefined ? `goto stay_${name}` : targetRule(protocol, server, targetPort, family),
  ]
}

function targetRule(protocol: string, server: string, port: number | undefined, { name }: Family): string {
  // The host's DNAT rules see the target, which may be a published port. If none applies, `targeting` does.
  if (protocol === 'tcp')
    return `${name} daddr set ${server} ${port === undefined ? '' : `tcp dport set ${port}`} goto stay_${name}`
  // That stateless rewrite leaves a reassembled IPv6 datagram with a wrong checksum.
  const target = port === undefined ? server : `${name === 'ip' ? server : `[${server}]`}:${port}`
  return `meta l4proto udp ct label set ${stays} dnat ${name} to ${target}`
}

/** The chains that make the kernel forward the packets of a connection that leaves. */
function forwardingChains(plan: RoutedPlan, family: Family, hasSocketMatch: boolean): Chains {
  const { name } = family
  const { hide, restore } = placeholderSwaps(plan, family)
  const at = (field: string, owners: readonly RoutedAddress['owner'][], rest: string): string[] => {
    const some = plan.addresses.flatMap(({ address, owner }) => (owners.includes(owner) ? address : []))
    return some.length === 0 ? [] : [`${name} ${field} ${list(some)} ${rest}`]
  }
  const interfaces = list(plan.interfaces.map((one) => `"${one}"`))
  const detour = `goto detour_${name}`
  const all = ['node-ip', 'self', 'other'] as const
  return {
    [`detour_${name}`]: [`${hide('daddr')} accept`],
    [`request_${name}`]: [
      // The peer may have no route to an unmasqueraded client, or the SYN was lost. Only a local socket can do better.
      `${SYN} ct label ${isTrial} ${UNANSWERED_UNMASQUERADED} ${hasSocketMatch ? HAS_SOCKET : ''} ct label set ${stays}`,
      ...plan.rules
        .filter(hasUdpFallback)
        .map(
          (rule) =>
            `${matchOf(rule, family)} ct label ${isTrial} ${UNANSWERED_UNMASQUERADED} ` +
            `${name} saddr != @waiting_${name} ct label set ${stays}`,
        ),
      `ct label ${stays} accept`,
      `ct label ${leaves} ct direction original ${detour}`,
      ...skippedInterfaces(plan),
      // The remaining connections are older than the rules, or conntrack does not follow them.
      'ct status dnat accept',
      ...at('daddr', ['other'], `ct direction original ct status snat ${detour}`),
      ...closedRules(plan, family),
      ...expiredRules(plan, family),
      ...(hasSocketMatch
        ? [
            'ct state untracked accept',
            'meta l4proto != tcp accept',
            'tcp flags & syn == syn accept',
            'socket wildcard 0 accept',
            ...at('daddr', ['other'], detour),
            ...at('daddr', ['self'], `ct state invalid ${detour}`),
          ]
        : []),
    ],
    // Only IPv4 refuses a local source address.
    ...(name === 'ip' && {
      reply_ip: [
        'fib daddr type != unicast accept',
        `ct label ${leaves} ${hide('saddr')} accept`,
        ...at('saddr', ['other'], `iifname ${interfaces} ${hide('saddr')}`),
      ],
    }),
    routing: [
      ...expiredSessionRules(plan, family),
      ...at('daddr', all, `iifname != ${interfaces} goto request_${name}`),
      ...(name === 'ip' ? at('saddr', all, 'goto reply_ip') : []),
    ],
    routed: [
      // This host's ICMP errors would quote a placeholder or go to a local address, so path MTU discovery cannot work.
      `ct label ${leaves} tcp flags & syn == syn tcp option maxseg size set rt mtu`,
      restore('daddr'),
      ...(name === 'ip' ? [restore('saddr')] : []),
    ],
  }
}

/**
 * The chains that give a staying client the source address that it has when it leaves. Only the host's own rules know
 * that address. An unknown client's packet therefore passes them as a probe and is dropped, and its retransmission
 * stays. If the probe is not masqueraded, no further client of that interface is probed.
 */
function sourceChains({ rules, addresses, nodeIps: [nodeIp] }: RoutedPlan, family: Family): Chains {
  if (!rules.some((rule) => rule.isMasqueraded)) return {}
  const { name } = family
  const [key, sources] = [`${name} saddr`, `@sources_${name}`]
  const ofFamily = `meta nfproto ${name === 'ip' ? 'ipv4' : 'ipv6'}`
  const learn = (source: string) =>
    `add ${sources} { ct original ${key} : ${source} } delete @probed_${name} { iif } return`
  const vips = list(addresses.map(({ address }) => address))
  return {
    [`source_${name}`]: [
      // An update renews the element, and does not change its value.
      `${key} ${sources} update ${sources} { ${key} : ${name} saddr } ct label set ${isMasqueraded} return`,
      `iif != @probing_${name} iif @probed_${name} return`,
      `add @probing_${name} { iif } add @probed_${name} { iif } ` +
        `ct label set ${isTrial} ct label set ${isProbe} goto leave_${name}`,
    ],
    [`learn_${name}`]: [
      // IPv6 masquerading selects a local destination as the source, which the datapath replaces with the node IP.
      ...(nodeIp === undefined ? [] : [`${name} saddr ${vips} ${learn(nodeIp)}`]),
      learn(`${name} saddr`),
    ],
    translated: [
      `ct label ${leaves} ${ofFamily} ct state new ct status snat jump learn_${name}`,
      `ct label ${isProbe} ${ofFamily} drop`,
    ],
    // The server's route leads to `lo`, so it learns no path MTU, and would not fragment a large IPv6 datagram.
    masquerading: [
      `ct label ${isMasqueraded} tcp option maxseg size > ${SAFE_MSS} tcp option maxseg size set ${SAFE_MSS}`,
      `ct label ${isMasqueraded} meta l4proto tcp snat ${name} to ${key} map ${sources}`,
    ],
  }
}

/** Only while the local server works, because a one-way protocol gets no reply from a reachable peer either. */
function hasUdpFallback({ protocol, action, stale }: RoutedRule): boolean {
  return protocol === 'udp' && action === 'try-peer' && stale !== 'staying'
}

/** The chains that keep an unmasqueraded UDP client on this node if no peer has answered it, whatever its next port. */
function udpFallbackChains({ rules }: RoutedPlan, { name }: Family): Chains {
  if (!rules.some(hasUdpFallback)) return {}
  const [client, waiting, unanswered] = [`${name} saddr`, `@waiting_${name}`, `@unanswered_${name}`]
  const forget = `meta nfproto ${name === 'ip' ? 'ipv4' : 'ipv6'} delete ${unanswered} { ct original ${client} }`
  return {
    [`try_udp_${name}`]: [
      `${client} != ${waiting} ${client} ${unanswered} goto stay_${name}`,
      `${client} != ${unanswered} update ${waiting} { ${client} } add ${unanswered} { ${client} }`,
      `goto try_${name}`,
    ],
    forwarded: [`ct label ${isTrial} ct direction reply meta l4proto udp ${forget}`],
    translated: [`ct label ${isTrial} ct state new ct status snat ${forget}`],
  }
}

function isEveryPort({ ports: [range] }: RoutedRule): boolean {
  return range!.first === 0
}

function matchOf(rule: RoutedRule, { name }: Family): string {
  return `${name} daddr ${list(rule.addresses)} ${rule.protocol} dport ${list(portsOf(rule))}`
}

function portsOf({ ports }: RoutedRule): string[] {
  return ports.map(({ first, last }) => (first === last ? `${first}` : `${first}-${last}`))
}

function list(elements: readonly string[]): string {
  return `{ ${elements.join(', ')} }`
}
