import { existsSync, mkdirSync, readdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { Writable } from 'node:stream'
import { expect, it } from 'vitest'
import type { Report } from '../../../lab/bench/report.ts'
import { type BenchContext, type BenchRun, runBench } from '../../../lab/bench/run-bench.ts'
import { REPORT } from './reports.ts'
import { temporaryDirectory } from '../../temporary.ts'

const root = temporaryDirectory('bench')

const runInto = (out: string, more: Partial<BenchRun> = {}): BenchRun => ({
  bench: 'balance',
  command: 'dpr bench balance',
  options: {},
  seed: 3,
  quick: true,
  out: join(root, out),
  lab: 'none',
  needsRoot: false,
  signal: new AbortController().signal,
  stderr: new Writable({ write: (_chunk, _encoding, done) => done() }),
  ...more,
})

it('passes the context to the benchmark and writes the returned report', async () => {
  let given: BenchContext | undefined
  const { summary, warnings } = await runBench(runInto('deep/below'), (context) => {
    given = context
    return Promise.resolve(REPORT)
  })
  expect(given).toMatchObject({ seed: 3, quick: true, lab: 'none' })
  expect(summary).toEqual(REPORT.summary)
  expect(warnings.join()).toContain('quick run')
  expect(readdirSync(join(root, 'deep/below'))).toContain('report.html')
})

it('replaces an earlier report only if it is from the same benchmark', { tags: 'long' }, async () => {
  const measure = (): Promise<Report> => Promise.resolve(REPORT)
  await runBench(runInto('twice'), measure)
  await runBench(runInto('twice'), measure)
  await expect(runBench(runInto('twice', { bench: 'peers' }), measure)).rejects.toMatchObject({ code: 'E_FILE_EXISTS' })
})

it.each([
  {
    name: 'somebody’s files',
    code: 'E_FILE_EXISTS',
    make: (path: string) => mkdirSync(join(path, 'photos'), { recursive: true }),
  },
  { name: 'a file', code: 'E_FILE_UNWRITABLE', make: (path: string) => writeFileSync(path, '') },
])('rejects $name before measuring', async ({ name, code, make }) => {
  make(join(root, name))
  let measured = false
  const run = runBench(runInto(name), () => {
    measured = true
    return Promise.resolve(REPORT)
  })
  await expect(run).rejects.toMatchObject({ code })
  expect(measured).toBe(false)
})

it('rejects a directory that cannot be created, for example under /proc', async () => {
  const run = runBench({ ...runInto(''), out: '/proc/report' }, () => Promise.resolve(REPORT))
  await expect(run).rejects.toMatchObject({ code: 'E_FILE_UNWRITABLE' })
})

it('leaves no output after an aborted run, however the benchmark handles the abort', async () => {
  const end = new AbortController()
  const run = runBench(runInto('ended', { signal: end.signal }), () => {
    end.abort()
    return Promise.resolve(REPORT)
  })
  await expect(run).rejects.toThrow()
  expect(existsSync(join(root, 'ended'))).toBe(false)
})
