/**
 * Starts a self-daemonizing program in its own systemd scope. systemd kills every process in a service's cgroup when the
 * service restarts, so a program that must outlive the daemon needs another cgroup.
 */
import { existsSync, statSync } from 'node:fs'
import { runProgram } from './program-run.ts'

const LIMITS = { timeoutMs: 5_000, outputBytesMax: 65_536 }
/** With the default dependencies, a system shutdown would stop the scope while the node still drains. */
const PROPERTIES = ['DefaultDependencies=no', 'KillSignal=SIGKILL', 'CollectMode=inactive-or-failed']

/**
 * First kills what an earlier call with this name has left in this network namespace, because it may hang.
 * @param path search path in PATH format
 * @returns false if this process is no systemd service, or if systemd or the program has failed
 */
export async function startInScope(name: string, command: readonly string[], path: string): Promise<boolean> {
  if (!process.env['NOTIFY_SOCKET']) return false
  await stopScope(name, path)
  const properties = PROPERTIES.flatMap((one) => ['-p', one])
  return succeeds(['systemd-run', '--scope', '--unit', unitOf(name), ...properties, ...command], path)
}

/** Kills the processes of the scope, if it exists. */
export async function stopScope(name: string, path: string): Promise<void> {
  const unit = unitOf(name)
  if (existsSync(`/run/systemd/transient/${unit}`)) await succeeds(['systemctl', 'stop', unit], path)
}

function unitOf(name: string): string {
  return `dpr-${name}-${statSync('/proc/self/ns/net').ino}.scope`
}

function succeeds(command: readonly string[], path: string): Promise<boolean> {
  return runProgram('/usr/bin/env', command, { env: { PATH: path }, ...LIMITS }).then(
    ({ code }) => code === 0,
    () => false,
  )
}
