/**
 * A service's consistent hash table. It places clients with affinity, and new flows that get no flow table entry. It
 * depends only on the membership, so every packet of a flow maps to the same backend node on any entry node.
 */
import type { Eligibility } from './eligibility.ts'
import { maglevTable } from './maglev.ts'
import type { Reading } from './readings.ts'
import { rendezvousTable } from './rendezvous.ts'
import type { PolicySettings, RoutingTable } from './types.ts'

/** Builds a consistent hash table: the member index for each slot. */
type TableBuilder = (members: readonly Reading[], slots: number) => number[]

/** Builds the Maglev tables, or the tables of another consistent hash, for a policy's result. */
export function maglevTables(
  service: Eligibility,
  settings: PolicySettings,
  build: TableBuilder = maglevTable,
): Pick<RoutingTable, 'hashTable' | 'settled'> {
  const { hashTargets, settled } = service
  const hashTable = hashTableOf(service, settings, build)
  return { hashTable, ...(settled !== hashTargets && { settled: tableOf(settled, settings, build) }) }
}

/**
 * Returns the Maglev table over the eligible and suspect nodes, regardless of load. If there are no such nodes, the
 * table contains only this node, so it is never empty.
 */
export function hashTableOf(
  { self, hashTargets }: Eligibility,
  settings: PolicySettings,
  build: TableBuilder = maglevTable,
): readonly number[] {
  return hashTargets.length === 0 ? [self.member.index] : tableOf(hashTargets, settings, build)
}

/**
 * Returns the table for these nodes. Loads change ten times per second but the table rarely does, so the same array is
 * returned if the service has it already, or if it has been used recently.
 */
function tableOf(members: readonly Reading[], settings: PolicySettings, given: TableBuilder): readonly number[] {
  const isSmall = settings.hasSmallHashTable === true && given === maglevTable && settings.name !== 'hash'
  const [build, slots] = isSmall ? [rendezvousTable, SMALL_SLOTS] : [given, settings.maglevSlots]
  const key = `${build === maglevTable} ${keyOf(members, slots)}`
  const { hashTable, settled } = settings.previous ?? {}
  const own = [hashTable, settled].find((one) => one !== undefined && keys.get(one) === key)
  if (own !== undefined) return own
  const table = latest.get(key) ?? Object.freeze(build(members, slots))
  keys.set(table, key)
  latest.delete(key)
  latest.set(key, table)
  if (latest.size > RECENT_TABLES) latest.delete(latest.keys().next().value!)
  return table
}

/**
 * Size of a small table, 1 KiB in the datapath. Rendezvous hashing moves only the slots of a node that leaves, however
 * few there are.
 */
const SMALL_SLOTS = 509
/** Enough for the tables that many services share, and for those from before a membership change. */
const RECENT_TABLES = 16
const latest = new Map<string, readonly number[]>()
const keys = new WeakMap<readonly number[], string>()

/** Cache key made of all inputs of a table. */
function keyOf(members: readonly Reading[], slots: number): string {
  const texts = members.map(({ member: { index, hash }, capacity }) => `${index} ${capacity} ${hash[0]} ${hash[1]}`)
  return `${slots} ${texts.join(' ')}`
}
