/**
 * Measures the throughput of one large transfer through DPR ÷ direct, over 1 Gbit/s links and without a rate limit. An
 * upload passes through h1 entirely, in GSO packets of up to 64 KB. It therefore measures copying and system calls per
 * GSO packet, whereas `get` measures them per small packet. In a download, only the ACKs pass through h1.
 *
 *   through   client ─▶ router ─▶ h1 (policy router: redirects all) ─▶ h2 ─▶ client   ÷   client ─▶ router ─▶ h2
 *
 * The eBPF datapath needs no copies or system calls, so it is compared with the bare hop (bare-hop.ts) instead. That
 * comparison uses uploads without a rate limit, which reveal other regressions such as broken GSO.
 *
 * The rate limit is a token bucket on each host's link, in both directions. A transfer first passes the switch port of
 * h1, or that of h2 if it is direct. Both ports have the same bucket, so the client has the same limit on both paths.
 * The links after h1 may add further delay. The client, router and switch have no other limits.
 *
 * nginx discards uploads and serves a sparse file, so that disk I/O does not mask network performance. nginx responds
 * to an upload early, and curl stops its timer when it hands the last byte to the kernel. At most one socket buffer (a
 * few MB of 1 GiB, on both paths) is still in flight then. Interface counters verify that all data took the expected
 * path.
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { type BareHop, withBareHop } from './bare-hop.ts'
import { bpfProblems } from './gets.ts'
import { cpuBetween, type CpuReading, readCpu } from '../kernel-counts.ts'
import { type BothCounts, countsAtRest, grownCounts, inLab, interfaceCounts } from '../labs.ts'
import { median, pairedRatios, type Target } from '../statistics.ts'
import {
  type BenchResult,
  count,
  interleave,
  RATIO_COLUMNS,
  ratioCells,
  type ResultTable,
  type Row,
  type RunContext,
} from '../tables.ts'
import type { Lab } from '../../lab.ts'
import { NGINX_SERVER } from '../../server/nginx.ts'
import type { DatapathName } from '../../spec.ts'
import { type Direction, makeSparse, runCurl } from '../../load/tools.ts'

const LINK_MBIT = 1_000
/** Share of the limit below which direct transfers were held up by something else, the machine say. */
const FILLED_SHARE = 0.9
/** Name of the file that is transferred. */
const FILE = 'body'

interface BulkRow {
  mode: 'mac' | 'ipip'
  direction: Direction
  /** Target ratio; undefined if there is none. */
  target: Target | undefined
}

interface Group {
  linkMbit: number | undefined
  rows: readonly BulkRow[]
}

const GROUPS: Readonly<Record<DatapathName, readonly Group[]>> = {
  tun: [
    {
      linkMbit: LINK_MBIT,
      rows: [
        { mode: 'mac', direction: 'upload', target: { atLeast: 0.95 } },
        { mode: 'mac', direction: 'download', target: { atLeast: 0.95 } },
        { mode: 'ipip', direction: 'upload', target: { atLeast: 0.9 } },
        { mode: 'ipip', direction: 'download', target: { atLeast: 0.95 } },
      ],
    },
    {
      linkMbit: undefined,
      rows: [
        { mode: 'mac', direction: 'upload', target: undefined },
        { mode: 'mac', direction: 'download', target: undefined },
        { mode: 'ipip', direction: 'upload', target: undefined },
        { mode: 'ipip', direction: 'download', target: undefined },
      ],
    },
  ],
  bpf: [
    {
      linkMbit: undefined,
      rows: [
        { mode: 'mac', direction: 'upload', target: { atLeast: 0.95 } },
        { mode: 'ipip', direction: 'upload', target: { atLeast: 0.9 } },
      ],
    },
  ],
}
/** References that a transfer through DPR is compared with, by engine. */
const REFERENCES = { tun: 'direct', bpf: 'hop' } as const
const REFERENCE_NAMES = { direct: 'direct', hop: 'through a bare hop' } as const
type Reference = keyof typeof REFERENCE_NAMES

interface BulkRaw {
  name: string
  ours: Transfer[]
  reference: Transfer[]
}

