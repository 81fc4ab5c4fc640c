import { afterEach, beforeEach, expect, it, vi } from 'vitest'
import { QUIET_TICK_MS, Ticker } from '../../../node/daemon/ticker.ts'

beforeEach(() => void vi.useFakeTimers({ now: 0 }))
afterEach(() => void vi.useRealTimers())

it.each<[string, number, Partial<Record<'share' | 'wake' | 'stop', number[]>>, number[]]>([
  ['a busy daemon ignores other wake-ups', 100, { share: [170], wake: [230] }, [100, 200, 300, 400, 500, 600]],
  ['a quiet daemon ticks with gossip', QUIET_TICK_MS, { share: [180, 380, 390, 580] }, [100, 180, 380, 580]],
  ['and by itself without gossip', QUIET_TICK_MS, {}, [100, 320, 540]],
  ['events wait for 100 ms at most', QUIET_TICK_MS, { wake: [110, 150, 400] }, [100, 200, 401]],
  ['nothing runs after a stop', QUIET_TICK_MS, { stop: [150], share: [200], wake: [250] }, [100]],
])('%s', (_title, intervalMs, calls, expected) => {
  const ticks: number[] = []
  const ticker = new Ticker(Date.now, (lateMs) => {
    expect(lateMs).toBeLessThanOrEqual(0)
    ticks.push(Date.now())
    return intervalMs
  })
  for (const name of ['share', 'wake', 'stop'] as const)
    for (const atMs of calls[name] ?? []) setTimeout(() => ticker[name](), atMs)
  vi.advanceTimersByTime(600)
  expect(ticks).toEqual(expected)
})

it('tasks that are due together get separate turns if they are slow, and all run', () => {
  let spentMs = 0
  const ticker = new Ticker(
    () => Date.now() + spentMs,
    () => 100,
  )
  const ran: string[] = []
  for (const name of ['a', 'b', 'c'])
    ticker.every(100, () => {
      ran.push(name)
      spentMs += 30
      setImmediate(() => ran.push('other'))
    })
  vi.advanceTimersByTime(150)
  expect(ran).toEqual(['a', 'other', 'b', 'other', 'c', 'other'])
})
