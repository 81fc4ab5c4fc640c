/**
 * Warns before the flow table or the translation table is full. Only protected entries count: a busy node's tables are
 * always full of closed flows, which new flows evict. The eBPF flow maps mirror the flow table, and need no warning.
 */
import type { Condition } from '../../base/conditions/condition.ts'
import { TABLE_ENTRIES_MAX } from '../../base/constants.ts'

const TABLES = {
  /** The last quarter is for half-open flows. */
  flow: {
    shareMax: 0.75,
    harm: 'when it is full, new connections are placed without regard to load',
    key: 'flowTableEntries',
    action: 'restart the daemon',
  },
  /** Buckets overflow early: for one new flow in 1,000 at a quarter, and for one in 30 at a half (Erlang B, 8 slots). */
  translation: {
    shareMax: 0.25,
    harm: 'from a third on, it drops the first SYN of some connections',
    key: 'translationEntries',
    action: 'run `dpr node stop` before the next start, because a restart keeps this table',
  },
} as const
type Table = keyof typeof TABLES

/** A warning ends below this fraction of its threshold, so that it does not flap. */
const CLEAR_SHARE = 0.8
const READ_EVERY_MS = 10_000

export type TableUsage = Record<Table, { used: number; max: number } | undefined>

export class TableWatch {
  readonly #read: () => TableUsage
  #readMs = -Infinity
  #conditions: Condition[] = []

  constructor(read: () => TableUsage) {
    this.#read = read
  }

  conditions(nowMs: number): readonly Condition[] {
    if (nowMs - this.#readMs < READ_EVERY_MS) return this.#conditions
    this.#readMs = nowMs
    const usage = this.#read()
    this.#conditions = (['flow', 'translation'] as const).flatMap((table): Condition[] => {
      const { used = 0, max = 0 } = usage[table] ?? {}
      const isRaised = this.#conditions.some(({ key }) => key === table)
      if (used <= max * TABLES[table].shareMax * (isRaised ? CLEAR_SHARE : 1)) return []
      return [{ code: 'table-filling', key: table, text: textOf(table, max) }]
    })
    return this.#conditions
  }
}

function textOf(table: Table, max: number): string {
  const { shareMax, harm, key, action } = TABLES[table]
  const wanted = Math.min(TABLE_ENTRIES_MAX, 4 * max)
  const remedy =
    wanted > max ? `Set \`datapath.${key}: ${wanted}\` and ${action}` : 'Spread the clients over more nodes'
  return `the ${table} table has reached ${100 * shareMax} % of its ${max} entries; ${harm}. ${remedy}`
}
