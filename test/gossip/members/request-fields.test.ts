import { expect, it } from 'vitest'
import { requestsOf, sourceCode, sourceName } from '../../../gossip/members/load-report-codec.ts'

const FIGURES = { inFlight: 7.25, rate: 123_456, responseMs: 0.35, precision: 400 }

it('request metrics are encoded in the tail of a flow report', () => {
  const { kind, tail } = sourceCode('flows', FIGURES)
  const read = requestsOf(kind, tail)!
  expect(sourceName(kind, tail)).toBe('flows')
  for (const key of ['inFlight', 'rate', 'responseMs'] as const) expect(read[key] / FIGURES[key]).toBeCloseTo(1, 3)
  expect(read.precision / FIGURES.precision).toBeCloseTo(1, 1)
})

it.each([Number.NaN, -1, Infinity])('%d is sent as a finite number', (value) => {
  const { kind, tail } = sourceCode('flows', { inFlight: value, rate: value, responseMs: value, precision: value })
  expect(Object.values(requestsOf(kind, tail)!).every((one) => Number.isFinite(one) && one >= 0)).toBe(true)
})

it('a short tail or a source name is not parsed as request metrics', () => {
  const named = sourceCode('a long name')
  expect(requestsOf(named.kind, named.tail)).toBeUndefined()
  expect(requestsOf(sourceCode('flows', FIGURES).kind, new Uint8Array(6))).toBeUndefined()
})
