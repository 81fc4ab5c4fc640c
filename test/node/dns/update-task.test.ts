/** The timing of DNS updates, in virtual time. */
import { describe, expect, it } from 'vitest'
import { RunningTask, type NameRound } from '../../../node/dns/update-task.ts'

/** A task for a name server that takes no time; looked at every 100 ms. */
function taskOf(
  answer: (addresses: readonly string[]) => NameRound | Error = () => ({ changes: [], againMs: 60_000 }),
) {
  let nowMs = 0
  const told: { atMs: number; list: string }[] = []
  const said: string[] = []
  const task = new RunningTask({
    task: 'zone',
    now: () => nowMs,
    async publish(addresses) {
      told.push({ atMs: nowMs, list: addresses.join() })
      const result = answer(addresses)
      if (result instanceof Error) throw result
      return result
    },
    succeeded: (_told, wasFailing) => void (wasFailing && said.push('works again')),
    failed: (error, isFirst) => void (isFirst && said.push(String(error))),
  })
  const pass = async (ms: number, addresses: readonly string[], isOurs = true): Promise<void> => {
    for (const endMs = nowMs + ms; nowMs < endMs; nowMs += 100) {
      task.tick(addresses, isOurs)
      // Work that was begun ends before the next look.
      for (let turn = 0; turn < 5; turn++) await Promise.resolve()
    }
  }
  return { task, told, said, pass }
}

const DOWN = new Error('down')

describe('a DNS update task', () => {
  it('runs when the address list changes, and periodically without a change', async () => {
    const { told, pass } = taskOf()
    await pass(1_000, ['a', 'b'])
    await pass(1_000, ['a'])
    expect(told).toEqual([
      { atMs: 0, list: 'a,b' },
      { atMs: 1_000, list: 'a' },
    ])
    await pass(120_000, ['a'])
    expect(told.map(({ atMs }) => atMs).slice(2)).toEqual([61_000, 121_000])
  })

  it('does not run while a peer is the updater, and restarts afterwards', async () => {
    const { told, pass } = taskOf()
    await pass(1_000, ['a'])
    await pass(100_000, ['b'], false)
    expect(told).toHaveLength(1)
    await pass(1_000, ['a'])
    expect(told.at(-1)).toEqual({ atMs: 101_000, list: 'a' })
  })

  it('is retried with exponential back-off, reports the failure once, and yields to a peer', async () => {
    let isDown = true
    const { task, told, said, pass } = taskOf(() => (isDown ? DOWN : { changes: [], againMs: 60_000 }))
    await pass(1_000, ['a'])
    expect(task.state.works).toBe(true)
    await pass(3_000_000, ['a'])
    const pauses = told.slice(1).map(({ atMs }, i) => atMs - told[i]!.atMs)
    expect(pauses.slice(0, 8)).toEqual([1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 60_000, 60_000])
    expect(task.state.works).toBe(false)
    expect(said).toEqual(['Error: down'])
    isDown = false
    await pass(60_000, ['a'])
    expect(said).toEqual(['Error: down', 'works again'])
    expect(task.state.works).toBe(true)
  })

  it('is retried promptly after a failure if the address list changes', async () => {
    const { told, pass } = taskOf(() => DOWN)
    await pass(100_000, ['a'])
    const before = told.length
    await pass(1_000, ['b'])
    expect(told.slice(before)).toEqual([{ atMs: 100_000, list: 'b' }])
  })

  it('is retried rarely while a peer is the updater, and immediately when this node is elected again', async () => {
    const { told, pass } = taskOf(() => DOWN)
    await pass(10_000, ['a'])
    const before = told.length
    await pass(700_000, ['a'], false)
    expect(told.length - before).toBeLessThanOrEqual(4)
    await pass(100, ['a'])
    expect(told.at(-1)).toEqual({ atMs: 710_000, list: 'a' })
  })

  it('runs one attempt at a time, and then publishes the latest list', async () => {
    const lists: string[] = []
    let end: (told: NameRound) => void = () => undefined
    const task = new RunningTask({
      task: 'zone',
      now: () => 0,
      publish: (addresses) => {
        lists.push(addresses.join())
        return new Promise((resolve) => (end = resolve))
      },
      succeeded: () => undefined,
      failed: () => undefined,
    })
    task.tick(['a'], true)
    task.tick(['b'], true)
    task.tick(['c'], true)
    expect(lists).toEqual(['a'])
    end({ changes: [], againMs: Infinity })
    for (let turn = 0; turn < 5; turn++) await Promise.resolve()
    task.tick(['c'], true)
    expect(lists).toEqual(['a', 'c'])
  })
})
