/** Divides the clients of one address family into groups that a set of firewall rules treats alike. Pure. */
import { addressOf, rangesOf, type AddressRange } from './address-ranges.ts'
import { leavesOf, type FirewallTable, type Rule, type Test } from './rules.ts'

export interface ClientGroup {
  /** One of the clients. */
  client: string
  /** Whether a rule lists the clients' addresses. */
  isListed: boolean
}

export interface ClientGroups {
  groups: ClientGroup[]
  /** The whole address space, in order. */
  ranges: (AddressRange & { group: ClientGroup })[]
}

/** Returns the lists of client addresses that the rules use. */
export function clientLists(rules: Iterable<Rule>): (readonly string[])[] {
  const tests = [...rules].flatMap((rule) => leavesOf(rule.tests))
  return [...new Set(tests.flatMap((test) => ('field' in test && test.field === 'saddr' ? [test.values] : [])))]
}

export function clientGroups(lists: readonly (readonly string[])[], isIpv6: boolean): ClientGroups {
  const limit = 1n << (isIpv6 ? 128n : 32n)
  // At each edge, the clients enter or leave the list that has this bit.
  const edges = [{ at: limit, bit: 0n }]
  for (const [i, list] of lists.entries()) {
    const bit = 1n << BigInt(i)
    for (const { first, end } of rangesOf(list, isIpv6)) edges.push({ at: first, bit }, { at: end, bit })
  }
  const groups = new Map<string, ClientGroup>()
  const ranges: ClientGroups['ranges'] = []
  let [first, bits] = [0n, 0n]
  const create = () => ({ client: addressOf(first, isIpv6), isListed: bits !== 0n })
  for (const { at, bit } of edges.toSorted((a, b) => (a.at < b.at ? -1 : 1))) {
    if (at > first) ranges.push({ first, end: at, group: groups.getOrInsertComputed(bits.toString(32), create) })
    first = at
    bits ^= bit
  }
  return { groups: [...groups.values()], ranges }
}

/** Merges consecutive rules that differ only in their clients, as fail2ban and ufw write them, into the first one. */
export function withMergedLists(table: FirewallTable): FirewallTable {
  return { ...table, chains: new Map(table.chains.entries().map(([name, rules]) => [name, mergeLists(rules)])) }
}

function mergeLists(rules: readonly Rule[]): Rule[] {
  const runs: { rule: Rule; list: Test | undefined; shape: string | undefined; others: (readonly string[])[] }[] = []
  for (const rule of rules) {
    const list = rule.tests.find((test): test is Test => 'field' in test && test.field === 'saddr' && !test.negated)
    const rest = rule.tests.filter((test) => test !== list)
    const isPlain = rule.act.kind !== 'jump' && !rule.isVolatile && rest.every((test) => 'field' in test)
    const shape = list && isPlain ? JSON.stringify([rest, rule.act, rule.writes]) : undefined
    if (shape !== undefined && shape === runs.at(-1)?.shape) runs.at(-1)!.others.push(list!.values)
    else runs.push({ rule, list, shape, others: [] })
  }
  return runs.map(({ rule, list, others }) => {
    if (list === undefined || others.length === 0) return rule
    const merged = { ...list, values: [list.values, ...others].flat() }
    return { ...rule, tests: rule.tests.map((test) => (test === list ? merged : test)) }
  })
}
