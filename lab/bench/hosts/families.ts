/**
 * Compares IPv6 with IPv4 by the ratio of redirected to direct GET/s, on the same hosts at the same time. Using ratios
 * isolates the datapath's overhead from the general cost of each address family.
 *
 *   redirected   client ─▶ router ─▶ h1 (policy router: redirects all) ─▶ h2 ─▶ client, to h1's IPv4 and IPv6 VIPs
 *   direct       client ─▶ router ─▶ h2, to an IPv4 and an IPv6 address that are not VIPs
 */
import { type GetRun, getsInTurns, runGets } from './gets.ts'
import { inLab } from '../labs.ts'
import { type BenchResult, pauseRun, RATIO_COLUMNS, ratioRow, type Row, type RunContext } from '../tables.ts'
import type { Lab } from '../../lab.ts'
import { NGINX_SERVER } from '../../server/nginx.ts'
import { CONNECTIONS } from '../../load/tools.ts'

/** Smallest ratio that meets the target. */
const TARGET = 0.97
const MODES = ['mac', 'ipip'] as const

/** Time after a start in which the members' health to IPv6 counts as news, and its new flows pass through the worker. */
const RAMP_MS = 15_000

/** Address of h2 for direct GETs, since its own ones are of IPv4. */
const DIRECT_IPV6 = '2001:db8:0:1::2'

interface FamiliesRaw {
  name: string
  ipv6: GetRun[]
  directIpv6: GetRun[]
  ipv4: GetRun[]
  directIpv4: GetRun[]
}

export async function benchFamilies(context: RunContext): Promise<BenchResult> {
  const raw: FamiliesRaw[] = []
  for (const mode of MODES) {
    const spec = {
      segments: 1,
      hostsPerSegment: 2,
      policy: 'router',
      addressing: mode,
      family: 'both',
      server: NGINX_SERVER,
    } as const
    await inLab(context, spec, async (lab) => {
      await lab.exec('h2', ['ip', 'address', 'add', `${DIRECT_IPV6}/64`, 'dev', 'eth0', 'nodad'])
      await pauseRun(context, RAMP_MS)
      for (const perGet of [false, true]) raw.push(await measure(context, lab, mode, perGet))
    })
  }
  const { pairs, seconds } = context.options
  const section = {
    title: 'GET/s redirected ÷ direct, over IPv6 ÷ over IPv4',
    how: `nginx with one worker, wrk -t1 -c${CONNECTIONS} -d${seconds}; interleaved pairs: ${pairs}, after a warm-up.`,
    columns: RATIO_COLUMNS,
    rows: raw.map(report),
    remarks: [],
  }
  return { sections: [section], raw }
}

async function measure(
  context: RunContext,
  lab: Lab,
  way: (typeof MODES)[number],
  connectionPerGet: boolean,
): Promise<FamiliesRaw> {
  const name = `via ${way}, ${connectionPerGet ? 'a connection per GET' : 'keep-alive'}`
  const { published, published6 } = lab.host('h1')
  const to = (address: string, by: typeof way | 'direct') => (seconds: number) =>
    runGets(context, lab, { way: by, address, seconds, connectionPerGet })
  const runs = await getsInTurns(context, name, {
    ipv6: to(`[${published6[0]}]`, way),
    directIpv6: to(`[${DIRECT_IPV6}]`, 'direct'),
    ipv4: to(published[0]!, way),
    directIpv4: to(lab.host('h2').address, 'direct'),
  })
  return { name, ...runs }
}

function report({ name, ipv6, directIpv6, ipv4, directIpv4 }: FamiliesRaw): Row {
  const shares = (redirected: GetRun[], direct: GetRun[]) =>
    redirected.map(({ wrk, problems }, i) => ({
      share: wrk.requestsPerSecond / direct[i]!.wrk.requestsPerSecond,
      problems: [...problems, ...direct[i]!.problems],
    }))
  const both = [shares(ipv6, directIpv6), shares(ipv4, directIpv4)] as const
  return ratioRow(
    name,
    { atLeast: TARGET },
    both,
    ({ share }) => share,
    (value) => value.toFixed(2),
  )
}
