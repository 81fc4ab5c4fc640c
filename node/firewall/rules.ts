/**
 * Verdict of a host's firewall on a packet of which only some facts are known. Rules say more than can be judged here
 * (rates, marks, sets): such a rule may match or not, and both are followed. So "dropped" is said only of a packet that
 * no rule can let pass, and a firewall that is not understood raises no alarm.
 *
 * Only `dpr doctor` uses these verdicts. They are predictions, so the daemon never acts on them.
 *
 * Rules of nftables and of iptables come in the same form: nft-rules.ts, iptables-rules.ts.
 */
import { BlockList, isIP } from 'node:net'

export type Hook = 'prerouting' | 'input' | 'forward' | 'output'

/** Facts about a packet, by names as nft has them; what is absent may be anything. */
export interface FirewallPacket {
  iifname?: string
  oifname?: string
  /** Name of the protocol: `tcp`, `udp`; `ipencap` is protocol 4, `ipv6` 41. */
  protocol: string
  dport?: string
  saddr?: string
  daddr?: string
  /** Kind of the destination; `local`: an address of this host. */
  daddrtype?: string
  /** State of the packet's connection, as conntrack sees it. */
  ctstate: string
  ctstatus: string
  nfproto: 'ipv4' | 'ipv6'
  /** `false`: an answer would leave by another interface than that on which the packet came. */
  returns?: 'false'
}

export type Field = keyof FirewallPacket

/** Test whether a field has one of the values: `80`, `8000-8100`, `eth*`, `10.1.0.0/24`. */
export interface Test {
  field: Field
  values: readonly string[]
  negated: boolean
}

/** Fate of a packet; `translate`: its destination becomes another one. */
export type Fate = 'accept' | 'drop' | 'translate'

export type Act =
  | { kind: 'fate'; fate: Fate }
  | { kind: 'jump' | 'goto'; chain: string }
  | { kind: 'return' }
  /** Act that only counts, logs or marks: the next rule follows. */
  | { kind: 'none' }
  /** Exempts the packet from conntrack; the next rule follows. */
  | { kind: 'notrack' }
  | { kind: 'unclear' }

export interface Rule {
  /** Tests that must all hold. */
  tests: readonly (Test | 'unclear')[]
  act: Act
}

export interface BaseChain {
  chain: string
  hook: Hook
  policy: Fate
  /** Whether the chain is for translation: only such chains give packets another destination. */
  isNat: boolean
}

export interface FirewallTable {
  /** Name by which an operator finds the table: `table inet filter`. */
  name: string
  /** Address family that the table sees; `inet`: both. */
  family: 'ip' | 'ip6' | 'inet'
  base: readonly BaseChain[]
  chains: ReadonlyMap<string, readonly Rule[]>
}

/** The first chain that lets no such packet pass, as `table inet filter, chain input`; undefined if all may. */
export function droppedBy(tables: readonly FirewallTable[], hook: Hook, packet: FirewallPacket): string | undefined {
  const seeing = tablesSeeing(tables, packet)
  const variants = mayBeUntracked(seeing, packet) ? [packet, { ...packet, ctstate: 'untracked' }] : [packet]
  for (const table of seeing) {
    for (const base of table.base.filter((candidate) => candidate.hook === hook)) {
      const fates = variants.flatMap((variant) => [...fatesIn(table, base, variant)])
      if (fates.every((fate) => fate === 'drop')) return `${table.name}, chain ${base.chain}`
    }
  }
  return undefined
}

/** Whether a packet that arrives may get another destination, a container's say, and so never reach the input hook. */
export function mayBeTranslated(tables: readonly FirewallTable[], packet: FirewallPacket): boolean {
  return tablesSeeing(tables, packet).some((table) =>
    table.base.some(
      (base) => base.isNat && base.hook === 'prerouting' && fatesIn(table, base, packet).has('translate'),
    ),
  )
}

function tablesSeeing(tables: readonly FirewallTable[], { nfproto }: FirewallPacket): FirewallTable[] {
  return tables.filter(({ family }) => family !== (nfproto === 'ipv4' ? 'ip6' : 'ip'))
}

