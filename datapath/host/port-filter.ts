/**
 * The port filter: an nftables table that lets only listed ports answer at the VIPs. A VIP is a local address, so
 * without the filter every wildcard listener of the host and every DNAT rule for local addresses answers at it.
 *
 *   new connection ─▶ prerouting ─▶ the host's DNAT ─▶ forwarded, or delivered to another local address
 *                     unlisted port:                └─▶ input: still addressed to the VIP, so it is dropped
 *                     dropped
 *
 * The filter is for hosts whose servers are all behind DNAT or IPVS. A connection that nothing has translated must not
 * reach a host daemon on the same port. Packets are dropped instead of rejected, because the nodes learn of a new port
 * at slightly different times, and the client's retransmission then succeeds.
 *
 * At node IPs, only service ports are filtered, and only if no socket listens. The kernel would otherwise refuse the
 * connections that arrive before the DNAT rule does.
 *
 * The port guard keeps the host's DNAT rules away from some ports of the nodes' IPs. Its NAT chains come first, and map
 * a connection to the destination that it already has. Netfilter then skips all later NAT chains.
 *
 * The replies that the TUN worker relays from a node IP are not tracked. Their connection bypasses conntrack on this
 * node, so a reply would create an entry without DNAT, and a later connection from the same client port would match it.
 *
 * Established connections, the host's own connections and ICMP are not filtered. The rules use conntrack, which DNAT
 * needs anyway, and which reassembles fragments first. The table stays as long as the VIPs do, even without a daemon.
 */
import { isAliasAddress } from '../../system/ip/alias-address.ts'
import { isIpv6Text } from '../../system/ip/ip-text.ts'
import { JUDGED_MARK } from '../kernel/filters-layout.generated.ts'
import type { NodePort } from '../linux/node-ports.ts'
import type { HostContext } from './host-context.ts'
import type { HostPlan, OpenPort, PortGuard } from './plan.ts'

const TABLE = 'inet dpr_ports'
const DELETION = `add table ${TABLE}\ndelete table ${TABLE}\n`
/** Netfilter hook priority before `dpr_guard` (-390) clears the worker's mark, and before conntrack (-200). */
const BEFORE_UNMARKING = -395
/** Netfilter hook priority after conntrack (-200) and before DNAT (-100). */
const BEFORE_DNAT = -190
/** Priority of a NAT chain before those of kube-proxy, which have -100. */
const FIRST_NAT = -110
/** Netfilter hook priority after IPVS (99), which takes its packets in the input hook. */
const AFTER_IPVS = 110

const FAMILIES = [
  { name: 'ip', type: 'ipv4_addr', has: (address: string) => !isIpv6Text(address) },
  { name: 'ip6', type: 'ipv6_addr', has: isIpv6Text },
] as const

/**
 * Installs, updates or removes the filter. It covers the plan's VIPs and those that are still on `lo`, so call it
 * before adding VIPs and again after removing VIPs.
 * @throws HostError E_HOST_COMMAND
 */
export async function setPortFilter(
  context: HostContext,
  plan: Pick<HostPlan, 'vips' | 'openPorts' | 'ownAddresses' | 'nodePorts' | 'portGuard'>,
): Promise<void> {
  const { vips, openPorts } = plan
  const journal = await context.journal()
  const { addresses, hasPortFilter, hasRoutedClients } = journal.entries
  const filtered = [...new Set([...vips, ...addresses])].filter((address) => !isAliasAddress(address))
  const atNodeIps = nodeIpRules(plan)
  const guard = plan.portGuard === undefined ? [] : guardChains(plan.portGuard)
  if (openPorts !== undefined && filtered.length + atNodeIps.length + guard.length > 0) {
    if (hasPortFilter !== true) await journal.record((draft) => void (draft.hasPortFilter = true))
    const write = (rules: readonly string[], chains: readonly string[]) =>
      context.tables.write(
        TABLE,
        DELETION + tableText(filtered.toSorted(), openPorts, rules, [...relayChain(plan), ...chains]),
      )
    // A kernel without the module nft_socket or nft_nat can still do the rest.
    await write(atNodeIps, guard)
      .catch(() => write([], guard))
      .catch(() => write(atNodeIps, []))
      .catch(() => write([], []))
  } else if (hasPortFilter === true && !hasRoutedClients) {
    await context.tables.write(TABLE, DELETION)
    await journal.record((draft) => void delete draft.hasPortFilter)
  }
}

