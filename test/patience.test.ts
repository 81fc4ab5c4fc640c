/** Tests which time counts toward a test's timeout. */
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { eventually, FailedConnection, Patience, untilPasses } from './patience.ts'

describe('a one-second timeout', () => {
  const rows: { name: string; turnsAtMs: number[]; isOver: boolean }[] = [
    { name: 'no event loop turn', turnsAtMs: [], isOver: false },
    {
      name: 'an event loop turn every 50 ms, for less than the timeout',
      turnsAtMs: Array.from({ length: 19 }, (_, i) => 50 * (i + 1)),
      isOver: false,
    },
    {
      name: 'an event loop turn every 50 ms, for the whole timeout',
      turnsAtMs: Array.from({ length: 20 }, (_, i) => 50 * (i + 1)),
      isOver: true,
    },
    { name: 'an hour without an event loop turn', turnsAtMs: [50, 3_600_000], isOver: false },
    {
      name: 'a stall before each event loop turn',
      turnsAtMs: Array.from({ length: 9 }, (_, i) => 5_000 * (i + 1)),
      isOver: false,
    },
    { name: 'one stall too many', turnsAtMs: Array.from({ length: 10 }, (_, i) => 5_000 * (i + 1)), isOver: true },
  ]
  it.each(rows)('$name: expired is $isOver', ({ turnsAtMs, isOver }) => {
    const patience = new Patience(1_000, 0)
    for (const atMs of turnsAtMs) patience.turn(atMs)
    expect(patience.isOver).toBe(isOver)
  })
})

describe('waiting', () => {
  it('returns the value when the condition holds, and throws after the timeout otherwise', async () => {
    let looks = 0
    const fifth = await eventually(
      'the fifth look',
      () => ++looks,
      (value) => value === 5,
      { withinMs: 60_000, everyMs: 1 },
    )
    expect([fifth, looks]).toEqual([5, 5])
    const wrong = eventually(
      'a wonder',
      () => 'none',
      () => false,
      { withinMs: 50, everyMs: 1 },
    )
    await expect(wrong).rejects.toThrow("a wonder: still 'none'")
    expect(await untilPasses(async () => 'value')).toBe('value')
    const never = (): never => expect.fail('not yet')
    await expect(untilPasses(never, { withinMs: 50, everyMs: 1 })).rejects.toThrow('not yet')
  })

  it('tolerates a process stall longer than the timeout', async () => {
    const startMs = performance.now()
    const isSo = (): boolean => performance.now() - startMs > 1_550
    setTimeout(() => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1_500), 1)
    expect(await eventually('it is so', isSo, Boolean, { withinMs: 600, everyMs: 5 })).toBe(true)
  })

  it('does not retry a failed connection', async () => {
    let looks = 0
    const failsOnce = (): boolean => {
      if (looks++ === 0) throw new FailedConnection('reset')
      return true
    }
    await expect(eventually('it is served', failsOnce, Boolean)).rejects.toThrow('reset')
  })

  it('counts the time that each poll takes', async () => {
    vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval', 'performance'] })
    onTestFinished(() => void vi.useRealTimers())
    let looks = 0
    const slow = (): boolean => {
      looks++
      vi.advanceTimersByTime(600)
      return false
    }
    await expect(eventually('it is so', slow, Boolean, { withinMs: 600, everyMs: 1 })).rejects.toThrow('still false')
    expect(looks).toBe(2)
  })
})
