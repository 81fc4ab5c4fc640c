/**
 * Measures GET/s redirected by the eBPF datapath ÷ through a bare hop on the same host (bare-hop.ts). The ratio
 * isolates the cost of the forwarding decision from the cost of the extra hop. No datapath can beat the bare hop in
 * this topology.
 *
 *   client ─▶ router ─▶ h1 (policy router: redirects all) ─▶ h2 ─▶ client   ÷   the same path via h1's bare hop
 */
import { bareHop } from './bare-hop.ts'
import { CONNECTION_PER_GET, describeGets, KEEP_ALIVE } from './workloads.ts'
import { compare, MODES, ratioResult, rawOf, viaVip } from '../compare.ts'
import type { RunContext } from '../context.ts'
import type { BenchResult } from '../tables.ts'
import type { Lab } from '../../lab.ts'

const TARGETS = { mac: 0.97, ipip: 0.95 } as const
/** A new flow costs the daemon half as much after the JIT compiler has optimized its code. */
const WARM_UPS = 3
/**
 * How long h2 reports its local flows to a new VIP owner. The reports would include bare hop flows, which h1 never sees
 * close. If the client reused such a port, h1 would not count a new flow.
 */
const VIP_OWNER_NEW_MS = 15_000

export async function bench(context: RunContext): Promise<BenchResult> {
  const labs = MODES.map((mode) => ({
    spec: { addressing: mode },
    settleMs: VIP_OWNER_NEW_MS,
    cases(lab: Lab, scope: RunContext) {
      const contenders = { ours: viaVip(mode), reference: bareHop(scope, lab, mode) }
      return [KEEP_ALIVE, CONNECTION_PER_GET].map((workload) => {
        const name = `redirected via ${mode}, ${workload.name}`
        return { name, workload, contenders, target: { atLeast: TARGETS[mode] }, warmUps: WARM_UPS }
      })
    },
  }))
  const measured = await compare(context, labs)
  const { sections } = ratioResult(measured, {
    title: 'GET/s through DPR ÷ through a bare hop',
    how:
      'The bare hop is a tc program on the same host that forwards with constant MAC addresses and, for ipip, ' +
      `a constant outer header.\n${describeGets(context)}`,
  })
  return { sections, raw: measured.map((one) => ({ ...rawOf(one), target: one.target.atLeast })) }
}
