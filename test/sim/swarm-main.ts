/**
 * Runs part of the swarm test in a separate process: COUNT random fault sequences, starting at SEED.
 *
 *     node test/sim/swarm-main.ts SEED COUNT
 *
 * Prints one line of JSON, a `SwarmReport`.
 */
import { shortest, violationOf } from './swarm-run.ts'
import { scheduleOf, told } from './swarm-schedule.ts'

export interface SwarmReport {
  histories: number
  steps: number
  /** Histories in which something did not hold; the shortest part of each that still fails is told. */
  failures: { seed: number; what: string; told: string }[]
}

/** Number of failures after which there is enough to look at: finding the shortest history takes a while. */
const FAILURES_MAX = 3

const [seed, count] = process.argv.slice(2).map(Number) as [number, number]
const report: SwarmReport = { histories: 0, steps: 0, failures: [] }
for (let at = seed; at < seed + count && report.failures.length < FAILURES_MAX; at++) {
  const schedule = scheduleOf(at)
  const violation = await violationOf(schedule)
  report.histories++
  report.steps += schedule.steps.length
  if (violation !== undefined) {
    report.failures.push({ seed: at, what: violation.what, told: told(await shortest(schedule)) })
  }
}
console.log(JSON.stringify(report))
