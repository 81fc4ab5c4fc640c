/**
 * Converts `iptables-save` output to the rule model in rules.ts. ufw and Docker write iptables rules. With
 * iptables-nft, `nft` lists these rules too, but omits some details.
 */
import { ipsetTest, type Ipsets } from './ipsets.ts'
import {
  natAction,
  protocolName,
  type Condition,
  type RuleAction,
  type BaseChain,
  type FirewallVerdict,
  type Field,
  type Hook,
  type Rule,
  type FirewallTable,
} from './rules.ts'

const HOOKS: Readonly<Record<string, Hook>> = {
  PREROUTING: 'prerouting',
  INPUT: 'input',
  FORWARD: 'forward',
  OUTPUT: 'output',
}

/**
 * Parses the tables in `iptables-save` output.
 * @param kind prefix for the table names. It is `table ip` for tables that `nft` also lists, so that the names match
 */
export function iptablesTables(
  saved: string,
  kind: string,
  family: FirewallTable['family'] = 'ip',
  ipsets: Ipsets = new Map(),
): FirewallTable[] {
  const tables: (Pick<FirewallTable, 'name' | 'family'> & { base: BaseChain[]; chains: Map<string, Rule[]> })[] = []
  const filled = new Set(Array.from(saved.matchAll(/ --add-set (\S+)/gu), ([, name]) => name!))
  for (const line of saved.split('\n')) {
    const table = tables.at(-1)
    const [, name] = /^\*(\S+)/u.exec(line) ?? []
    if (name !== undefined) tables.push({ name: `${kind} ${name}`, family, base: [], chains: new Map() })
    const [, chain, policy] = /^:(\S+) (\S+)/u.exec(line) ?? []
    if (table !== undefined && chain !== undefined) {
      table.chains.set(chain, [])
      const hook = HOOKS[chain]
      if (hook !== undefined && policy !== '-') {
        const isNat = table.name.endsWith(' nat')
        table.base.push({ chain, hook, policy: policy === 'DROP' ? 'drop' : 'accept', isNat })
      }
    }
    const [, into, rest] = /^-A (\S+) ?(.*)$/u.exec(line) ?? []
    if (into !== undefined) table?.chains.get(into)?.push(ruleOf(rest ?? '', { ipsets, filled }))
  }
  return tables
}

/** iptables options that match a packet field. */
const FIELDS: Readonly<Record<string, Field>> = {
  '-i': 'iifname',
  '-o': 'oifname',
  '-p': 'protocol',
  '-s': 'saddr',
  '-d': 'daddr',
  '--src-range': 'saddr',
  '--dst-range': 'daddr',
  '--ctorigsrc': 'saddr',
  '--ctproto': 'protocol',
  '--pkt-type': 'pkttype',
  '--dport': 'dport',
  '--dports': 'dport',
  '--ctstate': 'ctstate',
  '--state': 'ctstate',
  '--ctstatus': 'ctstatus',
  '--ctorigdst': 'ctdaddr',
  '--ctorigdstport': 'ctdport',
  '--dst-type': 'daddrtype',
}
/** Options outside FIELDS that can compare the destination. */
const DESTINATION_OPTIONS =
  /--(?:ports|ctreplsrc|ctreplsrcport|u32|bytecode|object-pinned|vaddr|vport|limit-iface-in)\b/u
const LABEL_CHARACTERS_MAX = 140

interface Option {
  name: string
  values: string[]
  negated: boolean
}

interface Sets {
  ipsets: Ipsets
  /** The ipsets to which rules add packets. */
  filled: ReadonlySet<string>
}

function ruleOf(text: string, sets: Sets): Rule {
  const options = optionsOf(text)
  const end = options.findIndex(({ name }) => name === '-j' || name === '-g')
  const [matches, target] = end < 0 ? [options, []] : [options.slice(0, end), options.slice(end)]
  const tests: Condition[] = []
  const writes: { state: string; text: string }[] = []
  for (const module of modulesOf(matches)) {
    const converted = module.map((option) => testOf(option, sets))
    const rest = module.filter((_, i) => converted[i] === undefined)
    tests.push(...converted.flatMap((some) => some ?? []))
    if (rest.length === 0 || (rest.length === 1 && PLAIN_MODULES.test(textOf(rest)))) continue
    const unclear = textOf(rest).replace(/ --hashlimit-name \S+/u, '')
    const [, list] = /^-m recent .*--name (\S+)/u.exec(unclear) ?? []
    const state = list === undefined ? /^-m (?:conn)?mark /u.test(unclear) && 'mark' : `recent ${list}`
    if (state && /--(?:set|update|remove)\b/u.test(unclear)) writes.push({ state, text: unclear })
    if (unclear.startsWith('-m recent --set')) continue
    tests.push({ unclear, reads: DESTINATION_OPTIONS.test(unclear) ? ['daddr', 'dport'] : [], ...(state && { state }) })
  }
  const action = textOf(target)
  const [, set] = /--(?:add|del)-set (\S+)/u.exec(action) ?? []
  if (set !== undefined) writes.push({ state: `ipset ${set}`, text: action })
  if (/^-j (?:CONN)?MARK /u.test(action)) writes.push({ state: 'mark', text: action })
  const label = `rule "${text.length > LABEL_CHARACTERS_MAX ? `${text.slice(0, LABEL_CHARACTERS_MAX)}…` : text}"`
  return { label, tests, act: actOf(target), writes, isVolatile: matches.some(({ name }) => name === '--match-set') }
}

