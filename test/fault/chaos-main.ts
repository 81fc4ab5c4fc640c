/**
 * Runs a chaos test: `npm run chaos -- [--seed N] [--minutes M] [--repeat STEP] [--out FILE]`. The same seed produces
 * the same faults, and `--repeat` runs one step repeatedly. Prints the seed, each step with its result, and finally the
 * daemons' memory use. The lab is always removed on exit.
 *
 * Exit code: 0 on success, 1 if an invariant was violated, 2 for invalid arguments, 128 + the signal number if
 * interrupted.
 */
import { describeError } from '../../lab/errors.ts'
import { writeFileSync } from 'node:fs'
import { constants } from 'node:os'
import { parseArgs } from 'node:util'
import { machineFacts } from '../../lab/bench/machine.ts'
import { labDown } from '../../lab/up.ts'
import { chaos, type ChaosReport } from './chaos.ts'
import { FaultCluster } from './cluster.ts'

const LAB_NAME = 'chaos'
/** Fewest minutes after which memory is judged: a verdict needs a line, not a few points. */
const MEMORY_MINUTES_MIN = 20
const MB_PER_HOUR_MAX = 1

function whole(option: string, text: string): number {
  const value = Number(text)
  if (/^\d{1,9}(?:\.\d+)?$/.test(text) && value > 0) return value
  throw new Error(`--${option} is ${text}; use a number greater than 0`)
}

function options() {
  const { values } = parseArgs({
    options: {
      seed: { type: 'string' },
      minutes: { type: 'string', default: '5' },
      repeat: { type: 'string' },
      out: { type: 'string' },
    },
  })
  const seed = values.seed ?? String(1 + Math.floor(Math.random() * 1e9))
  const repeat = values.repeat === undefined ? undefined : Math.trunc(whole('repeat', values.repeat))
  return { seed: whole('seed', seed), minutes: whole('minutes', values.minutes), repeat, out: values.out }
}

function memoryVerdicts({ memory }: ChaosReport): string[] {
  return memory.flatMap(({ host, mbPerHour, overMinutes }) =>
    overMinutes >= MEMORY_MINUTES_MIN && mbPerHour > MB_PER_HOUR_MAX
      ? [`memory use on ${host} grows by ${mbPerHour} MB per hour`]
      : [],
  )
}

async function main(): Promise<number> {
  const { seed, minutes, repeat, out } = options()
  console.log(`seed ${seed}, ${minutes} minutes`)
  const stop = new AbortController()
  let endedBy: 'SIGINT' | 'SIGTERM' | undefined
  for (const name of ['SIGINT', 'SIGTERM'] as const) {
    process.on(name, () => {
      endedBy ??= name
      console.log(`${name}: removing the lab`)
      stop.abort()
      // Nobody waits for daemons and clients: they heard the same Ctrl-C, or stand still.
      void removed().finally(() => process.exit(128 + constants.signals[name]))
    })
  }
  const cluster = await FaultCluster.up(LAB_NAME, { signal: stop.signal })
  let report: ChaosReport
  try {
    report = await chaos(cluster, { seed, minutes, repeat }, (line) => console.log(line), stop.signal)
  } finally {
    if (endedBy === undefined) await cluster.down().catch(removed)
  }
  const violations = [...report.violations, ...memoryVerdicts(report)]
  console.log(
    `${report.steps} steps; ${report.connections} connections, ${report.lost} lost, ${report.lostWithHost} lost with their ` +
      `host, ${report.unopened} never opened; ${(report.verifiedBytes / 1e6).toFixed(0)} MB verified; duplicate VIP owners for ` +
      `at most ${report.overlapAfterHealMs} ms after a partition healed`,
  )
  for (const { host, mbPerHour, heapMbPerHour, overMinutes, nowMb } of report.memory) {
    const growth = `${mbPerHour} MB/h, its heap by ${heapMbPerHour} MB/h`
    console.log(`memory use on ${host} after GC: ${nowMb} MB, grows by ${growth} over ${overMinutes} minutes`)
  }
  for (const text of violations) console.log(`VIOLATED: ${text}`)
  console.log(`seed ${seed}: ${violations.length} violations`)
  if (out !== undefined) {
    writeFileSync(out, `${JSON.stringify({ machine: machineFacts(), minutes, ...report, violations }, null, 2)}\n`)
  }
  return violations.length === 0 ? 0 : 1
}

/** Removes the lab. One attempt may leave something, because its own commands were interrupted too; the next one removes that. */
async function removed(): Promise<void> {
  for (let i = 0; i < 3; i++) {
    try {
      return await labDown(LAB_NAME)
    } catch (error) {
      console.error(describeError(error))
    }
  }
}

try {
  process.exitCode = await main()
} catch (error) {
  console.error(describeError(error))
  process.exitCode = 2
}
