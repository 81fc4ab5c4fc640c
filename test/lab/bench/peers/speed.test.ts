import { describe, expect, test } from 'vitest'
import { countsOf, type DprCounts, dprProblems, grown } from '../../../../lab/bench/peers/dpr.ts'
import { constantProblems, constantRate, parseServed, wrkProblems } from '../../../../lab/bench/peers/speed.ts'
import type { WorkSummary } from '../../../../lab/load/work.ts'

const page = (accepts: number, requests: number): string =>
  `Active connections: 1 \nserver accepts handled requests\n ${accepts} ${accepts} ${requests} \nReading: 0 Writing: 1 Waiting: 0 \n`

test('nginx request counts are read from stub_status', () => {
  expect(parseServed(page(12, 400) + page(3, 9))).toEqual([
    { connections: 12, requests: 400 },
    { connections: 3, requests: 9 },
  ])
})

describe('a wrk run', () => {
  const wrk = { requests: 3_000, requestsPerSecond: 3_000, socketErrors: 0, badAnswers: 0 }
  const served = (...connections: number[]) =>
    Object.fromEntries(connections.map((count, i) => [`h${i + 1}`, { connections: count, requests: 1_001 }]))

  test.each([
    ['is valid if every server got its share', wrk, served(17, 17, 17), []],
    ['is invalid if a server got nothing', wrk, served(34, 17, 0), ['h3 got 0 of 51 connections']],
    [
      'is invalid if responses came from elsewhere',
      { ...wrk, requests: 9_000 },
      served(17, 17, 17),
      ['the servers counted 3003 requests, but wrk counted 9000 responses'],
    ],
    ['is invalid with socket errors', { ...wrk, socketErrors: 2 }, served(17, 17, 17), ['wrk had 2 socket errors']],
    [
      'is invalid with error responses',
      { ...wrk, badAnswers: 1 },
      served(17, 17, 17),
      ['1 responses were neither 2xx nor 3xx'],
    ],
  ])('%s', (_name, result, counted, problems) => {
    expect(wrkProblems(result, counted, 51)).toEqual(problems)
  })
})

test('a constant-rate run is invalid if it missed the rate, had failures or reached an unknown server', () => {
  const spread = { mean: 1, p50: 1, p90: 1, p99: 1, p999: 1, max: 1 }
  const summary: WorkSummary = {
    type: 'work-summary',
    seconds: 4,
    requestedPerS: 500,
    achievedPerS: 499,
    answered: 1_996,
    failed: 0,
    errors: {},
    byHost: { h1: 665, h2: 666, h3: 665 },
    bytes: 0,
    getMs: spread,
    dueMs: spread,
    processors: 0.2,
  }
  const servers = ['h1', 'h2', 'h3']
  expect(constantProblems(summary, 500, servers)).toEqual([])
  expect(constantProblems({ ...summary, achievedPerS: 400 }, 500, servers)).toEqual(['400 of 500 GET/s were achieved'])
  expect(constantProblems({ ...summary, failed: 1, errors: { timeout: 1 } }, 500, servers)).toHaveLength(1)
  expect(constantProblems({ ...summary, byHost: { ...summary.byHost, h4: 700 } }, 500, servers)).toEqual([
    'a response came from h4, which is not a server',
  ])
})

test('the constant rate is a third of the slowest setup, rounded to a step, and at most 1,000 GET/s', () => {
  expect([90, 1_000, 2_000, 50_000].map(constantRate)).toEqual([50, 300, 600, 1_000])
})

describe('a DPR run is valid', () => {
  const counts: DprCounts = { local: 1_000, redirected: 2_000, packets: 30_000, bypassed: 29_950 }

  test.each([
    ['if policy ring redirected two thirds', counts, 'ring', 'bpf', []],
    [
      'but not if all flows stayed local',
      { ...counts, local: 3_000, redirected: 0 },
      'ring',
      'bpf',
      ['0 % of all connections were redirected, not two thirds'],
    ],
    [
      'if policy above-average kept all flows local',
      { ...counts, local: 3_000, redirected: 0 },
      'above-average',
      'tun',
      [],
    ],
    [
      'but not if connections bypassed the datapaths',
      { ...counts, redirected: 0 },
      'above-average',
      'tun',
      ['the datapaths saw 1000 of 3000 connections'],
    ],
    [
      'but not if the eBPF datapath handled the packets in user space',
      { ...counts, bypassed: 0 },
      'ring',
      'bpf',
      ['30000 of 30000 packets were handled in user space instead of in eBPF'],
    ],
  ] as const)('%s', (_name, counted, policy, datapath, problems) => {
    expect(dprProblems(counted, 3_000, policy, datapath)).toEqual(problems)
  })

  test('based on the counters of all nodes during the run', () => {
    const status = (n: number) => ({
      counters: { local: n, redirected: 2 * n, received: 0, dropped: 0 },
      packets: { local: 3 * n, mac: n, ipip: n, nat: 0, decapsulated: 0, restored: 0, held: 0 },
      events: { packetsBypassed: 4 * n },
    })
    const [before, after] = [countsOf([status(1), status(2)]), countsOf([status(11), status(22)])]
    expect(grown(before, after)).toEqual({ local: 30, redirected: 60, packets: 150, bypassed: 120 })
  })
})
