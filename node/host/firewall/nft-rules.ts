/**
 * Converts the output of `nft -j list ruleset` (libnftables-json(5)) to the rule model in rules.ts. Unsupported
 * constructs become `unclear` instead of raising an error, because new nft versions extend the format.
 */
import { targetAction } from './iptables-rules.ts'
import {
  natAction,
  protocolName,
  tupleTest,
  type Condition,
  type Unclear,
  type FirewallTable,
  type RuleAction,
  type BaseChain,
  type FirewallVerdict,
  type Field,
  type Hook,
  type Rule,
} from './rules.ts'

interface Listing {
  nftables: {
    set?: NamedSet
    map?: NamedSet
    chain?: Chain
    rule?: ListedRule
  }[]
}

export interface ListedRule {
  family: string
  table: string
  chain: string
  handle: number
  expr: unknown[]
}

interface Chain {
  family: string
  table: string
  name: string
  type?: string
  hook?: string
  policy?: string
  /** The interfaces of an ingress chain. Older versions of nft omit them. */
  dev?: string | string[]
}

/** A named set or map. An empty one has no `elem`. */
interface NamedSet {
  family: string
  table: string
  name: string
  type?: unknown
  flags?: string | string[]
  elem?: unknown[]
}

/** Looks up a set of the rule's table by `@name`. `isFilled` means that the set may have further elements at any time. */
type Sets = (name: string) => { elements: unknown[]; state: string; isFilled: boolean } | undefined

/** The nftables families that see IP packets after DPR has delivered them. */
const FAMILIES: Readonly<Record<string, FirewallTable['family']>> = {
  ip: 'ip',
  ip6: 'ip6',
  inet: 'inet',
  netdev: 'inet',
}
const HOOKS: readonly string[] = ['ingress', 'prerouting', 'input', 'forward', 'output'] satisfies Hook[]
/** Non-terminating statements: evaluation continues with the next statement. */
const PASSING = ['counter', 'log', 'mangle', 'ct helper', 'ct timeout', 'ct expectation', 'comment', 'flow', 'dup']
/** Statements that end their rule for some packets. A `set` statement can contain a limit. */
const LIMITING = ['limit', 'quota', 'ct count', 'meter', 'set']
/** The matches of iptables-nft that can compare the destination's address, and its port. */
const XT_READS = {
  daddr: /"(?:set|iprange|conntrack|u32|bpf)"/u,
  dport: /"(?:set|multiport|tcp|udp|conntrack|u32|bpf)"/u,
}
const READS = { daddr: /daddr|"base"|"reply"/u, dport: /dport|proto-dst|"base"|"reply"/u }

/** @param statementsOf can add what the listing omits */
export function nftTables(json: string, statementsOf = (rule: ListedRule) => rule.expr): FirewallTable[] {
  const tables = new Map<string, { family: FirewallTable['family']; base: BaseChain[]; chains: Map<string, Rule[]> }>()
  const listing = (JSON.parse(json) as Listing).nftables
  const sets = new Map(
    listing.flatMap(({ set, map }) => set ?? map ?? []).map((set) => [keyOf(set, `@${set.name}`), set]),
  )
  const filled = new Set(
    listing
      .flatMap(({ rule }) => rule?.expr.flatMap((one) => writesOf(one, (name) => keyOf(rule, name))) ?? [])
      .map(({ state }) => state),
  )
  for (const { chain, rule } of listing) {
    if (chain !== undefined && chain.family in FAMILIES) {
      const name = `table ${chain.family} ${chain.table}`
      const { base, chains } = tables.getOrInsert(name, {
        family: FAMILIES[chain.family]!,
        base: [],
        chains: new Map(),
      })
      chains.set(chain.name, chain.hook === 'ingress' ? [otherInterfaces(chain)] : [])
      if (chain.hook === undefined || !HOOKS.includes(chain.hook)) continue
      const policy = chain.policy === 'drop' ? 'drop' : 'accept'
      base.push({ chain: chain.name, hook: chain.hook as Hook, policy, isNat: chain.type === 'nat' })
    }
    const rules = rule && tables.get(`table ${rule.family} ${rule.table}`)?.chains.get(rule.chain)
    if (rule === undefined || rules === undefined) continue
    let isVolatile = false
    const converted = rulesOf(statementsOf(rule), (name) => {
      const state = keyOf(rule, name)
      const set = sets.get(state)
      const flags = [set?.flags].flat()
      // Clients come and go in a ban list, but ports or interfaces with timeouts are closed or opened on demand.
      const isOnDemand = flags.includes('timeout') && !String(set?.type).includes('_addr')
      const isFilled = filled.has(state) || flags.includes('dynamic') || isOnDemand
      isVolatile ||= isFilled || flags.includes('timeout')
      return set && { elements: set.elem ?? [], state, isFilled }
    })
    const writes = rule.expr.flatMap((one) => writesOf(one, (name) => keyOf(rule, name)))
    for (const one of converted) rules.push({ label: `handle ${rule.handle}`, ...one, writes, isVolatile })
  }
  return [...tables].map(([name, table]) => ({ name, ...table }))
}

