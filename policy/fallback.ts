/**
 * The stateless fallback table, used for new flows when the flow table is too full to store an entry. It depends only
 * on the membership, so every packet of a flow maps to the same backend node on any entry node.
 */
import type { Eligibility } from './eligibility.ts'
import { maglevTable } from './maglev.ts'
import type { Reading } from './readings.ts'
import type { PolicySettings, RoutingTable } from './types.ts'

/** Builds a consistent hash table: the member index for each slot. */
type TableBuilder = (members: readonly Reading[], slots: number) => number[]

/** Builds the Maglev tables, or the tables of another consistent hash, for a policy's result. */
export function maglevTables(
  service: Eligibility,
  settings: PolicySettings,
  build: TableBuilder = maglevTable,
): Pick<RoutingTable, 'fallback' | 'settled'> {
  const { lasting, settled } = service
  const fallback = fallbackTable(service, settings, build)
  return { fallback, ...(settled !== lasting && { settled: tableOf(settled, settings, build) }) }
}

/**
 * Returns the Maglev table over the eligible and suspect nodes, regardless of load. If there are no such nodes, the
 * table contains only this node, so it is never empty.
 */
export function fallbackTable(
  { self, lasting }: Eligibility,
  settings: PolicySettings,
  build: TableBuilder = maglevTable,
): readonly number[] {
  return lasting.length === 0 ? [self.member.index] : tableOf(lasting, settings, build)
}

/**
 * Returns the table for these nodes. Loads change ten times per second but the table rarely does, so the most recently
 * used tables are cached and the same array is returned.
 */
function tableOf(members: readonly Reading[], settings: PolicySettings, build: TableBuilder): readonly number[] {
  const key = `${build === maglevTable} ${keyOf(members, settings.maglevSlots)}`
  const table = latest.get(key) ?? Object.freeze(build(members, settings.maglevSlots))
  latest.delete(key)
  latest.set(key, table)
  while (latest.size > SPARE_TABLES + (settings.tablesInUse ?? 0)) latest.delete(latest.keys().next().value!)
  return table
}

/** Cache size beyond the tables in use: enough for the tables from before a membership change. */
const SPARE_TABLES = 16
const latest = new Map<string, readonly number[]>()

/** Cache key made of all inputs of a table. */
function keyOf(members: readonly Reading[], slots: number): string {
  const texts = members.map(({ member: { index, hash }, capacity }) => `${index} ${capacity} ${hash[0]} ${hash[1]}`)
  return `${slots} ${texts.join(' ')}`
}
