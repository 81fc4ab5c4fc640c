/** The example commands that `dpr` prints must work in the user's shell. */
import { spawnSync } from 'node:child_process'
import { mkdirSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { beforeAll, expect, test } from 'vitest'
import { calledAs } from '../../cli/called-as.ts'
import { renderLab } from '../../cli/commands/lab/render-lab.ts'
import { temporaryDirectory } from '../temporary.ts'

const ROOT = join(import.meta.dirname, '../..')
const directory = temporaryDirectory('called')

beforeAll(() => {
  for (const name of ['installed', 'another']) mkdirSync(join(directory, name))
  symlinkSync(join(ROOT, 'cli/dpr'), join(directory, 'installed/dpr'))
  symlinkSync('/bin/true', join(directory, 'another/dpr'))
})

test.each([
  ['a fresh clone', './cli/dpr', [], './cli/dpr'],
  ['a clone that is also on the PATH', './cli/dpr', ['installed'], 'dpr'],
  ['a clone, with a different dpr on the PATH', './cli/dpr', ['another'], './cli/dpr'],
  ['a directory with a space', 'my clone/cli/dpr', [], "'my clone/cli/dpr'"],
  ['started without the wrapper script', undefined, [], 'dpr'],
])('%s', (_, called, found, typed) => {
  const path = found.map((name) => join(directory, name)).join(':')
  expect(calledAs({ DPR_CALLED_AS: called, PATH: path })).toBe(typed)
})

test('the remedy of a lab error contains a working command', () => {
  const options = { cwd: ROOT, encoding: 'utf8' } as const
  const { stderr } = spawnSync('sh', ['-c', "./cli/dpr lab up --name 'NO NAME'"], options)
  expect(stderr).toContain('see `./cli/dpr lab up --help`')
})

test('suggested commands after dpr lab up', () => {
  const lines = renderLab(
    { name: 'lab', client: { namespace: 'dpr-lab-client' }, anycast: [], hosts: [] },
    './cli/dpr',
  ).split('\n')
  expect(lines.slice(-2)).toEqual(['./cli/dpr lab exec h1 -- dpr peers', './cli/dpr lab down'])
})
