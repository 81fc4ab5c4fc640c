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
import { join } from 'node:path'
import { bareHop } from './bare-hop.ts'
import { dropRemarks } from './workloads.ts'
import { caseRatio, compare, DIRECT, type Measured, MODES, rawOf, viaVip, type Workload } from '../compare.ts'
import type { RunContext } from '../context.ts'
import { count, fixed, gigabits } from '../format.ts'
import { type CpuReading, readCpu } from '../kernel-counts.ts'
import { countsAtRest, interfaceCounts } from '../labs.ts'
import { allPackets, pathProblems } from '../packet-path.ts'
import { difference, median } from '../statistics.ts'
import { type BenchResult, failedChecks, RATIO_COLUMNS, type ResultTable, tableOf } from '../tables.ts'
import type { Lab } from '../../lab.ts'
import { type Direction, makeSparse, runCurl } from '../../load/tools.ts'

export const BULK_BYTES = 1_073_741_824
const FILE = 'body'
const LINK_MBIT = 1_000
/** If reference transfers stay below this share of the link rate, the link was not the bottleneck. */
const SATURATED_SHARE = 0.9
/** Factor by which the token bucket's burst and curl's early stop may exceed the link rate. */
const LIMIT_TOLERANCE = 1.02
/** Limit for other traffic on an interface during a transfer: gossip, ARP and the response. */
const OTHER_BYTES_MAX = 10_000_000
/** Limit for the ACKs of a download: at most one for two segments, with headers only. */
const ACK_BYTES_MAX = BULK_BYTES / 10
const UPLOAD_TARGETS = { mac: 0.95, ipip: 0.9 } as const
const DOWNLOAD_TARGET = 0.95

/** The `h1` and `h2` fields count the bytes on each host's interface. */
export interface Transfer extends Record<`h${1 | 2}${'Rx' | 'Tx'}`, number> {
  bytesPerSecond: number
  status: number
  bodyBytes: number
  /** CPU time of h1's daemon and of the machine while curl ran. */
  cpu: CpuReading
}

const bodyFile = (lab: Lab): string => join(lab.paths('h2').work, 'files', FILE)

/** @param linkMbit undefined if the links have no rate limit */
export function transfer(direction: Direction, linkMbit: number | undefined): Workload<Transfer> {
  const isUpload = direction === 'upload'
  return {
    async run(context, lab, address) {
      const readBytes = async () => {
        const [h1, h2] = await Promise.all([interfaceCounts(lab, 'h1'), interfaceCounts(lab, 'h2')])
        return { h1Rx: h1.rxBytes, h1Tx: h1.txBytes, h2Rx: h2.rxBytes, h2Tx: h2.txBytes }
      }
      const { pid } = await lab.status('h1')
      const [bytesBefore, cpuBefore] = [await readBytes(), readCpu(pid)]
      const { bytes, ...curl } = await runCurl(lab, direction, address, isUpload ? bodyFile(lab) : FILE, context.signal)
      const cpu = difference(cpuBefore, readCpu(pid))
      // The end of an upload is still in flight when curl exits.
      await countsAtRest(context, lab)
      return { ...curl, bodyBytes: bytes, ...difference(bytesBefore, await readBytes()), cpu }
    },
    problems(run, path) {
      const { status, bodyBytes, h1Rx, h1Tx, h2Rx, h2Tx } = run
      const mbit = (run.bytesPerSecond * 8) / 1e6
      const viaH1 = path !== 'direct'
      return failedChecks(
        status !== 200 && `the server returned status ${status}`,
        bodyBytes !== BULK_BYTES && `curl transferred ${bodyBytes} bytes`,
        mbit > (linkMbit ?? Infinity) * LIMIT_TOLERANCE && `${mbit.toFixed(0)} Mbit/s exceeds the limit of ${linkMbit}`,
        isUpload && h2Rx < BULK_BYTES && `only ${h2Rx} bytes arrived at h2`,
        !isUpload && h2Tx < BULK_BYTES && `only ${h2Tx} bytes left h2`,
        !viaH1 && h1Rx > OTHER_BYTES_MAX && `${h1Rx} bytes of a direct ${direction} reached h1`,
        viaH1 && isUpload && h1Rx < BULK_BYTES && `only ${h1Rx} bytes went through h1`,
        path === 'hop' && h1Tx < BULK_BYTES && `only ${h1Tx} bytes went through the bare hop`,
        viaH1 && !isUpload && h1Tx > ACK_BYTES_MAX && `${h1Tx} bytes left h1: replies did not use direct server return`,
        ...pathProblems(path, run, 1, 1),
      )
    },
    figure: ({ bytesPerSecond }) => bytesPerSecond,
    show: gigabits,
  }
}

