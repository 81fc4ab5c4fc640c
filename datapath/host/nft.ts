/**
 * Generates and installs DPR's nftables tables, two per address family in use. Each table is listed in the journal
 * while it exists. Each `nft -f -` script replaces its whole table in one transaction, so it is idempotent and touches
 * no other table. (`add` precedes `delete` because deleting a missing table would abort the transaction.)
 *
 * Table `dpr` does MSS clamping for VIPs whose owner may have to encapsulate packets. With direct server return,
 * replies bypass the datapath, so the SYN-ACK is clamped as it leaves the host. If replies are tunneled too, the
 * client's MSS is also clamped on ingress. The eBPF datapath clamps alias addresses itself (`withoutAliasClamps`).
 *
 * Table `dpr_guard` stops this host from resetting connections that another node serves. While the steering filters are
 * missing, packets of such connections reach the kernel, which answers them with a RST. The filters are missing during
 * startup, after a crash, after another program removes the qdisc, and when an interface is re-created. The table
 * therefore briefly tracks each packet that arrives on a steered interface without passing the datapath, and drops the
 * kernel's rejection of it:
 *
 *   packet ─▶ eBPF programs: JUDGED_MARK ────────────┐
 *          └▶ from the TUN device, or from an        ├─▶ local stack or container ── rejection ─▶ sent
 *             interface that is not steered ─────────┘
 *          └▶ from a steered interface, unmarked: tracked ─▶ the same ────────────── rejection ─▶ dropped, counted
 *
 * With bridge-nf-call-iptables (enabled by Docker and Proxmox), a packet from a bridge passes `prerouting` only once,
 * before the datapath has marked it (ip_sabotage_in in net/bridge/br_netfilter_hooks.c). Every such packet is therefore
 * tracked. To compensate, a second set exempts the flows that did pass the datapath. A flow is added to that set if its
 * packet has the mark in the `input` hook or comes from the TUN device.
 *
 * A rejection is what the kernel sends if it has no socket: a RST without ACK (RFC 9293, 3.10.7.1), a RST-ACK with
 * sequence number 0 in response to a SYN, or ICMP port unreachable. A server's own abort has a different sequence
 * number and is never dropped.
 *
 * The mark is read and cleared before the host's own rules run, so those rules never see it and can set their own marks
 * (for example for policy routing). RST suppression uses no conntrack, because that would enable it for all connections.
 * Replies from a container with a published port are matched after SNAT (`postrouting` priority 100), because only SNAT
 * makes the VIP their source.
 *
 * Every packet of the host pays for each base chain, so base chains only clear the mark and select the few packets that
 * need more (nft-matches.ts). While a daemon follows the host's configuration, the chains for bridges and containers
 * exist only if the host needs them (`HostTraits`).
 */
import { readDevices, type Device } from '../../system/linux/ip.ts'
import { isForwarding } from '../../system/linux/sysctl.ts'
import { JUDGED_MARK } from '../kernel/filters-layout.generated.ts'
import { PROBE_CLIENTS } from '../packet/path-probe.ts'
import type { HostContext } from './host-context.ts'
import type { JournalEntries } from './journal.ts'
import { MAY_BE_SYN, mayBeRejection, mayBeToAddress, mayBeToPort } from './nft-matches.ts'
import type { HostPlan, MssClamp } from './plan.ts'
import { type FamilyTracking, zoneRules } from './relay-zone.ts'
import { isAliasAddress } from '../../system/ip/alias-address.ts'
import { isIpv6Text } from '../../system/ip/ip-text.ts'

/** Tracks flows that reach the stack without passing a datapath. The name is released. */
const NO_DAEMON_CHAIN = 'unjudged'

export const CLAMP_TABLE = 'dpr'
export const RESET_TABLE = 'dpr_guard'
type NftTable = JournalEntries['tables'][number]

interface Family {
  name: 'ip' | 'ip6'
  clamps: NftTable
  resets: NftTable
  has: (address: string) => boolean
  addressType: string
  /** nft match for ICMP port unreachable. */
  portUnreachable: string
}

const FAMILIES: readonly Family[] = [
  {
    name: 'ip',
    clamps: 'dpr',
    resets: 'dpr_guard',
    has: (address) => !isIpv6Text(address),
    addressType: 'ipv4_addr',
    portUnreachable: 'icmp type destination-unreachable icmp code port-unreachable',
  },
  {
    name: 'ip6',
    clamps: 'ip6 dpr',
    resets: 'ip6 dpr_guard',
    has: isIpv6Text,
    addressType: 'ipv6_addr',
    portUnreachable: 'icmpv6 type destination-unreachable icmpv6 code port-unreachable',
  },
]

