/** The stall meter, and which failures a stall excuses. */
import { execFileSync } from 'node:child_process'
import { afterEach, expect, it, vi } from 'vitest'
import type { Lab } from '../lab/lab.ts'
import { repeatAfterStall, unlessStalled } from './integration/repeat-after-stall.ts'

afterEach(() => vi.unstubAllEnvs())

it('measures a pause of the whole process', () => {
  const script = `
    import { spawn } from 'node:child_process'
    import { StallMeter } from '${import.meta.resolve('./stall-meter.ts')}'
    const meter = new StallMeter([])
    spawn('sh', ['-c', 'kill -STOP $PPID; sleep 0.6; kill -CONT $PPID']).on('exit', () => console.log(meter.end()))`
  const output = execFileSync(process.execPath, ['--input-type=module', '-e', script], { encoding: 'utf8' })
  expect(Number(output)).toBeGreaterThan(200)
})

const wrongBackend = () => unlessStalled(() => expect('h1').toBe('h2'))
const lostConnection = () => expect('reset').toBe('open')

it.each([
  ['a wrong backend after a stall is repeated once', wrongBackend, 500, 2],
  ['a wrong backend without a stall is not repeated', wrongBackend, 60, 1],
  ['a lost connection is never repeated', lostConnection, 500, 1],
])('%s', async (_name, fail, stallMs, expected) => {
  vi.stubEnv('REPEATS', '/dev/null')
  let runs = 0
  const body = async () => {
    runs++
    fail()
  }
  const lab = { hosts: [], convergence: async () => ({ nodes: [], pending: [] }) } as unknown as Lab
  await expect(repeatAfterStall(lab, body, { end: () => stallMs })).rejects.toThrow('to be')
  expect(runs).toBe(expected)
})
