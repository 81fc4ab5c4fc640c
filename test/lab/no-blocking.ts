/** Fails a test file if one of its daemons has blocked its main thread after the start (blocking-preload.ts). */
import { chmodSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, beforeAll, expect } from 'vitest'

const report = join(tmpdir(), `dpr-blocking-${crypto.randomUUID()}`)
process.env['DPR_LAB_PRELOAD'] = `${new URL('./blocking-preload.ts', import.meta.url).href}?report=${report}`

beforeAll(() => {
  writeFileSync(report, '', { flag: 'wx' })
  // Some daemons run as another user.
  chmodSync(report, 0o622)
})

afterAll(() => {
  const calls = readFileSync(report, 'utf8')
  rmSync(report)
  expect(calls, 'calls that have blocked the main thread of a daemon').toBe('')
})
