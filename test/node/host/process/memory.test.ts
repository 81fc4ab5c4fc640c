import { setImmediate } from 'node:timers/promises'
import { expect, it } from 'vitest'
import { releaseMemory } from '../../../../node/host/linux/resources.ts'
import { GROWTH_BYTES_MIN, ReleaseSchedule, SKIPPED_MAX } from '../../../../node/host/process/memory.ts'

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
  const schedule = new ReleaseSchedule()
  expect(sizes.flatMap((size, minute) => (schedule.isDue(size * GROWTH_BYTES_MIN) ? minute : []))).toEqual(due)
})
