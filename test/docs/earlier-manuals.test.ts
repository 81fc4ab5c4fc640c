/** Commands from the manuals of earlier releases must keep working, because users' scripts use them. */
import { execFileSync } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'

const ROOT = join(import.meta.dirname, '../..')

test('datapath/kernel/compile.sh needs no compiler if the eBPF sources are unmodified', () => {
  const tools = mkdtempSync(join(tmpdir(), 'dpr-no-compiler-'))
  onTestFinished(() => rmSync(tools, { recursive: true, force: true }))
  writeFileSync(join(tools, 'clang'), '#!/bin/sh\nexit 9\n', { mode: 0o755 })
  const env = { PATH: `${tools}:/usr/bin:/bin` }
  expect(execFileSync('/bin/sh', ['datapath/kernel/compile.sh'], { cwd: ROOT, env, encoding: 'utf8' })).toBe('')
})

test('npm scripts from earlier manuals still exist', () => {
  const { scripts } = JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8')) as { scripts: object }
  const named = 'setup demo test bench bench:bpf faults chaos build types lint format unused unit kernel'.split(' ')
  expect(named.filter((name) => !(name in scripts))).toEqual([])
})
