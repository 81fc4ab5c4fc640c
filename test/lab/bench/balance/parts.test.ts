import { describe, expect, it } from 'vitest'
import { delaysFor, drawMs } from '../../../../lab/bench/balance/sampled-reports.ts'
import { Queues } from '../../../../lab/bench/balance/flow-simulation.ts'
import { exponential, randomStream } from '../../../../lab/simulate/random.ts'

describe('hosts with worker pools', () => {
  it('serve requests in FIFO order and compute each completion time in advance', () => {
    const queues = new Queues([2])
    const ends = [10, 30, 5, 5].map((serviceMs) => queues.enter(0, serviceMs, 0))
    // The third request waits for the first worker that is free, the fourth for the same one again.
    expect(ends).toEqual([10, 30, 15, 20])
    expect(queues.active[0]).toBe(4)
  })

  it.each([
    { workers: 1, utilisation: 0.5 },
    { workers: 1, utilisation: 0.8 },
    { workers: 4, utilisation: 0.8 },
  ])('match the Erlang waiting time: $workers workers at $utilisation', ({ workers, utilisation }) => {
    const random = randomStream(7, 'erlang')
    const queues = new Queues([workers])
    const [meanMs, requests] = [10, 400_000]
    let [nowMs, waitedMs] = [0, 0]
    for (let request = 0; request < requests; request++) {
      nowMs += exponential(random, meanMs / (workers * utilisation))
      const serviceMs = exponential(random, meanMs)
      waitedMs += queues.enter(0, serviceMs, nowMs) - serviceMs - nowMs
    }
    const expected = (erlangC(workers, workers * utilisation) * meanMs) / (workers * (1 - utilisation))
    expect(Math.abs(waitedMs / requests / expected - 1)).toBeLessThan(0.05)
  })
})

/** Probability that a request has to wait (A. K. Erlang, 1917), with an offered load in workers. */
function erlangC(workers: number, load: number): number {
  let [term, sum] = [1, 0]
  for (let busy = 0; busy < workers; busy++) {
    sum += term
    term *= load / (busy + 1)
  }
  const all = term / (1 - load / workers)
  return all / (sum + all)
}

describe('load report delays', () => {
  it('come from the measured cluster with the closest size, by ratio', () => {
    expect([2, 9, 11, 40, 50, 5_000].map((members) => delaysFor(members).members)).toEqual([5, 5, 20, 20, 100, 1_000])
  })

  it('are interpolated linearly between measured quantiles', () => {
    const quantiles = [0, 1, 5, 10, 25, 50, 75, 90, 95, 99, 100]
    for (const share of [0, 0.3, 0.5, 0.97, 1]) expect(drawMs(quantiles, share)).toBeCloseTo(share * 100, 9)
  })
})