interface Measured {
  row: BulkRow
  linkMbit: number | undefined
  reference: Reference
  runs: BulkRaw
}

export async function benchBulk(context: RunContext): Promise<BenchResult> {
  const directory = mkdtempSync(join(tmpdir(), 'dpr-bench-'))
  try {
    const file = join(directory, FILE)
    makeSparse(file, BULK_BYTES)
    const sections: ResultTable[] = []
    const raw: BulkRaw[] = []
    const { datapath } = context.options
    const reference = REFERENCES[datapath]
    for (const { linkMbit, rows } of GROUPS[datapath]) {
      const measured: Measured[] = []
      for (const mode of ['mac', 'ipip'] as const) {
        const spec = { segments: 1, hostsPerSegment: 2, policy: 'router', addressing: mode, linkMbit } as const
        await inLab(context, { ...spec, server: NGINX_SERVER }, async (lab) => {
          makeSparse(join(lab.paths('h2').work, 'files', FILE), BULK_BYTES)
          const measureRows = async (hop?: BareHop): Promise<void> => {
            for (const row of rows.filter((row) => row.mode === mode)) {
              const runs = await measure(context, lab, row, linkMbit, file, hop)
              measured.push({ row, linkMbit, runs, reference })
            }
          }
          await (reference === 'hop' ? withBareHop(lab, mode, measureRows) : measureRows())
        })
      }
      raw.push(...measured.map(({ runs }) => runs))
      sections.push(...sectionsOf(measured, linkMbit, reference))
    }
    return { sections, raw }
  } finally {
    rmSync(directory, { recursive: true, force: true })
  }
}

function nameOf({ mode, direction }: BulkRow, linkMbit: number | undefined): string {
  return `${direction}, ${mode}, ${linkMbit === undefined ? 'no limit' : `${linkMbit / 1_000} Gbit/s`}`
}

/** @param hop the reference; without one that is a transfer that goes directly */
async function measure(
  context: RunContext,
  lab: Lab,
  row: BulkRow,
  linkMbit: number | undefined,
  file: string,
  hop: BareHop | undefined,
): Promise<BulkRaw> {
  const { pairs } = context.options
  const name = nameOf(row, linkMbit)
  const body = row.direction === 'upload' ? file : FILE
  const through = (): Promise<Transfer> => transfer(context, lab, row.direction, lab.host('h1').published[0]!, body)
  const direct = (): Promise<Transfer> => transfer(context, lab, row.direction, lab.host('h2').address, body)
  const reference = hop === undefined ? direct : () => hop.during(through)
  // At memory speed the first run pays for what the kernel keeps afterwards; ten seconds on a slow link hide that.
  if (linkMbit === undefined) for (const warmUp of [through, reference]) await warmUp()
  const runs = await interleave(pairs, { ours: through, reference }, (pair, latest) => {
    const [a, b] = [latest.ours, latest.reference].map(({ bytesPerSecond }) => gigabits(bytesPerSecond))
    context.say(`  ${name}: pair ${pair} of ${pairs}: ${a} ÷ ${b}`)
  })
  return { name, ...runs }
}

async function transfer(
  context: RunContext,
  lab: Lab,
  direction: Direction,
  address: string,
  file: string,
): Promise<Transfer> {
  const daemonPid = lab.toJSON().hosts.find(({ name }) => name === 'h1')!.daemonPid!
  const links = (): Promise<Awaited<ReturnType<typeof interfaceCounts>>[]> =>
    Promise.all(['h1', 'h2'].map((host) => interfaceCounts(lab, host)))
  const before = await countsAtRest(context, lab)
  const [h1Before, h2Before] = await links()
  const cpuBefore = readCpu(daemonPid)
  const { status, bytes, bytesPerSecond } = await runCurl(lab, direction, address, file, context.signal)
  const cpu = cpuBetween(cpuBefore, readCpu(daemonPid))
  const after = await countsAtRest(context, lab)
  const [h1After, h2After] = await links()
  return {
    bytesPerSecond,
    status,
    bodyBytes: bytes,
    h1Rx: h1After!.rxBytes - h1Before!.rxBytes,
    h1Tx: h1After!.txBytes - h1Before!.txBytes,
    h2Rx: h2After!.rxBytes - h2Before!.rxBytes,
    h2Tx: h2After!.txBytes - h2Before!.txBytes,
    h1: grownCounts(before, after, 'h1'),
    h2: grownCounts(before, after, 'h2'),
    cpu,
  }
}

