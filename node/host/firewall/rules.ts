/**
 * Predicts the host firewall's verdict for a packet of which only some fields are known. If a rule cannot be evaluated
 * (rate limits, marks, sets), both possibilities are followed: that it matches and that it does not. A packet is
 * reported as dropped only if it is dropped in every case, so unsupported rules cause no false alarms.
 *
 * These verdicts are predictions, so they only advise: `dpr doctor` reports them, and the daemon learns from them where
 * else to look for a server. arrival.ts follows the same rules without losing the relations between unknown conditions.
 *
 * nft-rules.ts and iptables-rules.ts convert both rule formats to the model in this file.
 */
import { isIP } from 'node:net'
import { containsAddress } from './address-ranges.ts'

export type Hook = 'ingress' | 'prerouting' | 'input' | 'forward' | 'output'

/** Known fields of a packet, named as in nftables. An absent field may have any value. */
export interface FirewallPacket {
  iifname?: string
  oifname?: string
  /** Protocol name, such as `tcp` or `udp`. `ipencap` is protocol 4 and `ipv6` is protocol 41. */
  protocol: string
  dport?: string
  saddr?: string
  daddr?: string
  /** Destination address type. `local` means an address of this host. */
  daddrtype?: string
  /** Conntrack state of the connection. */
  ctstate: string
  ctstatus: string
  /** The destination before DNAT. */
  ctdaddr?: string
  ctdport?: string
  nfproto: 'ipv4' | 'ipv6'
  /** `syn` if that is the only TCP flag. */
  flags?: 'syn'
  pkttype?: 'host'
  /** `false` if the packet fails a strict reverse path check: a reply would leave through another interface. */
  returns?: 'false'
}

export type Field = keyof FirewallPacket

/**
 * Matches a field against a list of values, such as `80`, `8000-8100`, `eth*`, `10.1.0.0/24` or `10.1.0.1-10.1.0.9`.
 * A value that starts with `@` stands for unknown further values.
 */
export interface Test {
  field: Field
  values: readonly string[]
  negated: boolean
}

/** Matches if all tests of one alternative do, as for a set of address and port pairs. */
export interface Alternatives {
  anyOf: readonly (readonly Condition[])[]
  negated: boolean
}

/** A match that cannot be evaluated, such as a rate limit. */
export interface Unclear {
  /** Equal texts match the same packets. */
  unclear: string
  /** The parts of the destination on which the match may depend. */
  reads?: readonly ('daddr' | 'dport')[]
  /** The name of what other rules can change for this match: a mark, or a set of clients. */
  state?: string
}

export type Condition = Test | Alternatives | Unclear

/** Final verdict for a packet. `translate` means DNAT or REDIRECT. */
export type FirewallVerdict = 'accept' | 'drop' | 'translate'

/** Where DNAT or REDIRECT sends a packet. */
export interface NatTarget {
  /** `local` for REDIRECT, which picks an address of this host. Undefined if the address is unchanged. */
  readonly address: string | undefined
  /** Undefined if the port is unchanged. */
  readonly port: number | undefined
}

export type RuleAction =
  /** `to` is absent for DNAT to a target that cannot be read, such as a map or a range. */
  | { kind: 'fate'; fate: FirewallVerdict; to?: NatTarget }
  | { kind: 'jump' | 'goto'; chain: string }
  | { kind: 'return' }
  /** Only counts, logs or marks. Evaluation continues with the next rule. */
  | { kind: 'none' }
  /** Exempts the packet from conntrack. Evaluation continues with the next rule. */
  | { kind: 'notrack' }
  | { kind: 'unclear' }

export interface Rule {
  /** Identifies the rule in its chain: `handle 4`, or its text. */
  label: string
  /** Conditions that must all match. */
  tests: readonly Condition[]
  act: RuleAction
  /** The changes that the rule makes to an `Unclear.state`. */
  writes?: readonly { state: string; text: string }[]
  /** Whether the rule uses a set that can change without a new ruleset generation: an ipset, or one with timeouts. */
  isVolatile?: boolean
}

export interface BaseChain {
  chain: string
  hook: Hook
  policy: FirewallVerdict
  /** Whether this is a NAT chain. Only NAT chains can apply DNAT. */
  isNat: boolean
}

