/**
 * `checks-main.ts KERNEL LIST`: runs a list of checks for a kernel, logs progress to the console, and writes one JSON line per
 * check.
 */
import { inspect } from 'node:util'
import { checksOn, Machine, type CheckList, type Kernel } from './checks.ts'
import type { Finding } from '../machine.ts'

const machine = new Machine()
for (const { name, run } of checksOn(process.argv[2] as Kernel, process.argv[3] as CheckList)) {
  console.error(`── ${name}`)
  const start = performance.now()
  let failure: string | null = null
  try {
    await run(machine)
  } catch (error) {
    failure = inspect(error, { depth: 6 })
  }
  const log = machine.news()
  const finding: Finding = { name, failure, log: failure === null ? '' : log, ms: performance.now() - start }
  process.stdout.write(`${JSON.stringify(finding)}\n`)
}
process.exit()