/** Modules that match every packet once their known options are taken out. */
const PLAIN_MODULES = /^-m (?:tcp|udp|multiport|iprange|set|conntrack|state|addrtype|pkttype|comment)$/u

function optionsOf(text: string): Option[] {
  const tokens: string[] = text.match(/"(?:[^"\\]|\\.)*"|\S+/gu) ?? []
  const options: Option[] = []
  for (const [at, token] of tokens.entries()) {
    if (token.startsWith('-') && tokens[at - 1] !== '--comment')
      options.push({ name: token, values: [], negated: tokens[at - 1] === '!' })
    else if (token !== '!') options.at(-1)?.values.push(token)
  }
  return options
}

/** Starts a new group at each `-m`. */
function modulesOf(options: readonly Option[]): Option[][] {
  const modules: Option[][] = [[]]
  for (const option of options) {
    if (option.name === '-m') modules.push([])
    modules.at(-1)!.push(option)
  }
  return modules
}

function textOf(options: readonly Option[]): string {
  return options.flatMap(({ name, values, negated }) => [...(negated ? ['!'] : []), name, ...values]).join(' ')
}

/** @returns undefined if the option cannot be evaluated */
function testOf({ name, values: [value = '', second = ''], negated }: Option, sets: Sets): Condition | [] | undefined {
  if (name === '--comment') return []
  if (name === '--tcp-flags' && /SYN|ALL/u.test(value))
    return { field: 'flags', values: ['syn'], negated: negated === (second === 'SYN') }
  if (name === '--match-set')
    return ipsetTest(sets.ipsets, { name: value, directions: second, negated, isFilled: sets.filled.has(value) })
  const field = FIELDS[name]
  if (field === undefined) return undefined
  const values = valuesOf(field, value)
  if (field !== 'ctstate' || !values.includes('dnat')) return { field, values, negated }
  return { anyOf: [[{ field, values, negated: false }], [{ field: 'ctstatus', values, negated: false }]], negated }
}

/** Converts values to nft syntax: `443,8000:8100` → `443`, `8000-8100`; `eth+` → `eth*`; states to lower case. */
function valuesOf(field: Field, text: string): string[] {
  if (field === 'iifname' || field === 'oifname') return [text.replace(/\+$/u, '*')]
  if (field === 'saddr' || field === 'daddr' || field === 'ctdaddr') return [text]
  if (field === 'pkttype') return [text === 'unicast' ? 'host' : text]
  if (field === 'protocol') return [protocolName(text)]
  return text.split(',').map((value) => value.toLowerCase().replace(':', '-'))
}

const FATES: Readonly<Record<string, FirewallVerdict>> = {
  ACCEPT: 'accept',
  DROP: 'drop',
  REJECT: 'drop',
}
/** Non-terminating targets: evaluation continues with the next rule. */
const PASSING = [
  'LOG',
  'NFLOG',
  'MARK',
  'CONNMARK',
  'TCPMSS',
  'CHECKSUM',
  'CT',
  'SET',
  'CLASSIFY',
  'DSCP',
  'TRACE',
  'TOS',
  'TTL',
  'HL',
  'AUDIT',
  'TEE',
  'SECMARK',
  'CONNSECMARK',
]

/** Reads `--to-ports 8080`, or `--to-destination` with `10.0.0.1`, `10.0.0.1:8080`, `[2001:db8::1]:8080` or `:8080`. */
function natOf(target: 'DNAT' | 'REDIRECT', options: readonly Option[]): RuleAction {
  const text = options.find(({ name }) => name === '--to-ports' || name === '--to-destination')?.values[0]
  if (target === 'REDIRECT') return natAction('local', text)
  const [, address = text, port] =
    /^\[(.*)\](?::(.*))?$/u.exec(text ?? '') ?? /^([^:]*):([^:]*)$/u.exec(text ?? '') ?? []
  return natAction(address === '' ? undefined : address, port)
}

/** @param options `-j` or `-g`, and the options of the target */
function actOf(options: readonly Option[]): RuleAction {
  const [target] = options[0]?.values ?? []
  if (target === undefined) return { kind: 'none' }
  if (target === 'NOTRACK' || options.some(({ name }) => name === '--notrack')) return { kind: 'notrack' }
  if (target === 'DNAT' || target === 'REDIRECT') return natOf(target, options)
  const action = targetAction(target)
  // Treat any other target as a jump to a chain. The name alone does not distinguish a chain from an unknown target,
  // because both can be upper case.
  return action.kind === 'unclear' ? { kind: options[0]!.name === '-g' ? 'goto' : 'jump', chain: target } : action
}

/** Returns the action of a target whose options are unknown or do not matter. */
export function targetAction(target: string): RuleAction {
  const fate = FATES[target]
  if (fate !== undefined) return { kind: 'fate', fate }
  if (target === 'RETURN') return { kind: 'return' }
  return { kind: PASSING.includes(target) ? 'none' : 'unclear' }
}
