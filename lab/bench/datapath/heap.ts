/**
 * Checks the datapath for memory leaks at full packet rate. Compares heap usage after a forced garbage collection early
 * and late in one long run. Half of the frames are ACKs of known flows, and half come from short-lived clients
 * (frames.ts). The datapath is driven as in a daemon. This benchmark does not need an idle machine.
 */
import type { DatapathAlone } from './datapath-alone-main.ts'
import { type DatapathSample, startAlone } from './datapath-alone.ts'
import { PLANTED_BYTES_MIN } from '../collected-heap.ts'
import { pauseRun, type RunContext } from '../context.ts'
import { count, percent } from '../format.ts'
import { type BenchResult, failedChecks, LIMIT_COLUMNS, type ResultTable, tableOf } from '../tables.ts'

const FLOWS = 1_000
/** The readings are evenly spaced. The first is taken after a fifth of the time. */
const READINGS = 5
const MINUTES_FOR_A_VERDICT = 10
const GROWN_BYTES_MAX = 1e6
/** Time by which the sender outlasts the readings. */
const OVERTIME_MS = 60_000
/** Minimum number of packets on each path between the first and the last reading. */
const PACKETS_MIN = 1_000

export type HeapSample = Awaited<ReturnType<DatapathAlone['heap']>>

export interface HeapRaw {
  minutes: number
  readings: HeapSample[]
  /** Counters at the first and the last reading. */
  from: DatapathSample
  to: DatapathSample
}

export async function bench(context: RunContext): Promise<BenchResult> {
  const { minutes } = context.options
  const windowMs = minutes * 60_000
  const spec = { mode: 'mac', flows: FLOWS, windowMs } as const
  const { blaster, datapath, sampleAll } = await startAlone(context, spec, windowMs + 2 * OVERTIME_MS)
  await datapath.call('govern')
  // The sender is killed before it returns. If it fails earlier, the counters reject the run.
  blaster.call('churn', windowMs + OVERTIME_MS).catch(() => undefined)
  const readings: HeapSample[] = []
  const samples: DatapathSample[] = []
  const startedMs = performance.now()
  for (let reading = 1; reading <= READINGS; reading++) {
    await pauseRun(context, startedMs + (windowMs * reading) / READINGS - performance.now())
    samples.push(await sampleAll())
    const heap = await datapath.call('heap')
    readings.push(heap)
    const minute = ((minutes * reading) / READINGS).toFixed(1)
    context.say(`  minute ${minute}: ${megabytes(usedBytes(heap))} in use, ${count(heap.flowEntries)} flows`)
  }
  const raw = { minutes, readings, from: samples[0]!, to: samples.at(-1)! }
  return { sections: [heapTable(raw)], raw }
}

const usedBytes = ({ main, worker }: HeapSample): number => main.usedBytes + worker.usedBytes

/** Returns the reasons why a run proves nothing about leaks. */
function heapProblems({ readings, from, to }: HeapRaw): string[] {
  const [first, last] = [readings[0]!, readings.at(-1)!]
  const [forwarded, delivered] = [to.packetsMac - from.packetsMac, to.packetsLocal - from.packetsLocal]
  return failedChecks(
    ...(['main', 'worker'] as const).map((isolate) => {
      const heaps = readings.map((reading) => reading[isolate])
      const kept = heaps.filter((heap) => heap.plantedBytes - heap.usedBytes < PLANTED_BYTES_MIN).length
      return kept > 0 && `${kept} garbage collections in the ${isolate} isolate did not free the test allocation`
    }),
    forwarded < PACKETS_MIN && `only ${forwarded} packets were forwarded`,
    delivered < PACKETS_MIN && `only ${delivered} packets were delivered locally`,
    last.flowsRedirected <= first.flowsRedirected && 'no flow was opened',
    ...['orphansLocal', 'fragmentsWaited'].map(
      (event) => !(last.events[event]! > first.events[event]!) && `no packet was counted as ${event}`,
    ),
    to.links!.device.txDropped <= from.links!.device.txDropped && 'the sender was slower than the datapath',
  )
}

export function heapTable(raw: HeapRaw): ResultTable {
  const { minutes, readings, from, to } = raw
  const problems = heapProblems(raw)
  const row = (name: string, of: (reading: HeapSample) => number, atMost?: number) => {
    const values = readings.map(of)
    return { name, problems, values, value: values.at(-1)! - values[0]!, atMost, show: megabytes }
  }
  const seconds = (to.atMs - from.atMs) / 1_000
  const packets = to.packetsMac + to.packetsLocal - from.packetsMac - from.packetsLocal
  const flows = readings.at(-1)!.flowsRedirected - readings[0]!.flowsRedirected
  return tableOf({
    title: 'Heap usage after forced garbage collection, at full packet rate',
    how:
      `The TUN datapath runs for ${minutes} minutes. Of five evenly spaced readings, the last is compared ` +
      'with the first.\nHalf of the frames are ACKs of known flows. The rest are SYNs, FINs, RSTs, flow misses, ' +
      'fragments and ICMP errors.',
    rows: [
      row('both isolates', usedBytes, GROWN_BYTES_MAX),
      row('main isolate', ({ main }) => main.usedBytes),
      row('worker isolate', ({ worker }) => worker.usedBytes),
      row('array buffers, both isolates', ({ main, worker }) => main.bufferBytes + worker.bufferBytes),
      row('resident memory', ({ rssBytes }) => rssBytes),
    ],
    columns: {
      target: LIMIT_COLUMNS.target,
      growth: LIMIT_COLUMNS.measured,
      verdict: (one) =>
        one.atMost !== undefined && minutes < MINUTES_FOR_A_VERDICT ? 'open' : LIMIT_COLUMNS.verdict(one),
      'each reading': ({ values }) => values.map(megabytes).join(' '),
    },
    remarks: [
      `${count(packets / seconds)} packets/s and ${count(flows / seconds)} new flows/s; worker CPU utilization ` +
        percent((to.workerCpuMs - from.workerCpuMs) / (to.atMs - from.atMs)),
      `flow entries at each reading: ${readings.map(({ flowEntries }) => count(flowEntries)).join(' ')}`,
    ],
  })
}

function megabytes(bytes: number): string {
  // Adding 0 turns a negative zero into 0.
  return `${(Math.round(bytes / 1e4) / 100 + 0).toFixed(2)} MB`
}
