/** Tells a connection storm from a queue, from noise and from forged handshakes. */
import { expect, it } from 'vitest'
import { emptyReading } from '../../../datapath/requests/service-counters.ts'
import { StormWatch } from '../../../policy/requests/open-connections.ts'
import { ServiceLoadEstimator } from '../../../policy/requests/service-load.ts'

const IDLE = { inFlight: 0, responses: 0, timed: 0, sumMs: 0, sumSquares: 0 }

/** Follows a node for 10 s. @returns the seconds in which a storm is seen */
function stormSeconds(at: (second: number) => { connections: number; inFlight?: number }): number[] {
  const watch = new StormWatch()
  const seconds = Array.from({ length: 100 }, (_, step) => {
    const { connections, inFlight = 0 } = at(step / 10)
    const requests = { inFlight, rate: 0, responseMs: 0, precision: 0 }
    const node = { inService: true, capacity: 1, flows: connections, requests }
    return watch.follow([node], [connections], 0, 100) === undefined ? [] : Math.floor(step / 10)
  })
  return [...new Set(seconds.flat())]
}

it.each<[string, Parameters<typeof stormSeconds>[0], number[]]>([
  ['500 idle connections a second for 3 s', (s) => ({ connections: 500 * Math.min(3, s) }), [0, 1, 2, 3, 4, 5]],
  ['a reconnect after all have closed', (s) => ({ connections: s >= 8 && s < 9 ? 0 : 5_000 }), [9]],
  ['a pool of 16', (s) => ({ connections: s < 1 ? 0 : 16 }), []],
  ['noise', (s) => ({ connections: 2_500 + 100 * Math.sin(9 * s) }), []],
  ['a growing queue', (s) => ({ connections: 50 * s, inFlight: 50 * Math.max(0, s - 0.5) }), []],
])('%s', (_title, at, seconds) => {
  expect(stormSeconds(at)).toEqual(seconds)
})

it('forged handshakes in the flow table are no connections, but completed ones beside them are', () => {
  const estimator = new ServiceLoadEstimator()
  const counts = Array.from({ length: 50 }, (_, step) => {
    const flows = { ...emptyReading(), forged: 150, opened: 2, connections: 152 * step }
    return estimator.add(IDLE, flows, 100).connections
  })
  expect(counts.at(-1)).toBeCloseTo(100, -1)
})
