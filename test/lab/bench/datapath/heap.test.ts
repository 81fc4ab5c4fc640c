/** Tests the validation and verdicts of the heap benchmark. */
import { describe, expect, it } from 'vitest'
import { PLANTED_BYTES_MIN } from '../../../../lab/bench/collected-heap.ts'
import type { DatapathSample, HeapSample } from '../../../../lab/bench/datapath/datapath-alone.ts'
import { heapProblems, type HeapRaw, heapSection } from '../../../../lab/bench/datapath/heap.ts'

const NO_LINK = { rxBytes: 0, rxPackets: 0, rxDropped: 0, txBytes: 0, txPackets: 0, txDropped: 0 }

function reading(minute: number, workerBytes = 10e6): HeapSample {
  const isolate = (usedBytes: number): HeapSample['main'] => ({
    usedBytes,
    bufferBytes: 1e6,
    plantedBytes: usedBytes + PLANTED_BYTES_MIN,
  })
  return {
    atMs: minute * 60_000,
    main: isolate(5e6),
    worker: isolate(workerBytes),
    rssBytes: 1e8,
    flowEntries: 1_000,
    flowsRedirected: minute * 1_000,
    events: { orphansLocal: minute, fragmentsWaited: minute },
  }
}

function sample(minute: number): DatapathSample {
  const packets = {
    packetsLocal: minute * 10_000,
    packetsMac: minute * 20_000,
    packetsIpip: 0,
    packetsHeld: 0,
    drops: {},
  }
  const links = { eth0: NO_LINK, device: { ...NO_LINK, txDropped: minute }, deliveredPackets: 0 }
  return { atMs: minute * 60_000, flowEntries: 1_000, ...packets, workerCpuMs: minute, workerWaitMs: 0, links }
}

function raw(minutes: number, grownBytes = 0): HeapRaw {
  const readings = [reading(minutes / 5), reading(minutes, 10e6 + grownBytes)]
  return { minutes, readings, from: sample(minutes / 5), to: sample(minutes) }
}

it.each([
  { name: 'no growth', run: raw(10), grown: '0.00 MB', verdict: 'met' },
  { name: 'less', run: raw(10, -2_000), grown: '0.00 MB', verdict: 'met' },
  { name: 'growth of one megabyte', run: raw(10, 1e6), grown: '1.00 MB', verdict: 'met' },
  { name: 'growth above one megabyte', run: raw(10, 1.1e6), grown: '1.10 MB', verdict: 'missed' },
  { name: 'growth in a run too short for a verdict', run: raw(2, 1.1e6), grown: '1.10 MB', verdict: 'open' },
])('$name', ({ run, grown, verdict }) => {
  const [row] = heapSection(run).rows
  expect('cells' in row! ? row.cells.slice(1, 3) : row).toEqual([grown, verdict])
})

describe('is rejected if', () => {
  const kept = { ...reading(2), worker: { usedBytes: 10e6, bufferBytes: 0, plantedBytes: 10e6 } }
  it.each<{ name: string; change: Partial<HeapRaw>; says: RegExp }>([
    {
      name: 'nothing was collected',
      change: { readings: [kept, reading(10)] },
      says: /1 garbage collections in the worker/,
    },
    { name: 'nothing was forwarded', change: { to: { ...sample(10), packetsMac: 40_000 } }, says: /only 0 packets/ },
    {
      name: 'no slow path was exercised',
      change: { readings: [reading(2), { ...reading(10), events: reading(2).events, flowsRedirected: 2_000 }] },
      says: /no flow was opened; .*orphansLocal; .*fragmentsWaited/,
    },
    {
      name: 'the datapath was not saturated',
      change: { to: { ...sample(10), links: sample(2).links! } },
      says: /slower than the datapath/,
    },
  ])('$name', ({ change, says }) => expect(heapProblems({ ...raw(10), ...change }).join('; ')).toMatch(says))
})
