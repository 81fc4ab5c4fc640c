/** The daemon's process on Linux. */
import { isatty } from 'node:tty'
import { refuseOldPrograms } from '../../../datapath/host/old-release.ts'
import { createCommands } from '../../../system/linux/command.ts'
import { checkHost } from '../../../system/linux/preflight.ts'
import { systemctl } from '../../../system/linux/systemd-scope.ts'
import { errorLines, exitCodeOf } from '../../base/errors.ts'
import { createLogger } from '../../base/log.ts'
import { flushStandardStreams } from '../../base/standard-streams.ts'
import { escapeInvisible } from '../../base/text.ts'
import type { HostProcess } from '../process.ts'
import { acquireSingleInstance } from '../process/single-instance.ts'
import { supervisorOf } from '../process/supervisor.ts'

const STANDARD_DESCRIPTORS = [0, 1, 2] as const
/** systemd is busiest during a shutdown. Two timeouts must leave most of the daemon's 30 s for cleanup. */
const SYSTEMCTL_TIMEOUT_MS = 5_000

export function linuxProcess(): HostProcess {
  return {
    pid: process.pid,
    env: process.env,
    supervisor: supervisorOf(process.env),
    createLogger,
    preflight: () => checkHost(createCommands()).then(refuseOldPrograms),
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
  if (isHung) {
    flushStandardStreams()
    process.kill(process.pid, 'SIGKILL')
  }
  process.exit(exitCodeOf(error))
}

/**
 * Whether systemd is shutting down the host, in which case no later daemon can resume connections. False if systemd
 * does not respond, because a wrong true would reset connections that can survive.
 */
export async function isHostShuttingDown(ask = askSystemd): Promise<boolean> {
  if ((await ask('is-system-running')).trim() === 'stopping') return true
  // Also look for a pending shutdown job, because systemd reports `starting` until the boot has finished, even during a
  // shutdown.
  return (await ask('list-jobs', '--no-legend', 'shutdown.target')).includes(' start ')
}

async function askSystemd(...args: string[]): Promise<string> {
  // Ignore the exit status: `is-system-running` fails in every state except `running`.
  const end = await systemctl(args, SYSTEMCTL_TIMEOUT_MS).catch(() => undefined)
  return end?.stdout ?? ''
}
