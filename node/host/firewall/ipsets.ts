/** Converts the output of `ipset save`, and iptables' matches on those sets, to the rule model in rules.ts. */
import { protocolName, tupleTest, type Condition, type Field } from './rules.ts'

interface Ipset {
  /** The parts of an element: `ip`, `net`, `port`, `iface`, or `set` for a list of sets. */
  parts: string[]
  /** The prefix length that the set applies to its addresses, as `/24`, or nothing. */
  netmask: string
  elements: string[]
  /** Whether the set has exceptions or wildcards, which are not evaluated. */
  isIrregular: boolean
  /** By directions, so that the rules which use a large set share its values. */
  tests: Map<string, Condition | undefined>
}

export type Ipsets = ReadonlyMap<string, Ipset>

export function parseIpsets(saved: string): Ipsets {
  const sets = new Map<string, Ipset>()
  for (const line of saved.split('\n')) {
    const [command, name = '', value = '', ...options] = line.replace(/ comment ".*"/u, '').split(' ')
    if (command === 'create') {
      const netmask = options.includes('netmask') ? `/${options[options.indexOf('netmask') + 1]}` : ''
      const parts = value.slice(value.indexOf(':') + 1).split(',')
      sets.set(name, { parts, netmask, elements: [], isIrregular: options.includes('bitmask'), tests: new Map() })
    }
    const set = command === 'add' ? sets.get(name) : undefined
    if (set === undefined) continue
    set.elements.push(value)
    set.isIrregular ||= options.includes('nomatch') || options.includes('wildcard')
  }
  return sets
}

interface SetMatch {
  name: string
  /** `src` or `dst` for each part of an element, separated by commas. */
  directions: string
  negated: boolean
  /** Whether rules add packets to the set. */
  isFilled: boolean
}

export function ipsetTest(sets: Ipsets, { name, directions, negated, isFilled }: SetMatch): Condition {
  const known = elementsTest(sets, name, directions)
  if (known !== undefined && !isFilled) return { ...known, negated }
  const reads = directions.includes('dst') ? (['daddr', 'dport'] as const) : []
  const unknown = { unclear: `ipset ${name} ${directions}`, reads, state: `ipset ${name}` }
  return { anyOf: known === undefined ? [[unknown]] : [[known], [unknown]], negated }
}

const FIELDS: Readonly<Record<string, Field>> = {
  'ip src': 'saddr',
  'net src': 'saddr',
  'ip dst': 'daddr',
  'net dst': 'daddr',
  'port dst': 'dport',
  'iface src': 'iifname',
}

/** @returns undefined if the set is unknown, or compares a field that the model lacks */
function elementsTest(sets: Ipsets, name: string, directions: string): Condition | undefined {
  const set = sets.get(name)
  if (set === undefined || set.isIrregular) return undefined
  if (set.parts[0] === 'set') {
    const members = set.elements.map((member) => elementsTest(sets, member, directions))
    return members.every((one) => one !== undefined)
      ? { anyOf: members.map((one) => [one]), negated: false }
      : undefined
  }
  return set.tests.getOrInsertComputed(directions, () => {
    const fields = set.parts.map((part, i) => FIELDS[`${part} ${directions.split(',')[i]}`])
    if (!fields.every((field) => field !== undefined)) return undefined
    // Beside an address, a port comes with its protocol: `10.0.0.1,tcp:80`.
    const hasProtocol = fields.length > 1 && fields.includes('dport')
    const rows = set.elements.map((element) =>
      element.split(',').flatMap((value, i) => {
        if (fields[i] !== 'dport') return i === 0 ? value + set.netmask : value
        const [protocol = '', port = ''] = value.split(':')
        return hasProtocol ? [protocolName(protocol), port] : value
      }),
    )
    const columns = fields.flatMap((field): Field[] =>
      field === 'dport' && hasProtocol ? ['protocol', field] : [field],
    )
    return tupleTest(columns, rows, false)
  })
}
