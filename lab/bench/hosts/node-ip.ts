/**
 * Measures the cost of sending replies back through the entry node, as node-IP mode requires. All connections are
 * redirected through the same tunnel. HAProxy is the alternative that an operator would deploy. It runs on separate,
 * otherwise identical hosts without DPR, so that it does not pay for DPR's filters and daemons.
 *
 *   back      client ─▶ h1's node IP ══ tunnel ══▶ h2 ══ tunnel ══▶ h1 ─▶ client
 *   straight  client ─▶ h1's VIP     ══ tunnel ══▶ h2 ─▶ client
 *   HAProxy   client ─▶ h1 (one thread, TCP mode) ─▶ h2 ─▶ h1 ─▶ client
 *
 * If the tunnel is WireGuard, HAProxy is measured twice: unencrypted and through WireGuard.
 */
import { bareHopAlone } from './bare-hop.ts'
import { tunnelForProxy, wireGuardName } from './encryption.ts'
import { initSettings, plainLab } from './init-labs.ts'
import { viaProxy } from './proxies.ts'
import { CONNECTION_PER_GET, describeGets, KEEP_ALIVE } from './workloads.ts'
import { compare, type Contender, ratioResult, viaVip } from '../compare.ts'
import type { RunContext } from '../context.ts'
import { HAPROXY } from '../peers/proxies.ts'
import { type BenchResult, ratioRow } from '../tables.ts'
import type { Lab } from '../../lab.ts'

/** The nodes also keep their VIPs, for the comparison with direct server return. */
const KEYS = { publishNodeAddress: true, tunnels: 'udp', policy: { name: 'router' } }
const PROXY_PORT = 8_081
const ENCRYPTED_PROXY_PORT = 8_082
const BACK: Contender = { path: 'ipip', address: (lab) => lab.host('h1').address }

/** The contenders that `back` is compared with, and the targets for a connection per GET and for keep-alive. */
const REFERENCES = [
  { key: 'straight', name: 'direct server return', targets: [0.93, 0.85] },
  { key: 'proxied', name: 'HAProxy in TCP mode', targets: [1.3, 1.3] },
  { key: 'encrypted', name: 'HAProxy through WireGuard', targets: [1.3, 1.3] },
] as const

export async function bench(context: RunContext): Promise<BenchResult> {
  const { encryption } = context.options
  const cases = async (lab: Lab, scope: RunContext) => {
    const plain = await plainLab(scope)
    const contenders = {
      back: BACK,
      straight: viaVip('ipip'),
      proxied: await viaProxy(scope, plain, HAPROXY, PROXY_PORT),
      ...(encryption === 'none' && {
        relayingHop: await bareHopAlone(scope, true),
        hop: await bareHopAlone(scope, false),
      }),
      ...(encryption === 'all' && {
        encrypted: await viaProxy(scope, plain, HAPROXY, ENCRYPTED_PROXY_PORT, await tunnelForProxy(plain)),
      }),
    }
    const tunnel = encryption === 'all' ? await wireGuardName(lab) : 'UDP'
    return [CONNECTION_PER_GET, KEEP_ALIVE].map((workload) => ({ name: workload.name, workload, contenders, tunnel }))
  }
  const measured = await compare(context, [
    { spec: { encryption, overrides: initSettings('floating-vip', KEYS) }, cases },
  ])
  return ratioResult(measured, {
    title: 'GET/s in node-IP mode, all redirected, with replies through the entry node',
    how: `Settings of dpr init. Tunnel: ${measured[0]!.tunnel}; ${describeGets(context)}`,
    rows: measured.flatMap(({ workload, runs }, i) => [
      ...REFERENCES.filter(({ key }) => key in runs).map(({ key, name, targets }) =>
        ratioRow(
          { name: `${workload.name} ÷ ${name}`, target: { atLeast: targets[i]! } },
          workload,
          runs.back,
          runs[key]!,
        ),
      ),
      ...('hop' in runs
        ? [ratioRow({ name: `${workload.name}, bare hop: relayed ÷ DSR` }, workload, runs.relayingHop!, runs.hop)]
        : []),
    ]),
  })
}
