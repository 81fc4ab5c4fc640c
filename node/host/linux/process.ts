/** The daemon's process on Linux. */
import { execFile } from 'node:child_process'
import { isatty } from 'node:tty'
import { promisify } from 'node:util'
import { createCommands } from '../../../system/linux/command.ts'
import { checkHost } from '../../../system/linux/preflight.ts'
import { errorLines, exitCodeOf } from '../../base/errors.ts'
import { createLogger } from '../../base/log.ts'
import { escapeInvisible } from '../../base/text.ts'
import type { HostProcess } from '../process.ts'
import { acquireSingleInstance } from '../process/single-instance.ts'
import { supervisorOf } from '../process/supervisor.ts'

const STANDARD_DESCRIPTORS = [0, 1, 2] as const
/** Timeout for `systemctl`. */
const MANAGER_MS = 1_000

export function linuxProcess(): HostProcess {
  return {
    pid: process.pid,
    env: process.env,
    supervisor: supervisorOf(process.env),
    createLogger,
    preflight: () => checkHost(createCommands()),
    lock: acquireSingleInstance,
    onSignal: (signal, listener) => void process.on(signal, listener),
    onUncaught: (listener) => void process.on('uncaughtException', listener),
    isAtTerminal: () => STANDARD_DESCRIPTORS.some((descriptor) => isatty(descriptor)),
    isHostShuttingDown,
    die,
  }
}

function die(error: unknown, isHung: boolean): never {
  for (const line of errorLines(error)) console.error(escapeInvisible(line))
  // If the datapath hangs, use SIGKILL. `process.exit` waits for the packet thread, so the process would never exit
  // and the guard process would never remove the steering filters.
  if (isHung) process.kill(process.pid, 'SIGKILL')
  process.exit(exitCodeOf(error))
}

/** Whether systemd is shutting down the host, in which case no later daemon can resume connections. */
export async function isHostShuttingDown(ask = systemctl): Promise<boolean> {
  if ((await ask('is-system-running')).trim() === 'stopping') return true
  // Also look for a pending shutdown job, because systemd reports `starting` until the boot has finished, even during a
  // shutdown.
  return (await ask('list-jobs', '--no-legend', 'shutdown.target')).includes(' start ')
}

async function systemctl(...args: string[]): Promise<string> {
  // Ignore the exit status: `is-system-running` fails in every state except `running`.
  const asked = promisify(execFile)('systemctl', args, { timeout: MANAGER_MS })
  const { stdout } = await asked.catch((error: unknown) => error as { stdout?: string })
  return stdout ?? ''
}
