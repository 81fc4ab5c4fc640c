/**
 * Interrupts a benchmark while its labs are running. The labs must be removed, and the exit code must identify the
 * signal.
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readdirSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { leftovers } from '../../../lab/teardown.ts'
import { labDown } from '../../../lab/up.ts'
import { untilPasses } from '../../patience.ts'
import { uniqueName } from '../labs.ts'

const dpr = join(import.meta.dirname, '../../../cli/dpr')

test.each([
  { signal: 'SIGINT', to: 'the process group, like Ctrl-C', exitCode: 130 },
  { signal: 'SIGTERM', to: 'the main process only', exitCode: 143 },
] as const)('$signal to $to', async ({ signal, exitCode }) => {
  const name = uniqueName()
  const directory = mkdtempSync(join(tmpdir(), 'dpr-ended-'))
  onTestFinished(async () => {
    await labDown(name)
    rmSync(directory, { recursive: true })
  })
  const args = ['bench', 'paper', '--quick', '--datapath', 'tun', '--lab', name, '--out', join(directory, 'report')]
  const bench = spawn(dpr, args, { stdio: ['ignore', 'pipe', 'pipe'], detached: true })
  const ended = once(bench, 'exit')
  let said = ''
  bench.stderr.on('data', (chunk: Buffer) => (said += chunk.toString()))
  await untilPasses(() => expect(said).toContain('GET/s'))
  process.kill(signal === 'SIGINT' ? -bench.pid! : bench.pid!, signal)
  expect(await ended).toEqual([exitCode, null])
  expect(said).toMatch(new RegExp(`\ncleaning up\ninterrupted by ${signal}; no report was written\n$`, 'u'))
  expect(leftovers(name, [])).toEqual([])
  expect(readdirSync(directory)).toEqual([])
})