function keyOf({ family, table }: { family: string; table: string }, name: string): string {
  return `${family} ${table} ${name}`
}

/** Returns a rule that takes the packets of other interfaces out of an ingress chain. */
function otherInterfaces({ name, dev }: Chain): Rule {
  const test: Condition = dev ? { field: 'iifname', values: [dev].flat(), negated: true } : { unclear: `not ${name}` }
  return { label: 'its devices', tests: [test], act: { kind: 'fate', fate: 'accept' } }
}

function writesOf(statement: unknown, stateOf: (set: string) => string): NonNullable<Rule['writes']> {
  const [kind, body] = only(statement)
  const set = kind === 'meter' ? `@${String(body['name'])}` : (kind === 'set' || kind === 'map') && body[kind]
  const isMark = kind === 'mangle' && JSON.stringify(body['key']).includes('"mark"')
  const state = typeof set === 'string' ? stateOf(set) : isMark && 'mark'
  return state ? [{ state, text: JSON.stringify(statement) }] : []
}

type Converted = Pick<Rule, 'tests' | 'act'>

/** Converts one nftables rule. A verdict map expands to one rule per verdict. */
function rulesOf(statements: readonly unknown[], sets: Sets): Converted[] {
  const tests: Condition[] = []
  for (const [index, statement] of statements.entries()) {
    const [kind, body] = only(statement)
    if (kind === 'notrack') return [{ tests, act: { kind } }, ...rulesOf(statements.toSpliced(index, 1), sets)]
    // In an `inet` table, DNAT to an address applies only to packets of that address's family.
    if (kind === 'dnat' && typeof body['family'] === 'string') tests.push(...impliedBy(body['family']))
    if (kind === 'match') tests.push(...testsOf(body, sets))
    else if (kind === 'vmap') return verdictMap(tests, body, sets)
    else if (LIMITING.includes(kind)) tests.push({ unclear: JSON.stringify(statement) })
    // Older versions of nft do not tell a match from a target.
    else if (kind === 'xt' && body['type'] === undefined)
      return [{ tests: [...tests, unclear(statement)], act: { kind: 'unclear' } }]
    else if (kind === 'xt' && body['type'] === 'match')
      tests.push(...(body['name'] === 'comment' ? [] : [unclear(statement)]))
    else if (kind === 'xt') return [{ tests, act: targetAction(String(body['name'])) }]
    else if (!PASSING.includes(kind)) return [{ tests, act: actOf(statement) }]
  }
  return [{ tests, act: { kind: 'none' } }]
}

const FATES: Readonly<Record<string, FirewallVerdict>> = {
  accept: 'accept',
  drop: 'drop',
  reject: 'drop',
}

