/**
 * Our nftables tables, two of each family that is published: their text for `nft -f -`, and how they are put in place, each in
 * the journal while it is there. A text replaces its whole table in one transaction, so running it twice is the same as once, and
 * nobody else's table is touched. (`add` before `delete`: deleting what is not there fails, and the transaction with it.)
 *
 * `dpr` clamps the MSS that this host's server offers from a published address whose announcer may have to encapsulate: replies
 * never pass the engine, so their handshake is rewritten where it leaves the host. Where replies pass a tunnel as well, the MSS
 * that clients offer is clamped where it arrives.
 *
 * `dpr_guard` keeps this host from ending connections that live on another one. Its own stack answers a packet of such a
 * connection with a reset, and it gets to see one whenever the steering is not in place: while a daemon starts, after one was
 * killed, when somebody has removed a queueing discipline, when an interface returns. So what arrives from a steered interface
 * without the engine's judgement is remembered for a moment, and a refusal that would answer it is dropped:
 *
 *   packet ─▶ programs in the kernel: JUDGED_MARK ──┐
 *          └▶ from the engine's device, or an       ├─▶ own stack or container ── refusal ─▶ passes
 *             interface that is not steered ────────┘
 *          └▶ from a steered interface, unmarked: remembered ─▶ the same ────── refusal ─▶ dropped, counted
 *
 * Where bridges are filtered like routers (bridge-nf-call-iptables, which Docker and Proxmox turn on), what arrives from a bridge
 * passes `prerouting` before the engine sees it, and not again. It is remembered there, whatever the engine will say. So whoever
 * turns out to be judged, by the mark in `input` or by coming back from the engine's device, is remembered as well, and gets the
 * refusal (ip_sabotage_in in net/bridge/br_netfilter_hooks.c).
 *
 * Refusals are what a host says without a socket: a pure RST (RFC 9293, 3.10.7.1), a RST with ACK and sequence 0, which
 * refuses a SYN, and the ICMP error for a port. A server's own abort carries another sequence, and always passes.
 *
 * The mark is read and taken off ahead of everybody else's rules, which may set marks of their own (two uplinks, policy routing);
 * none of them ever sees it. No rule names connections: that would make the kernel track all of them. Answers of a container with
 * a published port bear the published address only behind the translation of addresses, at priority 100 of `postrouting`.
 */
import { JUDGED_MARK } from '../kernel/classifier.ts'
import type { HostContext } from './host-context.ts'
import type { JournalEntries } from './journal.ts'
import type { HostPlan } from './plan.ts'
import { isIpv6Text } from '../packet/ip-text.ts'

export const CLAMP_TABLE = 'dpr'
export const RESET_TABLE = 'dpr_guard'
/** Names of tables, with the family in front where it is not `ip`. */
export const NFT_TABLES = ['dpr', 'dpr_guard', 'ip6 dpr', 'ip6 dpr_guard'] as const
export type NftTable = (typeof NFT_TABLES)[number]