/**
 * Minimum time for which RSTs are suppressed after the steering filters are removed. It must cover a supervised
 * restart: the restart delay (systemd's RestartSec, up to about 10 s in practice), startup (1 s) and flow sync
 * (`STARTUP_HOLD_MS`, 10 s). A longer time delays legitimate RSTs to more clients.
 */
export const RESET_HOLD_SECONDS = 60

/** Netfilter hook priority just after SNAT. */
const AFTER_TRANSLATION = 101

/** Netfilter hook priority after defragmentation (-400) and before all named priorities. */
const BEFORE_OTHERS = -390

/**
 * How long after a packet's arrival the kernel's RST for it is suppressed. Later retransmissions are evaluated again.
 */
const ANSWER_SECONDS = 1

/**
 * Size of each nft set that tracks packets for RST suppression: one for TCP flows, and one for clients of other
 * protocols. If a set is full, all RSTs and ICMP port unreachable errors from the VIP for unknown flows are suppressed.
 */
const REMEMBERED_MAX = 65_536

/**
 * Leaves out the clamps that the eBPF programs apply. A connection to an alias address works only through the programs
 * in both directions, whereas a reply from a VIP may leave by any interface.
 */
export function withoutAliasClamps(plan: HostPlan): HostPlan {
  return { ...plan, clamps: plan.clamps.filter(({ address, isBothWays }) => !(isBothWays && isAliasAddress(address))) }
}

/** nft commands that delete the named tables, whether or not they exist. */
function deleteTables(tables: readonly NftTable[]): string {
  const names = tables.map((table) => (table.startsWith('ip6 ') ? table : `ip ${table}`))
  return names.map((name) => `add table ${name};\ndelete table ${name};\n`).join('')
}

/**
 * Returns the nft script for the MSS clamping tables. Rules only lower the MSS. If a VIP has two clamps, the lower one
 * applies.
 */
export function clampTables(clamps: readonly MssClamp[]): string {
  return ofFamilies(clamps, ({ address }) => address, clampTable)
}

/** Calls `make` for each address family that occurs in `all`, and concatenates the results. */
function ofFamilies<T>(
  all: readonly T[],
  addressOf: (one: T) => string,
  make: (family: Family, ofIt: readonly T[]) => string,
): string {
  return FAMILIES.map((family) => {
    const ofIt = all.filter((one) => family.has(addressOf(one)))
    return ofIt.length === 0 ? '' : make(family, ofIt)
  }).join('')
}

function clampTable({ name, clamps: table }: Family, clamps: readonly MssClamp[]): string {
  const arriving = clampRules(
    `${name} daddr`,
    clamps.filter(({ isBothWays }) => isBothWays),
  )
  const chain = (called: string, hook: string, rules: string): string =>
    `  chain ${called}_syn {\n${rules}  }\n` +
    `  chain ${called} {\n    type filter hook ${hook}; policy accept;\n    ${MAY_BE_SYN} goto ${called}_syn\n  }\n`
  return (
    `${deleteTables([table])}table ${name} ${CLAMP_TABLE} {\n` +
    chain('leaving', `postrouting priority ${AFTER_TRANSLATION}`, clampRules(`${name} saddr`, clamps)) +
    (arriving === '' ? '' : chain('arriving', `prerouting priority ${BEFORE_OTHERS}`, arriving)) +
    '}\n'
  )
}

/** Returns one clamping rule per MSS value. @param field packet field that contains the VIP */
function clampRules(field: string, clamps: readonly MssClamp[]): string {
  const lowest = new Map<string, number>()
  for (const { address, mss } of clamps) lowest.set(address, Math.min(mss, lowest.get(address) ?? mss))
  const byMss = new Map<number, string[]>()
  for (const [address, mss] of lowest) byMss.getOrInsert(mss, []).push(address)
  const rules = [...byMss].map(
    ([mss, addresses]) =>
      `    tcp flags & syn == syn ${field} { ${addresses.join(', ')} } ` +
      `tcp option maxseg size > ${mss} tcp option maxseg size set ${mss}\n`,
  )
  return rules.join('')
}

export type OwnPorts = NonNullable<JournalEntries['own']>

