/** Tests the parsing of ab output, the validation of runs, and the latency table. */
import { describe, expect, it } from 'vitest'
import { latencyProblems, latencyRows, type LatencyRun } from '../../../../lab/bench/hosts/latency.ts'
import type { DatapathCounts } from '../../../../lab/bench/labs.ts'
import { parseAb } from '../../../../lab/load/tools.ts'

const OUTPUT = `Concurrency Level:      1
Time taken for tests:   5.000 seconds
Complete requests:      50000
Failed requests:        0
Keep-Alive requests:    50000
`
const CSV = 'Percentage served,Time in ms\n0,0.061\n5,0.070\n50,0.090\n99,0.250\n100,7.001\n'

describe('ab', () => {
  const expected = { requests: 50_000, failed: 0, kept: 50_000, badAnswers: 0, p50Us: 90, p99Us: 250 }
  it.each([
    { name: 'a clean run', output: OUTPUT, result: expected },
    {
      name: 'non-2xx responses',
      output: `${OUTPUT}Non-2xx responses:      3\n`,
      result: { ...expected, badAnswers: 3 },
    },
  ])('$name', ({ output, result }) => expect(parseAb(output, CSV)).toEqual(result))

  it.each([
    { name: 'nothing', output: '', csv: CSV },
    { name: 'no percentiles', output: OUTPUT, csv: 'Percentage served,Time in ms\n' },
  ])('rejects $name', ({ output, csv }) => expect(() => parseAb(output, csv)).toThrow(/unexpected ab output/))
})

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
const AB = parseAb(OUTPUT, CSV)

function good(way: 'mac' | 'ipip' | 'direct', p50Us = 90, p99Us = 250): LatencyRun {
  const ab = { ...AB, p50Us, p99Us }
  if (way === 'direct') return { ab, h1: NONE, h2: NONE }
  const packets = way === 'mac' ? { packetsMac: 60_000 } : { packetsIpip: 60_000 }
  return { ab, h1: { ...NONE, flowsRedirected: 1, ...packets }, h2: { ...NONE, flowsReceived: 1 } }
}

describe('a run', () => {
  it.each(['mac', 'ipip', 'direct'] as const)('%s is valid', (way) =>
    expect(latencyProblems(way, good(way))).toEqual([]),
  )

  it.each<{ name: string; way: 'mac' | 'direct'; ab?: object; h1?: object; h2?: object; says: RegExp }>([
    { name: 'too few requests', way: 'mac', ab: { requests: 999, kept: 999 }, says: /999 requests are too few/ },
    { name: 'failures', way: 'mac', ab: { failed: 1 }, says: /1 requests failed/ },
    { name: 'error responses', way: 'direct', ab: { badAnswers: 2 }, says: /2 responses/ },
    { name: 'a connection per GET', way: 'mac', ab: { kept: 0 }, says: /closed the connection/ },
    { name: 'a flow served locally', way: 'mac', h1: { flowsRedirected: 0 }, says: /0 flows were redirected/ },
    { name: 'a flow that never reached h2', way: 'mac', h2: { flowsReceived: 0 }, says: /received 0 flows/ },
    {
      name: 'requests that bypassed the datapath',
      way: 'mac',
      h1: { packetsMac: 9 },
      says: /9 packets were forwarded via mac/,
    },
    { name: 'the wrong forwarding mode', way: 'mac', h1: { packetsIpip: 9 }, says: /9 packets used the wrong/ },
    {
      name: 'direct traffic through a datapath',
      way: 'direct',
      h2: { packetsLocal: 4 },
      says: /4 packets of a direct run/,
    },
  ])('is rejected for $name', ({ way, ab, h1, h2, says }) => {
    const run = good(way)
    const changed = { ab: { ...run.ab, ...ab }, h1: { ...run.h1, ...h1 }, h2: { ...run.h2, ...h2 } }
    expect(latencyProblems(way, changed).join('; ')).toMatch(says)
  })
})

describe('the rows', () => {
  it('show the added latency for each pair', () => {
    const rows = latencyRows({
      datapath: 'tun',
      mode: 'mac',
      through: [good('mac', 150, 900), good('mac', 190, 1_500)],
      direct: [good('direct', 90, 250), good('direct', 80, 300)],
    })
    expect(rows.map((row) => ('cells' in row ? [row.name, row.cells[1], row.cells[4]] : row))).toEqual([
      ['p50, redirected via mac', '85 µs', '60 110'],
      ['p99, redirected via mac', '925 µs', '650 1,200'],
    ])
  })

  it('are rejected for the eBPF datapath when user space handled the packets', () => {
    const rows = latencyRows({ datapath: 'bpf', mode: 'mac', through: [good('mac')], direct: [good('direct')] })
    expect(rows.map((row) => ('refused' in row ? row.refused : row))).toEqual([
      ['h1 handled 60000 of 60000 packets in user space'],
      ['h1 handled 60000 of 60000 packets in user space'],
    ])
  })

  it('are rejected if any run is invalid', () => {
    const rows = latencyRows({ datapath: 'tun', mode: 'ipip', through: [good('mac')], direct: [good('direct')] })
    expect(rows.map((row) => 'refused' in row)).toEqual([true, true])
  })
})
