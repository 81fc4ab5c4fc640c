/** Tests the validation of wrk runs. */
import { describe, expect, it } from 'vitest'
import { bpfProblems, type CheckedRun, runProblems, type GetWay } from '../../../../lab/bench/hosts/gets.ts'
import { grownCounts, type DatapathCounts } from '../../../../lab/bench/labs.ts'

const NONE: DatapathCounts = {
  flowsLocal: 0,
  flowsRedirected: 0,
  flowsReceived: 0,
  packetsLocal: 0,
  packetsMac: 0,
  packetsIpip: 0,
  packetsBypassed: 0,
  packetsPassed: 0,
  dropped: 0,
}
const WRK = { requests: 1_000, requestsPerSecond: 200, socketErrors: 0, badAnswers: 0 }

/** Makes a run that measured what it says. */
function goodRun(way: GetWay, flows: number): CheckedRun {
  if (way === 'direct') return { wrk: WRK, h1: NONE, h2: NONE }
  if (way === 'local') return { wrk: WRK, h1: { ...NONE, flowsLocal: flows, packetsLocal: 1_200 }, h2: NONE }
  if (way === 'hop') return { wrk: WRK, h1: NONE, h2: { ...NONE, flowsReceived: flows, packetsLocal: 1_200 } }
  const packets = way === 'mac' ? { packetsMac: 1_200 } : { packetsIpip: 1_200 }
  return {
    wrk: WRK,
    h1: { ...NONE, flowsRedirected: flows, ...packets },
    h2: { ...NONE, flowsReceived: flows, packetsLocal: 1_200 },
  }
}

describe('a valid run', () => {
  it.each<[GetWay, boolean, number]>([
    ['mac', false, 50],
    ['mac', true, 1_000],
    ['ipip', false, 50],
    ['local', false, 50],
    ['direct', false, 0],
    ['direct', true, 0],
    ['hop', false, 50],
    ['hop', true, 1_000],
  ])('%s, connection per GET: %s', (way, perGet, flows) => {
    expect(runProblems(way, perGet, goodRun(way, flows))).toEqual([])
  })

  it('may have a few of many flows counted on only one node', () => {
    const run = goodRun('mac', 1_000)
    expect(runProblems('mac', true, { ...run, h1: { ...run.h1, flowsRedirected: 991 } })).toEqual([])
  })

  it('may drop packets, which counts as overhead', () => {
    const run = goodRun('mac', 50)
    expect(runProblems('mac', false, { ...run, h1: { ...run.h1, dropped: 7 } })).toEqual([])
  })
})

interface Bad {
  name: string
  way: GetWay
  perGet?: boolean
  wrk?: Partial<CheckedRun['wrk']>
  h1?: Partial<DatapathCounts>
  h2?: Partial<DatapathCounts>
  says: RegExp
}

const bad: Bad[] = [
  { name: 'socket errors', way: 'direct', wrk: { socketErrors: 1 }, says: /1 socket errors/ },
  { name: 'non-2xx responses', way: 'mac', wrk: { badAnswers: 3 }, says: /3 responses/ },
  { name: 'no responses', way: 'direct', wrk: { requests: 0 }, says: /no request/ },
  { name: 'a direct run through h1', way: 'direct', h1: { packetsMac: 4 }, says: /4 packets of a direct run/ },
  { name: 'a direct run through h2', way: 'direct', h2: { packetsLocal: 5 }, says: /5 packets of a direct run/ },
  { name: 'fewer flows than connections', way: 'mac', h1: { flowsRedirected: 49 }, says: /49 flows .* not 50/ },
  { name: 'fewer flows than requests', way: 'mac', perGet: true, says: /50 flows .* not 1000/ },
  { name: 'a flow served locally', way: 'ipip', h1: { flowsLocal: 1 }, says: /1 flows stayed/ },
  { name: 'flows that never arrived', way: 'mac', h2: { flowsReceived: 48 }, says: /received 48 of 50/ },
  {
    name: 'many flows that were not counted',
    way: 'mac',
    perGet: true,
    h1: { flowsRedirected: 989 },
    says: /989 flows/,
  },
  {
    name: 'the wrong forwarding mode',
    way: 'mac',
    h1: { packetsIpip: 2 },
    says: /2 packets used the wrong forwarding mode/,
  },
  {
    name: 'requests that bypassed the datapath',
    way: 'ipip',
    h1: { packetsIpip: 999 },
    says: /999 packets .* 1000 requests/,
  },
  {
    name: 'a redirected flow in a local run',
    way: 'local',
    h1: { flowsRedirected: 1 },
    says: /1 flows were redirected/,
  },
  {
    name: 'local requests that bypassed the datapath',
    way: 'local',
    h1: { packetsLocal: 10 },
    says: /10 packets stayed/,
  },
  {
    name: 'bare hop traffic handled by the datapath',
    way: 'hop',
    h1: { packetsMac: 3 },
    says: /saw 3 packets meant for the/,
  },
  {
    name: 'bare hop traffic that never reached h2',
    way: 'hop',
    h2: { flowsReceived: 0 },
    says: /received 0 flows via/,
  },
  {
    name: 'requests that bypassed the bare hop',
    way: 'hop',
    h2: { packetsLocal: 999 },
    says: /999 packets arrived at h2/,
  },
  { name: 'packets at h2 in a local run', way: 'local', h2: { packetsLocal: 1 }, says: /reached h2's datapath/ },
]

describe('a run is rejected for', () => {
  it.each(bad)('$name', ({ way, perGet = false, wrk, h1, h2, says }) => {
    const run = goodRun(way, 50)
    const changed = { wrk: { ...run.wrk, ...wrk }, h1: { ...run.h1, ...h1 }, h2: { ...run.h2, ...h2 } }
    const problems = runProblems(way, perGet, changed)
    expect(problems.join('; ')).toMatch(says)
  })
})

describe('a run with the eBPF datapath', () => {
  const fast = { ...NONE, packetsMac: 200_000, packetsBypassed: 200_000 }
  it.each([
    { name: 'may punt probes to user space', counts: { h1: { ...fast, packetsPassed: 100 }, h2: NONE }, says: /^$/ },
    {
      name: 'may punt one packet in a thousand',
      counts: { h1: { ...fast, packetsBypassed: 199_800 }, h2: NONE },
      says: /^$/,
    },
    {
      name: 'is rejected when h1 handled more packets in user space',
      counts: { h1: { ...fast, packetsBypassed: 199_799 }, h2: NONE },
      says: /^h1 handled 201 of 200000 packets in user space$/,
    },
    {
      name: 'is rejected when h2 handled all packets in user space',
      counts: { h1: fast, h2: { ...NONE, packetsLocal: 1_000 } },
      says: /^h2 handled 1000 of 1000 packets in user space$/,
    },
    {
      name: 'is rejected when too many packets were punted to user space',
      counts: { h1: { ...fast, packetsPassed: 201 }, h2: NONE },
      says: /^h1 punted 201 packets to user space$/,
    },
  ])('$name', ({ counts, says }) => expect(bpfProblems(counts).join('; ')).toMatch(says))
})

it('the counters of a run are the difference between two readings', () => {
  const before = { h1: { ...NONE, packetsMac: 10 }, h2: NONE }
  const after = { h1: { ...NONE, packetsMac: 15, dropped: 2 }, h2: NONE }
  expect(grownCounts(before, after, 'h1')).toEqual({ ...NONE, packetsMac: 5, dropped: 2 })
})
