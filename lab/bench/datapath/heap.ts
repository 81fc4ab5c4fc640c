/**
 * Checks the datapath for memory leaks at full packet rate. Compares heap usage after a forced garbage collection early
 * and late in one long run. Half of the frames are ACKs of known flows, and half come from short-lived clients
 * (frames.ts). The datapath is driven as in a daemon. This benchmark does not need an idle machine.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { type IsolateHeap, PLANTED_BYTES_MIN } from '../collected-heap.ts'
import { type DatapathSample, type HeapSample, startBlaster, startDatapath } from './datapath-alone.ts'
import { type BenchResult, count, percent, type ResultTable, type Row, type RunContext } from '../tables.ts'

const FLOWS = 1_000
/** Number of readings. The first is taken after a fifth of the time: at minute 2 of 10. */
const READINGS = 5
/** Length of a run from which on its growth is judged. */
const MINUTES_FOR_A_VERDICT = 10
const GROWN_BYTES_MAX = 1e6
const ANSWER_MS = 180_000
const OVERTIME_MS = 60_000
/** Smallest number of packets that go each way between the two readings: enough to speak of a rate. */
const PACKETS_MIN = 1_000

export interface HeapRaw {
  minutes: number
  readings: HeapSample[]
  /** Counters at the first and the last reading. */
  from: DatapathSample
  to: DatapathSample
}

export async function benchHeap(context: RunContext): Promise<BenchResult> {
  const raw = await measure(context)
  return { sections: [heapSection(raw)], raw }
}

async function measure({ options, signal, say }: RunContext): Promise<HeapRaw> {
  const { minutes } = options
  const blaster = startBlaster(signal)
  const datapath = startDatapath(signal)
  try {
    await blaster.receive('born', ANSWER_MS)
    const setup = { type: 'setup', mode: 'mac', workers: 1, blasterPid: blaster.pid } as const
    const { mac } = await datapath.ask(setup, 'ready', ANSWER_MS)
    await blaster.ask({ type: 'open', mac, flows: FLOWS, clients: 1 }, 'opened', ANSWER_MS)
    await datapath.ask({ type: 'govern' }, 'governed', ANSWER_MS)
    const forMs = minutes * 60_000
    blaster.send({ type: 'churn', forMs: forMs + OVERTIME_MS })
    const readings: HeapSample[] = []
    const samples: DatapathSample[] = []
    const startedMs = performance.now()
    for (let reading = 1; reading <= READINGS; reading++) {
      await sleep(Math.max(0, startedMs + (forMs * reading) / READINGS - performance.now()), undefined, { signal })
      samples.push((await datapath.ask({ type: 'sample', links: true }, 'sample', ANSWER_MS)).sample)
      const { heap } = await datapath.ask({ type: 'heap' }, 'heap', ANSWER_MS)
      readings.push(heap)
      const used = megabytes(heap.main.usedBytes + heap.worker.usedBytes)
      say(`  minute ${((minutes * reading) / READINGS).toFixed(1)}: ${used} in use, ${count(heap.flowEntries)} flows`)
    }
    return { minutes, readings, from: samples[0]!, to: samples.at(-1)! }
  } finally {
    await Promise.all([blaster.end(), datapath.end()])
  }
}

/** Reasons why a run shows nothing about memory; empty if it does. */
export function heapProblems({ readings, from, to }: HeapRaw): string[] {
  const problems: string[] = []
  const must = (holds: boolean, otherwise: string): void => {
    if (!holds) problems.push(otherwise)
  }
  const [first, last] = [readings[0]!, readings.at(-1)!]
  for (const isolate of ['main', 'worker'] as const) {
    const kept = readings.filter((reading) => !wasCollected(reading[isolate])).length
    must(kept === 0, `${kept} garbage collections in the ${isolate} isolate did not free the test allocation`)
  }
  const handled = (name: keyof DatapathSample & `packets${string}`): number => to[name] - from[name]
  must(handled('packetsMac') >= PACKETS_MIN, `only ${handled('packetsMac')} packets were forwarded`)
  must(handled('packetsLocal') >= PACKETS_MIN, `only ${handled('packetsLocal')} packets were delivered locally`)
  must(last.flowsRedirected > first.flowsRedirected, 'no flow was opened')
  for (const event of ['orphansLocal', 'fragmentsWaited']) {
    must(last.events[event]! > first.events[event]!, `no packet was counted as ${event}`)
  }
  must(to.links!.device.txDropped > from.links!.device.txDropped, 'the sender was slower than the datapath')
  return problems
}

function wasCollected({ usedBytes, plantedBytes }: IsolateHeap): boolean {
  return plantedBytes - usedBytes >= PLANTED_BYTES_MIN
}

export function heapSection(raw: HeapRaw): ResultTable {
  const { minutes, readings, from, to } = raw
  const [first, last] = [readings[0]!, readings.at(-1)!]
  const problems = heapProblems(raw)
  const row = (name: string, of: (reading: HeapSample) => number, bytesMax?: number): Row => {
    if (problems.length > 0) return { name, refused: problems }
    const grown = of(last) - of(first)
    const verdict = minutes < MINUTES_FOR_A_VERDICT ? 'open' : grown <= bytesMax! ? 'met' : 'missed'
    const judged = bytesMax === undefined ? ['–', '–'] : [`≤ ${megabytes(bytesMax)}`, verdict]
    return {
      name,
      cells: [judged[0]!, megabytes(grown), judged[1]!, readings.map((at) => megabytes(of(at))).join(' ')],
    }
  }
  const seconds = (to.atMs - from.atMs) / 1_000
  const packets = to.packetsMac + to.packetsLocal - from.packetsMac - from.packetsLocal
  const flows = last.flowsRedirected - first.flowsRedirected
  return {
    title: 'Heap usage after forced garbage collection, at full packet rate',
    how:
      `The TUN datapath runs for ${minutes} minutes. Of five evenly spaced readings, the last is compared ` +
      'with the first.\nHalf of the frames are ACKs of known flows. The rest are SYNs, FINs, RSTs, flow misses, ' +
      'fragments and ICMP errors.',
    columns: ['target', 'growth', 'verdict', 'each reading'],
    rows: [
      row('both isolates', ({ main, worker }) => main.usedBytes + worker.usedBytes, GROWN_BYTES_MAX),
      row('main isolate', ({ main }) => main.usedBytes),
      row('worker isolate', ({ worker }) => worker.usedBytes),
      row('array buffers, both isolates', ({ main, worker }) => main.bufferBytes + worker.bufferBytes),
      row('resident memory', ({ rssBytes }) => rssBytes),
    ],
    remarks: [
      `${count(packets / seconds)} packets/s and ${count(flows / seconds)} new flows/s; worker CPU utilization ` +
        percent((to.workerCpuMs - from.workerCpuMs) / (to.atMs - from.atMs)),
      `flow entries at each reading: ${readings.map(({ flowEntries }) => count(flowEntries)).join(' ')}`,
    ],
  }
}

function megabytes(bytes: number): string {
  // Adding 0 makes a rounded-off minus disappear.
  return `${(Math.round(bytes / 1e4) / 100 + 0).toFixed(2)} MB`
}