/** Host properties that decide which chains of `dpr_guard` are needed. */
export interface HostTraits {
  /** Whether a steered interface may receive packets that bridge netfilter has already passed through `prerouting`. */
  isBridged: boolean
  /** Whether the host forwards packets, such as a container's replies. */
  isForwarding: boolean
  /** The families whose relayed replies need a conntrack zone. */
  tracking?: FamilyTracking
}

/** Traits for periods without a daemon, when nothing would notice a change. */
const ANY_HOST: HostTraits = { isBridged: true, isForwarding: true }

/** Device types that receive their packets from a lower device, which may be a bridge. */
const STACKED_KINDS: ReadonlySet<string | undefined> = new Set(['vlan', 'macvlan', 'macvtap', 'ipvlan', 'ipvtap'])

/** Whether one of the interfaces may get its packets from a bridge. A deleted interface may return as a bridge. */
export function mayBeBridged(
  interfaces: readonly string[],
  devices: readonly Pick<Device, 'name' | 'kind'>[],
): boolean {
  const hasBridge = devices.some(({ kind }) => kind === 'bridge')
  return interfaces.some((name) => {
    const device = devices.find((one) => one.name === name)
    return device === undefined || device.kind === 'bridge' || (hasBridge && STACKED_KINDS.has(device.kind))
  })
}

export interface ResetGuard {
  /** VIPs whose RSTs are suppressed. */
  addresses: readonly string[]
  /** Names of the interfaces handled by the datapath. Includes deleted interfaces, which may return at any time. */
  interfaces: readonly string[]
  /** Node-IP mode: this node's IPs, with the TCP ports that DPR handles on them. */
  own?: OwnPorts | undefined
  /**
   * Timeout for RST suppression, at least `RESET_HOLD_SECONDS`. It is set for periods without a daemon, so that
   * legitimate RSTs are not dropped forever. If undefined, suppression lasts until the table is replaced.
   */
  seconds?: number | undefined
  /** If absent, the table has the chains for every host. */
  traits?: HostTraits
}

/**
 * Returns the nft script for the RST suppression tables, or an empty string if there are no VIPs. Each statement ends
 * with a semicolon, so the script can be joined into one line.
 */
export function resetTables({ addresses, own, ...guard }: ResetGuard): string {
  return ofFamilies(
    addresses,
    (address) => address,
    (family, ofIt) => {
      const ownOfIt = own?.addresses.filter(family.has) ?? []
      const hasOwn = ownOfIt.length > 0 && portElements(own!).length > 0
      return resetTable(family, { ...guard, addresses: ofIt, ...(hasOwn && { own: { ...own!, addresses: ownOfIt } }) })
    },
  )
}

function portElements({ ports, ranges = [] }: OwnPorts): string[] {
  return [...ports.map(String), ...ranges.map((range) => range.join('-'))]
}

