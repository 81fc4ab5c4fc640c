/** The type of a validation rule, and helpers that the rules share. */
import type { z } from 'zod'
import { isIn, parseIp, parseIpBlock } from './ip.ts'
import type { configSchema } from './keys.ts'

/** Path to a configuration value, such as `gossip`, `seeds`, 0. */
export type KeyPath = readonly PropertyKey[]

export type Sections = Partial<z.output<typeof configSchema>>
export type ServiceEntry = NonNullable<Sections['services']>[number]

export interface RuleProblem {
  path: KeyPath
  /** Explanation that follows `KEY is VALUE, ` in the message; empty if the value needs none. */
  because: string
  remedy: string
}

export type Rule = (sections: Sections) => RuleProblem[]

/** Wildcard listen addresses. */
export const EVERYWHERE: readonly string[] = ['0.0.0.0', '::']

export function blockContains(range: string, address: string): boolean {
  const block = parseIpBlock(range)
  const ip = parseIp(address)
  return block !== undefined && ip !== undefined && isIn(block, ip)
}

/** Builds a rule that rejects duplicates in a list. */
export function once(list: KeyPath, textsOf: (sections: Sections) => readonly string[] | undefined): Rule {
  return (sections) =>
    repeated(
      textsOf(sections),
      (text) => text,
      (index) => [...list, index],
    )
}

/** Returns an error for each item whose key equals an earlier item's key. Items without a key are skipped. */
export function repeated<Item>(
  items: readonly Item[] | undefined,
  keyOf: (item: Item) => string | undefined,
  pathOf: (index: number) => KeyPath,
): RuleProblem[] {
  const seen = new Set<string>()
  const problems: RuleProblem[] = []
  for (const [index, item] of (items ?? []).entries()) {
    const key = keyOf(item)
    if (key === undefined) continue
    if (seen.has(key)) problems.push({ path: pathOf(index), because: 'listed twice', remedy: 'remove one of the two' })
    seen.add(key)
  }
  return problems
}

/** Builds a rule that checks each service separately. Paths are relative to the service. */
export function eachService(rule: (service: ServiceEntry, sections: Sections) => RuleProblem[]): Rule {
  return (sections) =>
    (sections.services ?? []).flatMap((service, index) =>
      rule(service, sections).map((problem) => ({ ...problem, path: ['services', index, ...problem.path] })),
    )
}
