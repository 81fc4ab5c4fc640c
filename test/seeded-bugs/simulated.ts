/** Measures the simulator's judge: each bug's scenario must pass without the bug, and violate an invariant with it. */
import { spawnSync } from 'node:child_process'
import { mkdtempDisposableSync, readFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Outcome } from '../world/outcome.ts'
import type { SeededBug } from './bugs.ts'

const SIMULATE = join(import.meta.dirname, '..', 'world', 'simulate-main.ts')
const HOOK = join(import.meta.dirname, 'seed-hook-main.ts')

function outcomesOf(scenarios: readonly string[], bug?: SeededBug): Map<string, Outcome> {
  using directory = mkdtempDisposableSync(join(tmpdir(), 'dpr-seeded-'))
  const out = join(directory.path, 'runs.jsonl')
  const filters = scenarios.map((name) => `^${RegExp.escape(name)}$`)
  const args = [SIMULATE, '--scenarios', '--single-faults', '--out', out, ...filters]
  spawnSync(process.execPath, [...(bug ? ['--import', HOOK] : []), ...args], {
    env: { ...process.env, SEEDED_BUG: bug?.name },
    stdio: ['ignore', 'ignore', 'inherit'],
  })
  const lines = readFileSync(out, 'utf8').trim().split('\n')
  return new Map(lines.map((line) => JSON.parse(line) as Outcome & { name: string }).map((one) => [one.name, one]))
}

/** Prints a line for each bug. An exception in a run is not a catch. @returns the number of caught bugs */
export function simulateBugs(bugs: readonly SeededBug[]): number {
  const unchanged = outcomesOf(bugs.map(({ scenario }) => scenario!))
  return bugs.filter((bug) => {
    const scenario = bug.scenario!
    if (unchanged.get(scenario)!.verdict === 'failed') {
      console.log(`UNKNOWN ${bug.name}: ${scenario} fails without the bug`)
      return false
    }
    const { violations } = outcomesOf([scenario], bug).get(scenario)!
    const found = violations.find(({ cause }) => cause === undefined)
    console.log(found ? `caught  ${bug.name}: ${scenario}: ${found.invariant}` : `MISSED  ${bug.name}: ${bug.harm}`)
    return found !== undefined
  }).length
}
