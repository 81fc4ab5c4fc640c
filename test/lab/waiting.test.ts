/** Tests that waiting for a slow lab continues as long as there is progress. */
import { expect, test } from 'vitest'
import { ProgressTimeout } from '../../lab/waiting.ts'

test.each([
  ['one host every 50 s, for many minutes', [0, 1, 2, 3, 4, 5], undefined],
  ['no progress from the start', [0, 0, 0, 0], 2],
  ['no progress after the second host', [0, 1, 2, 2, 2, 2], 4],
  ['a flapping host', [0, 1, 0, 1, 0, 1], 3],
])('%s', (_, done, over) => {
  const standstill = new ProgressTimeout(60_000)
  const found = done.findIndex((count, index) => standstill.isOver(count, 1_000_000 + index * 50_000))
  expect(found < 0 ? undefined : found).toBe(over)
})
