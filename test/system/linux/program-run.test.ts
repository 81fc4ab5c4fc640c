/** Child processes started with posix_spawn. */
import { readdirSync } from 'node:fs'
import { expect, it } from 'vitest'
import { runProgram } from '../../../system/linux/program-run.ts'

const LIMITS = { env: { PATH: '/usr/bin:/bin', WORD: 'grün' }, timeoutMs: 300_000, outputBytesMax: 10_000_000 }

const sh = (script: string, more = {}) => runProgram('/bin/sh', ['-c', script], { ...LIMITS, ...more })

it.each([
  [
    'its output and exit code',
    'echo $WORD; echo no >&2; exit 3',
    { code: 3, signal: null, stdout: 'grün\n', stderr: 'no\n' },
  ],
  ['the signal that killed it', 'kill -TERM $$', { code: null, signal: 'SIGTERM' }],
  ['an exit long after its last output', 'exec >&- 2>&-; sleep 0.1; exit 4', { code: 4 }],
  ['default signal handling', 'grep -c "SigIgn:.0*$" /proc/self/status', { stdout: '1\n' }],
])('%s', async (_, script, expected) => {
  expect(await sh(script)).toMatchObject({ killed: false, ...expected })
})

it('reads more than a pipe holds', async () => {
  const { stdout } = await sh('cat', { input: 'ü'.repeat(1_000_000) })
  expect(stdout).toBe('ü'.repeat(1_000_000))
})

it.each([
  ['late', 'sleep 60 & sleep 60', { timeoutMs: 50 }],
  ['endless output', 'yes & yes', { outputBytesMax: 100_000 }],
])('is killed together with its children: %s', async (_, script, limits) => {
  expect(await sh(script, limits)).toMatchObject({ killed: true, code: null, signal: 'SIGKILL' })
})

it('a missing program is an error and leaks no descriptor', async () => {
  await sh('true')
  const before = readdirSync('/proc/self/fd').length
  await expect(runProgram('/nowhere', [], LIMITS)).rejects.toMatchObject({ code: 'ENOENT' })
  await Promise.all(Array.from({ length: 20 }, () => sh('cat', { input: 'x' })))
  expect(readdirSync('/proc/self/fd').length).toBe(before)
})