function resetTable(
  { name, resets, addressType, portUnreachable }: Family,
  { addresses, interfaces, seconds, own, traits = ANY_HOST }: ResetGuard,
): string {
  const timeout = seconds === undefined ? '' : ` timeout ${Math.max(RESET_HOLD_SECONDS, Math.ceil(seconds))}s;`
  const verdictMark = `0x${JUDGED_MARK.toString(16)}`
  const others = `0x${(~JUDGED_MARK >>> 0).toString(16)}`
  const marked = `meta mark & ${verdictMark} == ${verdictMark}`
  const unmark = `${marked} meta mark set meta mark & ${others}`
  const acceptMarked = `${unmark} accept;`
  const zone = zoneRules(name, traits.tracking?.[name])
  const steered = interfaces.map((name) => `"${name}"`).join(', ')
  // Loopback traffic needs no check.
  const acceptLoopback = 'iif lo accept;'
  const fromElsewhere = steered === '' ? [] : [`iifname != { ${steered} } jump returned;`]
  const toGuarded = [
    ...mayBeToAddress(name, addresses, '@published'),
    ...mayBeToPort(own ? portElements(own) : [], '@own_ports').map((match) => `${match} ${name} daddr @own`),
  ].map((match) => `${match} goto guarded;`)
  const remembers = (type: string) =>
    `{ type ${type}; flags dynamic,timeout; timeout ${ANSWER_SECONDS}s; size ${REMEMBERED_MAX}; };`
  return [
    deleteTables([resets]).trimEnd(),
    `table ${name} ${RESET_TABLE} {`,
    `set published { type ${addressType};${timeout} elements = { ${addresses.join(', ')} }; };`,
    ...(own === undefined
      ? []
      : [
          `set own { type ${addressType};${timeout} elements = { ${own.addresses.join(', ')} }; };`,
          `set own_ports { type inet_service; flags interval; elements = { ${portElements(own).join(', ')} }; };`,
        ]),
    `set flows ${remembers(`${addressType} . inet_service . ${addressType} . inet_service`)}`,
    `set clients ${remembers(`${addressType} . ${addressType}`)}`,
    `set crowded ${remembers(addressType)}`,
    `set judged_flows ${remembers(`${addressType} . inet_service . ${addressType} . inet_service`)}`,
    `set judged_clients ${remembers(`${addressType} . ${addressType}`)}`,
    // If a rule's set is full, the packet falls through to the next rule. The last rule tracks only the VIP.
    `chain ${NO_DAEMON_CHAIN} {`,
    `update @flows { ${name} saddr . tcp sport . ${name} daddr . tcp dport } accept;`,
    `meta l4proto != tcp update @clients { ${name} saddr . ${name} daddr } accept;`,
    `update @crowded { ${name} daddr };`,
    '};',
    'chain judged {',
    `update @judged_flows { ${name} saddr . tcp sport . ${name} daddr . tcp dport } return;`,
    `meta l4proto != tcp update @judged_clients { ${name} saddr . ${name} daddr };`,
    '};',
    'chain returned {',
    `${name} saddr . tcp sport . ${name} daddr . tcp dport @flows jump judged;`,
    `meta l4proto != tcp ${name} saddr . ${name} daddr @clients jump judged;`,
    '};',
    'chain held {',
    `${name} daddr . tcp dport . ${name} saddr . tcp sport @judged_flows return;`,
    `meta l4proto != tcp ${name} daddr . ${name} saddr @judged_clients return;`,
    `${name} daddr . tcp dport . ${name} saddr . tcp sport @flows counter drop;`,
    `meta l4proto != tcp ${name} daddr . ${name} saddr @clients counter drop;`,
    `${name} saddr @crowded counter drop;`,
    '};',
    'chain refusals {',
    'tcp flags & (rst | ack) == rst jump held;',
    'tcp flags & (rst | ack) == (rst | ack) tcp sequence 0 jump held;',
    `${portUnreachable} jump held;`,
    '};',
    'chain guarded {',
    // Behind a bridge, a marked packet may have been tracked before it passed the datapath: `dpr_from_tun` reinjects the
    // TUN worker's packets on the bridge.
    ...(traits.isBridged
      ? [
          ...fromElsewhere.map((rule) => `iif != lo ${rule}`),
          `${marked} meta iifkind "bridge" jump returned;`,
          acceptMarked,
          acceptLoopback,
        ]
      : [acceptLoopback, ...fromElsewhere]),
    ...(steered === '' ? [] : [`iifname { ${steered} } ${name} daddr @published jump ${NO_DAEMON_CHAIN};`]),
    ...(steered === '' || own === undefined
      ? []
      : [`meta l4proto tcp iifname { ${steered} } ${name} daddr @own tcp dport @own_ports jump ${NO_DAEMON_CHAIN};`]),
    '};',
    `chain arriving { type filter hook prerouting priority ${BEFORE_OTHERS}; policy accept;`,
    ...(traits.isBridged ? [...toGuarded, acceptMarked] : [acceptMarked, ...toGuarded]),
    '};',
    ...(traits.isBridged
      ? [
          `chain from_bridge { type filter hook input priority ${BEFORE_OTHERS}; policy accept;`,
          `${unmark} meta iifkind "bridge" jump judged;`,
          '};',
        ]
      : []),
    ...zone.chains,
    'chain rejecting {',
    'meta l4proto udp accept;',
    // Without the steering filters, path probes reach the stack or the host's firewall, which reject them.
    `${name} daddr ${PROBE_CLIENTS[name]} drop;`,
    `${name} saddr @published jump refusals;`,
    ...(own === undefined ? [] : [`${name} saddr @own tcp sport @own_ports jump refusals;`]),
    '};',
    `chain answering { type filter hook output priority ${BEFORE_OTHERS}; policy accept;`,
    `${unmark} ${zone.verdict};`,
    ...mayBeRejection(name).map((match) => `${match} goto rejecting;`),
    '};',
    // This chain handles replies from containers. Locally generated packets have no input interface. Bridge netfilter
    // translates packets even if the host does not forward.
    ...(traits.isForwarding || traits.isBridged
      ? [
          `chain translated { type filter hook postrouting priority ${AFTER_TRANSLATION}; policy accept;`,
          ...mayBeRejection(name).map((match) => `${match} iif != 0 ${name} saddr @published goto refusals;`),
          '};',
        ]
      : []),
    '};\n',
  ].join('\n')
}

