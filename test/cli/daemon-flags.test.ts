import { cpSync, mkdirSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { expect, test } from 'vitest'
import { scratchDirectory } from '../scratch.ts'
import { runScript } from './run-dpr.ts'

/** Keeps many new objects alive, for which V8 would enlarge the young generation. */
const PROGRAM = `
globalThis.kept = Array.from({ length: 200_000 }, (_, i) => ({ i }))
const [fs, v8] = ['fs', 'v8'].map((name) => process.getBuiltinModule(name))
const names = fs.readdirSync('/proc/self/task').map((id) => fs.readFileSync('/proc/self/task/' + id + '/comm', 'utf8'))
const young = v8.getHeapSpaceStatistics().find((space) => space.space_name === 'new_space')
console.log(JSON.stringify([names.filter((name) => name.includes('V8Worker')).length, young.space_size / 2 ** 20]))`

test('the daemon runs with one V8 background thread and a small young generation', { tags: 'long' }, async () => {
  const root = scratchDirectory('flags')
  cpSync(join(import.meta.dirname, '../../cli/dpr'), join(root, 'cli/dpr'))
  mkdirSync(join(root, 'dist/cli'), { recursive: true })
  writeFileSync(join(root, 'dist/cli/main.js'), PROGRAM)
  const { stdout, stderr } = await runScript(`PATH='${dirname(process.execPath)}':$PATH '${root}/cli/dpr' node start`)
  expect(stderr).toEqual([])
  const [threads, youngMib] = JSON.parse(stdout) as number[]
  expect(threads).toBe(1)
  expect(youngMib).toBeLessThanOrEqual(2)
})
