/** Retries of state file writes. Data that is saved once must reach the disk, even if the disk was temporarily full. */
import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest'
import { Saver } from '../../../../node/host/files/saver.ts'
import { Warnings } from '../../../../node/base/warnings.ts'

beforeEach(() => void vi.useFakeTimers())
afterEach(() => void vi.useRealTimers())

function disk() {
  const state = { now: 0, has: -1, isFull: false, writes: 0 }
  const warnings = new Warnings()
  const said: string[] = []
  const write = async (): Promise<void> => {
    state.writes++
    const taken = state.now
    await Promise.resolve()
    if (state.isFull) throw new Error('no space left')
    state.has = taken
  }
  const log = { warn: (_fields: object, message: string) => void said.push(message) }
  const saver = new Saver({ write, about: 'file', harm: 'it is not kept', log, warnings, retryMs: 1_000 })
  return { state, warnings, said, saver }
}

describe('a full disk', () => {
  test('is retried until the write succeeds, with a warning in the meantime', async () => {
    const { state, warnings, said, saver } = disk()
    state.isFull = true
    await expect(saver.save()).rejects.toThrow('no space left')
    await vi.advanceTimersByTimeAsync(3_500)
    expect([state.writes, warnings.texts.length, said]).toEqual([
      4,
      1,
      ['it is not kept; retrying until the write succeeds'],
    ])
    state.isFull = false
    state.now = 7
    await vi.advanceTimersByTimeAsync(1_000)
    expect([state.has, warnings.texts]).toEqual([7, []])
    await vi.advanceTimersByTimeAsync(60_000)
    expect(state.writes).toBe(5)
  })

  test('is retried once more at shutdown, but only if a write is pending', async () => {
    const { state, saver } = disk()
    await saver.save()
    await saver.stop({ once: true })
    expect(state.writes).toBe(1)
    state.isFull = true
    await saver.save().catch(() => undefined)
    state.isFull = false
    state.now = 3
    await saver.stop({ once: true })
    expect(state.has).toBe(3)
    state.isFull = true
    await saver.save().catch(() => undefined)
    await saver.stop({ once: false })
    await vi.advanceTimersByTimeAsync(60_000)
    expect(state.writes).toBe(4)
  })
})

test('a thousand consecutive changes cause only a few writes, and the last change is saved', async () => {
  const { state, saver } = disk()
  const saved = Array.from({ length: 1_000 }, (_, index) => {
    state.now = index
    return saver.save()
  })
  await Promise.all(saved)
  expect([state.has, state.writes]).toEqual([999, 2])
})