export interface FirewallTable {
  /** Table name as shown to the operator, such as `table inet filter`. */
  name: string
  /** Address family that the table sees; `inet`: both. */
  family: 'ip' | 'ip6' | 'inet'
  base: readonly BaseChain[]
  chains: ReadonlyMap<string, readonly Rule[]>
}

/**
 * Returns the first chain that is certain to drop the packet, such as `table inet filter, chain input`, or undefined.
 */
export function droppedBy(tables: readonly FirewallTable[], hook: Hook, packet: FirewallPacket): string | undefined {
  const seeing = tablesSeeing(tables, packet)
  const variants = mayBeUntracked(seeing, packet) ? [packet, { ...packet, ctstate: 'untracked' }] : [packet]
  for (const table of seeing) {
    for (const base of table.base.filter((candidate) => candidate.hook === hook)) {
      const fates = variants.flatMap((variant) => [...fatesIn(table, base, variant)])
      if (fates.every((verdict) => verdict === 'drop')) return `${table.name}, chain ${base.chain}`
    }
  }
  return undefined
}

/** Whether an incoming packet may be DNATed, for example to a container, and so never reach the input hook. */
export function mayBeTranslated(tables: readonly FirewallTable[], packet: FirewallPacket): boolean {
  return natOutcomes(tables, packet).some((fates) => [...fates].some(isTranslation))
}

/**
 * Returns the DNAT targets that a client's packet may reach, but that a probe may miss because it has another source
 * address or input interface. `unknown` is a target that cannot be read.
 */
export function targetsMissedBy(
  tables: readonly FirewallTable[],
  client: FirewallPacket,
  probe: FirewallPacket | undefined,
): (NatTarget | 'unknown')[] {
  const probed = probe === undefined ? [] : natOutcomes(tables, probe).map((fates) => Array.from(fates))
  const reached = new Set(probed.filter((fates) => fates.every(isTranslation)).flat())
  return natOutcomes(tables, client)
    .flatMap((fates) => [...fates].filter(isTranslation))
    .filter((target) => !reached.has(target))
    .map((target) => (target === 'translate' ? 'unknown' : target))
}

/** Returns the action of a DNAT or REDIRECT rule. `address` and `port` are as in the rule, or undefined if it has none. */
export function natAction(address: unknown, port: unknown): RuleAction {
  const isAddress = address === undefined || address === 'local' || (typeof address === 'string' && isIP(address) !== 0)
  const isPort = port === undefined || Number.isInteger(Number(port))
  const to = isAddress && isPort && { address, port: port === undefined ? undefined : Number(port) }
  return { kind: 'fate', fate: 'translate', ...(to && { to }) }
}

/** Returns the possible outcomes of each NAT chain in prerouting. */
function natOutcomes(tables: readonly FirewallTable[], packet: FirewallPacket): Set<Outcome>[] {
  return tablesSeeing(tables, packet).flatMap((table) =>
    table.base.filter(({ isNat, hook }) => isNat && hook === 'prerouting').map((base) => fatesIn(table, base, packet)),
  )
}

function isTranslation(outcome: Outcome): outcome is NatTarget | 'translate' {
  return outcome === 'translate' || typeof outcome === 'object'
}

export function tablesSeeing(tables: readonly FirewallTable[], { nfproto }: FirewallPacket): FirewallTable[] {
  return tables.filter(({ family }) => family !== (nfproto === 'ipv4' ? 'ip6' : 'ip'))
}

function mayBeUntracked(tables: readonly FirewallTable[], packet: FirewallPacket): boolean {
  const mayMatch = ({ tests }: Rule): boolean => allHold(tests, packet) !== false
  return tables.some(({ chains }) =>
    [...chains.values()].flat().some((rule) => rule.act.kind === 'notrack' && mayMatch(rule)),
  )
}

/** Normalizes a protocol name or number. The name of protocol 4 varies with /etc/protocols. */
export function protocolName(name: string): string {
  const names: Readonly<Record<string, string>> = { 4: 'ipencap', 6: 'tcp', 17: 'udp', 41: 'ipv6', ipv4: 'ipencap' }
  return names[name] ?? name
}

type Outcome = FirewallVerdict | NatTarget | 'return'