/**
 * Installs the tables that the plan requires and removes DPR's other tables.
 * @param interfaces names of the interfaces handled by the datapath
 */
export async function setTables(
  context: HostContext,
  { clamps, vips, ...plan }: Pick<HostPlan, 'clamps' | 'vips' | 'ownAddresses' | 'nodePorts'>,
  interfaces: readonly string[],
  tracking: FamilyTracking,
): Promise<void> {
  const journal = await context.journal()
  const { tables, steered } = journal.entries
  const addresses = [...new Set([...steered, ...vips])]
  const wanted = FAMILIES.flatMap((family) => [
    ...(clamps.some(({ address }) => family.has(address)) ? [family.clamps] : []),
    ...(addresses.some(family.has) ? [family.resets] : []),
  ])
  const own = ownPorts(plan)
  const isOwnNew = JSON.stringify(own) !== JSON.stringify(journal.entries.own)
  if (isOwnNew || wanted.some((table) => !tables.includes(table)) || addresses.length > steered.length) {
    await journal.record((draft) => {
      draft.tables = [...new Set([...tables, ...wanted])]
      draft.steered = addresses
      draft.own = own
    })
  }
  const stale = tables.filter((table) => !wanted.includes(table))
  const isBridged = mayBeBridged(interfaces, await readDevices(context.commands))
  const traits = { isBridged, isForwarding: isForwarding(), tracking }
  const text = clampTables(clamps) + resetTables({ addresses, interfaces, own, traits })
  const isStale = stale.length > 0
  if (text !== '' || isStale) {
    await context.tables.write('plan', text, { before: deleteTables(stale), recreate: isStale })
  }
  if (isStale) await forgetTables(context, stale)
}

/** This node's client-facing IPs and their TCP service ports; undefined outside node-IP mode. */
function ownPorts({
  ownAddresses = [],
  nodePorts = [],
}: Pick<HostPlan, 'ownAddresses' | 'nodePorts'>): OwnPorts | undefined {
  if (ownAddresses.length === 0) return undefined
  const tcp = nodePorts.filter(({ protocol }) => protocol === 'tcp')
  const ports = tcp.flatMap(({ port, last }) => (last === undefined ? port : []))
  const ranges = tcp.flatMap(({ port, last }): [number, number][] => (last === undefined ? [] : [[port, last]]))
  return { addresses: [...ownAddresses], ports, ...(ranges.length > 0 && { ranges }) }
}

/** Removes the IPv4 and IPv6 tables with the given name. */
export async function removeTables(context: HostContext, name: typeof CLAMP_TABLE | typeof RESET_TABLE): Promise<void> {
  const { tables } = (await context.journal()).entries
  const there = tables.filter((table) => table.split(' ').at(-1) === name)
  if (there.length === 0) return
  await context.commands.run('nft', ['-f', '-'], deleteTables(there))
  await forgetTables(context, there)
}

/**
 * Suppresses RSTs from all current and former VIPs for a limited time, to cover a period without a daemon.
 * @param seconds see `ResetGuard`
 */
export async function suppressResets(context: HostContext, interfaces: readonly string[], seconds = 0): Promise<void> {
  const journal = await context.journal()
  const { steered: addresses, tables, own } = journal.entries
  if (addresses.length === 0) return
  const missing = FAMILIES.filter(({ has, resets }) => addresses.some(has) && !tables.includes(resets))
  if (missing.length > 0) {
    await journal.record((draft) => void draft.tables.push(...missing.map(({ resets }) => resets)))
  }
  const text = resetTables({ addresses, interfaces, seconds, own })
  await context.commands.run('nft', ['-f', '-'], text)
}

async function forgetTables(context: HostContext, gone: readonly NftTable[]): Promise<void> {
  const journal = await context.journal()
  await journal.record((draft) => {
    draft.tables = draft.tables.filter((table) => !gone.includes(table))
  })
}
