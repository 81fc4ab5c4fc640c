/** Kernel clocks, read directly through libc. */
import { expect, it } from 'vitest'
import { threadCpuMs } from '../../../system/linux/libc.ts'

it('thread CPU time has a finer resolution than the scheduler tick', () => {
  const steps = Array.from({ length: 20 }, () => {
    const before = threadCpuMs()
    let now = before
    while (now === before) now = threadCpuMs()
    return now - before
  })
  expect(Math.min(...steps)).toBeLessThan(0.1)
})
