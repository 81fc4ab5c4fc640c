/**
 * Records the CPU time of a test file: its own process and all exited child processes, including lab daemons. On a
 * CPU-bound machine, CPU time determines the duration of the suite, whereas a test's waiting time does not.
 * `test/run.ts` sets the output path and lists the results.
 */
import { appendFileSync, existsSync, readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { afterAll, expect } from 'vitest'
import { processRef } from '../../lab/processes.ts'

/** Length of a clock tick in /proc, whatever the kernel's own are (USER_HZ). */
const TICK_MS = 10
/** Number of waits for children at most: a figure that is too small does no harm, and a file that never ends would. */
const TURNS_MAX = 100
const TURN_MS = 10

/**
 * Processor time from fields 14 to 17 of /proc/PID/stat (proc(5)): user and system time, of the process and of the children it
 * has waited for.
 */
function processorMs(): number {
  const stat = readFileSync('/proc/self/stat', 'latin1')
  const fromThird = stat.slice(stat.lastIndexOf(')') + 2).split(' ')
  return fromThird.slice(11, 15).reduce((sum, ticks) => sum + Number(ticks) * TICK_MS, 0)
}

/** Whether a child has ended that Node has not waited for yet: a child's time counts only after that. */
function isAnyLeft(): boolean {
  const list = `/proc/self/task/${process.pid}/children`
  // Some kernels are built without this list.
  const children = existsSync(list) ? (readFileSync(list, 'latin1').match(/\d+/gu) ?? []) : []
  return children.some((pid) => processRef(Number(pid)) === undefined)
}

const file = process.env['PROCESSOR_TIMES']
if (file !== undefined) {
  // Hooks run in reverse order, so this one comes last: by then the file has taken its labs down.
  afterAll(async () => {
    for (let turn = 0; turn < TURNS_MAX && isAnyLeft(); turn++) await sleep(TURN_MS)
    appendFileSync(file, `${JSON.stringify({ name: expect.getState().testPath, ms: processorMs() })}\n`)
  })
}
