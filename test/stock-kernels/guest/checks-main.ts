/**
 * `checks-main.ts KERNEL LIST`: runs a list of checks for a kernel, logs progress to the console, and writes one JSON line per
 * check.
 */
import { inspect } from 'node:util'
import { Machine, type Kernel } from './checks.ts'
import { checksOn, LISTS, type CheckList } from './lists.ts'
import type { Finding } from '../machine.ts'

const list = process.argv[3] as CheckList
const machine = new Machine(LISTS[list].wiring)
for (const { name, run } of checksOn(process.argv[2] as Kernel, list)) {
  console.error(`── ${Math.round(performance.now() / 1_000)} s: ${name}`)
  const start = performance.now()
  let failure: string | null = null
  try {
    await run(machine)
  } catch (error) {
    failure = inspect(error, { depth: 6 })
    console.error(failure)
  }
  const log = machine.newLogs()
  const finding: Finding = { name, failure, log: failure === null ? '' : log, ms: performance.now() - start }
  process.stdout.write(`${JSON.stringify(finding)}\n`)
}
process.exit()
