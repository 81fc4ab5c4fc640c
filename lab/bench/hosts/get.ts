/**
 * Measures GET/s through DPR ÷ direct: the cost of the extra hop for redirected flows, and of the datapath for local
 * flows. The client, router and both nodes share this machine's cores, so DPR takes CPU time away from them. The ratio
 * is therefore a lower bound for separate machines.
 *
 *   redirected   client ─▶ router ─▶ h1 (policy router: redirects all) ─▶ h2 ─▶ client   ÷   client ─▶ router ─▶ h2
 *   local        client ─▶ router ─▶ h1 through its datapath (policy local)              ÷   h1 without the datapath
 */
import { type GetRun, getsInTurns, getsRow, runGets, type GetWay } from './gets.ts'
import { inLab } from '../labs.ts'
import { type BenchResult, count, RATIO_COLUMNS, type Row, type RunContext } from '../tables.ts'
import type { Lab } from '../../lab.ts'
import { NGINX_SERVER } from '../../server/nginx.ts'
import type { LabSpecOptions } from '../../spec.ts'
import { CONNECTIONS } from '../../load/tools.ts'

interface GetRow {
  name: string
  way: Exclude<GetWay, 'direct'>
  connectionPerGet: boolean
  /** Smallest ratio that meets the target. */
  target: number
}

const REDIRECTED = 0.75
const LOCAL = 0.85

/** Rows that share a lab. */
const GROUPS: readonly { lab: LabSpecOptions; rows: readonly GetRow[] }[] = [
  {
    lab: { policy: 'router', addressing: 'mac' },
    rows: [
      { name: 'redirected via mac, keep-alive', way: 'mac', connectionPerGet: false, target: REDIRECTED },
      { name: 'redirected via mac, a connection per GET', way: 'mac', connectionPerGet: true, target: REDIRECTED },
    ],
  },
  {
    lab: { policy: 'router', addressing: 'ipip' },
    rows: [{ name: 'redirected via ipip, keep-alive', way: 'ipip', connectionPerGet: false, target: REDIRECTED }],
  },
  {
    lab: { policy: 'local' },
    rows: [
      { name: 'all local, keep-alive', way: 'local', connectionPerGet: false, target: LOCAL },
      { name: 'all local, a connection per GET', way: 'local', connectionPerGet: true, target: LOCAL },
    ],
  },
]

interface GetRaw {
  name: string
  through: GetRun[]
  direct: GetRun[]
}

export async function benchGet(context: RunContext): Promise<BenchResult> {
  const rows: Row[] = []
  const raw: GetRaw[] = []
  for (const group of GROUPS) {
    const spec = { segments: 1, hostsPerSegment: 2, server: NGINX_SERVER, ...group.lab }
    await inLab(context, spec, async (lab) => {
      for (const row of group.rows) {
        const runs = await measure(context, lab, row)
        raw.push(runs)
        rows.push(getsRow(row.name, row.target, runs.through, runs.direct))
      }
    })
  }
  const { pairs, seconds } = context.options
  const section = {
    title: 'GET/s through DPR ÷ direct',
    how: `nginx with one worker, wrk -t1 -c${CONNECTIONS} -d${seconds}; interleaved pairs: ${pairs}, after a warm-up.`,
    columns: RATIO_COLUMNS,
    rows,
    remarks: dropRemarks(raw),
  }
  return { sections: [section], raw }
}

async function measure(context: RunContext, lab: Lab, row: GetRow): Promise<GetRaw> {
  const { name, way, connectionPerGet } = row
  const h1 = lab.host('h1')
  const server = way === 'local' ? h1 : lab.host('h2')
  const runs = await getsInTurns(context, name, {
    through: (seconds) => runGets(context, lab, { way, address: h1.published[0]!, seconds, connectionPerGet }),
    direct: (seconds) => runGets(context, lab, { way: 'direct', address: server.address, seconds, connectionPerGet }),
  })
  return { name, ...runs }
}

/** Remarks on dropped packets, which are part of the price and stay in the figure; a reader should know of them. */
function dropRemarks(raw: readonly GetRaw[]): string[] {
  return raw.flatMap(({ name, through }) => {
    const dropped = through.reduce((sum, run) => sum + run.h1.dropped + run.h2.dropped, 0)
    return dropped === 0 ? [] : [`${name}: the datapaths dropped ${count(dropped)} packets, which TCP retransmitted`]
  })
}
