/**
 * Converts `iptables-save` output to the rule model in rules.ts. ufw and Docker write iptables rules. With
 * iptables-nft, `nft` lists these rules too, but omits some details.
 */
import {
  natAction,
  protocolName,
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
export function iptablesTables(saved: string, kind: string, family: FirewallTable['family'] = 'ip'): FirewallTable[] {
  const tables: (Pick<FirewallTable, 'name' | 'family'> & { base: BaseChain[]; chains: Map<string, Rule[]> })[] = []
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
    if (into !== undefined) table?.chains.get(into)?.push(ruleOf(rest ?? ''))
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
  '--dport': 'dport',
  '--dports': 'dport',
  '--ctstate': 'ctstate',
  '--state': 'ctstate',
  '--ctstatus': 'ctstatus',
  '--ctorigdst': 'ctdaddr',
  '--ctorigdstport': 'ctdport',
  '--dst-type': 'daddrtype',
}
/** Options that do not restrict a rule: match module names and comments. */
const IGNORED_OPTIONS = ['-m', '--comment']

function ruleOf(text: string): Rule {
  const tokens: string[] = text.match(/"(?:[^"\\]|\\.)*"|\S+/gu) ?? []
  const tests: Rule['tests'][number][] = []
  let negated = false
  for (let at = 0; at < tokens.length; at++) {
    const token = tokens[at]!
    const value = tokens[at + 1] ?? ''
    if (token === '-j' && (value === 'NOTRACK' || tokens.includes('--notrack')))
      return { tests, act: { kind: 'notrack' } }
    if (token === '-j' && (value === 'DNAT' || value === 'REDIRECT')) return { tests, act: natOf(value, tokens) }
    if (token === '-j' || token === '-g') return { tests, act: actOf(token, value) }
    if (token === '!') {
      negated = true
      continue
    }
    const field = FIELDS[token]
    if (field !== undefined) tests.push({ field, values: valuesOf(field, value), negated })
    else if (token.startsWith('-') && !IGNORED_OPTIONS.includes(token)) tests.push('unclear')
    if (token.startsWith('-')) negated = false
  }
  return { tests, act: { kind: 'none' } }
}

/** Converts values to nft syntax: `443,8000:8100` → `443`, `8000-8100`; `eth+` → `eth*`; states to lower case. */
function valuesOf(field: Field, text: string): string[] {
  if (field === 'iifname' || field === 'oifname') return [text.replace(/\+$/u, '*')]
  if (field === 'saddr' || field === 'daddr' || field === 'ctdaddr') return [text]
  if (field === 'protocol') return [protocolName(text)]
  return text.split(',').map((value) => value.toLowerCase().replace(':', '-'))
}

const FATES: Readonly<Record<string, FirewallVerdict>> = {
  ACCEPT: 'accept',
  DROP: 'drop',
  REJECT: 'drop',
}
/** Non-terminating targets: evaluation continues with the next rule. */
const PASSING = ['LOG', 'NFLOG', 'MARK', 'CONNMARK', 'TCPMSS', 'CHECKSUM', 'CT', 'SET', 'CLASSIFY', 'DSCP', 'TRACE']

/** Reads `--to-ports 8080`, or `--to-destination` with `10.0.0.1`, `10.0.0.1:8080`, `[2001:db8::1]:8080` or `:8080`. */
function natOf(target: 'DNAT' | 'REDIRECT', tokens: readonly string[]): RuleAction {
  const at = tokens.findIndex((token) => token === '--to-ports' || token === '--to-destination')
  const text = at < 0 ? undefined : tokens[at + 1]
  if (target === 'REDIRECT') return natAction('local', text)
  const [, address = text, port] =
    /^\[(.*)\](?::(.*))?$/u.exec(text ?? '') ?? /^([^:]*):([^:]*)$/u.exec(text ?? '') ?? []
  return natAction(address === '' ? undefined : address, port)
}

function actOf(option: string, target: string): RuleAction {
  const fate = FATES[target]
  if (fate !== undefined) return { kind: 'fate', fate }
  if (target === 'RETURN') return { kind: 'return' }
  if (PASSING.includes(target)) return { kind: 'none' }
  // Treat any other target as a jump to a chain. The name alone does not distinguish a chain from an unknown target,
  // because both can be upper case.
  return { kind: option === '-g' ? 'goto' : 'jump', chain: target }
}
