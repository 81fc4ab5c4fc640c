/**
 * Runs a command in an emulated VM with the kernel of a Debian release, and prints its output:
 *
 *     npm run on-debian -- bookworm dpr bench own --encryption all --pairs 6 --seconds 1
 *
 * Each instruction takes one nanosecond in the VM, so timings measure instruction counts and do not depend on the load
 * of this machine.
 */
import { join } from 'node:path'
import { KERNELS, type Kernel } from './guest/checks.ts'
import { packProject } from './initrd.ts'
import { runMachine, WORK } from './machine.ts'

/** Programs that benchmarks call. */
const PROGRAMS = ['curl', 'haproxy', 'nginx', 'wrk']
const TIMEOUT_MS = 4 * 3_600_000

const [release, ...command] = process.argv.slice(2)
if (release === undefined || !Object.hasOwn(KERNELS, release) || command.length === 0) {
  console.error(`usage: npm run on-debian -- ${Object.keys(KERNELS).join('|')} COMMAND…`)
  process.exit(2)
}
const directory = join(WORK, 'run')
await runMachine({
  release: release as Kernel,
  project: await packProject(directory, PROGRAMS),
  directory,
  command,
  timeoutMs: TIMEOUT_MS,
  onLine(line) {
    console.log(line)
    // A command that failed leaves a last line of init.sh with its exit code.
    const [, code] = /^exit code (\d+)$/u.exec(line) ?? []
    if (code !== undefined) process.exitCode = Number(code)
  },
})
