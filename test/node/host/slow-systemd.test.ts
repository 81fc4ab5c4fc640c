/** Requests to a slow systemd, with scripts in place of its programs. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setImmediate } from 'node:timers/promises'
import { afterEach, expect, it, vi } from 'vitest'
import { wouldStartDocker } from '../../../node/host/containers/socket.ts'
import { isHostShuttingDown } from '../../../node/host/linux/process.ts'
import { startInScope } from '../../../system/linux/systemd-scope.ts'
import { scratchDirectory } from '../../scratch.ts'

afterEach(() => {
  vi.useRealTimers()
  vi.unstubAllEnvs()
})

/** Makes the script the only program in PATH. @returns its directory */
function install(program: string, script: string): string {
  const directory = scratchDirectory('systemd')
  writeFileSync(join(directory, program), `#!/bin/sh\n${script}\n`, { mode: 0o755 })
  vi.stubEnv('PATH', directory)
  return directory
}

/** Calls `request` with a program that responds after `delayMs` of virtual time. */
async function delayed(program: string, output: string, delayMs: number, request: (path: string) => Promise<boolean>) {
  const directory = install(program, `until [ -e "$PATH/due" ]; do /bin/sleep 0.02; done; echo ${output}`)
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] })
  const result = request(directory)
  while (vi.getTimerCount() === 0) await setImmediate()
  vi.advanceTimersByTime(delayMs)
  writeFileSync(join(directory, 'due'), '')
  return result
}

it.each([
  [10_000, true],
  [20_000, false],
])('if systemd-run takes %i ms, the program starts in a scope: %s', async (delayMs, isInScope) => {
  vi.stubEnv('NOTIFY_SOCKET', '/nonexistent')
  expect(await delayed('systemd-run', '', delayMs, (path) => startInScope('test', ['true'], path))).toBe(isInScope)
})

it.each([
  [4_000, true],
  [10_000, false],
])('if systemctl takes %i ms, a shutdown is detected: %s', async (delayMs, isDetected) => {
  expect(await delayed('systemctl', 'stopping', delayMs, () => isHostShuttingDown())).toBe(isDetected)
})

it('does not mistake a timeout for a running dockerd', async () => {
  install('systemctl', 'exec /bin/sleep 600')
  await expect(wouldStartDocker('/run/docker.sock', () => true)).rejects.toThrow('systemctl does not respond')
})

it('allows a connection to Docker if systemctl is missing', async () => {
  vi.stubEnv('PATH', scratchDirectory('systemd'))
  expect(await wouldStartDocker('/run/docker.sock', () => true)).toBe(false)
})
