import { describe, expect, it } from 'vitest'
import { type FlowSpec, simulateFlows } from '../../../../lab/bench/balance/flow-simulation.ts'

function run(changes: Partial<FlowSpec>): ReturnType<typeof simulateFlows> {
  return simulateFlows({ seed: 3, arrivals: 'even', policy: 'above-average', gossip: 'drawn', ...changes })
}

describe('load source flows, at over 200 connections per host', () => {
  it('redirects less than a tenth of even arrivals', async () => {
    expect((await run({})).redirected).toBeLessThanOrEqual(0.1)
  })

  it('redirects four fifths of them with policy ring', async () => {
    expect((await run({ policy: 'ring' })).redirected).toBeCloseTo(0.8, 1)
  })

  it('keeps five hosts within 15 % of the mean when all connections arrive at one', async () => {
    const { maxToMean, active } = await run({ arrivals: 'one' })
    expect(active).toBeGreaterThanOrEqual(200)
    expect(maxToMean).toBeLessThanOrEqual(1.15)
  })
})

describe('the flow simulation', () => {
  it('is deterministic for a given seed', { tags: 'long' }, async () => {
    const [first, again, other] = [await run({}), await run({}), await run({ seed: 4 })]
    expect(again).toEqual(first)
    expect(other).not.toEqual(first)
  })

  it(
    'gives the same balance with sampled report delays as with the full gossip protocol',
    { tags: 'long' },
    async () => {
      const [drawn, simulated] = [await run({ arrivals: 'one' }), await run({ arrivals: 'one', gossip: 'simulated' })]
      expect(Math.abs(drawn.redirected - simulated.redirected)).toBeLessThan(0.05)
      expect(Math.abs(drawn.maxToMean - simulated.maxToMean)).toBeLessThan(0.1)
    },
  )
})
