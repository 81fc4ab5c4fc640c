import { expect, it } from 'vitest'
import { History } from '../../lab/invariants/history.ts'
import { violationsOf } from '../../lab/invariants/invariants.ts'

const READING_MS = 20_500

it.each([
  ['is wrong if the failures return without a new fault', { served: [19, 20, 21], faultMs: 40_000 }, 1],
  ['is wrong if the failures continue through a new fault', { served: [], faultMs: 18_500 }, 1],
  ['is wrong if a new fault interrupts an attempt before any has succeeded', { served: [], faultMs: 21_005 }, 1],
  ['is right if the next fault interrupts an attempt', { served: [19, 20, 21], faultMs: 22_005 }, 0],
  ['is right if the next fault begins just after it', { served: [19, 20, 21], faultMs: 21_500 }, 0],
  ['is right if the next fault has begun, but has caused no failure yet', { served: [19, 20, 21], faultMs: 18_500 }, 0],
])('a green status after an outage %s', (_, { served, faultMs }: { served: number[]; faultMs: number }, count) => {
  const history = new History(() => faultMs)
  history.begin('fault')
  for (let second = 0; second < 30; second++) {
    const [startedMs, backend] = [second * 1_000, served.includes(second) ? 'h1' : undefined]
    history.attempts.push({
      service: 'db',
      target: '10.8.0.1',
      startedMs,
      endedMs: startedMs + 10,
      backend,
      isServable: false,
    })
  }
  history.statuses.push({ atMs: READING_MS, green: ['h1'] })
  expect(violationsOf(history).filter(({ invariant }) => invariant === 'the status shows failures')).toHaveLength(count)
})
