import { expect, it } from 'vitest'
import { parseCpuTime, stealShare } from '../../../lab/bench/machine.ts'

it('computes the CPU steal share', () => {
  const from = parseCpuTime('cpu  10 0 10 70 0 0 0 10 5 5\ncpu0 1 1 1 1 1 1 1 1 1 1\n')
  const to = parseCpuTime('cpu  20 0 20 140 0 0 0 20 9 9\n')
  expect([from.total, from.busy, stealShare(from, to), stealShare(to, to)]).toEqual([100, 20, 0.1, 0])
})
