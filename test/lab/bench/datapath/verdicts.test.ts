/** Tests the validation and verdicts of the datapath benchmarks. */
import { expect, test } from 'vitest'
import { PLANTED_BYTES_MIN } from '../../../../lab/bench/collected-heap.ts'
import { costTable } from '../../../../lab/bench/datapath/cost.ts'
import type { PacketMode } from '../../../../lab/bench/datapath/datapath-alone.ts'
import { type HeapRaw, type HeapSample, heapTable } from '../../../../lab/bench/datapath/heap.ts'
import { evaluate, pairsTable } from '../../../../lab/bench/datapath/packets.ts'
import { cellsOf, datapathSample, refused, type SampleChanges } from '../fixtures.ts'

/** Evaluates a run of 900 frames, of which 600 are forwarded within the window. */
function evaluated(mode: PacketMode, after: SampleChanges, mustOverrun = false) {
  const windowEnd = datapathSample({
    packetsMac: 600,
    packetsIpip: 600,
    packetsLocal: 600,
    atMs: 1e3,
    workerCpuMs: 600,
  })
  const samples = { before: datapathSample(), windowStart: datapathSample(), windowEnd, after: datapathSample(after) }
  const blast = { sent: 900, refused: 0, tookMs: 2_000 }
  return evaluate({ mode, flows: 1, windowMs: 1_000 }, { ...samples, blast }, mustOverrun)
}

test.each<[PacketMode, SampleChanges, RegExp]>([
  ['mac', { packetsMac: 700, full: 200, drops: { 'device-queue-full': 200 }, sent: 700 }, /^$/],
  ['mac', { packetsMac: 900, drops: { 'send-queue-full': 50 }, sent: 850, lost: 50 }, /^$/],
  ['local', { packetsLocal: 900, delivered: 900 }, /^$/],
  ['local', { packetsLocal: 900, delivered: 1 }, /^forwarded vs. delivered/],
  ['mac', { packetsMac: 800, sent: 800 }, /^sent vs. read/],
  ['mac', { packetsMac: 900, sent: 800 }, /transmitted on eth0/],
  ['mac', { packetsLocal: 900 }, /nothing was forwarded/],
  ['mac', { packetsMac: 800, drops: { 'tcp-checksum': 100 }, sent: 800 }, /rejected 100/],
])('frames are accounted for: %s with %j: %s', (mode, after, problem) => {
  expect(evaluated(mode, after).problems.join('; ')).toMatch(problem)
})

test('figures cover the window, and egress drops do not count as forwarded', () => {
  const { figures } = evaluated('ipip', { packetsIpip: 900, sent: 810, lost: 90 })
  expect(figures).toMatchObject({
    forwardedPerSecond: 540,
    offeredPerSecond: 450,
    workerShare: 0.6,
    cpuNsPerPacket: 1e6,
  })
})

test('the comparison with the C program needs a compiler and a sender that overruns the reader', () => {
  const runs = (full: number) => [evaluated('local', { packetsLocal: 900 - full, delivered: 900 - full, full }, true)]
  const cellsAgainst = (C: ReturnType<typeof runs>) => cellsOf(pairsTable({ local: runs(100), mac: runs(100), C }))
  expect(cellsAgainst(runs(100))).toMatchObject({ target: '≥ 0.800', median: '1.000' })
  expect(cellsAgainst(runs(1))).toEqual(refused(/the sender was the bottleneck/))
  expect(cellsOf(pairsTable({ local: [], mac: [], C: [] }, ['no compiler']))).toEqual(refused(/^no compiler$/))
})

test.each([
  [32, 8, 'met'],
  [33, 8, 'missed'],
  [160, 40, 'met'],
])('a test run of %i ns, against a reference of %i ns, has the target of 3 %s', (wholeNs, subtractedNs, verdict) => {
  const samples = Array.from({ length: 6 }, () => ({ wholeNs, subtractedNs, problems: [] }))
  const row = { name: 'packet', ratioMax: 3, samples, referenceNs: samples.map(() => subtractedNs) }
  expect(cellsOf(costTable([row], 0))).toMatchObject({ median: `${wholeNs - subtractedNs} ns`, verdict })
})

function reading(step: number, usedBytes = 0, plantedBytes = usedBytes + PLANTED_BYTES_MIN) {
  const worker = { usedBytes, bufferBytes: 0, plantedBytes }
  const counts = { flowEntries: 1, flowsRedirected: step, events: { orphansLocal: step, fragmentsWaited: step } }
  return { atMs: step, main: { ...worker, usedBytes: 0 }, worker, rssBytes: 0, ...counts } as HeapSample
}

test.each<[string, Partial<HeapRaw>, object]>([
  ['shrinks slightly', { readings: [reading(1, 2_000), reading(2)] }, { growth: '0.00 MB', verdict: 'met' }],
  ['grows too much', {}, { growth: '1.10 MB', verdict: 'missed' }],
  ['grows in a short run', { minutes: 2 }, { verdict: 'open' }],
  [
    'is not collected',
    { readings: [reading(1, 9e6, 9e6), reading(2)] },
    refused(/1 garbage collections in the worker/),
  ],
  ['sees no new flows', { readings: [reading(1), reading(1)] }, refused(/no flow .*orphansLocal; .*fragmentsWaited/)],
  ['sees no traffic', { to: datapathSample() }, refused(/0 packets were forwarded.*locally.*slower than the datapath/)],
])('a heap that %s', (_name, changes, cells) => {
  const to = datapathSample({ atMs: 1_000, packetsMac: 1_000, packetsLocal: 1_000, full: 1 })
  const raw = { minutes: 10, readings: [reading(1), reading(2, 1.1e6)], from: datapathSample(), to }
  expect(cellsOf(heapTable({ ...raw, ...changes }))).toMatchObject(cells)
})