function casesOf(context: RunContext, lab: Lab, mode: 'mac' | 'ipip', linkMbit: number | undefined) {
  const isBpf = context.options.datapath === 'bpf'
  const hasTarget = isBpf || linkMbit !== undefined
  const directions: Direction[] = isBpf ? ['upload'] : ['upload', 'download']
  makeSparse(bodyFile(lab), BULK_BYTES)
  return directions.map((direction) => ({
    name: `${direction}, ${mode}, ${linkMbit === undefined ? 'no limit' : `${linkMbit / 1_000} Gbit/s`}`,
    direction,
    workload: transfer(direction, linkMbit),
    contenders: { ours: viaVip(mode), reference: isBpf ? bareHop(context, lab, mode) : DIRECT },
    target: hasTarget ? { atLeast: direction === 'upload' ? UPLOAD_TARGETS[mode] : DOWNLOAD_TARGET } : undefined,
    // At memory speed, the first run pays for filling the kernel's caches. Ten seconds on a slow link hide that cost.
    warmUps: linkMbit === undefined ? 1 : 0,
  }))
}

type MeasuredBulk = Measured<ReturnType<typeof casesOf>[number]>

export async function bench(context: RunContext): Promise<BenchResult> {
  const isBpf = context.options.datapath === 'bpf'
  const result = { sections: [] as ResultTable[], raw: [] as object[] }
  for (const linkMbit of isBpf ? [undefined] : [LINK_MBIT, undefined]) {
    const labs = MODES.map((mode) => ({
      spec: { addressing: mode, linkMbit },
      cases: (lab: Lab, scope: RunContext) => casesOf(scope, lab, mode, linkMbit),
    }))
    const measured = await compare(context, labs)
    result.raw.push(...measured.map(rawOf))
    result.sections.push(...tablesOf(measured, linkMbit, isBpf ? 'through a bare hop' : 'direct'))
  }
  return result
}

function tablesOf(measured: readonly MeasuredBulk[], linkMbit: number | undefined, other: string): ResultTable[] {
  const over = linkMbit === undefined ? 'without a rate limit' : `over ${linkMbit / 1_000} Gbit/s links`
  const rows = measured.map((one) => ({ ...caseRatio(one), runs: one.runs }))
  const perGigabyte = (side: 'ours' | 'reference', of: keyof CpuReading) => (row: Pick<MeasuredBulk, 'runs'>) =>
    fixed(2, 's', 1e9 / BULK_BYTES)(median(row.runs[side].map(({ cpu }) => cpu[of])))
  return [
    tableOf({
      title: `Bulk throughput through DPR ÷ ${other}, ${over}`,
      how:
        `curl transfers ${count(BULK_BYTES)} bytes over one connection; nginx discards uploads and serves a ` +
        `sparse file.\nInterleaved pairs: ${measured[0]!.runs.ours.length}.`,
      rows,
      columns: RATIO_COLUMNS,
      remarks: measured.flatMap((one, i) => (rows[i]!.problems.length > 0 ? [] : remarksOf(one, linkMbit))),
    }),
    tableOf({
      title: `CPU seconds per GB, ${over}`,
      how:
        "Medians. Daemon: scheduler time of all threads of h1's daemon. Machine: all processes, including " +
        'client and server.\nThe daemon is idle during the reference transfers.',
      rows,
      columns: {
        'daemon, DPR': perGigabyte('ours', 'process'),
        [`daemon, ${other}`]: perGigabyte('reference', 'process'),
        'machine, DPR': perGigabyte('ours', 'machine'),
        [`machine, ${other}`]: perGigabyte('reference', 'machine'),
      },
    }),
  ]
}

function remarksOf(measured: MeasuredBulk, linkMbit = 0): string[] {
  const { name, direction, runs } = measured
  const packetBytes = median(runs.ours.map(({ h1 }) => BULK_BYTES / allPackets(h1)))
  const rate = median(runs.reference.map(({ bytesPerSecond }) => bytesPerSecond))
  return failedChecks(
    direction === 'upload' && `${name}: median of ${count(packetBytes)} body bytes per packet in h1's datapath`,
    ...dropRemarks(measured),
    rate * 8 < linkMbit * 1e6 * SATURATED_SHARE &&
      `${name}: reference transfers reached only ${gigabits(rate)}, so the link was not the bottleneck`,
  )
}
