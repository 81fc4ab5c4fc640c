/**
 * Shared code for benchmarks that print tables: options, interleaved runs, and rows. A row holds either a result and
 * its target, or the reasons why the result was rejected.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import Table from 'cli-table3'
import type { Section } from './report.ts'
import { judge, median, pairedRatios, summarize, type Summary, type Target } from './statistics.ts'
import type { DatapathName } from '../spec.ts'

/** Options that say how much is measured, and on what. Each bench takes what it needs. */
export interface TableOptions {
  /** The engine that is measured. */
  readonly datapath: DatapathName
  /** Whether `own` sends what hosts pass on through WireGuard. */
  readonly encryption: 'none' | 'all'
  /** Name of the labs that are built, one after the other. */
  readonly lab: string
  /** Number of runs of each kind. */
  readonly pairs: number
  /** Number of faults of each kind in `detect`. */
  readonly rounds: number
  /** Length of each measured run. */
  readonly seconds: number
  /** Time for which `calm` and `heap` watch, and the virtual minutes of the longest run of `simulation`. */
  readonly minutes: number
  /** Number of simulations of each kind. */
  readonly seeds: number
  /** Size of the largest cluster that is simulated. */
  readonly members: number
  /** Folder for the pictures of `simulation`. */
  readonly plots: string | undefined
}

export interface RunContext {
  readonly options: TableOptions
  /** Signal that Ctrl-C, SIGTERM and SIGHUP abort. */
  readonly signal: AbortSignal
  /** Hears of progress, a line at a time; it is not part of the result. */
  readonly say: (line: string) => void
}

/** Waits for some time; rejects as soon as the run is told to end. */
export async function pauseRun(context: RunContext, ms: number): Promise<void> {
  await sleep(ms, undefined, { signal: context.signal })
}

type Ways = Readonly<Record<string, () => Promise<unknown>>>
type Latest<W extends Ways> = { [Name in keyof W]: Awaited<ReturnType<W[Name]>> }
type Runs<W extends Ways> = { [Name in keyof W]: Awaited<ReturnType<W[Name]>>[] }

/**
 * Runs of several kinds, side by side in time: one of each in a round, and every other round backwards, so that none profits
 * from its place.
 * @param each hears what a round has brought
 */
export async function interleave<W extends Ways>(
  rounds: number,
  ways: W,
  each: (round: number, latest: Latest<W>) => void = () => undefined,
): Promise<Runs<W>> {
  const names = Object.keys(ways)
  const runs = new Map(names.map((name) => [name, [] as unknown[]]))
  for (let round = 1; round <= rounds; round++) {
    for (const name of round % 2 === 1 ? names : names.toReversed()) runs.get(name)!.push(await ways[name]!())
    each(round, Object.fromEntries([...runs].map(([name, all]) => [name, all.at(-1)])) as Latest<W>)
  }
  return Object.fromEntries(runs) as Runs<W>
}

/** A line of a table. What could not be verified has reasons instead of figures. */
export type Row = { name: string; cells: readonly string[] } | { name: string; refused: readonly string[] }

export interface ResultTable {
  title: string
  /** Sentence or two that say how it was measured. */
  how: string
  /** Column heads after the first, which is the row's name. */
  columns: readonly string[]
  rows: Row[]
  /** Remarks that a reader must know before he believes a figure. */
  remarks: string[]
}

/** Result of a bench: tables to print, and everything it measured. */
export interface BenchResult {
  sections: ResultTable[]
  raw: unknown
}

export const RATIO_COLUMNS = ['target', 'median', '95 % interval', 'verdict', 'each pair', 'DPR', 'reference'] as const

/** The cells under RATIO_COLUMNS. */
export function ratioCells(
  ratios: readonly number[],
  target: Target | undefined,
  ours: string,
  reference: string,
): string[] {
  const summary = summarize(ratios)
  return [...summaryCells(summary, target, ratio), ratios.map(ratio).join(' '), ours, reference]
}

/** Row of ratios, our runs ÷ those of the reference, pair by pair; refused if one of them was no measurement. */
export function ratioRow<Run extends { problems: readonly string[] }>(
  name: string,
  target: Target | undefined,
  [ours, reference]: readonly [ours: readonly Run[], reference: readonly Run[]],
  of: (run: Run) => number,
  show: (value: number) => string,
): Row {
  const problems = [...new Set([...ours, ...reference].flatMap((run) => run.problems))]
  if (problems.length > 0) return { name, refused: problems }
  const [a, b] = [ours.map(of), reference.map(of)]
  return { name, cells: ratioCells(pairedRatios(a, b), target, show(median(a)), show(median(b))) }
}

/** Cells for target, median, interval and verdict. */
export function summaryCells(summary: Summary, target: Target | undefined, show: (value: number) => string): string[] {
  const { interval } = summary
  return [
    target === undefined ? '–' : 'atLeast' in target ? `≥ ${show(target.atLeast)}` : `≤ ${show(target.atMost)}`,
    show(summary.median),
    interval === undefined ? 'n too small' : `${show(interval.low)} to ${show(interval.high)}`,
    target === undefined ? '–' : judge(target, summary),
  ]
}

function ratio(value: number): string {
  return value.toFixed(3)
}

/** Whole number, in groups of three digits. */
export function count(value: number): string {
  return Math.round(value).toLocaleString('en-US')
}

export function percent(share: number): string {
  return `${(share * 100).toFixed(share < 0.1 ? 1 : 0)} %`
}

export function refusals(tables: readonly ResultTable[]): number {
  return tables.flatMap(({ rows }) => rows).filter((row) => 'refused' in row).length
}

function cellsOf(row: Row, columns: readonly string[]): string[] {
  return [row.name, ...('cells' in row ? row.cells : columns.map(() => 'no result'))]
}

function reasonsOf(rows: readonly Row[]): string[] {
  return rows.flatMap((row) => ('refused' in row ? [`no result for ${row.name}: ${row.refused.join('; ')}`] : []))
}

/** Table as text for a terminal. */
export function renderTable({ title, how, columns, rows, remarks }: ResultTable): string {
  const table = new Table({ head: ['', ...columns], style: { head: [], border: [] } })
  for (const row of rows) table.push(cellsOf(row, columns))
  const reasons = reasonsOf(rows).map((reason) => `  ${reason}`)
  const notes = remarks.map((remark) => `  note: ${remark}`)
  return [`\n${title}`, how, table.toString(), ...reasons, ...notes].join('\n')
}

/** Table as a section of a report's pages. */
export function sectionOf({ title, how, columns, rows, remarks }: ResultTable): Section {
  return {
    title,
    text: [how, ...reasonsOf(rows), ...remarks],
    table: { columns: ['', ...columns], rows: rows.map((row) => cellsOf(row, columns)) },
  }
}
