/**
 * Compares IPv6 with IPv4 by the ratio of redirected to direct GET/s, on the same hosts at the same time. Using ratios
 * isolates the datapath's overhead from the general cost of each address family.
 *
 *   redirected   client ─▶ router ─▶ h1 (policy router: redirects all) ─▶ h2 ─▶ client, to h1's IPv4 and IPv6 VIPs
 *   direct       client ─▶ router ─▶ h2, to an IPv4 and an IPv6 address that are not VIPs
 */
import { CONNECTION_PER_GET, describeGets, KEEP_ALIVE } from './workloads.ts'
import { compare, type Contender, DIRECT, MODES, ratioResult, viaVip } from '../compare.ts'
import type { RunContext } from '../context.ts'
import { fixed } from '../format.ts'
import { runOn } from '../labs.ts'
import { pairedRatios } from '../statistics.ts'
import { type BenchResult, ratioRow } from '../tables.ts'
import type { Lab } from '../../lab.ts'

const TARGET = { atLeast: 0.97 }
/** Slow start of the nodes' IPv6 health. New IPv6 flows pass through the worker during this time. */
const SLOW_START_MS = 15_000
/** Added to h2 for direct GETs, because its node IP is an IPv4 address. */
const DIRECT_IPV6 = '2001:db8:0:1::2'

export async function bench(context: RunContext): Promise<BenchResult> {
  const labs = MODES.map((mode) => ({
    spec: { addressing: mode, family: 'both' } as const,
    settleMs: SLOW_START_MS,
    async cases(lab: Lab) {
      await runOn(lab, 'h2', ['ip', 'address', 'add', `${DIRECT_IPV6}/64`, 'dev', 'eth0', 'nodad'])
      const ipv6: Contender = { path: mode, address: () => `[${lab.host('h1').published6[0]}]` }
      const directIpv6: Contender = { path: 'direct', address: () => `[${DIRECT_IPV6}]` }
      return [KEEP_ALIVE, CONNECTION_PER_GET].map((workload) => ({
        name: `via ${mode}, ${workload.name}`,
        workload,
        contenders: { ipv6, directIpv6, ipv4: viaVip(mode), directIpv4: DIRECT },
      }))
    },
  }))
  const measured = await compare(context, labs)
  const rows = measured.map(({ name, workload, runs }) => {
    const ipv6 = ratioRow({ name }, workload, runs.ipv6, runs.directIpv6)
    const ipv4 = ratioRow({ name }, workload, runs.ipv4, runs.directIpv4)
    const problems = [...ipv6.problems, ...ipv4.problems]
    const values = problems.length > 0 ? [] : pairedRatios(ipv6.values, ipv4.values)
    return {
      ...ipv6,
      problems,
      target: TARGET,
      values,
      ours: ipv6.values,
      reference: ipv4.values,
      showFigure: fixed(2),
    }
  })
  const title = 'GET/s redirected ÷ direct, over IPv6 ÷ over IPv4'
  return ratioResult(measured, { title, how: describeGets(context), rows })
}
