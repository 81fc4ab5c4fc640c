import { expect, test } from 'vitest'
import { pointProblems } from '../../../../lab/bench/paper/measure.ts'
import { type Configuration, scaled, THROUGH_DPR, TWO_HOSTS } from '../../../../lab/bench/paper/plan.ts'
import { workSummary } from '../fixtures.ts'

const [router, hash, ring] = THROUGH_DPR as [Configuration, Configuration, Configuration]
const [halves, onlyOne] = [workSummary({ h1: 500, h2: 500 }), workSummary({ h1: 1_000 })]

test.each([
  ['', TWO_HOSTS, 0, 0, halves],
  ['', ring, 501, 503, halves],
  ['', hash, 450, 554, halves],
  ['', scaled('above-average', 2), 1_000, 0, onlyOne],
  ['no request got a response', TWO_HOSTS, 0, 0, workSummary({})],
  ['3 of 1003 GETs failed', TWO_HOSTS, 0, 0, { ...halves, failed: 3 }],
  ['responses came from h1', TWO_HOSTS, 0, 0, onlyOne],
  ['responses came from h1, h2, h3', router, 0, 1_000, workSummary({ h1: 1, h2: 500, h3: 500 })],
  ['99.0 % were redirected instead of 100.0 % to 100.0 %', router, 10, 990, halves],
  ['the datapaths saw 800 of 1000 connections', ring, 400, 400, halves],
  ['40.0 % were redirected instead of 47.0 % to 53.0 %', ring, 600, 400, halves],
  ['70.0 % were redirected instead of 38.0 % to 62.0 %', hash, 300, 700, halves],
])('data point %# has the problem "%s"', (problem, configuration, flowsLocal, flowsRedirected, summary) => {
  const cell = { engine: null, configuration, load: { kind: 'get', rate: 100 }, seconds: 4 } as const
  expect(pointProblems(cell, { flowsLocal, flowsRedirected }, [summary]).join('; ')).toBe(problem)
})
