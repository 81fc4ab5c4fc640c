/**
 * Types for scenarios and their results. A scenario has a name, a load and a short function that injects a fault and
 * waits for conditions. Measurements and invariants are the same for all scenarios (runner.ts).
 */
import type { SteadyLoad } from '../../lab/load/clients.ts'
import type { Losses, Stalls } from './accounts.ts'
import type { Stage } from './stage.ts'

export interface Scenario {
  /** Name in words with hyphens, which `--only` takes. */
  readonly name: string
  /** Title: what is broken, and what must come of it. */
  readonly title: string
  /** Whether the scenario also runs in CI. */
  readonly ci?: boolean
  /** Load in place of the usual connections. */
  readonly load?: SteadyLoad
  /** Host through whose VIPs none of the usual connections goes. */
  readonly avoids?: string
  /** Rows of the table that the scenario is measured for. */
  readonly rows?: readonly Row[]
  run(stage: Stage): Promise<void>
}

/** Rows of the table of results. */
export type Row =
  | 'rewriter-dies'
  | 'planned'
  | 'stall'
  | 'new-killed'
  | 'new-cut'
  | 'announcers'
  | 'announcers-healed'
  | 'reset'
  | 'bytes'

export interface ScenarioResult {
  name: string
  title: string
  rows: readonly Row[]
  /** Conditions that must hold and did not. */
  problems: string[]
  seconds: number
  losses: Losses
  /** Stalls of connections on hosts that were there all the time, from the first injection to the end. */
  stalls: Stalls
  /** Figures by name, one for each repetition. */
  measured: Record<string, number[]>
  /** Number of questions that two MACs answered, outside partitions and their healing. */
  overlaps: number
  /** Longest time after a healing for which two MACs answered, ms. */
  overlapAfterHealMs: number
  wrongResets: number
  /** Resident memory of all daemons, before and after, MB. */
  residentMb: { before: number; after: number }
  /** Longest delay of this process or the client itself, ms. */
  lagMsMax: number
}