function problemsOf({ row, runs, linkMbit, reference }: Measured): string[] {
  const { mode, direction } = row
  const of = (way: BulkWay) => (run: Transfer) => [
    ...transferProblems(direction, way, linkMbit, run),
    ...(reference === 'hop' ? bpfProblems(run) : []),
  ]
  return [...new Set([...runs.ours.flatMap(of(mode)), ...runs.reference.flatMap(of(reference))])]
}

function sectionsOf(measured: readonly Measured[], linkMbit: number | undefined, reference: Reference): ResultTable[] {
  const other = REFERENCE_NAMES[reference]
  const over = linkMbit === undefined ? 'without a rate limit' : `over ${linkMbit / 1_000} Gbit/s links`
  const ratioRow = (one: Measured): Row => {
    const { row, runs } = one
    const problems = problemsOf(one)
    if (problems.length > 0) return { name: runs.name, refused: problems }
    const rates = [runs.ours, runs.reference].map((side) => side.map((run) => run.bytesPerSecond))
    const [ours, theirs] = rates.map((side) => gigabits(median(side)))
    return { name: runs.name, cells: ratioCells(pairedRatios(rates[0]!, rates[1]!), row.target, ours!, theirs!) }
  }
  const cpuRow = (one: Measured): Row => {
    const { runs } = one
    const problems = problemsOf(one)
    if (problems.length > 0) return { name: runs.name, refused: problems }
    const perGigabyte = (side: readonly Transfer[], of: 'process' | 'machine'): string =>
      `${((median(side.map((run) => run.cpu[of])) * 1e9) / BULK_BYTES).toFixed(2)} s`
    const cells = (['process', 'machine'] as const).flatMap((of) =>
      [runs.ours, runs.reference].map((side) => perGigabyte(side, of)),
    )
    return { name: runs.name, cells }
  }
  return [
    {
      title: `Bulk throughput through DPR ÷ ${other}, ${over}`,
      how:
        `curl transfers ${count(BULK_BYTES)} bytes over one connection; nginx discards uploads and serves a ` +
        `sparse file.\nInterleaved pairs: ${measured[0]!.runs.ours.length}.`,
      columns: RATIO_COLUMNS,
      rows: measured.map(ratioRow),
      remarks: measured.flatMap((one) => (problemsOf(one).length > 0 ? [] : remarksOf(one))),
    },
    {
      title: `CPU seconds per GB, ${over}`,
      how:
        "Medians. Daemon: scheduler time of all threads of h1's daemon. Machine: all processes, including " +
        'client and server.\nThe daemon is idle during the reference transfers.',
      columns: ['daemon, DPR', `daemon, ${other}`, 'machine, DPR', `machine, ${other}`],
      rows: measured.map(cpuRow),
      remarks: [],
    },
  ]
}

function remarksOf({ row, runs, linkMbit, reference }: Measured): string[] {
  const { mode, direction } = row
  const { name, ours } = runs
  const remarks: string[] = []
  if (direction === 'upload') {
    const packets = (run: Transfer): number => (mode === 'mac' ? run.h1.packetsMac : run.h1.packetsIpip)
    const bytes = median(ours.map((run) => BULK_BYTES / packets(run)))
    remarks.push(`${name}: median of ${count(bytes)} body bytes per packet in h1's datapath`)
  }
  const dropped = ours.reduce((sum, run) => sum + run.h1.dropped + run.h2.dropped, 0)
  if (dropped > 0) remarks.push(`${name}: the datapaths dropped ${count(dropped)} packets, which TCP retransmitted`)
  const rate = median(runs.reference.map(({ bytesPerSecond }) => bytesPerSecond))
  if (linkMbit !== undefined && rate * 8 < linkMbit * 1e6 * FILLED_SHARE) {
    remarks.push(
      `${name}: reference transfers (${REFERENCE_NAMES[reference]}) reached only ${gigabits(rate)}, so ` +
        'the link was not the bottleneck',
    )
  }
  return remarks
}

