/**
 * Starts a self-daemonizing program in its own systemd scope. systemd kills every process in a service's cgroup when the
 * service restarts, so a program that must outlive the daemon needs another cgroup.
 */
import { statSync } from 'node:fs'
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
  const unit = `${name}-${statSync('/proc/self/ns/net').ino}.scope`
  const succeeds = (...args: string[]): Promise<boolean> =>
    runProgram('/usr/bin/env', args, { env: { PATH: path }, ...LIMITS }).then(
      ({ code }) => code === 0,
      () => false,
    )
  await succeeds('systemctl', 'stop', unit)
  return succeeds('systemd-run', '--scope', '--unit', unit, ...PROPERTIES.flatMap((one) => ['-p', one]), ...command)
}
