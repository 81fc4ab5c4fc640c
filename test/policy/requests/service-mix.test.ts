import { expect, it } from 'vitest'
import { ServiceMix } from '../../../policy/requests/service-mix.ts'

it('equally fast nodes have equal response times once their mix of services is taken out', () => {
  const slow = { key: 2, rate: 5, responseMs: 1_500 }
  const nodes = [[{ key: 1, rate: 25, responseMs: 30 }, slow], [slow]]
  const mix = new ServiceMix(nodes)
  expect(275 / mix.heaviness(nodes[0]!)).toBeCloseTo(1_500 / mix.heaviness(nodes[1]!))
})
