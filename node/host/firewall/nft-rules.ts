/**
 * Converts the output of `nft -j list ruleset` (libnftables-json(5)) to the rule model in rules.ts. Unsupported
 * constructs become `unclear` instead of raising an error, because new nft versions extend the format.
 */
import {
  natAction,
  protocolName,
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
    /** A named set or map. A terse listing (`nft -t`) omits the elements. */
    set?: NamedSet
    map?: NamedSet
    chain?: { family: string; table: string; name: string; type?: string; hook?: string; policy?: string }
    rule?: { family: string; table: string; chain: string; expr: unknown[] }
  }[]
}

/** A named set or map. The flags `dynamic` and `timeout` mean that its elements change at run time. */
interface NamedSet {
  family: string
  table: string
  name: string
  type?: unknown
  flags?: string | string[]
  elem?: unknown[]
}

type Tests = Rule['tests']
type Family = FirewallTable['family']

/** nftables families that see IP packets in the host's network stack. */
const FAMILIES: readonly string[] = ['ip', 'ip6', 'inet'] satisfies Family[]
const HOOKS: readonly string[] = ['prerouting', 'input', 'forward', 'output'] satisfies Hook[]
/** Non-terminating statements: evaluation continues with the next statement. */
const PASSING = ['counter', 'log', 'mangle', 'set', 'ct helper', 'ct timeout', 'ct expectation', 'comment']

export function nftTables(json: string): FirewallTable[] {
  const tables = new Map<string, { family: Family; base: BaseChain[]; chains: Map<string, Rule[]> }>()
  const tableOf = (family: string, name: string) => {
    const key = `table ${family} ${name}`
    const table = tables.get(key) ?? { family: family as Family, base: [], chains: new Map<string, Rule[]>() }
    tables.set(key, table)
    return table
  }
  const listing = (JSON.parse(json) as Listing).nftables
  const elements = new Map(listing.flatMap(({ set, map }) => elementsOf(set ?? map)))
  for (const { chain, rule } of listing) {
    if (chain !== undefined && FAMILIES.includes(chain.family)) {
      const { base, chains } = tableOf(chain.family, chain.table)
      chains.set(chain.name, [])
      if (chain.hook === undefined || !HOOKS.includes(chain.hook)) continue
      const policy = chain.policy === 'drop' ? 'drop' : 'accept'
      base.push({ chain: chain.name, hook: chain.hook as Hook, policy, isNat: chain.type === 'nat' })
    }
    if (rule !== undefined && FAMILIES.includes(rule.family)) {
      tableOf(rule.family, rule.table)
        .chains.get(rule.chain)
        ?.push(...rulesOf(rule.expr, (name) => elements.get(`${rule.family} ${rule.table} ${name}`)))
    }
  }
  return [...tables].map(([name, table]) => ({ name, ...table }))
}

/**
 * Maximum set size to evaluate. Larger sets usually hold client addresses, which take too long to test one by one.
 */
const ELEMENTS_MAX = 256

/** Returns the elements of a set, keyed by family, table and `@name`. A changing set of addresses ends with `@`. */
function elementsOf(set: NamedSet | undefined): [string, unknown[]][] {
  if (set?.elem === undefined || set.elem.length > ELEMENTS_MAX) return []
  const isChanging = [set.flags ?? []].flat().some((flag) => flag === 'dynamic' || flag === 'timeout')
  if (isChanging && ('map' in set || (set.type !== 'ipv4_addr' && set.type !== 'ipv6_addr'))) return []
  return [[`${set.family} ${set.table} @${set.name}`, isChanging ? [...set.elem, '@'] : set.elem]]
}

/** Looks up the elements of a named set. Returns undefined if they are unknown. */
type Elements = (name: string) => unknown[] | undefined

/** Converts one nftables rule. A verdict map expands to one rule per element. */
function rulesOf(statements: readonly unknown[], elements: Elements): Rule[] {
  const tests: Tests[number][] = []
  for (const [index, statement] of statements.entries()) {
    const [kind, body] = only(statement)
    if (kind === 'notrack') return [{ tests, act: { kind } }, ...rulesOf(statements.toSpliced(index, 1), elements)]
    // In an `inet` table, DNAT to an address applies only to packets of that address's family.
    if (kind === 'dnat' && typeof body['family'] === 'string') tests.push(...impliedBy(body['family']))
    if (kind === 'match') tests.push(...testsOf(body, elements))
    else if (kind === 'vmap') return verdictMap(tests, body, elements)
    else if (kind === 'limit' || (kind === 'xt' && body['type'] === 'match')) tests.push('unclear')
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

function verdictMap(tests: Tests, { key, data }: Fields, elements: Elements): Rule[] {
  const verdicts = typeof data === 'string' ? elements(data) : fieldsOf(data)['set']
  if (!Array.isArray(verdicts) || verdicts.length === 0) return [{ tests, act: { kind: 'unclear' } }]
  return verdicts.map((element: [unknown, unknown]) => ({
    tests: [...tests, ...comparison(key, [valueText(element[0])], false)],
    act: actOf(element[1]),
  }))
}

function testsOf({ op, left, right }: Fields, elements: Elements): Tests {
  if (op !== '==' && op !== 'in' && op !== '!=') return ['unclear']
  const named = typeof right === 'string' && right.startsWith('@') ? elements(right) : undefined
  const values = [named ?? fieldsOf(right)['set'] ?? right].flat()
  // An empty list means that the listing omitted the elements, not that the set is empty.
  if (values.length === 0) return ['unclear']
  return comparison(left, values.map(valueText), op === '!=')
}

/** Maps nftables match expressions to packet fields. */
const FIELDS: Readonly<Record<string, Field>> = {
  'meta iifname': 'iifname',
  'meta iif': 'iifname',
  'meta oifname': 'oifname',
  'meta oif': 'oifname',
  'meta l4proto': 'protocol',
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
  'ct ip daddr': 'ctdaddr',
  'ct ip6 daddr': 'ctdaddr',
  'ct proto-dst': 'ctdport',
  'fib type daddr': 'daddrtype',
  'fib oif saddr iif': 'returns',
  'fib oif saddr mark iif': 'returns',
}

function comparison(left: unknown, values: readonly string[], negated: boolean): Tests {
  const [kind, body] = only(left)
  const header = kind === 'payload' ? String(body['protocol']) : ''
  const parts = kind === 'fib' ? [kind, body['result'], body['flags']] : [header || kind, body['key'] ?? body['field']]
  const field = body['dir'] === 'reply' ? undefined : FIELDS[parts.flat().join(' ')]
  const test = field && { field, values: field === 'protocol' ? values.map(protocolName) : values, negated }
  return [...impliedBy(header), test ?? 'unclear']
}

/** A match on a header's field implies that the packet has this header. */
function impliedBy(header: string): Tests {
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
  const { range, prefix, elem } = fieldsOf(value)
  if (Array.isArray(range)) return range.join('-')
  if (prefix !== undefined) return `${String(fieldsOf(prefix)['addr'])}/${String(fieldsOf(prefix)['len'])}`
  return elem === undefined ? '@' : valueText(fieldsOf(elem)['val'])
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
