/**
 * Measures GET/s redirected by the eBPF datapath ÷ through a bare hop on the same host (bare-hop.ts). The ratio
 * isolates the cost of the forwarding decision from the cost of the extra hop. No datapath can beat the bare hop in
 * this topology.
 *
 *   client ─▶ router ─▶ h1 (policy router: redirects all) ─▶ h2 ─▶ client   ÷   the same path via h1's bare hop
 */
import { type BareHop, withBareHop } from './bare-hop.ts'
import { type GetRun, getsInTurns, getsRow, runGets } from './gets.ts'
import { inLab } from '../labs.ts'
import { type BenchResult, pauseRun, RATIO_COLUMNS, type RunContext } from '../tables.ts'
import type { Lab } from '../../lab.ts'
import { NGINX_SERVER } from '../../server/nginx.ts'
import { CONNECTIONS } from '../../load/tools.ts'

/** Smallest ratios that meet the targets, by mode. */
const TARGETS = { mac: 0.97, ipip: 0.95 } as const
type Mode = keyof typeof TARGETS

/** Number of discarded pairs: a new flow costs the daemon half as much once its code has been compiled for the purpose. */
const WARM_UP_PAIRS = 3
/**
 * How long h2 reports its local flows to a new VIP owner. The reports would include bare hop flows, which h1 never sees
 * close. If the client reused such a port, h1 would not count a new flow.
 */
const VIP_OWNER_NEW_MS = 15_000

interface HopRaw {
  name: string
  target: number
  ours: GetRun[]
  reference: GetRun[]
}

export async function benchHop(context: RunContext): Promise<BenchResult> {
  const raw: HopRaw[] = []
  for (const mode of ['mac', 'ipip'] as const) {
    const spec = { segments: 1, hostsPerSegment: 2, policy: 'router', addressing: mode, server: NGINX_SERVER } as const
    await inLab(context, spec, (lab) =>
      withBareHop(lab, mode, async (hop) => {
        await pauseRun(context, VIP_OWNER_NEW_MS)
        for (const perGet of [false, true]) raw.push(await measure(context, lab, hop, mode, perGet))
      }),
    )
  }
  const { pairs, seconds } = context.options
  const section = {
    title: 'GET/s through DPR ÷ through a bare hop',
    how:
      'The bare hop is a tc program on the same host that forwards with constant MAC addresses and, for ipip, ' +
      `a constant outer header.\nnginx with one worker, wrk -t1 -c${CONNECTIONS} -d${seconds}; interleaved ` +
      `pairs: ${pairs}, after a warm-up.`,
    columns: RATIO_COLUMNS,
    rows: raw.map(({ name, target, ours, reference }) => getsRow(name, target, ours, reference)),
    remarks: [],
  }
  return { sections: [section], raw }
}

async function measure(context: RunContext, lab: Lab, hop: BareHop, mode: Mode, perGet: boolean): Promise<HopRaw> {
  const name = `redirected via ${mode}, ${perGet ? 'a connection per GET' : 'keep-alive'}`
  const address = lab.host('h1').published[0]!
  const run = (way: Mode | 'hop', seconds: number): Promise<GetRun> =>
    runGets(context, lab, { way, address, seconds, connectionPerGet: perGet })
  const ways = {
    ours: (seconds: number) => run(mode, seconds),
    reference: (seconds: number) => hop.during(() => run('hop', seconds)),
  }
  return { name, target: TARGETS[mode], ...(await getsInTurns(context, name, ways, WARM_UP_PAIRS)) }
}