function nodeIpRules({ ownAddresses = [], nodePorts = [] }: Pick<HostPlan, 'ownAddresses' | 'nodePorts'>): string[] {
  const byProtocol = [...Map.groupBy(nodePorts, ({ protocol }) => protocol)]
  return ownAddresses.flatMap((address) =>
    byProtocol.flatMap(([protocol, some]) => {
      const match = `${isIpv6Text(address) ? 'ip6' : 'ip'} daddr ${address} ${protocol} dport ${portsText(some)}`
      // The comparison is true for every socket.
      return [`${match} socket transparent <= 1 accept`, `${match} counter drop`]
    }),
  )
}

function relayChain({ ownAddresses = [], nodePorts = [] }: Pick<HostPlan, 'ownAddresses' | 'nodePorts'>): string[] {
  const byProtocol = [...Map.groupBy(nodePorts, ({ protocol }) => protocol)]
  const rules = ownAddresses.flatMap((address) =>
    byProtocol.map(
      ([protocol, some]) =>
        `${isIpv6Text(address) ? 'ip6' : 'ip'} saddr ${address} ${protocol} sport ${portsText(some)} notrack`,
    ),
  )
  if (rules.length === 0) return []
  const hook = `type filter hook output priority ${BEFORE_UNMARKING}; policy accept`
  return [`chain relayed { ${hook}`, `meta mark & ${JUDGED_MARK} == 0 accept`, ...rules, '}']
}

function portsText(ports: readonly NodePort[]): string {
  return `{ ${ports.map(({ port, last }) => (last === undefined ? port : `${port}-${last}`)).join(', ')} }`
}

function guardChains({ own, guarded, peers, translated }: PortGuard): string[] {
  const eachProtocol = (ports: readonly NodePort[], verdict: string): string[] =>
    [...Map.groupBy(ports, ({ protocol }) => protocol)].map(
      ([protocol, some]) => `${protocol} dport ${portsText(some)} ${verdict}`,
    )
  const eachFamily = (addresses: readonly string[], verdict: string): string[] =>
    FAMILIES.flatMap(({ name, has }) =>
      addresses.some(has) ? `${name} daddr { ${addresses.filter(has).join(', ')} } ${verdict}` : [],
    )
  const hook = (name: string) => [
    `type nat hook ${name} priority ${FIRST_NAT}; policy accept`,
    ...eachFamily(own, 'goto guard_own'),
    ...eachFamily(peers, 'goto guard_peers'),
  ]
  return Object.entries({
    unchanged: FAMILIES.map(({ name }) => `dnat ${name} to ${name} daddr`),
    guard_own: eachProtocol(guarded, 'goto unchanged'),
    guard_peers: [...eachProtocol(translated, 'accept'), 'meta l4proto { tcp, udp } goto unchanged'],
    guard_prerouting: hook('prerouting'),
    guard_output: hook('output'),
  }).flatMap(([name, rules]) => [`chain ${name} {`, ...rules, '}'])
}

function tableText(
  vips: readonly string[],
  openPorts: readonly OpenPort[],
  atNodeIps: readonly string[],
  guard: readonly string[],
): string {
  const sets = FAMILIES.flatMap(({ name, type, has }) => [
    setText(`vips_${name}`, type, vips.filter(has)),
    setText(
      `open_${name}`,
      `${type} . inet_proto . inet_service`,
      openPorts.flatMap(({ address, protocol, port }) => (has(address) ? `${address} . ${protocol} . ${port}` : [])),
    ),
  ])
  const chain = (name: string, hook: string, rules: readonly string[]) => [
    `chain ${name} { type filter hook ${hook}; policy accept`,
    'ct state established,related accept',
    'iif lo accept',
    'meta l4proto { icmp, icmpv6 } accept',
    ...rules,
    ...FAMILIES.map(({ name: family }) => `${family} daddr @vips_${family} counter drop`),
    '}',
  ]
  const listed = FAMILIES.map(({ name }) => `${name} daddr . meta l4proto . th dport @open_${name} accept`)
  return [
    `table ${TABLE} {`,
    ...sets,
    ...chain('unlisted', `prerouting priority ${BEFORE_DNAT}`, listed),
    ...chain('untranslated', `input priority ${AFTER_IPVS}`, atNodeIps),
    ...guard,
    '}\n',
  ].join('\n')
}

function setText(name: string, type: string, elements: readonly string[]): string {
  return `set ${name} { type ${type};${elements.length === 0 ? '' : ` elements = { ${elements.join(', ')} };`} }`
}
