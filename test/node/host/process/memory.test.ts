import { setImmediate } from 'node:timers/promises'
import { expect, it } from 'vitest'
import { releaseMemory } from '../../../../node/host/linux/resources.ts'
import { GROWTH_BYTES_MIN, MemoryRelease, SKIPPED_MAX } from '../../../../node/host/process/memory.ts'

it('releasing memory collects garbage without allocation pressure', async () => {
  const garbage = new WeakRef({})
  // A new weak reference keeps its target until the current task ends.
  await setImmediate()
  await releaseMemory()
  expect(garbage.deref()).toBeUndefined()
})

it.each([
  { name: 'after startup, but not for slight growth', sizes: [20, 20.2, 20.4], due: [0] },
  { name: 'while the daemon grows', sizes: [20, 21, 22, 22], due: [0, 1, 2] },
  { name: 'when slow growth adds up', sizes: [20, 20.5, 21, 21.5], due: [0, 2] },
  { name: 'after growth from a size below the last peak', sizes: [30, 20, 21], due: [0, 2] },
  { name: 'rarely without growth', sizes: Array<number>(SKIPPED_MAX + 3).fill(20), due: [0, SKIPPED_MAX + 1] },
])('memory is released $name', ({ sizes, due }) => {
  expect(run(sizes, () => true).collected).toEqual(due)
})

it('a busy node only trims its heap, and collects garbage when it comes to rest', () => {
  expect(run([20, 22, 24, 26], (minute) => minute === 3)).toEqual({ trimmed: [1, 2, 3], collected: [3] })
})

/** @param sizes the resident size in each minute, in units of `GROWTH_BYTES_MIN` */
function run(sizes: number[], isAtRest: (minute: number) => boolean) {
  const minutes = { trimmed: [] as number[], collected: [] as number[] }
  let minute = 0
  const release = new MemoryRelease({
    residentBytes: () => sizes[minute]! * GROWTH_BYTES_MIN,
    trimHeap: () => void minutes.trimmed.push(minute),
    releaseMemory: async () => void minutes.collected.push(minute),
  })
  for (; minute < sizes.length; minute++) {
    release.check()
    for (let second = 0; second < 60; second++) release.tick(isAtRest(minute))
  }
  return minutes
}
