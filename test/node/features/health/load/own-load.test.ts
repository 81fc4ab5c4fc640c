/** The reported load and the local limit for valid and invalid readings, in virtual time. */
import { describe, expect, it } from 'vitest'
import type { Config } from '../../../../../node/base/config/keys.ts'
import type { LoadReading } from '../../../../../node/host/checks/load-sources.ts'
import { Warnings } from '../../../../../node/base/warnings.ts'
import { KEEP_MS, LoadGauge, LoadWatch, OwnLoad } from '../../../../../node/features/health/load/own-load.ts'

function load(changes: Partial<Config['load']>): Config['load'] {
  return { source: 'flows', intervalMs: 500, ...changes }
}

describe('a load source', () => {
  /** A source whose readings a test decides, and when they come. */
  function scripted(source: Config['load']['source'] = 'cpu') {
    const asked: ((reading: LoadReading | undefined) => void)[] = []
    const reader = () => () => new Promise<LoadReading | undefined>((resolve) => asked.push(resolve))
    const config = { load: load({ source, fullAt: 1, fullAtFlows: 100 }) }
    return { asked, config, source: new OwnLoad({ config, nowMs: 0, reader }) }
  }
  const target = () => ({ load: 0.5, flows: 40 })

  it('is read once per interval, but not while a read is outstanding', async () => {
    const { asked, source } = scripted()
    for (let nowMs = 0; nowMs < 5_000; nowMs += 100) source.tick(nowMs)
    expect(asked).toHaveLength(1)
    asked[0]!({ value: 0.25 })
    await Promise.resolve().then(() => undefined)
    source.tick(5_000)
    expect(asked).toHaveLength(2)
    expect(source.report(50, 100)).toMatchObject({ load: 0.25, source: 'cpu' })
  })

  it('adjusts the limit once per new sample, starting from the flow-based limit, but not during the fallback', async () => {
    const { asked, source } = scripted()
    expect(source.limit(40, 0, target)).toBeUndefined()
    source.tick(0)
    asked[0]!({ value: 1 })
    await Promise.resolve().then(() => undefined)
    expect(source.limit(40, 100, target)).toBe(40)
    source.tick(500)
    asked[1]!({ value: 1 })
    await Promise.resolve().then(() => undefined)
    const lower = source.limit(40, 500, target)!
    expect(lower).toBeLessThan(40)
    expect(lower).toBeGreaterThanOrEqual(30)
    expect(source.limit(40, 600, target)).toBe(lower)
    expect(source.limit(40, 5_501, target)).toBeUndefined()
    expect(source.report(50, 5_501)).toEqual({ load: 0.5, source: 'flows', ageMs: 0 })
  })

  it('can be replaced during a read', async () => {
    const { asked, source, config } = scripted()
    source.tick(0)
    source.update({ load: { ...config.load, fullAt: 2 } }, 100)
    asked[0]!({ value: 1 })
    await Promise.resolve().then(() => undefined)
    expect(source.report(50, 100).source).toBe('flows')
    source.tick(100)
    expect(asked).toHaveLength(2)
    source.update({ load: { ...config.load, fullAt: 2 } }, 200)
    source.tick(1_000)
    expect(asked, 'the same configuration changes nothing').toHaveLength(2)
  })
})

describe('a gauge', () => {
  const FLOWS = 0.125
  const absurd = [NaN, Infinity, -Infinity, -1, 1e9]

  it('smooths with a time constant of 2 s and reports the age of its value', () => {
    const gauge = new LoadGauge('cpu', 2, 0)
    gauge.record({ value: 1 }, 0)
    expect(gauge.report(FLOWS, 100)).toEqual({ load: 0.5, source: 'cpu', ageMs: 100 })
    gauge.record({ value: 2 }, 2_000)
    expect(gauge.report(FLOWS, 2_000).load).toBeCloseTo(0.5 + 0.5 * (1 - Math.exp(-1)), 12)
  })

  it.each(absurd)(
    'keeps its last value for 5 s while it reads %s, then falls back to the flow count with a warning',
    (value) => {
      const gauge = new LoadGauge('http', 1, 0)
      gauge.record({ value: 0.5 }, 1_000)
      for (let nowMs = 1_500; nowMs <= 1_000 + KEEP_MS; nowMs += 500) {
        gauge.record({ value }, nowMs)
        expect(gauge.report(FLOWS, nowMs)).toEqual({ load: 0.5, source: 'http', ageMs: nowMs - 1_000 })
        expect(gauge.warning(nowMs)).toBeUndefined()
      }
      expect(gauge.report(FLOWS, 6_001)).toEqual({ load: FLOWS, source: 'flows', ageMs: 0 })
      expect(gauge.warning(6_001)).toContain('falling back to the flow count')
      gauge.record({ value: 0.25 }, 7_000)
      expect(gauge.report(FLOWS, 7_000)).toEqual({ load: 0.25, source: 'http', ageMs: 0 })
      expect(gauge.warning(7_000)).toBeUndefined()
      expect(gauge.count).toBe(2)
    },
  )

  it('uses the flow count until the first value arrives, and warns after 5 s', () => {
    const gauge = new LoadGauge('file', 1, 0)
    gauge.record({ problem: 'ENOENT' }, 100)
    expect(gauge.report(FLOWS, 100)).toEqual({ load: FLOWS, source: 'flows', ageMs: 0 })
    expect(gauge.warning(5_000)).toBeUndefined()
    expect(gauge.warning(5_001)).toBe('load source file: ENOENT; falling back to the flow count')
  })

  it('reports a missing update if there is no other error', () => {
    const gauge = new LoadGauge('file', 1, 0)
    gauge.record({ value: 1 }, 0)
    expect(gauge.warning(5_001)).toContain('no new value')
  })
})

it.each([
  ['a host that cannot measure requests gets one event', 'no eBPF', {}, undefined, []],
  ['with admission control, it also gets a warning', 'no eBPF', { refuseAboveMs: 900 }, undefined, ['no eBPF']],
  ['so does a source that has failed', undefined, {}, 'ENOENT', ['ENOENT']],
])('%s', (_title, fallback, keys, failure, texts) => {
  const warnings = new Warnings()
  const events: object[] = []
  const note = (event: object) => void events.push(event)
  const watch = new LoadWatch(warnings, { note, record: note })
  for (let second = 0; second < 3; second++) watch.check(fallback, load(keys), failure)
  expect(warnings.texts).toEqual(texts.map((text) => expect.stringContaining(text)))
  expect(events).toEqual([{ type: 'load-source', why: expect.stringContaining(fallback ?? failure) }])
  watch.check(undefined, load(keys), undefined)
  expect([warnings.texts, events.length]).toEqual([[], 2])
})
