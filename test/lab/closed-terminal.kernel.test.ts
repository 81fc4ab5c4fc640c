/** Closes the terminal while the demo creates its lab. The demo must clean up and report the same as after Ctrl-C. */
import { spawn } from 'node:child_process'
import { existsSync, mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { leftovers } from '../../lab/teardown.ts'
import { labDown } from '../../lab/up.ts'
import { untilPasses } from '../patience.ts'
import { uniqueName } from './labs.ts'

const dpr = join(import.meta.dirname, '..', '..', 'cli', 'dpr')

test('closing the terminal during the demo removes the lab without errors', async () => {
  const name = uniqueName()
  const directory = mkdtempSync(join(tmpdir(), 'dpr-terminal-'))
  onTestFinished(async () => {
    await labDown(name)
    rmSync(directory, { recursive: true })
  })
  const [errors, code] = [join(directory, 'errors'), join(directory, 'code')]
  // The shell outlives the hang-up, to tell the exit code.
  const line = `trap : HUP; '${dpr}' lab demo --name ${name} 2>'${errors}'; echo $? >'${code}'`
  const terminal = spawn('script', ['-qc', line, '/dev/null'], { stdio: ['pipe', 'pipe', 'inherit'] })
  let shown = ''
  terminal.stdout.on('data', (chunk: Buffer) => (shown += chunk.toString()))
  await untilPasses(() => expect(shown).toContain('namespaces and links'))
  terminal.kill('SIGKILL')
  await untilPasses(() => expect(existsSync(code) && readFileSync(code, 'utf8')).toBeTruthy())
  expect(readFileSync(code, 'utf8')).toBe('68\n')
  expect(readFileSync(errors, 'utf8')).toMatch(/^dpr: E_LAB_INTERRUPTED: [^\n]+\n$/)
  expect(leftovers(name, [])).toEqual([])
})
