/**
 * Predicts the host firewall's verdict for a packet of which only some fields are known. If a rule cannot be evaluated
 * (rate limits, marks, sets), both possibilities are followed: that it matches and that it does not. A packet is
 * reported as dropped only if it is dropped in every case, so unsupported rules cause no false alarms.
 *
 * These verdicts are predictions, so they only advise: `dpr doctor` reports them, and the daemon learns from them where
 * else to look for a server, and at which address the firewall must see a client.
 *
 * nft-rules.ts and iptables-rules.ts convert both rule formats to the model in this file.
 */
import { BlockList, isIP } from 'node:net'

export type Hook = 'prerouting' | 'input' | 'forward' | 'output'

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
  /** `false` if the packet fails a strict reverse path check: a reply would leave through another interface. */
  returns?: 'false'
}

export type Field = keyof FirewallPacket

/** Matches a field against a list of values, such as `80`, `8000-8100`, `eth*` or `10.1.0.0/24`. */
export interface Test {
  field: Field
  values: readonly string[]
  negated: boolean
}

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
  /** Conditions that must all match. */
  tests: readonly (Test | 'unclear')[]
  act: RuleAction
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

/** The way of a connection's first packet through the rules. */
export interface Trace {
  /** Both are true only if they are certain. */
  isDropped: boolean
  isTranslated: boolean
  /** The rules that may match, and those of them that may drop the packet. */
  matched: Set<Rule>
  mayDrop: Set<Rule>
  /** The rules that give the verdicts of the base chains, with the jumps that lead to them. */
  dropping: Rule[]
  accepting: Rule[]
}

/** Follows a new connection to a local address, up to the local server or through DNAT to a container. */
export function traceArrival(
  tables: readonly FirewallTable[],
  arrival: Omit<FirewallPacket, 'ctstate' | 'ctstatus'> & { daddr: string; dport: string },
): Trace {
  const trace: Trace = {
    isDropped: false,
    isTranslated: false,
    matched: new Set(),
    mayDrop: new Set(),
    dropping: [],
    accepting: [],
  }
  const { daddr, dport, ...rest } = arrival
  const fresh = { ...rest, ctstate: 'new', ctdaddr: daddr, ctdport: dport }
  const packet = { ...fresh, daddr, dport, ctstatus: 'none', daddrtype: 'local' }
  const fates = traceHook(tables, 'prerouting', packet, trace)
  const to = fates.find((some) => some.every(isTranslation))?.[0]
  trace.isTranslated = to !== undefined
  if (to === undefined) traceHook(tables, 'input', packet, trace)
  else if (typeof to === 'object') {
    const { address = daddr, port = dport } = to
    const translated = {
      ...fresh,
      ...(address !== 'local' && { daddr: address }),
      dport: String(port),
      ctstatus: 'dnat',
    }
    traceHook(tables, address === 'local' || address === daddr ? 'input' : 'forward', translated, trace)
  }
  return trace
}

/** Adds a hook's chains to the trace, and returns the possible outcomes of each. */
function traceHook(tables: readonly FirewallTable[], hook: Hook, packet: FirewallPacket, trace: Trace): Outcome[][] {
  return tablesSeeing(tables, packet).flatMap((table) =>
    table.base
      .filter((base) => base.hook === hook)
      .map((base) => {
        const last = new Map<string, Rule>()
        const fates = [...fatesIn(table, base, packet, { ...trace, last })]
        const isDropped = fates.every((fate) => fate === 'drop')
        trace.isDropped ||= isDropped
        for (let rule = last.get(base.chain); rule; rule = 'chain' in rule.act ? last.get(rule.act.chain) : undefined)
          trace[isDropped ? 'dropping' : 'accepting'].push(rule)
        return fates
      }),
  )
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

/** Normalizes a protocol name or number. The name of protocol 4 varies with /etc/protocols. */
export function protocolName(name: string): string {
  const names: Readonly<Record<string, string>> = { 4: 'ipencap', 6: 'tcp', 17: 'udp', 41: 'ipv6', ipv4: 'ipencap' }
  return names[name] ?? name
}

type Outcome = FirewallVerdict | NatTarget | 'return'

/** Collects the rules that a packet meets. `last` has the rule, by chain, after which no other can match. */
type RuleLog = Pick<Trace, 'matched' | 'mayDrop'> & { last: Map<string, Rule> }

function fatesIn(
  table: FirewallTable,
  { chain, policy }: BaseChain,
  packet: FirewallPacket,
  log?: RuleLog,
): Set<Outcome> {
  const fates = outcomes(table, chain, packet, new Map(), log)
  if (fates.delete('return')) fates.add(policy)
  return fates
}

/** Returns all possible outcomes for a packet in a chain. The recursion ends because the kernel rejects jump loops. */
function outcomes(
  table: FirewallTable,
  name: string,
  packet: FirewallPacket,
  known: Map<string, Set<Outcome>>,
  log: RuleLog | undefined,
): Set<Outcome> {
  const before = known.get(name)
  if (before !== undefined) return before
  const rules = table.chains.get(name)
  // No chain has this name, so it is an unknown iptables target. Assume any outcome except a drop.
  if (rules === undefined) return new Set<Outcome>(['accept', 'translate', 'return'])
  const found = new Set<Outcome>()
  known.set(name, found)
  for (const rule of rules) {
    const { tests, act } = rule
    // Most rules of a large ruleset are for other ports, and ports are much cheaper to compare than addresses.
    if (tests.some((test) => test !== 'unclear' && test.field === 'dport' && holds(test, packet) === false)) continue
    const verdicts = tests.map((test) => (test === 'unclear' ? undefined : holds(test, packet)))
    if (verdicts.includes(false)) continue
    const inside = outcomesOf(act, (chain) => outcomes(table, chain, packet, known, log))
    for (const outcome of inside.ends) found.add(outcome)
    log?.matched.add(rule)
    if (log && [...inside.ends].includes('drop')) log.mayDrop.add(rule)
    if (inside.goesOn || verdicts.includes(undefined)) continue
    log?.last.set(name, rule)
    return found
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

/** Whether a condition matches the packet; undefined if unknown. */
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
  if (version === 4 && length === '32') return network === value
  // The mask is not a prefix length: iptables prints a non-contiguous netmask as an address. Such a match is not
  // evaluated.
  if (!/^\d+$/u.test(length)) return undefined
  const family = version === 4 ? 'ipv4' : 'ipv6'
  const block = new BlockList()
  block.addSubnet(network, Number(length), family)
  return block.check(value, family)
}
