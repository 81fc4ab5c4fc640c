/**
 * Measures GET/s through DPR ÷ GET/s through a proxy on the same hosts. Both forward every connection from h1 to h2.
 * DPR uses direct server return, whereas a proxy's replies return through h1.
 *
 *   DPR     client ─▶ router ─▶ h1 (policy router) ─▶ h2 ─▶ client
 *   proxy   client ─▶ router ─▶ h1 (one thread, TCP mode) ─▶ h2 ─▶ h1 ─▶ client
 *   direct  client ─▶ router ─▶ h2 ─▶ client
 *
 * The proxies are Debian's packages. They run with one worker and otherwise use the configuration in
 * lab/bench/peers/proxies.ts.
 */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { CONNECTION_PER_GET, describeGets, gets, KEEP_ALIVE } from './workloads.ts'
import { compare, type Contender, DIRECT, ratioResult, viaVip } from '../compare.ts'
import type { RunContext } from '../context.ts'
import { redirectedShare } from '../packet-path.ts'
import { HAPROXY, NGINX_STREAM, type ProxyProgram, startProxy } from '../peers/proxies.ts'
import { untilForwarding } from '../peers/setup.ts'
import { type BenchResult, ratioRow } from '../tables.ts'
import type { Lab } from '../../lab.ts'

/** With the TUN datapath, the target for DPR ÷ proxy depends on the proxy. */
const PROXIES = [
  { name: 'HAProxy in TCP mode', port: 8_081, program: HAPROXY, tunTarget: 1.4 },
  { name: 'nginx stream', port: 8_082, program: NGINX_STREAM, tunTarget: 1.5 },
]

const LARGE_FILE = 'files/100k'
const LARGE_BYTES = 102_400
/** With the eBPF datapath, it depends on the response, and DPR ÷ direct also has a target. */
const RESPONSES = [
  { name: 'tiny, a connection per GET', workload: CONNECTION_PER_GET, bpfTarget: 1.4, ofDirect: { atLeast: 0.8 } },
  { name: 'tiny', workload: KEEP_ALIVE, bpfTarget: 1.7, ofDirect: { atLeast: 0.9 } },
  { name: '100 KB', workload: gets(false, `/${LARGE_FILE}`), bpfTarget: 2.5, ofDirect: undefined },
]

export async function bench(context: RunContext): Promise<BenchResult> {
  const isBpf = context.options.datapath === 'bpf'
  const cases = async (lab: Lab) => {
    writeFileSync(join(lab.paths('h2').work, LARGE_FILE), Buffer.alloc(LARGE_BYTES, 'x'), { mode: 0o644 })
    const proxied = await Promise.all(PROXIES.map(({ program, port }) => viaProxy(context, lab, program, port)))
    return PROXIES.flatMap((proxy, i) =>
      RESPONSES.map(({ name, workload, bpfTarget, ofDirect }) => ({
        name: `${proxy.name}, ${name}`,
        workload,
        contenders: { through: viaVip('mac'), proxied: proxied[i]!, direct: DIRECT },
        target: { atLeast: isBpf ? bpfTarget : proxy.tunTarget },
        ofDirect: isBpf ? ofDirect : undefined,
      })),
    )
  }
  const measured = await compare(context, [{ spec: { addressing: 'mac' }, cases }])
  return ratioResult(measured, {
    title: 'GET/s through DPR ÷ through a proxy on the same host',
    how:
      'All connections are redirected via mac, or forwarded by one proxy thread; keep-alive unless noted; ' +
      describeGets(context),
    rows: measured.flatMap(({ name, workload, target, ofDirect, runs: { through, proxied, direct } }) => {
      const share = `${(100 * Math.min(...through.map(({ h1 }) => redirectedShare(h1)))).toFixed(1)} % redirected`
      return [
        ratioRow({ name, target }, workload, through, proxied),
        ratioRow({ name: `${name}: direct ÷ proxy` }, workload, direct, proxied),
        ratioRow({ name: `${name}: DPR ÷ direct, ${share}`, target: ofDirect }, workload, through, direct),
      ]
    }),
  })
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
