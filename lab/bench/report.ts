/**
 * Data model of a benchmark report: text, tables and charts, plus run metadata (version, machine, duration and the
 * command to reproduce it). report-pages.ts renders both.
 */
import { cpuTime, warningsAfter, warningsBefore, machineFacts, type MachineFacts, stealShare } from './machine.ts'
import type { BarChart } from '../charts/bars.ts'
import type { Panel } from '../charts/draw.ts'
import { VERSION } from '../../node/base/version.ts'

export type Figure = {
  /** File name without the extension: `figure-2`. */
  readonly file: string
  /** One or two sentences on what the chart shows. */
  readonly caption: string
} & ({ readonly panels: readonly Panel[] } | { readonly bars: BarChart })

export interface BenchTable {
  readonly columns: readonly string[]
  /** Rows with a cell for each column. Cells that are figures are aligned as such. */
  readonly rows: readonly (readonly string[])[]
}

export interface Section {
  readonly title: string
  /** Paragraphs of plain text. */
  readonly text: readonly string[]
  readonly table?: BenchTable
  readonly figures?: readonly Figure[]
}

export interface Report {
  readonly title: string
  /** Findings, a sentence a line: also printed at the end of the run. */
  readonly summary: readonly string[]
  readonly sections: readonly Section[]
  /** Everything that was measured, as it goes into results.json. */
  readonly raw: unknown
  /** Versions of other programs that took part, by name: `{ haproxy: '2.6.12' }`. */
  readonly versions?: Readonly<Record<string, string>>
}

/** Run as it was asked for. */
export interface RunIntent {
  /** Name of the bench: `paper`. */
  readonly bench: string
  /** Command as it was typed: `dpr bench paper --quick`. */
  readonly command: string
  /** Options of the benchmark itself. */
  readonly options: Readonly<Record<string, unknown>>
  readonly seed: number
  readonly quick: boolean
}

export interface RunFacts extends RunIntent {
  readonly seconds: number
  readonly machine: MachineFacts
  /** Share of all CPU time during the run that the hypervisor took away. */
  readonly stealShare: number
}

/** Looks at the machine before the run. The function that it returns looks again, after the run. */
export function observeRun(run: RunIntent): () => RunFacts {
  const machine = machineFacts()
  const startMs = performance.now()
  const cpuBefore = cpuTime()
  return () => ({
    ...run,
    seconds: Math.round((performance.now() - startMs) / 1_000),
    machine,
    stealShare: stealShare(cpuBefore, cpuTime()),
  })
}

/** Reasons why the figures should not be published: a clause each. */
export function warningsOf({ machine, stealShare, quick }: RunFacts): string[] {
  return [
    ...warningsBefore(machine),
    ...warningsAfter(stealShare),
    ...(quick ? ['this was a quick run: it is a smoke test with too few samples for reliable results'] : []),
  ]
}

/** Versions of everything that took part, DPR's first. */
export function versionsOf(run: RunFacts, others: Readonly<Record<string, string>> = {}): Record<string, string> {
  const { commit, kernel, node } = run.machine
  const dpr = commit === null ? VERSION : `${VERSION.split('+', 1)[0]}, commit ${commit}`
  return { dpr, Linux: kernel, Node: node.replace(/^v/u, ''), ...others }
}