function fatesIn(table: FirewallTable, { chain, policy }: BaseChain, packet: FirewallPacket): Set<Outcome> {
  const fates = outcomes(table, chain, packet, new Map())
  if (fates.delete('return')) fates.add(policy)
  return fates
}

/** Returns all possible outcomes for a packet in a chain. The recursion ends because the kernel rejects jump loops. */
function outcomes(
  table: FirewallTable,
  name: string,
  packet: FirewallPacket,
  known: Map<string, Set<Outcome>>,
): Set<Outcome> {
  const before = known.get(name)
  if (before !== undefined) return before
  const rules = table.chains.get(name)
  // No chain has this name, so it is an unknown iptables target. Assume any outcome except a drop.
  if (rules === undefined) return new Set<Outcome>(['accept', 'translate', 'return'])
  const found = new Set<Outcome>()
  known.set(name, found)
  for (const { tests, act } of rules) {
    const matches = allHold(tests, packet)
    if (matches === false) continue
    const inside = outcomesOf(act, (chain) => outcomes(table, chain, packet, known))
    for (const outcome of inside.ends) found.add(outcome)
    if (matches && !inside.goesOn) return found
  }
  return found.add('return')
}

/** @returns the possible final outcomes of a matching rule, and whether evaluation may continue with the next rule */
function outcomesOf(
  act: RuleAction,
  enter: (chain: string) => Set<Outcome>,
): { ends: Iterable<Outcome>; goesOn: boolean } {
  switch (act.kind) {
    case 'fate':
      return { ends: [act.to ?? act.fate], goesOn: false }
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

/** Whether all conditions match the packet; undefined if unknown. */
export function allHold(conditions: readonly Condition[], packet: FirewallPacket): boolean | undefined {
  let result: true | undefined = true
  for (const condition of conditions) {
    const answer = holds(condition, packet)
    if (answer === false) return false
    result &&= answer
  }
  return result
}

/** Whether a condition matches the packet; undefined if unknown. */
export function holds(condition: Condition, packet: FirewallPacket): boolean | undefined {
  if ('unclear' in condition) return undefined
  const answer =
    'anyOf' in condition ? some(condition.anyOf.map((one) => allHold(one, packet))) : hasValue(condition, packet)
  return answer === undefined ? undefined : answer !== condition.negated
}

export function isAddressField(field: Field): boolean {
  return field === 'saddr' || field === 'daddr' || field === 'ctdaddr'
}

/** Returns the conditions with each `Alternatives` replaced by its parts. */
export function leavesOf(conditions: readonly Condition[]): (Test | Unclear)[] {
  return conditions.flatMap((one) => ('anyOf' in one ? one.anyOf.flatMap(leavesOf) : one))
}

function hasValue({ field, values }: Test, packet: FirewallPacket): boolean | undefined {
  const value = packet[field]
  if (values.length === 0) return false
  if (value === undefined) return undefined
  return isAddressField(field) ? containsAddress(values, value) : some(values.map((wanted) => fits(value, wanted)))
}

function some(answers: readonly (boolean | undefined)[]): boolean | undefined {
  return answers.includes(true) || (answers.includes(undefined) ? undefined : false)
}

function fits(value: string, wanted: string): boolean | undefined {
  if (wanted === value) return true
  if (wanted.startsWith('@')) return undefined
  if (wanted.endsWith('*')) return value.startsWith(wanted.slice(0, -1))
  const [, from, to] = /^(\d+)-(\d+)$/u.exec(wanted) ?? []
  return from !== undefined && Number(value) >= Number(from) && Number(value) <= Number(to)
}

/**
 * Matches several fields against the elements of a set. Elements that differ only in the client share one test.
 * @param elements each has one value for each field
 */
export function tupleTest(
  fields: readonly Field[],
  elements: readonly (readonly string[])[],
  negated: boolean,
): Condition {
  if (fields.length === 1) return { field: fields[0]!, values: elements.map(([value]) => value!), negated }
  const client = fields.indexOf('saddr')
  const groups = Map.groupBy(elements, (element) => element.filter((_, i) => i !== client).join(' '))
  const anyOf = [...groups.values()].map((group) =>
    fields.map((field, i) => ({
      field,
      values: i === client ? group.map((element) => element[i]!) : [group[0]![i]!],
      negated: false,
    })),
  )
  return { anyOf, negated }
}
