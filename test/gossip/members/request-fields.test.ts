import { assert, property, uint8Array } from 'fast-check'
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

const serviceOf = (key: number, counts = FIGURES) => ({
  key,
  ...counts,
  connections: 1_234,
  stalled: 3,
  persistence: 0.2,
})
const tailOf = (services: ReturnType<typeof serviceOf>[]) =>
  sourceCode('flows', { ...FIGURES, detail: { services, isComplete: true, meanMs: 40 } }).tail!
const read = (tail: Uint8Array) => requestsOf(sourceCode('flows', FIGURES).kind, tail)!

it('services follow the counts of the node', () => {
  const services = [serviceOf(0xffff), serviceOf(7, { ...FIGURES, inFlight: 2 })]
  const tail = tailOf(services)
  expect(tail.subarray(0, 7)).toEqual(sourceCode('flows', FIGURES).tail)
  const near = (service: object) =>
    Object.fromEntries(
      Object.entries(service).map(([name, value]) => [
        name,
        expect.toSatisfy((got: number) => Math.abs(got / value - 1) < (name === 'precision' ? 0.03 : 0.001)),
      ]),
    )
  expect(read(tail).detail).toEqual({ services: services.map(near), isComplete: true, meanMs: expect.closeTo(40, 1) })
})

it('a report takes 16 bytes with one service, and fits the tail with 1,024', () => {
  expect(tailOf([serviceOf(1)])).toHaveLength(16)
  const tail = tailOf(Array.from({ length: 1_024 }, (_, key) => serviceOf(key, { ...FIGURES, rate: key })))
  expect([tail.length, read(tail).detail!.services.length, read(tail).detail!.isComplete]).toEqual([101, 7, false])
})

it('any tail decodes to finite, non-negative numbers', async () => {
  const isValid = (tail: Uint8Array) => {
    const { detail, ...counts } = read(tail)
    return [counts, ...(detail?.services ?? [])].flatMap(Object.values).every((one) => Number.isFinite(one) && one >= 0)
  }
  await assert(property(uint8Array({ minLength: 7, maxLength: 127, size: 'max' }), isValid), { seed: 1 })
  expect(read(tailOf([serviceOf(1)]).subarray(0, 15)).detail).toBeUndefined()
})
