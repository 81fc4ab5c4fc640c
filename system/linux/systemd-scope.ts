/**
 * Starts a self-daemonizing program in its own systemd scope. systemd kills every process in a service's cgroup when the
 * service restarts, so a program that must outlive the daemon needs another cgroup.
 */
import { stat } from 'node:fs/promises'
import { runFromPath, type ProgramEnd } from './program-run.ts'

/** systemd can be slow on a busy host. Two timeouts must leave most of the 90 s that it allows for a service's start. */
const START_TIMEOUT_MS = 15_000
const STOP_TIMEOUT_MS = 5_000
const OUTPUT_BYTES_MAX = 65_536
/** With the default dependencies, a system shutdown would stop the scope while the node still drains. */
const PROPERTIES = ['DefaultDependencies=no', 'KillSignal=SIGKILL', 'CollectMode=inactive-or-failed']
/** The cgroup settings of dpr.service. The program inherits the OOM score and the nice value. */
const PROTECTION = ['MemorySwapMax=0', 'CPUWeight=1000']

/**
 * First kills what an earlier call with this name has left in this network namespace, because it may hang.
 * @param path search path in PATH format
 * @returns false if this process is no systemd service, or if systemd or the program has failed
 */
export async function startInScope(name: string, command: readonly string[], path: string): Promise<boolean> {
  if (!process.env['NOTIFY_SOCKET']) return false
  await stopScope(name, path, START_TIMEOUT_MS)
  const properties = [...PROPERTIES, ...PROTECTION].flatMap((one) => ['-p', one])
  const unit = await unitOf(name)
  return succeeds(['systemd-run', '--scope', '--unit', unit, ...properties, ...command], path, START_TIMEOUT_MS)
}

/** Kills the processes of the scope, if it exists. */
export async function stopScope(name: string, path: string, timeoutMs = STOP_TIMEOUT_MS): Promise<void> {
  const unit = await unitOf(name)
  if (await stat(`/run/systemd/transient/${unit}`).catch(() => false))
    await succeeds(['systemctl', 'stop', unit], path, timeoutMs)
}

/** Runs systemctl without NOTIFY_SOCKET, to which it would report its own exit status. */
export function systemctl(args: readonly string[], timeoutMs: number): Promise<ProgramEnd> {
  const env = { PATH: process.env['PATH'] }
  return runFromPath(['systemctl', ...args], { env, timeoutMs, outputBytesMax: OUTPUT_BYTES_MAX })
}

async function unitOf(name: string): Promise<string> {
  return `dpr-${name}-${(await stat('/proc/self/ns/net')).ino}.scope`
}

function succeeds(command: readonly string[], path: string, timeoutMs: number): Promise<boolean> {
  return runFromPath(command, { env: { PATH: path }, timeoutMs, outputBytesMax: OUTPUT_BYTES_MAX }).then(
    ({ code }) => code === 0,
    () => false,
  )
}
