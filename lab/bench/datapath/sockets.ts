/**
 * Measures the cost of the once-per-second socket scan for local flows: 20,000 sockets via netlink ÷ via /proc text.
 */
import { join } from 'node:path'
import { Child } from '../child.ts'
import { pairedRatios, summarize, type Target } from '../statistics.ts'
import {
  type BenchResult,
  count,
  RATIO_COLUMNS,
  ratioCells,
  type ResultTable,
  type Row,
  type RunContext,
  summaryCells,
} from '../tables.ts'

/** Lists of each kind, per pair of the other benchmarks: a list takes a tenth of a second. */
const ROUNDS_PER_PAIR = 7
const HELD_MS = 60_000
const ROUND_MS = 2_000
const CPU_MS_MAX: Target = { atMost: 50 }

type Measured = Extract<FromSockets, { type: 'measured' }>

export async function benchSockets(context: RunContext): Promise<BenchResult> {
  const child = new Child<ToSockets, FromSockets>(join(import.meta.dirname, 'sockets-main'), context.signal)
  try {
    await child.receive('held', HELD_MS)
    const rounds = context.options.pairs * ROUNDS_PER_PAIR
    context.say(`  ${count(SOCKETS)} sockets open; ${rounds} listings per method`)
    const raw = await child.ask({ type: 'measure', rounds }, 'measured', HELD_MS + rounds * ROUND_MS)
    return { sections: [costSection(raw), ratioSection(raw)], raw }
  } finally {
    await child.end()
  }
}

export function costSection(raw: Measured): ResultTable {
  const { netlink, text } = raw.ways
  const row = (name: string, values: readonly number[], target?: Target): Row => ({
    name,
    cells: summaryCells(summarize(values), target, (ms) => `${ms.toFixed(ms < 10 ? 2 : 1)} ms`),
  })
  return {
    title: `Cost of one listing of ${count(SOCKETS)} sockets`,
    how:
      'User and system CPU time of the whole process. A turn is one event loop iteration, in thread CPU ' +
      `time.\nThe flow table is then reconciled with the list in ${raw.reconcile.slices} slices, with packets ` +
      'forwarded in between.',
    columns: ['target', 'median', '95 % interval', 'verdict'],
    rows: [
      row('netlink, CPU', netlink.cpuMs, CPU_MS_MAX),
      row('text, CPU', text.cpuMs),
      row('netlink, longest turn', netlink.longestTurnMs),
      row('text, longest turn', text.longestTurnMs),
      row('reconciliation, CPU', raw.reconcile.cpuMs),
      row('reconciliation, longest slice', raw.reconcile.longestSliceMs),
    ],
    remarks: [],
  }
}

export function ratioSection({ ways }: Measured): ResultTable {
  const problems = LISTING_WAYS.flatMap((way) =>
    ways[way].established.some((established) => established !== SOCKETS) ? [`a ${way} listing was incomplete`] : [],
  )
  const ratios = pairedRatios(ways.netlink.cpuMs, ways.text.cpuMs)
  const show = (values: readonly number[]): string => `${summarize(values).median.toFixed(0)} ms`
  const cells = ratioCells(ratios, undefined, show(ways.netlink.cpuMs), show(ways.text.cpuMs))
  // There are too many ratios to print each.
  cells[RATIO_COLUMNS.indexOf('each pair')] = `n = ${ratios.length}`
  const name = 'netlink ÷ text, CPU'
  return {
    title: 'Both methods, interleaved',
    how: 'Every listing must contain all sockets.',
    columns: RATIO_COLUMNS,
    rows: [problems.length > 0 ? { name, refused: problems } : { name, cells }],
    remarks: [],
  }
}

/** Messages to the child, which has a network namespace of its own, and from it. */
export type ToSockets = { type: 'measure'; rounds: number }

export type FromSockets =
  { type: 'held' } | { type: 'measured'; ways: Record<ListingWay, WayRaw>; reconcile: ReconcileRaw }

/** Ways to list sockets: `netlink` is what the daemon does, `text` what it falls back to. */
export const LISTING_WAYS = ['netlink', 'text'] as const
export type ListingWay = (typeof LISTING_WAYS)[number]

/** Measurements of one way, one element per round. */
export interface WayRaw {
  /** CPU time of the whole process for one list, user and system, ms. */
  cpuMs: number[]
  /** The longest time that the event loop's thread had the core in one turn, ms. */
  longestTurnMs: number[]
  /** Number of established sockets in the list. */
  established: number[]
}

/** Measurements of working a list of all sockets into the flow table, in the engine's thread. */
export interface ReconcileRaw {
  cpuMs: number[]
  longestSliceMs: number[]
  slices: number
}

export const SOCKETS = 20_000
