/**
 * Starts a self-daemonizing program in its own systemd scope. systemd kills every process in a service's cgroup when the
 * service restarts, so a program that must outlive the daemon needs another cgroup.
 */
import { existsSync, statSync } from 'node:fs'
import { runProgram } from './program-run.ts'

/** systemd can be slow on a busy host. Two timeouts must leave most of the 90 s that it allows for a service's start. */
const START_TIMEOUT_MS = 15_000
const STOP_TIMEOUT_MS = 5_000
const OUTPUT_BYTES_MAX = 65_536
/** With the default dependencies, a system shutdown would stop the scope while the node still drains. */
const PROPERTIES = ['DefaultDependencies=no', 'KillSignal=SIGKILL', 'CollectMode=inactive-or-failed']

/**
 * First kills what an earlier call with this name has left in this network namespace, because it may hang.
 * @param path search path in PATH format
 * @returns false if this process is no systemd service, or if systemd or the program has failed
 */
export async function startInScope(name: string, command: readonly string[], path: string): Promise<boolean> {
  if (!process.env['NOTIFY_SOCKET']) return false
  await stopScope(name, path, START_TIMEOUT_MS)
  const properties = PROPERTIES.flatMap((one) => ['-p', one])
  return succeeds(['systemd-run', '--scope', '--unit', unitOf(name), ...properties, ...command], path, START_TIMEOUT_MS)
}

/** Kills the processes of the scope, if it exists. */
export async function stopScope(name: string, path: string, timeoutMs = STOP_TIMEOUT_MS): Promise<void> {
  const unit = unitOf(name)
  if (existsSync(`/run/systemd/transient/${unit}`)) await succeeds(['systemctl', 'stop', unit], path, timeoutMs)
}

function unitOf(name: string): string {
  return `dpr-${name}-${statSync('/proc/self/ns/net').ino}.scope`
}

function succeeds(command: readonly string[], path: string, timeoutMs: number): Promise<boolean> {
  return runProgram('/usr/bin/env', command, { env: { PATH: path }, timeoutMs, outputBytesMax: OUTPUT_BYTES_MAX }).then(
    ({ code }) => code === 0,
    () => false,
  )
}
