import { expect, test } from 'vitest'
import { drawBars } from '../../../lab/charts/bars.ts'
import { unbalanced } from './unbalanced.ts'

const svg = drawBars(
  {
    title: 'Ours & <theirs>',
    detail: 'detail',
    series: ['a', 'b', 'c'],
    max: 1_000,
    groups: [{ name: 'group', bars: [250, 1_000, 5_000].map((value) => ({ value, label: `${value} ms` })) }],
  },
  'test',
)

test('bars are proportional, and only a bar beyond the scale is cut off with an arrowhead', () => {
  const bars = [...svg.matchAll(/<path d="M\d+ \d+h(\d+)l(\d+)/gu)]
  const widths = bars.map(([, width]) => Number(width))
  expect(widths.map((width) => width / widths[1]!)).toEqual([0.25, 1, 1])
  expect(bars.map(([, , arrow]) => arrow !== '0')).toEqual([false, false, true])
  expect(svg).toContain('>5000 ms<')
})

test('text is escaped', () => {
  expect(svg).toContain('Ours &amp; &lt;theirs&gt;')
  expect(unbalanced(svg)).toEqual([])
})
