/** Tests interleaved runs and result tables. */
import { describe, expect, it } from 'vitest'
import {
  interleave,
  ratioCells,
  refusals,
  renderTable,
  type ResultTable,
  sectionOf,
} from '../../../lab/bench/tables.ts'

it('interleaves runs and reverses the order in every other round', async () => {
  const order: string[] = []
  const run = (kind: string) => async () => {
    order.push(kind)
    return `${kind}${order.length}`
  }
  const told: unknown[] = []
  const runs = await interleave(3, { ours: run('a'), reference: run('b') }, (...round) => told.push(round))
  expect(order.join('')).toBe('abbaab')
  expect(runs).toEqual({ ours: ['a1', 'a4', 'a5'], reference: ['b2', 'b3', 'b6'] })
  expect(told).toEqual([
    [1, { ours: 'a1', reference: 'b2' }],
    [2, { ours: 'a4', reference: 'b3' }],
    [3, { ours: 'a5', reference: 'b6' }],
  ])
})

describe('tables', () => {
  const section: ResultTable = {
    title: 'T',
    how: 'H',
    columns: ['a', 'b'],
    rows: [
      { name: 'fine', cells: ['1', '2'] },
      { name: 'broken', refused: ['first reason', 'second reason'] },
    ],
    remarks: ['mind this'],
  }

  it('explain and count missing results', () => {
    const text = renderTable(section)
    expect(text).toMatch(/broken\s+│ no result │ no result/)
    expect(text).toContain('no result for broken: first reason; second reason')
    expect(text).toContain('note: mind this')
    expect(refusals([section, section])).toBe(2)
  })

  it('have the same content in a report', () => {
    expect(sectionOf(section)).toEqual({
      title: 'T',
      text: ['H', 'no result for broken: first reason; second reason', 'mind this'],
      table: {
        columns: ['', 'a', 'b'],
        rows: [
          ['fine', '1', '2'],
          ['broken', 'no result', 'no result'],
        ],
      },
    })
  })

  it.each([
    { ratios: [0.8, 0.7, 0.9], interval: 'n too small', verdict: 'open' },
    { ratios: [0.8, 0.7, 0.71, 0.72, 0.73, 0.6], interval: '0.600 to 0.800', verdict: 'met' },
    { ratios: [0.7, 0.7, 0.71, 0.72, 0.73, 0.6], interval: '0.600 to 0.730', verdict: 'missed' },
  ])('of ratios $ratios: $verdict', ({ ratios, interval, verdict }) => {
    const cells = ratioCells(ratios, { atLeast: 0.75 }, 'ours', 'reference')
    expect([cells[0], cells[2], cells[3]]).toEqual(['≥ 0.750', interval, verdict])
    expect(cells[4]!.split(' ')).toHaveLength(ratios.length)
  })
})
