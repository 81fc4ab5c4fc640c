/**
 * Measures the eBPF program's cost in ns per packet: the time that the kernel reports for a few hundred thousand test
 * runs (program-runs.ts), minus the time of an empty program. Packet types are interleaved, so background load affects
 * them equally.
 */
import { ProgramRuns } from './program-runs.ts'
import { median, pairedRatios, summarize, type Target } from '../statistics.ts'
import {
  type BenchResult,
  count,
  pauseRun,
  RATIO_COLUMNS,
  ratioCells,
  type Row,
  type RunContext,
  summaryCells,
} from '../tables.ts'
import { DEFAULTS } from '../../../node/config/keys.ts'

const PACKETS = 200_000
/** Number of bursts in which new flows come, 8,000 in each. */
const SYN_BURSTS = 25
/** Largest number of flows: as many fit into the default flow table. */
const MANY_FLOWS = 1_000_000
/** Rounds for each of `--pairs`. */
const ROUNDS = 7

interface CostRow {
  name: string
  /** Target, ns. */
  atMost: number | undefined
  whole: (runs: ProgramRuns) => number
  /** Part of the time that is not the program's own. */
  subtracted: (runs: ProgramRuns) => number
}

const PACKET_ROWS: readonly CostRow[] = [
  {
    name: 'known flow, mac',
    atMost: 25,
    whole: (runs) => runs.run('dpr_xdp', 'known, by mac', PACKETS),
    subtracted: (runs) => runs.run('nothing', 'known, by mac', PACKETS),
  },
  {
    name: 'known UDP flow, mac',
    atMost: undefined,
    whole: (runs) => runs.run('dpr_xdp', 'known, of UDP', PACKETS),
    subtracted: (runs) => runs.run('nothing', 'known, of UDP', PACKETS),
  },
  {
    name: 'known flow, ipip',
    atMost: 60,
    whole: (runs) => runs.run('dpr_xdp', 'known, by ipip', PACKETS),
    subtracted: (runs) => runs.run('move', 'known, by ipip', PACKETS),
  },
  {
    name: 'new flow, mac',
    atMost: 120,
    whole: (runs) => runs.runSyns('dpr_xdp', SYN_BURSTS),
    subtracted: (runs) => runs.runSyns('nothing', SYN_BURSTS),
  },
  {
    name: 'not addressed to a VIP',
    atMost: 15,
    whole: (runs) => runs.run('dpr_xdp', 'not ours', PACKETS),
    subtracted: (runs) => runs.run('nothing', 'not ours', PACKETS),
  },
  {
    name: 'unmodified egress packet (tc)',
    atMost: 5,
    whole: (runs) => runs.runLeaving('dpr_reply', PACKETS),
    subtracted: (runs) => runs.runLeaving('nothing', PACKETS),
  },
]
/** Rows of known flows that stay here, over IPv4 and over IPv6. */
const LOCAL_ROWS = ([4, 6] as const).map((family): CostRow => ({
  name: `known local flow (tc), IPv${family}`,
  atMost: undefined,
  whole: (runs) => runs.runLocal(family, PACKETS),
  subtracted: (runs) => runs.runLocal('nothing', PACKETS),
}))
const IPV6_TARGET: Target = { atMost: 1.3 }
const UDP_TARGET: Target = { atMost: 1.2 }

/** Rows of known flows in random order: what a packet costs that misses the processor's caches. */
const FLOWS_ROWS = (
  [
    [1_000, 30],
    [100_000, 170],
    [MANY_FLOWS, 250],
  ] as const
).map(([random, atMost]): CostRow => ({
  name: `known flow, mac, ${count(random)} flows`,
  atMost,
  whole: (runs) => runs.run('dpr_xdp', 'ack', PACKETS, { random }),
  subtracted: (runs) => runs.run('nothing', 'ack', PACKETS, { random }),
}))

interface CostRaw {
  name: string
  atMost: number | undefined
  wholeNs: number[]
  subtractedNs: number[]
}

export async function benchCost(context: RunContext): Promise<BenchResult> {
  const runs = new ProgramRuns(DEFAULTS.datapath.flowTableEntries)
  try {
    const raw = await measure(context, runs, [...PACKET_ROWS, ...LOCAL_ROWS])
    const [ipv4, ipv6] = raw.slice(PACKET_ROWS.length).map(own) as [number[], number[]]
    const [tcp, udp] = raw.map(own) as [number[], number[]]
    context.say(`  ${count(MANY_FLOWS)} flows`)
    const ackNs = await runs.fill(MANY_FLOWS)
    raw.push(...(await measure(context, runs, FLOWS_ROWS)))
    const section = {
      title: 'eBPF program, ns per packet',
      how:
        `BPF test runs of dpr_xdp, ${count(PACKETS)} packets each; ${raw[0]!.wholeNs.length} interleaved rounds. ` +
        'The time of a program that only returns XDP_TX is subtracted.\n' +
        'For ipip, the time to remove the outer header between packets is also subtracted.',
      columns: ['target', 'median', '95 % interval', 'verdict', 'total', 'subtracted'],
      rows: raw.map(report),
      remarks: [
        'the cost of a new flow is that of its SYN; the following ACK inserts the flow into the eBPF map, in ' +
          `${ackNs.toFixed(0)} ns on average`,
      ],
    }
    const ratio = (name: string, target: Target, ours: number[], reference: number[]): Row => ({
      name,
      cells: ratioCells(
        pairedRatios(ours, reference),
        target,
        nanoseconds(median(ours)),
        nanoseconds(median(reference)),
      ),
    })
    const ratios = {
      title: 'Cost ratios between packet types',
      how: 'Ratios of the results above, computed per round.',
      columns: RATIO_COLUMNS,
      rows: [
        ratio('known local flow (tc), IPv6 ÷ IPv4', IPV6_TARGET, ipv6, ipv4),
        ratio('known flow, mac, UDP ÷ TCP', UDP_TARGET, udp, tcp),
      ],
      remarks: [],
    }
    return { sections: [section, ratios], raw: { rows: raw, ackNs } }
  } finally {
    runs.close()
  }
}

async function measure(context: RunContext, runs: ProgramRuns, rows: readonly CostRow[]): Promise<CostRaw[]> {
  const raw = rows.map(({ name, atMost }): CostRaw => ({ name, atMost, wholeNs: [], subtractedNs: [] }))
  for (let round = 0; round < context.options.pairs * ROUNDS; round++) {
    // Test runs do not return to the event loop, where signals are heard.
    await pauseRun(context, 1)
    for (const [i, { whole, subtracted }] of rows.entries()) {
      raw[i]!.wholeNs.push(whole(runs))
      raw[i]!.subtractedNs.push(subtracted(runs))
    }
  }
  return raw
}

function own({ wholeNs, subtractedNs }: CostRaw): number[] {
  return wholeNs.map((ns, i) => ns - subtractedNs[i]!)
}

function report(row: CostRaw): Row {
  const { name, atMost, wholeNs, subtractedNs } = row
  const cells = summaryCells(summarize(own(row)), atMost === undefined ? undefined : { atMost }, nanoseconds)
  return { name, cells: [...cells, nanoseconds(median(wholeNs)), nanoseconds(median(subtractedNs))] }
}

function nanoseconds(value: number): string {
  return `${value.toFixed(0)} ns`
}
