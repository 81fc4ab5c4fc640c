/** The y axis of the console's charts. */
import { expect, it } from 'vitest'
import { layOutChart } from '../../../../node/interfaces/console/page/chart-layout.ts'

it.each([
  ['a nearly idle node stays at the bottom', [0.001, 0.002], 0.002, 'M0 97.0L1 96.1'],
  ['an idle node has a maximum of zero', [0, 0], 0, 'M0 98.0L1 98.0'],
  ['a busy node fills the chart, with a gap for missing data', [0.4, null, 0.8], 0.8, 'M0 50.0M2 2.0'],
])('%s', (_name, values, peak, path) => {
  expect(layOutChart([values], 0.1)).toEqual({ peak, paths: [path] })
})
