import { setImmediate } from 'node:timers/promises'
import { expect, it } from 'vitest'
import { releaseMemory } from '../../../node/daemon/memory.ts'

it('releasing memory collects garbage without allocation pressure', async () => {
  const garbage = new WeakRef({})
  // A new weak reference keeps its target until the current task ends.
  await setImmediate()
  await releaseMemory()
  expect(garbage.deref()).toBeUndefined()
})
