import { describe, expect, it } from 'vitest'
import { COUNTER, DROP, sharedCounters, sharedCountersBuffer } from '../../../datapath/counters.ts'
import { Shedding } from '../../../datapath/rules/shedding.ts'
import { DeviceQueue, LATE_MS } from '../../../datapath/tun/device-queue.ts'
import { BATCH_FRAMES } from '../../../datapath/tun/packet-loop.ts'

/** Two workers of one device; the test says how much the device loses. */
class Workers {
  readonly shared = [0, 1].map(() => sharedCounters(sharedCountersBuffer()))
  readonly sheddings = [new Shedding(), new Shedding()]
  readonly queues: DeviceQueue[]
  lost = 0
  asked = 0
  nowMs = 1_000

  constructor() {
    this.queues = this.sheddings.map(
      (shedding, index) =>
        new DeviceQueue({
          device: 'd',
          shedding,
          shared: this.shared,
          index,
          dropped: () => (this.asked++, this.lost),
        }),
    )
  }

  /** Lets a worker read a batch that is full, or nearly empty, all of it strangers'. */
  round(worker: number, frames: number): void {
    this.shared[worker]!.values[COUNTER.batches]!++
    for (let i = 0; i < frames; i++) this.sheddings[worker]!.admits(i, i)
    this.queues[worker]!.read(frames)
  }

  tick(ms: number): void {
    this.nowMs += ms
    for (const queue of this.queues) queue.tick(this.nowMs)
  }

  get counted(): number[] {
    return this.shared.map(({ values }) => values[DROP['device-queue-full']]!)
  }
}

describe('queue overflow drops', () => {
  it('are counted once, by the first worker, for all queues', () => {
    const w = new Workers()
    w.lost = 7
    w.round(1, 3)
    w.tick(1_000)
    expect(w.counted).toEqual([7, 0])
  })

  it('make only the overloaded worker shed load, within one window', () => {
    const w = new Workers()
    for (const worker of [0, 1]) w.round(worker, 1)
    w.tick(1_000)
    w.round(0, 2)
    w.round(1, BATCH_FRAMES)
    w.lost = 500
    w.tick(100)
    expect(w.sheddings.map(({ isActive }) => isActive)).toEqual([false, true])
  })

  it('are not polled while no frames are read', () => {
    const w = new Workers()
    w.tick(10_000)
    w.tick(10_000)
    expect(w.asked).toBe(0)
  })

  it('are not polled for a few frames in a single queue, but after a full batch', () => {
    const shared = sharedCounters(sharedCountersBuffer())
    const queue = new DeviceQueue({
      device: 'd',
      shedding: new Shedding(),
      shared: [shared],
      index: 0,
      dropped: () => 7,
    })
    const counted = [2, 2, BATCH_FRAMES].map((frames, second) => {
      shared.values[COUNTER.batches]!++
      queue.read(frames)
      queue.tick(1_000 * (second + 1))
      return shared.values[DROP['device-queue-full']]
    })
    expect(counted).toEqual([0, 0, 7])
  })

  it('from before an overload do not count for any window', () => {
    const w = new Workers()
    w.lost = 500
    w.round(0, 1)
    w.tick(1_000)
    w.round(0, BATCH_FRAMES)
    w.tick(1_000)
    expect(w.sheddings[0]!.isActive).toBe(false)
  })

  it('are not attributed to a worker that was not overloaded at the time', () => {
    const w = new Workers()
    w.round(0, BATCH_FRAMES)
    w.lost = 100_000
    w.tick(1_000)
    expect(w.sheddings.map(({ isActive }) => isActive)).toEqual([true, false])
    for (let second = 0; second < 20; second++) {
      w.round(0, 1)
      w.round(1, 1)
      w.tick(1_000)
    }
    w.round(1, BATCH_FRAMES)
    w.tick(100)
    expect(w.sheddings[1]!.isActive).toBe(false)
  })

  it('stop causing shedding once traffic stops', () => {
    const w = new Workers()
    for (const worker of [0, 1]) w.round(worker, BATCH_FRAMES)
    w.lost = 100_000
    w.tick(1_000)
    expect(w.sheddings.map(({ isActive }) => isActive)).toEqual([true, true])
    for (let window = 0; window < 150; window++) w.tick(100)
    expect(w.sheddings.map(({ share }) => share)).toEqual([1, 1])
  })
})

describe('a stalled worker', () => {
  const admits = (workers: Workers) => workers.sheddings[0]!.admits(7, 7)
  it('drops only the new flows that were queued during the stall', () => {
    const workers = new Workers()
    const queue = workers.queues[0]!
    queue.notePoll(true, 0)
    queue.notePoll(true, LATE_MS)
    expect(admits(workers)).toBe(true)
    queue.notePoll(true, 2 * LATE_MS + 1)
    expect(admits(workers)).toBe(false)
    queue.read(BATCH_FRAMES)
    queue.notePoll(true, 2 * LATE_MS + 2)
    expect(admits(workers)).toBe(false)
    queue.read(BATCH_FRAMES - 1)
    expect(admits(workers)).toBe(true)
  })

  it('drops nothing if the queue was empty', () => {
    const workers = new Workers()
    workers.queues[0]!.notePoll(false, 0)
    workers.queues[0]!.notePoll(false, 60_000)
    expect(admits(workers)).toBe(true)
  })
})