function actOf(statement: unknown): RuleAction {
  const [kind, body] = only(statement)
  const fate = FATES[kind]
  if (fate !== undefined) return { kind: 'fate', fate }
  if (kind === 'dnat' || kind === 'redirect') return natAction(kind === 'dnat' ? body['addr'] : 'local', body['port'])
  if (kind === 'jump' || kind === 'goto') return { kind, chain: String(body['target']) }
  if (kind === 'return') return { kind }
  return { kind: kind === 'continue' ? 'none' : 'unclear' }
}

function verdictMap(tests: readonly Condition[], { key, data }: Fields, sets: Sets): Converted[] {
  const named = typeof data === 'string' ? sets(data) : undefined
  const elements = named?.elements ?? fieldsOf(data)['set']
  if (!Array.isArray(elements) || named?.isFilled === true)
    return [{ tests: [...tests, unclear({ key, data })], act: { kind: 'unclear' } }]
  const byVerdict = Map.groupBy(elements as [unknown, unknown][], ([, verdict]) => JSON.stringify(verdict))
  return [...byVerdict.values()].map((same) => ({
    tests: [
      ...tests,
      ...impliedByKey(key),
      comparison(
        key,
        same.map(([value]) => value),
        false,
      ) ?? unclear({ key, same }),
    ],
    act: actOf(same[0]![1]),
  }))
}

function testsOf(match: Fields, sets: Sets): Condition[] {
  const { op, left, right } = match
  const named = typeof right === 'string' && right.startsWith('@') ? sets(right) : undefined
  const values = named?.elements ?? [fieldsOf(right)['set'] ?? right].flat()
  const negated = op === '!='
  if (named?.isFilled === true) {
    const known = comparison(left, values, false) ?? unclear(left)
    return [...impliedByKey(left), { anyOf: [[known], [{ ...unclear({ left, right }), state: named.state }]], negated }]
  }
  // An anonymous set is never empty, so the listing has omitted the elements.
  if (named === undefined && values.length === 0) return [unclear(match)]
  const isEquality = op === '==' || op === 'in' || negated
  const test = flagsTest(match) ?? (isEquality ? comparison(left, values, negated) : portOrder(match))
  return [...impliedByKey(left), test ?? unclear(match)]
}

/** Converts `tcp flags syn` and `tcp flags & (syn | ack) == syn`, and their negations. */
function flagsTest({ op, left, right }: Fields): Condition | undefined {
  const [flags = left, mask = 'syn'] = (fieldsOf(left)['&'] ?? []) as unknown[]
  if (only(flags)[1]['field'] !== 'flags' || right !== 'syn' || !JSON.stringify(mask).includes('"syn"'))
    return undefined
  return op === '==' || op === 'in' || op === '!='
    ? { field: 'flags', values: ['syn'], negated: op === '!=' }
    : undefined
}

/** Converts `tcp dport < 1024` and the like. */
function portOrder({ op, left, right }: Fields): Condition | undefined {
  if (typeof right !== 'number' || fieldOf(left) !== 'dport') return undefined
  const ranges = { '<': [0, right - 1], '<=': [0, right], '>': [right + 1, 65_535], '>=': [right, 65_535] }
  const range = fieldsOf(ranges)[String(op)]
  return range === undefined ? undefined : comparison(left, [{ range }], false)
}

function unclear(expression: unknown): Unclear {
  const text = JSON.stringify(expression)
  const patterns = text.startsWith('{"xt"') ? XT_READS : READS
  const isUnnamed = patterns === XT_READS && !text.includes('"name"')
  const reads = (['daddr', 'dport'] as const).filter((field) => isUnnamed || patterns[field].test(text))
  return { unclear: text, reads, ...(text.includes('mark"') && { state: 'mark' }) }
}

