/** Placement of one service's connections, from load reports to the datapath's choice. Node 0 is the entry node. */
import { describe, expect, it } from 'vitest'
import { METER } from '../../../../../datapath/requests/layout.generated.ts'
import { LiveChoice } from '../../../../../datapath/requests/live-choice.ts'
import { OwnService } from '../../../../../node/features/health/requests/own-service.ts'
import { SetWriter } from '../../../../../node/features/health/requests/set-writer.ts'
import { CapacityLearner } from '../../../../../policy/requests/learned-capacity.ts'
import type { ServiceLoad } from '../../../../../policy/requests/service-load.ts'
import { ServiceMix } from '../../../../../policy/requests/service-mix.ts'
import { NO_SERVICE_LOAD } from '../../../../../policy/requests/service-reports.ts'

interface Node extends Partial<ServiceLoad> {
  capacity?: number
  rttMs?: number
  /** The load of a second service. */
  other?: Partial<ServiceLoad>
  /** Reports no services, like release 0.2.0. */
  isOld?: true
}

/** Returns how many of the new connections each node gets. @param isWaiting whether their clients keep waiting */
function placed(nodes: Node[], count: number, { isWaiting = false } = {}): number[] {
  const choice = new LiveChoice(new Int32Array(METER.buckets / 4), 1)
  const service = new OwnService('web')
  const indices = [...nodes.keys()]
  const reporting = nodes.map(({ capacity = 1, other, isOld, ...given }) => {
    const own = { ...NO_SERVICE_LOAD, ...given, key: service.key }
    const second = { ...NO_SERVICE_LOAD, ...other, key: service.key ^ 1 }
    const rate = own.rate + second.rate
    const responseMs = rate > 0 ? (own.rate * own.responseMs + second.rate * second.responseMs) / rate : 0
    const detail = { services: [own, second], isComplete: true, meanMs: 0 }
    const counts = {
      inFlight: own.inFlight + second.inFlight,
      rate,
      responseMs,
      precision: own.precision + second.precision,
    }
    return {
      inService: true,
      capacity,
      flows: own.connections + second.connections,
      requests: isOld ? counts : { ...counts, detail },
    }
  })
  service.load = { ...NO_SERVICE_LOAD, ...nodes[0] }
  choice.addLive(0, Math.round(service.load.inFlight))
  const loads = {
    nowMs: 0,
    elapsedMs: 100,
    isNewReading: true,
    self: 0,
    indices,
    rttsMs: nodes.map(({ rttMs = 0 }) => rttMs),
    agesMs: nodes.map(() => 0),
    reporting,
    learned: new CapacityLearner().learn(reporting, 100),
    mix: new ServiceMix(reporting.map(({ requests }) => ('detail' in requests ? requests.detail.services : []))),
    margin: { tolerance: 0.05, z: 1 },
    refuseAbove: Infinity,
  }
  new SetWriter(choice).writeService(
    loads,
    service,
    nodes.map(() => true),
    true,
  )
  const counts = nodes.map(() => 0)
  for (let cursor = 0; cursor < count; cursor++) {
    const member = choice.keeps(0) ? 0 : choice.choose(0, true, indices.slice(1), cursor, false)
    counts[member]!++
    choice.addOpened(member, 1)
    if (isWaiting) choice.addLive(member, 1)
  }
  return counts
}

const busy = (responseMs: number, rate: number) => ({
  responseMs,
  rate,
  inFlight: (rate * responseMs) / 1_000,
  precision: 8 * rate,
})
const ping = (responseMs: number) => ({ responseMs, rate: 10, precision: 80 })

describe('a pool that connects to an idle cluster', () => {
  it.each<[title: string, nodes: Node[], expected: number[]]>([
    ['is spread evenly', [{}, {}, {}], [10, 10, 10]],
    ['fills up the nodes with fewer connections', [{ connections: 9 }, { connections: 6 }, {}], [6, 9, 15]],
    ['follows the configured capacities', [{}, { capacity: 4 }, {}], [5, 20, 5]],
    ["ignores another service's connections", [{}, { other: { connections: 9_000 } }, {}], [10, 10, 10]],
    ['ignores differences between the times of pings', [ping(0.1), ping(0.4), ping(0.1)], [10, 10, 10]],
    [
      'ignores the distance within a region',
      [{ ...ping(0.1), persistence: 0.3 }, { rttMs: 2 }, { rttMs: 2 }],
      [10, 10, 10],
    ],
    ['stays in its region if requests are slow', [ping(900), ping(900), { rttMs: 12 }], [15, 15, 0]],
    ['stays in its region', [{}, {}, { rttMs: 40 }], [15, 15, 0]],
    [
      'counts the connections of an older version',
      [{ connections: 6 }, { connections: 6 }, { isOld: true }],
      [8, 8, 14],
    ],
  ])('%s', (_title, nodes, expected) => {
    expect(placed(nodes, 30)).toEqual(
      expected.map((count) => expect.toSatisfy((got: number) => Math.abs(got - count) <= 1)),
    )
  })
})

it('a restarted node gets all idle connections, but only its share of waiting clients', () => {
  const nodes = [{ connections: 200 }, { connections: 200 }, {}]
  expect(placed(nodes, 30)).toEqual([0, 0, 30])
  expect(placed(nodes, 30, { isWaiting: true })[2]).toBeLessThanOrEqual(11)
})

describe('stalled requests', () => {
  const web = (stalled: number, connections = 40) => ({ ...busy(150, 20), stalled, connections })
  const waiting = (nodes: Node[]) => placed(nodes, 12, { isWaiting: true })

  it('on one node are load, although that node answers its other requests at once', () => {
    expect(waiting([web(0), web(0), { ...web(6), ...busy(1, 5) }])[2]).toBe(0)
  })

  it.each<[title: string, nodes: Node[]]>([
    ['on all nodes', [web(500, 540), web(480, 520), web(520, 560)]],
    ['on all but a restarted node', [web(500, 540), web(500, 540), web(0)]],
  ])('%s are long polls', (_title, nodes) => {
    expect(waiting(nodes)).toEqual(waiting(nodes.map((node) => ({ ...node, stalled: 0 }))))
  })
})

describe('a fast service beside a slow one', () => {
  const normal = { ...busy(30, 25), other: busy(1_500, 6) }
  const waiting = (third: Node) => placed([normal, normal, third], 6, { isWaiting: true })[2]

  it('avoids a node on which only it is slow', () => expect(waiting({ ...normal, ...busy(150, 10) })).toBe(0))
  it('returns to a node that serves only the slow service', () =>
    expect(waiting({ other: normal.other })).toBeGreaterThan(1))
  it('avoids an untried node on which the other service is slow', () =>
    expect(waiting({ other: busy(9_000, 2) })).toBeLessThanOrEqual(1))
})

it('a second request does not share a lightly loaded node with the first', () => {
  expect(placed([busy(40, 25), busy(40, 15), busy(40, 15)], 1)[0]).toBe(0)
})
