import { mkdtempDisposableSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { costOf } from './outcome.ts'
import { runInWorkers } from './worker-pool.ts'

/** Answers with the number of jobs that it has received. */
const WORKER = `let count = 0
process.on('message', (job) => {
  while (job === 'loop');
  if (job === 'exit') process.exit(3)
  process.send(++count)
})`

async function resultsOf(jobs: string[], bails = false): Promise<unknown[]> {
  using directory = mkdtempDisposableSync(join(tmpdir(), 'dpr-pool-'))
  const workerPath = join(directory.path, 'worker.cjs')
  writeFileSync(workerPath, WORKER)
  const results: unknown[] = []
  await runInWorkers(jobs, {
    workerPath,
    workers: 1,
    limitMsOf: (job) => (job === 'loop' ? 10 : 600_000),
    onResult(_, result) {
      results.push(result instanceof Error ? result.message : result)
      return !(bails && result instanceof Error)
    },
  })
  return results
}

it('a worker stays warm, and is replaced after a job that loops or ends it', async () => {
  expect(await resultsOf(['run', 'run', 'loop', 'run', 'exit', 'run'])).toEqual([
    1,
    2,
    'the run has not ended after 0 s',
    1,
    'the run has ended its process with 3',
    1,
  ])
})

it('no job starts after the caller has had enough', async () => {
  expect(await resultsOf(['exit', 'run'], true)).toHaveLength(1)
})

it('a disruption lasts from the preceding change until the last failed or delayed connection ends', () => {
  const changes = [10_000, 20_000].map((atMs) => ({ atMs, active: [] }))
  const attempts = [
    { startedMs: 10_500, endedMs: 14_000, backend: undefined },
    { startedMs: 14_000, endedMs: 15_020, backend: 'h2' },
    { startedMs: 19_000, endedMs: 19_020, backend: 'h2' },
    { startedMs: 21_000, endedMs: 21_010, backend: undefined },
  ].map((one) => ({ ...one, service: 'web', target: '10.1.0.101', isServable: true }))
  expect(costOf(attempts, { changes })).toEqual({ failedConnects: 2, disruptionMs: 5_020 })
})
