/** Compares samples of each web client distribution with the analytic values. */
import { describe, expect, test } from 'vitest'
import {
  draw,
  lognormal,
  pareto,
  weibull,
  type Distribution,
  gamma,
  normalCdf,
  normalQuantile,
} from '../../../lab/load/distributions.ts'
import { randomStream } from '../../../lab/simulate/random.ts'
import { BODY, TAIL, ACTIVE_OFF, INACTIVE_OFF } from '../../../lab/load/surge.ts'

const SAMPLES = 100_000
/** Largest error of a moment of the samples, in standard errors; a wrong formula is hundreds away. */
const STANDARD_ERRORS = 4

test.each<[string, Distribution]>([
  ['file sizes, body', BODY],
  ['file sizes, tail', TAIL],
  ['pauses within a page', ACTIVE_OFF],
  ['pauses between pages', INACTIVE_OFF],
  ['a nearly untruncated lognormal distribution', lognormal(1, 0.5, 1e6)],
  ['a Pareto distribution with a light tail', pareto(9, 2, 1e6)],
  ['a heavily truncated Pareto distribution', pareto(1.5, 1, 3)],
  ['a Weibull distribution that is exponential', weibull(1, 3)],
])('%s: mean, mean square and quantiles', { tags: 'long' }, (_, distribution) => {
  const random = randomStream(1, 'distributions')
  const values = Array.from({ length: SAMPLES }, () => draw(distribution, random))
  for (const n of [1, 2]) {
    const expected = distribution.moment(n)
    const error = Math.sqrt((distribution.moment(2 * n) - expected ** 2) / SAMPLES)
    const found = values.reduce((sum, value) => sum + value ** n, 0) / SAMPLES
    expect(Math.abs(found - expected) / error, `moment ${n}: ${found}, not ${expected}`).toBeLessThan(STANDARD_ERRORS)
  }
  for (const share of [0.01, 0.5, 0.9, 0.999]) {
    const below = values.filter((value) => value <= distribution.quantile(share)).length / SAMPLES
    expect(below).toBeCloseTo(share, 2)
  }
})

describe('known values', () => {
  test.each([
    ['exp(mu + sigma² / 2) is a lognormal mean', lognormal(1, 0.5, 1e9).moment(1), Math.exp(1.125)],
    ['exp(mu) is its median', lognormal(1, 0.5, 1e9).quantile(0.5), Math.E],
    ['shape × least ÷ (shape − 1) is a Pareto mean', pareto(1.5, 1, Infinity).moment(1), 3],
    ['least × 2^(1 / shape) is its median', pareto(1.5, 1, Infinity).quantile(0.5), 2 ** (1 / 1.5)],
    ['scale × √π ÷ 2 is the Weibull mean of shape 2', weibull(2, 3).moment(1), 1.5 * Math.sqrt(Math.PI)],
    ['Γ(5) = 4!', gamma(5), 24],
    ['Γ(1/2) = √π', gamma(0.5), Math.sqrt(Math.PI)],
    ['95 % lie within 1.96 standard deviations', normalCdf(1.959964), 0.975],
    ['the 2.5 % quantile of the normal distribution', normalQuantile(0.025), -1.959964],
    ['the far tail of the normal distribution is zero', normalCdf(-40), 0],
  ])('%s', (_, found, expected) => {
    expect(found).toBeCloseTo(expected, 6)
  })
})