/** Maps nftables match expressions to packet fields. */
const FIELDS: Readonly<Record<string, Field>> = {
  'meta iifname': 'iifname',
  'meta iif': 'iifname',
  'meta oifname': 'oifname',
  'meta oif': 'oifname',
  'meta l4proto': 'protocol',
  'meta pkttype': 'pkttype',
  'meta nfproto': 'nfproto',
  'ip protocol': 'protocol',
  'ip saddr': 'saddr',
  'ip daddr': 'daddr',
  'ip6 nexthdr': 'protocol',
  'ip6 saddr': 'saddr',
  'ip6 daddr': 'daddr',
  'th dport': 'dport',
  'tcp dport': 'dport',
  'udp dport': 'dport',
  'ct state': 'ctstate',
  'ct status': 'ctstatus',
  'ct protocol': 'protocol',
  'ct saddr': 'saddr',
  'ct ip saddr': 'saddr',
  'ct ip6 saddr': 'saddr',
  'ct daddr': 'ctdaddr',
  'ct ip daddr': 'ctdaddr',
  'ct ip6 daddr': 'ctdaddr',
  'ct proto-dst': 'ctdport',
  'fib type daddr': 'daddrtype',
  'fib oif saddr iif': 'returns',
  'fib oif saddr mark iif': 'returns',
}

/** @returns undefined if the model lacks a field */
function comparison(key: unknown, elements: readonly unknown[], negated: boolean): Condition | undefined {
  const fields = partsOf(key).map(fieldOf)
  if (!fields.every((field) => field !== undefined)) return undefined
  const rows = elements.map((element) => {
    const values = partsOf(fieldsOf(fieldsOf(element)['elem'])['val'] ?? element)
    return fields.map((field, i) => (field === 'protocol' ? protocolName(valueText(values[i])) : valueText(values[i])))
  })
  return tupleTest(fields, rows, negated)
}

/** Splits a concatenation. */
function partsOf(value: unknown): unknown[] {
  const { concat } = fieldsOf(value)
  return Array.isArray(concat) ? concat : [value]
}

function fieldOf(expression: unknown): Field | undefined {
  const [kind, body] = only(expression)
  const header = kind === 'payload' ? String(body['protocol']) : kind
  const parts = kind === 'fib' ? [kind, body['result'], body['flags']] : [header, body['key'] ?? body['field']]
  return body['dir'] === 'reply' ? undefined : FIELDS[parts.flat().join(' ')]
}

function impliedByKey(key: unknown): Condition[] {
  return partsOf(key).flatMap((part) => {
    const [kind, { protocol, key: name }] = only((fieldsOf(part)['&'] as unknown[] | undefined)?.[0] ?? part)
    if (kind === 'ct') return impliedBy(/^(ip6?) /u.exec(String(name))?.[1] ?? '')
    return kind === 'payload' && typeof protocol === 'string' ? impliedBy(protocol) : []
  })
}

/** A match on a header's field implies that the packet has this header. */
function impliedBy(header: string): Condition[] {
  if (header === '' || header === 'th' || header === 'ether') return []
  if (header !== 'ip' && header !== 'ip6') return [{ field: 'protocol', values: [header], negated: false }]
  return [{ field: 'nfproto', values: [header === 'ip' ? 'ipv4' : 'ipv6'], negated: false }]
}

/**
 * Formats a value: `80`, `{ range: [1, 9] }` → `1-9`, `{ prefix: { addr, len } }` → `addr/len`. Anything else becomes
 * `@`, an unknown set.
 */
function valueText(value: unknown): string {
  if (['string', 'number', 'boolean'].includes(typeof value)) return String(value)
  if (typeof value !== 'object') return '@'
  const { range, prefix } = fieldsOf(value)
  if (Array.isArray(range)) return range.join('-')
  if (prefix !== undefined) return `${String(fieldsOf(prefix)['addr'])}/${String(fieldsOf(prefix)['len'])}`
  return '@'
}

type Fields = Readonly<Record<string, unknown>>

function fieldsOf(value: unknown): Fields {
  return typeof value === 'object' && value !== null ? (value as Fields) : {}
}

/** Splits a statement or expression, which is an object with a single key, into that key and its value. */
function only(value: unknown): [kind: string, body: Fields] {
  const [kind = '', body] = Object.entries(fieldsOf(value))[0] ?? []
  return [kind, fieldsOf(body)]
}
