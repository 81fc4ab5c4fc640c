import { describe, expect, it } from 'vitest'
import { scaleOf } from '../../../lab/charts/draw.ts'

describe('a linear axis', () => {
  it.each([
    { axis: {}, is: { min: 0, max: undefined }, name: 'starts at zero' },
    { axis: { min: 2, max: 5 }, is: { min: 2, max: 5 }, name: 'uses the given maximum' },
  ])('$name', ({ axis, is }) => expect(scaleOf({ name: '', ...axis }, [3, 4])).toMatchObject(is))
})

describe('a logarithmic axis', () => {
  it.each([
    { values: [5, 1_000], min: 5, max: 1_000, ticks: [5, 10, 20, 50, 100, 200, 500, 1_000], name: 'hosts' },
    { values: [1.1, 2.3], min: 1, max: 3, ticks: [1, 1.2, 1.5, 2, 3], name: 'ratios near one' },
    {
      values: [0.002, 700],
      min: 0.001,
      max: 1_000,
      ticks: [0.001, 0.01, 0.1, 1, 10, 100, 1_000],
      name: 'many decades',
    },
    { values: [7], min: 7, max: 10, ticks: [7, 10], name: 'one value' },
    { values: [], min: 1, max: 1.2, ticks: [1, 1.2], name: 'no values' },
    { values: [0, -1, 20], min: 20, max: 30, ticks: [20, 30], name: 'values that have no logarithm' },
  ])('$name', ({ values, ...is }) => {
    const { min, max, ticks } = scaleOf({ name: '', log: true }, values)
    expect([min, max]).toEqual([expect.closeTo(is.min, 9), expect.closeTo(is.max, 9)])
    expect(ticks).toEqual(is.ticks.map((tick) => expect.closeTo(tick, 9) as number))
  })

  it('keeps the given limits', () => {
    const { min, max, ticks } = scaleOf({ name: '', log: true, min: 3, max: 40 }, [5, 100])
    expect({ min, max, ticks }).toEqual({ min: 3, max: 40, ticks: [3, 4, 5, 7, 10, 12, 15, 20, 30, 40] })
  })
})
