/**
 * Measures the CPU time of daemons, divided by that of an earlier release. Two clusters of four nodes with the settings
 * of `dpr init` run at the same time, first idle and then with light traffic.
 */
import { onEveryHost } from '../../overrides.ts'
import { pauseRun, type RunContext, scoped } from '../context.ts'
import { OWN_DPR, unpack, RELEASE_SERVICES } from '../datapath/path-labs.ts'
import { percentOfCore } from '../format.ts'
import { ADDRESS_MODES, type AddressMode, NODE_IP, startDaemons } from '../hosts/init-labs.ts'
import { processSeconds, programSeconds } from '../kernel-counts.ts'
import { benchLab, daemonPid, runWorkload } from '../labs.ts'
import { sum } from '../statistics.ts'
import { type BenchResult, failedChecks, RATIO_COLUMNS, ratioRow, tableOf } from '../tables.ts'
import type { Lab } from '../../lab.ts'
import { NGINX_SERVER } from '../../server/nginx.ts'

const RELEASE = 'e8f4c2e5'
const SHAPE = { segments: 1, hostsPerSegment: 4, server: NGINX_SERVER, daemons: false } as const
const CONNECTIONS_PER_SECOND = 50
/** Time for the work that follows startup or the start of traffic, above all JIT compilation. */
const SETTLE_SECONDS = 45
/** Measured periods for each of `--pairs`. Each lasts `--seconds`. */
const PERIODS = 2
const SHARE = { figure: ({ share }: Period) => share, show: percentOfCore }

interface Period {
  /** Mean share of a core per daemon. */
  share: number
  problems: string[]
}

export async function bench(context: RunContext): Promise<BenchResult> {
  const release = unpack(context, RELEASE)
  const rows: ReturnType<typeof ratioRow>[] = []
  for (const mode of ADDRESS_MODES) {
    await scoped(context, async (scope) => {
      const labs = [await start(scope, mode, 'new', OWN_DPR), await start(scope, mode, 'old', release)]
      const [idle, idleBefore] = await Promise.all(labs.map((lab) => measure(scope, lab)))
      rows.push(ratioRow({ name: `${mode}, idle`, target: { atMost: 0.7 } }, SHARE, idle!, idleBefore!))
      const [busy, busyBefore] = await Promise.all(labs.map((lab) => measureBusy(scope, lab, mode)))
      const name = `${mode}, ${CONNECTIONS_PER_SECOND} connections a second`
      rows.push(ratioRow({ name, target: { atMost: 0.4 } }, SHARE, busy!, busyBefore!))
    })
  }
  const how = 'Four nodes with the settings of dpr init. The connections are spread evenly over their addresses.'
  return {
    sections: [tableOf({ title: `CPU per daemon ÷ release ${RELEASE}`, how, rows, columns: RATIO_COLUMNS })],
    raw: rows,
  }
}

function addressesOf({ hosts }: Lab, mode: AddressMode): string[] {
  return hosts.map(({ address, published }) => (mode === 'node-ip' ? address : published[0]!))
}

async function start(context: RunContext, mode: AddressMode, name: string, dpr: string): Promise<Lab> {
  const isNodeIp = mode === 'node-ip'
  const lab = await benchLab(context, {
    ...SHAPE,
    name: `${context.options.lab}-${name}`,
    ...(isNodeIp && { encryption: 'all' }),
    overrides: onEveryHost(SHAPE, {
      ...(dpr !== OWN_DPR && RELEASE_SERVICES),
      ...(isNodeIp && NODE_IP),
    }),
  })
  await startDaemons(context, lab, addressesOf(lab, mode)[0]!, dpr)
  return lab
}

async function measure(context: RunContext, lab: Lab): Promise<Period[]> {
  const pids = lab.hosts.map(({ name }) => daemonPid(lab, name))
  const cpuSeconds = (): number => sum(pids, (pid) => processSeconds(pid) + programSeconds(pid)) / pids.length
  const { pairs, seconds } = context.options
  await pauseRun(context, SETTLE_SECONDS * 1_000)
  const periods: Period[] = []
  while (periods.length < pairs * PERIODS) {
    const before = cpuSeconds()
    await pauseRun(context, seconds * 1_000)
    periods.push({ share: (cpuSeconds() - before) / seconds, problems: [] })
  }
  return periods
}

async function measureBusy(context: RunContext, lab: Lab, mode: AddressMode): Promise<Period[]> {
  const { pairs, seconds } = context.options
  const duration = SETTLE_SECONDS + pairs * PERIODS * seconds + 1
  const urls = addressesOf(lab, mode).flatMap((address) => ['--url', `http://${address}`])
  const args = ['get', ...urls, '--rate', `${CONNECTIONS_PER_SECOND}`, '--duration-s', `${duration}`]
  const [periods, { failed }] = await Promise.all([measure(context, lab), runWorkload(context, lab, args, duration)])
  return periods.map(({ share }) => ({ share, problems: failedChecks(failed > 0 && `${failed} requests failed`) }))
}
