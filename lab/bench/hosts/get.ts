/**
 * Measures GET/s through DPR ÷ direct: the cost of the extra hop for redirected flows, and of the datapath for local
 * flows. The client, router and both nodes share this machine's cores, so DPR takes CPU time away from them. The ratio
 * is therefore a lower bound for separate machines.
 *
 *   redirected   client ─▶ router ─▶ h1 (policy router: redirects all) ─▶ h2 ─▶ client   ÷   client ─▶ router ─▶ h2
 *   local        client ─▶ router ─▶ h1 through its datapath (policy local)              ÷   h1 without the datapath
 */
import { CONNECTION_PER_GET, describeGets, dropRemarks, type Gets, KEEP_ALIVE } from './workloads.ts'
import { compare, type Contender, DIRECT, ratioResult, viaVip } from '../compare.ts'
import type { RunContext } from '../context.ts'
import type { BenchResult } from '../tables.ts'

const DIRECT_TO_H1: Contender = { path: 'direct', address: (lab) => lab.host('h1').address }

const redirected = (mode: 'mac' | 'ipip') => (workload: Gets) => ({
  name: `redirected via ${mode}, ${workload.name}`,
  workload,
  contenders: { through: viaVip(mode), direct: DIRECT },
  target: { atLeast: 0.75 },
})

const local = (workload: Gets) => ({
  name: `all local, ${workload.name}`,
  workload,
  contenders: { through: viaVip('local'), direct: DIRECT_TO_H1 },
  target: { atLeast: 0.85 },
})

export async function bench(context: RunContext): Promise<BenchResult> {
  const measured = await compare(context, [
    { spec: { addressing: 'mac' }, cases: () => [KEEP_ALIVE, CONNECTION_PER_GET].map(redirected('mac')) },
    { spec: { addressing: 'ipip' }, cases: () => [KEEP_ALIVE].map(redirected('ipip')) },
    { spec: { policy: 'local' }, cases: () => [KEEP_ALIVE, CONNECTION_PER_GET].map(local) },
  ])
  const remarks = measured.flatMap(dropRemarks)
  return ratioResult(measured, { title: 'GET/s through DPR ÷ direct', how: describeGets(context), remarks })
}