interface Family {
  name: 'ip' | 'ip6'
  clamps: NftTable
  resets: NftTable
  has: (address: string) => boolean
  addressType: string
  /** Match for the ICMP error that says that nobody listens at a port. */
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
 * How long refusals stay held back after the steering opened, unless whoever opens it knows that the next daemon may take
 * longer. It has to cover a supervised restart: its delay (systemd's RestartSec, up to some 10 s in practice), the start
 * (1 s), and the pull of the flows (`startupHoldMs`, 10 s). Longer leaves more clients waiting for a reset that they
 * deserve.
 */
export const RESET_HOLD_SECONDS = 60

/** Priority behind the translation of a reply's source. */
const AFTER_TRANSLATION = 101

/** Priority behind the reassembly of fragments (−400), and ahead of every one that has a name. */
const BEFORE_OTHERS = -390

/** How long an answer to a packet may take; the client repeats the packet later than that, and is answered then. */
const ANSWER_SECONDS = 1

/**
 * Largest number of flows, and of clients of other protocols, that are remembered; past that, all of a published address count as
 * unjudged.
 */
const REMEMBERED_MAX = 65_536

/** Highest MSS that a published address may offer. */
export interface MssClamp {
  /** Published address. */
  address: string
  /** MSS in bytes. */
  mss: number
  /** Whether the MSS that clients offer to the address is clamped as well, since replies from there pass a tunnel. */
  isBothWays?: true
}

/** Lines that remove the named tables; one that is not there counts as removed. */
function deleteTables(tables: readonly NftTable[]): string {
  const names = tables.map((table) => (table.startsWith('ip6 ') ? table : `ip ${table}`))
  return names.map((name) => `add table ${name};\ndelete table ${name};\n`).join('')
}

/** Text of the clamp tables: one rule per MSS, lowering it only. Of two clamps of one address the smaller counts. */
export function clampTables(clamps: readonly MssClamp[]): string {
  return ofFamilies(clamps, ({ address }) => address, clampTable)
}

/** Joins the texts that `make` returns for the families that occur among `all`. */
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
    `  chain ${called} {\n    type filter hook ${hook}; policy accept;\n${rules}  }\n`
  return (
    `${deleteTables([table])}table ${name} ${CLAMP_TABLE} {\n` +
    chain('leaving', `postrouting priority ${AFTER_TRANSLATION}`, clampRules(`${name} saddr`, clamps)) +
    (arriving === '' ? '' : chain('arriving', `prerouting priority ${BEFORE_OTHERS}`, arriving)) +
    '}\n'
  )
}

/** Rules that clamp, one per MSS. @param field of the packet that holds the published address */
function clampRules(field: string, clamps: readonly MssClamp[]): string {
  const lowest = new Map<string, number>()
  for (const { address, mss } of clamps) lowest.set(address, Math.min(mss, lowest.get(address) ?? mss))
  const byMss = new Map<number, string[]>()
  for (const [address, mss] of lowest) byMss.set(mss, [...(byMss.get(mss) ?? []), address])
  const rules = [...byMss].map(
    ([mss, addresses]) =>
      `    ${field} { ${addresses.join(', ')} } tcp flags & syn == syn ` +
      `tcp option maxseg size > ${mss} tcp option maxseg size set ${mss}\n`,
  )
  return rules.join('')
}

export type OwnPorts = NonNullable<JournalEntries['own']>

export interface ResetGuard {
  /** Published addresses whose refusals are held back. */
  addresses: readonly string[]
  /** Interfaces on which the engine judges packets, by name: one of them may have gone, and return at any time. */
  interfaces: readonly string[]
  /** Own addresses of this host, of which only these TCP ports belong to the cluster. */
  own?: OwnPorts | undefined
  /**
   * How long the addresses count from now on, never less than `RESET_HOLD_SECONDS`: for a host without a daemon, where a
   * refusal may be the honest answer and nobody is left to say so. Undefined: until the table is replaced.
   */
  seconds?: number | undefined
}

/**
 * Text of the tables that hold refusals back; empty without addresses. Each statement ends with a semicolon, so that it may all
 * stand on one line.
 */
export function resetTables({ addresses, own, ...guard }: ResetGuard): string {
  return ofFamilies(
    addresses,
    (address) => address,
    (family, ofIt) => {
      const ownOfIt = own?.addresses.filter(family.has) ?? []
      const hasOwn = ownOfIt.length > 0 && own!.ports.length > 0
      return resetTable(family, { ...guard, addresses: ofIt, ...(hasOwn && { own: { ...own!, addresses: ownOfIt } }) })
    },
  )
}

function resetTable(
  { name, resets, addressType, portUnreachable }: Family,
  { addresses, interfaces, seconds, own }: ResetGuard,
): string {
  const timeout = seconds === undefined ? '' : ` timeout ${Math.max(RESET_HOLD_SECONDS, Math.ceil(seconds))}s;`
  const judged = `0x${JUDGED_MARK.toString(16)}`
  const others = `0x${(~JUDGED_MARK >>> 0).toString(16)}`
  const isJudged = `meta mark & ${judged} == ${judged} meta mark set meta mark & ${others} accept;`
  const steered = interfaces.map((name) => `"${name}"`).join(', ')
  const ownDoors = own?.addresses.flatMap((address) => own.ports.map((port) => `${address} . ${port}`)) ?? []
  const remembers = (type: string) =>
    `{ type ${type}; flags dynamic,timeout; timeout ${ANSWER_SECONDS}s; size ${REMEMBERED_MAX}; };`
  return [
    deleteTables([resets]).trimEnd(),
    `table ${name} ${RESET_TABLE} {`,
    `set published { type ${addressType};${timeout} elements = { ${addresses.join(', ')} }; };`,
    ...(ownDoors.length === 0
      ? []
      : [`set own { type ${addressType} . inet_service;${timeout} elements = { ${ownDoors.join(', ')} }; };`]),
    `set flows ${remembers(`${addressType} . inet_service . ${addressType} . inet_service`)}`,
    `set clients ${remembers(`${addressType} . ${addressType}`)}`,
    `set crowded ${remembers(addressType)}`,
    `set judged_flows ${remembers(`${addressType} . inet_service . ${addressType} . inet_service`)}`,
    `set judged_clients ${remembers(`${addressType} . ${addressType}`)}`,
    // A rule whose set is full leaves the packet to the next one; the last remembers the published address alone.
    'chain unjudged {',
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
    `chain arriving { type filter hook prerouting priority ${BEFORE_OTHERS}; policy accept;`,
    // What the host says to itself was never in question.
    ...(steered === '' ? [] : [`iifname != { lo, ${steered} } jump returned;`]),
    // Transparent delivery hands the worker's packets back to the bridge.
    `meta iifkind "bridge" meta mark & ${judged} == ${judged} jump returned;`,
    isJudged,
    ...(steered === '' ? [] : [`iifname { ${steered} } ${name} daddr @published jump unjudged;`]),
    ...(steered === '' || ownDoors.length === 0
      ? []
      : [`iifname { ${steered} } ${name} daddr . tcp dport @own jump unjudged;`]),
    '};',
    `chain from_bridge { type filter hook input priority ${BEFORE_OTHERS}; policy accept;`,
    `meta iifkind "bridge" meta mark & ${judged} == ${judged} jump judged;`,
    `meta mark & ${judged} == ${judged} meta mark set meta mark & ${others};`,
    '};',
    `chain answering { type filter hook output priority ${BEFORE_OTHERS}; policy accept;`,
    isJudged,
    `${name} saddr @published jump refusals;`,
    ...(ownDoors.length === 0 ? [] : [`${name} saddr . tcp sport @own jump refusals;`]),
    '};',
    // This chain is for containers: what this host itself says comes from no interface.
    `chain translated { type filter hook postrouting priority ${AFTER_TRANSLATION}; policy accept;`,
    `iif != 0 ${name} saddr @published jump refusals;`,
    '};',
    '};\n',
  ].join('\n')
}

/**
 * Puts the tables that a plan wants in place, and removes others of ours.
 * @param interfaces on which packets are judged, by name
 */
export async function setTables(
  context: HostContext,
  {
    clamps,
    publishedAddresses,
    ...plan
  }: Pick<HostPlan, 'clamps' | 'publishedAddresses' | 'ownAddresses' | 'nodePorts'>,
  interfaces: readonly string[],
): Promise<void> {
  const journal = await context.journal()
  const { tables, steered } = journal.entries
  const addresses = [...new Set([...steered, ...publishedAddresses])]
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
  const text = clampTables(clamps) + resetTables({ addresses, interfaces, own })
  const isStale = stale.length > 0
  if (text !== '' || isStale) {
    await context.tables.write('plan', text, { before: deleteTables(stale), anew: isStale })
  }
  if (isStale) await forgetTables(context, stale)
}

/** Own addresses of this host and their TCP ports; undefined where clients are told none of these addresses. */
function ownPorts({
  ownAddresses = [],
  nodePorts = [],
}: Pick<HostPlan, 'ownAddresses' | 'nodePorts'>): OwnPorts | undefined {
  const ports = nodePorts.flatMap(({ protocol, port }) => (protocol === 'tcp' ? port : []))
  return ownAddresses.length === 0 ? undefined : { addresses: [...ownAddresses], ports }
}

/** Removes the tables of one name, of both families. */
export async function removeTables(context: HostContext, name: typeof CLAMP_TABLE | typeof RESET_TABLE): Promise<void> {
  const { tables } = (await context.journal()).entries
  const there = tables.filter((table) => table.split(' ').at(-1) === name)
  if (there.length === 0) return
  await context.commands.run('nft', ['-f', '-'], deleteTables(there))
  await forgetTables(context, there)
}

/** Holds back refusals from every address that is or was steered, on a host without a daemon. @param seconds see `ResetGuard` */
export async function holdResets(context: HostContext, interfaces: readonly string[], seconds = 0): Promise<void> {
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