function gigabits(bytesPerSecond: number): string {
  return `${((bytesPerSecond * 8) / 1e9).toFixed(2)} Gbit/s`
}

export const BULK_BYTES = 1_073_741_824
/** Largest number of other bytes that may pass an interface meanwhile: gossip, ARP, the answer. */
const OTHER_BYTES_MAX = 10_000_000
/** Largest number of bytes in a download's acknowledgements: at most one for two segments, headers only. */
const ACK_BYTES_MAX = BULK_BYTES / 10
/** Factor by which a token bucket's burst and curl's early end may exceed a limited rate. */
const LIMIT_TOLERANCE = 1.02

/** Ways of a transfer. `direct` uses a node address, which no engine sees; `hop` the bare hop, of which only h2 sees packets. */
export type BulkWay = 'mac' | 'ipip' | 'direct' | 'hop'

export interface Transfer extends BothCounts {
  bytesPerSecond: number
  status: number
  /** Bytes of the body, as curl counted them. */
  bodyBytes: number
  /** Bytes by the interface of each host, in both directions. */
  h1Rx: number
  h1Tx: number
  h2Rx: number
  h2Tx: number
  /** CPU time of h1's daemon and of the machine, while curl ran. */
  cpu: CpuReading
}

/**
 * Reasons why a transfer is no measurement; empty if it is one.
 * @param linkMbit rate of the links; undefined if they had no limit
 */
export function transferProblems(
  direction: Direction,
  way: BulkWay,
  linkMbit: number | undefined,
  run: Transfer,
): string[] {
  const problems: string[] = []
  const { h1, h2 } = run
  const must = (holds: boolean, otherwise: string): void => {
    if (!holds) problems.push(otherwise)
  }
  must(run.status === 200, `the server returned status ${run.status}`)
  must(run.bodyBytes === BULK_BYTES, `curl transferred ${run.bodyBytes} bytes`)
  if (linkMbit !== undefined) {
    const mbit = (run.bytesPerSecond * 8) / 1e6
    must(mbit <= linkMbit * LIMIT_TOLERANCE, `${mbit.toFixed(0)} Mbit/s exceeds the link limit of ${linkMbit} Mbit/s`)
  }
  if (direction === 'upload') must(run.h2Rx >= BULK_BYTES, `only ${run.h2Rx} bytes arrived at h2`)
  else must(run.h2Tx >= BULK_BYTES, `only ${run.h2Tx} bytes left h2`)
  if (way === 'direct') {
    must(run.h1Rx <= OTHER_BYTES_MAX, `${run.h1Rx} bytes of a direct ${direction} reached h1`)
    const packets = h1.packetsLocal + h1.packetsMac + h1.packetsIpip + h2.packetsLocal
    must(packets === 0, `${packets} packets of a direct ${direction} went through a datapath`)
    return problems
  }
  if (way === 'hop') {
    const packets = h1.packetsLocal + h1.packetsMac + h1.packetsIpip
    must(packets === 0, `h1's datapath saw ${packets} packets meant for the bare hop`)
    must(run.h1Tx >= BULK_BYTES, `only ${run.h1Tx} bytes went through the bare hop`)
    must(h2.flowsReceived === 1, `h2 received ${h2.flowsReceived} flows via the bare hop, not 1`)
    return problems
  }
  const [packets, others] = way === 'mac' ? [h1.packetsMac, h1.packetsIpip] : [h1.packetsIpip, h1.packetsMac]
  must(h1.flowsRedirected === 1, `${h1.flowsRedirected} flows were redirected, not 1`)
  must(h2.flowsReceived === 1, `h2 received ${h2.flowsReceived} flows, not 1`)
  must(packets > 0, `no packet was forwarded via ${way}`)
  must(others === 0, `${others} packets used the wrong forwarding mode`)
  if (direction === 'upload') must(run.h1Rx >= BULK_BYTES, `only ${run.h1Rx} bytes went through h1`)
  else
    must(run.h1Tx <= ACK_BYTES_MAX, `${run.h1Tx} bytes of a download left h1: replies did not use direct server return`)
  return problems
}
