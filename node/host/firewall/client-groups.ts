/** Divides the clients of one address family into groups that a set of firewall rules treats alike. Pure. */
import { formatIp, parseIpPrefix } from '../../base/config/ip.ts'
import type { Rule } from './rules.ts'

/** The clients in a prefix, except for those in the longer prefixes of other groups. */
export interface ClientGroup {
  /** ADDRESS/LENGTH */
  prefix: string
  parent: ClientGroup | undefined
  /** One of the clients; undefined if the longer prefixes leave none. */
  client: string | undefined
  /** The rules that name the prefix. */
  rules: Rule[]
}

/** Returns each group after its parent. The first one has the prefix length 0. */
export function clientGroups(rules: Iterable<Rule>, isIpv6: boolean): ClientGroup[] {
  const bits = isIpv6 ? 128 : 32
  const text = (address: bigint): string => formatIp(isIpv6 ? address : Number(address))
  const blocks = [{ first: 0n, end: 1n << BigInt(bits), length: 0, rules: [] as Rule[] }]
  for (const rule of rules) {
    for (const value of rule.tests.flatMap((test) =>
      test !== 'unclear' && test.field === 'saddr' ? test.values : [],
    )) {
      const parsed = parseIpPrefix(value.includes('/') ? value : `${value}/${bits}`)
      if (parsed === undefined || (typeof parsed.address === 'bigint') !== isIpv6) continue
      const size = 1n << BigInt(bits - parsed.prefixLength)
      const first = BigInt(parsed.address) & -size
      blocks.push({ first, end: first + size, length: parsed.prefixLength, rules: [rule] })
    }
  }
  const groups: ClientGroup[] = []
  const enclosing: { group: ClientGroup; lowest: bigint; end: bigint }[] = []
  for (const block of blocks.toSorted((a, b) => Number(a.first - b.first) || a.length - b.length)) {
    const { first, end, length } = block
    while (enclosing.length > 0 && enclosing.at(-1)!.end <= first) enclosing.pop()
    const outer = enclosing.at(-1)
    const prefix = `${text(first)}/${length}`
    if (outer?.group.prefix === prefix) {
      outer.group.rules.push(...block.rules)
      continue
    }
    if (outer?.lowest === first) {
      outer.lowest = end
      outer.group.client = end < outer.end ? text(end) : undefined
    }
    const group = { prefix, parent: outer?.group, client: text(first), rules: block.rules }
    groups.push(group)
    enclosing.push({ group, lowest: first, end })
  }
  return groups
}
