/**
 * Measures GET/s through DPR ÷ GET/s through a proxy on identical hosts without DPR. Both forward every connection
 * from h1 to h2. DPR uses direct server return, whereas a proxy's replies return through h1. DPR's nodes have loose
 * rp_filter, and a third lab repeats the keep-alive case with strict rp_filter.
 *
 *   DPR     client ─▶ router ─▶ h1 (policy router) ─▶ h2 ─▶ client
 *   proxy   client ─▶ router ─▶ h1 (one thread, TCP mode) ─▶ h2 ─▶ h1 ─▶ client
 *   direct  client ─▶ router ─▶ h2 ─▶ client
 *
 * The proxies are Debian's packages. They run with one worker and otherwise use the configuration in
 * lab/bench/peers/proxies.ts.
 */
import { mkdirSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { bareHopAlone } from './bare-hop.ts'
import { initSettings, plainLab, startDaemons } from './init-labs.ts'
import { CONNECTION_PER_GET, describeGets, gets, KEEP_ALIVE } from './workloads.ts'
import { compare, type Contender, DIRECT, ratioResult, viaVip } from '../compare.ts'
import type { RunContext } from '../context.ts'
import { benchLab, runOn } from '../labs.ts'
import { HAPROXY, NGINX_STREAM, type ProxyProgram, startProxy } from '../peers/proxies.ts'
import { untilForwarding } from '../peers/setup.ts'
import { type BenchResult, ratioRow } from '../tables.ts'
import type { Lab } from '../../lab.ts'

/** With the TUN datapath, the target for DPR ÷ proxy depends on the proxy. */
const PROXIES = [
  { key: 'proxied', name: 'HAProxy in TCP mode', tunTarget: 1.4 },
  { key: 'nginx', name: 'nginx stream', tunTarget: 1.5 },
]

const LARGE_FILE = 'files/100k'
const LARGE_BYTES = 102_400
/** With the eBPF datapath, it depends on the response, and DPR ÷ direct also has a target. */
const RESPONSES = [
  { name: 'tiny, a connection per GET', workload: CONNECTION_PER_GET, bpfTarget: 1.4, ofDirect: 0.9 },
  { name: 'tiny', workload: KEEP_ALIVE, bpfTarget: 1.7, ofDirect: 0.94 },
  { name: '100 KB', workload: gets(false, `/${LARGE_FILE}`), bpfTarget: 2.5, ofDirect: undefined },
]

const SPEC = { addressing: 'mac', overrides: initSettings('floating-vip', { policy: { name: 'router' } }) } as const

export async function bench(context: RunContext): Promise<BenchResult> {
  const isBpf = context.options.datapath === 'bpf'
  const cases = async (lab: Lab, scope: RunContext) => {
    await startWithRpFilter(scope, lab, 2)
    const strictLab = await benchLab(scope, { ...lab.spec, name: `${lab.name}-strict` })
    await startWithRpFilter(scope, strictLab, 1)
    const plain = await plainLab(scope)
    for (const one of [lab, plain]) {
      const file = join(one.paths('h2').work, LARGE_FILE)
      // In a lab without daemons, the server may not have created its directories yet.
      mkdirSync(dirname(file), { recursive: true, mode: 0o755 })
      writeFileSync(file, Buffer.alloc(LARGE_BYTES, 'x'), { mode: 0o644 })
    }
    const proxied = await viaProxy(scope, plain, HAPROXY, 8_081)
    const nginx = await viaProxy(scope, plain, NGINX_STREAM, 8_082)
    const hop = await bareHopAlone(scope, false)
    return RESPONSES.map((response) => {
      // The closest ratios are between neighbors, which run at nearly the same time.
      const contenders: Record<string, Contender> = {
        ...(response.workload === KEEP_ALIVE && { strict: { ...viaVip('mac'), lab: strictLab } }),
        through: viaVip('mac'),
        direct: { ...DIRECT, lab: plain },
        ...(response.ofDirect !== undefined && { hop }),
        proxied,
        nginx,
      }
      return { ...response, contenders }
    })
  }
  const measured = await compare(context, [{ spec: { ...SPEC, daemons: false }, cases }])
  return ratioResult(measured, {
    title: 'GET/s through DPR ÷ through a proxy, and ÷ no load balancer',
    how:
      'DPR has the settings of dpr init, and redirects all connections via mac. The references run on hosts without ' +
      `DPR.\nEach proxy has one thread; keep-alive unless noted; ${describeGets(context)}`,
    rows: measured.flatMap(({ name, workload, bpfTarget, ofDirect, runs }) => {
      const row = (what: string, ours: string, reference: string, atLeast?: number) => {
        const target = atLeast === undefined ? undefined : { atLeast }
        return ratioRow({ name: `${name}: ${what}`, target }, workload, runs[ours]!, runs[reference]!)
      }
      return [
        row('DPR ÷ no load balancer', 'through', 'direct', isBpf ? ofDirect : undefined),
        ...('hop' in runs ? [row('bare hop ÷ no load balancer', 'hop', 'direct')] : []),
        ...PROXIES.flatMap(({ key, name: proxy, tunTarget }) => [
          row(`DPR ÷ ${proxy}`, 'through', key, isBpf ? bpfTarget : tunTarget),
          row(`no load balancer ÷ ${proxy}`, 'direct', key),
        ]),
        ...('strict' in runs ? [row('DPR with rp_filter=1 ÷ rp_filter=2', 'strict', 'through', 0.95)] : []),
      ]
    }),
  })
}

async function startWithRpFilter(context: RunContext, lab: Lab, value: 1 | 2): Promise<void> {
  const settings = ['all', 'default', 'eth0'].map((scope) => `net.ipv4.conf.${scope}.rp_filter=${value}`)
  for (const { name } of lab.hosts) await runOn(lab, name, ['sysctl', '-qw', ...settings])
  await startDaemons(context, lab, lab.host('h1').published[0]!)
}

/**
 * Starts a proxy on h1 that forwards to h2. It has one thread, like the datapath. It uses node IPs, which no datapath sees.
 * @param server h2's address, as the proxy uses it
 */
export async function viaProxy(
  { signal }: RunContext,
  lab: Lab,
  program: ProxyProgram,
  port: number,
  server = lab.host('h2').address,
): Promise<Contender> {
  const address = `${lab.host('h1').address}:${port}`
  const output = startProxy(lab, 'h1', program, address, [{ name: 'h2', address: `${server}:80` }], 1)
  await untilForwarding(lab, address, signal, () => `${output()} (it needs the packages ${program.packages})`)
  return { path: 'direct', address: () => address, lab }
}
