/**
 * The stateless fallback table, used for new flows when the flow table is too full to store an entry. It depends only
 * on the membership, so every packet of a flow maps to the same backend node on any entry node.
 */
import type { Eligibility } from './eligibility.ts'
import { maglevTable } from './maglev.ts'
import type { Reading } from './readings.ts'
import type { PolicySettings, RoutingTable } from './types.ts'

/** Builds the Maglev tables for a policy's result. */
export function maglevTables(
  service: Eligibility,
  settings: PolicySettings,
): Pick<RoutingTable, 'fallback' | 'settled'> {
  const { lasting, settled } = service
  const fallback = fallbackTable(service, settings)
  return { fallback, ...(settled !== lasting && { settled: tableOf(settled, settings) }) }
}

/**
 * Returns the Maglev table over the eligible and suspect nodes, regardless of load. If there are no such nodes, the
 * table contains only this node, so it is never empty.
 */
export function fallbackTable({ self, lasting }: Eligibility, settings: PolicySettings): readonly number[] {
  return lasting.length === 0 ? [self.member.index] : tableOf(lasting, settings)
}

/**
 * Returns the Maglev table for these nodes. Loads change ten times per second but the table rarely does, so recent
 * tables are cached and the same array is returned.
 */
function tableOf(members: readonly Reading[], { maglevSlots }: PolicySettings): readonly number[] {
  const key = keyOf(members, maglevSlots)
  const known = latest.get(key)
  if (known !== undefined) return known
  const table = Object.freeze(maglevTable(members, maglevSlots))
  if (latest.size >= LATEST_MAX) latest.delete(latest.keys().next().value!)
  latest.set(key, table)
  return table
}

/** Cache size: enough for several services, before and after a membership change. */
const LATEST_MAX = 16
const latest = new Map<string, readonly number[]>()

/** Cache key made of all inputs of a table. */
function keyOf(members: readonly Reading[], slots: number): string {
  const texts = members.map(({ member: { index, hash }, capacity }) => `${index} ${capacity} ${hash[0]} ${hash[1]}`)
  return `${slots} ${texts.join(' ')}`
}
