import { expect, test } from 'vitest'
import { WarningTimes } from '../../../node/base/warning-times.ts'

test('a warning keeps its start time when durations in its text change', () => {
  const times = new WarningTimes()
  expect(times.note(['no answer by mac for 2.0 s', 'full'], 1_000)).toEqual([0, 0])
  expect(times.note(['no answer by mac for 3 min', 'new'], 4_000)).toEqual([3_000, 0])
  expect(times.note(['full', 'new'], 5_000), 'it was over meanwhile').toEqual([0, 1_000])
})