function mayBeUntracked(tables: readonly FirewallTable[], packet: FirewallPacket): boolean {
  const mayMatch = ({ tests }: Rule): boolean =>
    tests.every((test) => test === 'unclear' || holds(test, packet) !== false)
  return tables.some(({ chains }) =>
    [...chains.values()].flat().some((rule) => rule.act.kind === 'notrack' && mayMatch(rule)),
  )
}

/** Name of a protocol. Protocol 4 has several, by /etc/protocols; the others that matter here have one, or none. */
export function protocolName(name: string): string {
  const names: Readonly<Record<string, string>> = { 4: 'ipencap', 6: 'tcp', 17: 'udp', 41: 'ipv6', ipv4: 'ipencap' }
  return names[name] ?? name
}

type Outcome = Fate | 'return'

function fatesIn(table: FirewallTable, { chain, policy }: BaseChain, packet: FirewallPacket): Set<Outcome> {
  const fates = outcomes(table, chain, packet, new Map())
  if (fates.delete('return')) fates.add(policy)
  return fates
}

/** Everything that may become of a packet in a chain. The kernel lets no chain jump in circles. */
function outcomes(
  table: FirewallTable,
  name: string,
  packet: FirewallPacket,
  known: Map<string, Set<Outcome>>,
): Set<Outcome> {
  const before = known.get(name)
  if (before !== undefined) return before
  const rules = table.chains.get(name)
  // The name is a target of iptables that is not known here.
  if (rules === undefined) return new Set<Outcome>(['accept', 'translate', 'return'])
  const found = new Set<Outcome>()
  known.set(name, found)
  for (const { tests, act } of rules) {
    const verdicts = tests.map((test) => (test === 'unclear' ? undefined : holds(test, packet)))
    if (verdicts.includes(false)) continue
    const inside = outcomesOf(act, (chain) => outcomes(table, chain, packet, known))
    for (const outcome of inside.ends) found.add(outcome)
    if (!inside.goesOn && !verdicts.includes(undefined)) return found
  }
  return found.add('return')
}

/** @returns how the packet's way may end at a rule that matches, and whether it may also go on with the next */
function outcomesOf(act: Act, enter: (chain: string) => Set<Outcome>): { ends: Iterable<Outcome>; goesOn: boolean } {
  switch (act.kind) {
    case 'fate':
      return { ends: [act.fate], goesOn: false }
    case 'return':
      return { ends: ['return'], goesOn: false }
    case 'none':
    case 'notrack':
      return { ends: [], goesOn: true }
    case 'unclear':
      return { ends: ['accept', 'translate'], goesOn: true }
    case 'goto':
      return { ends: enter(act.chain), goesOn: false }
    case 'jump':
      break
  }
  const inside = enter(act.chain)
  return { ends: [...inside].filter((outcome) => outcome !== 'return'), goesOn: inside.has('return') }
}

/** Whether a test holds for a packet; undefined: it may. */
function holds({ field, values, negated }: Test, packet: FirewallPacket): boolean | undefined {
  const value = packet[field]
  if (value === undefined) return undefined
  const answers = values.map((wanted) => fits(value, wanted))
  if (answers.includes(true)) return !negated
  return answers.includes(undefined) ? undefined : negated
}

function fits(value: string, wanted: string): boolean | undefined {
  if (wanted === value) return true
  if (wanted.startsWith('@')) return undefined
  if (wanted.endsWith('*')) return value.startsWith(wanted.slice(0, -1))
  const [, from, to] = /^(\d+)-(\d+)$/u.exec(wanted) ?? []
  if (from !== undefined) return Number(value) >= Number(from) && Number(value) <= Number(to)
  const version = isIP(value)
  if (version === 0) return false
  if (wanted.includes('-')) return undefined
  const [network = '', length = version === 4 ? '32' : '128'] = wanted.split('/')
  if (isIP(network) !== version) return false
  // iptables prints a mask that is no prefix as an address.
  if (!/^\d+$/u.test(length)) return undefined
  const family = version === 4 ? 'ipv4' : 'ipv6'
  const block = new BlockList()
  block.addSubnet(network, Number(length), family)
  return block.check(value, family)
}
