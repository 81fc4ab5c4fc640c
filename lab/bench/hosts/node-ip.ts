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
import { tunnelForProxy } from './encryption.ts'
import { endProxy, startProxy } from './proxies.ts'
import { getsInTurns, getsRow, runGets, runPlainGets, type WrkRun } from './gets.ts'
import { inLab } from '../labs.ts'
import { HAPROXY } from '../peers/proxies.ts'
import { type BenchResult, RATIO_COLUMNS, type RunContext } from '../tables.ts'
import type { Lab } from '../../lab.ts'
import { NGINX_SERVER } from '../../server/nginx.ts'
import { CONNECTIONS } from '../../load/tools.ts'

const PROXY = { port: 8_081, program: HAPROXY }
const ENCRYPTED_PROXY = { port: 8_082, program: HAPROXY }
/** Smallest ratios that meet the targets. */
const OF_STRAIGHT = 0.9
const OF_PROXY = 1.3

interface OwnRaw {
  name: string
  back: WrkRun[]
  straight: WrkRun[]
  proxied: WrkRun[]
  /** Runs through HAProxy and WireGuard, if DPR's tunnels are WireGuard. */
  encrypted?: WrkRun[]
}

export async function benchOwn(context: RunContext): Promise<BenchResult> {
  const { encryption, lab: name } = context.options
  const keys = { publishNodeAddress: true, tunnels: 'udp' }
  const hosts = { segments: 1, hostsPerSegment: 2, server: NGINX_SERVER } as const
  const ours = { ...hosts, policy: 'router', encryption, overrides: { h1: keys, h2: keys } } as const
  const besides = { ...context, options: { ...context.options, lab: `${name}-proxy` } }
  let raw: OwnRaw[] = []
  let tunnels = 'UDP'
  await inLab(context, ours, async (lab) => {
    if (encryption === 'all') {
      const { by } = (await lab.status('h1')).encryption!
      tunnels = by === 'kernel' ? 'kernel WireGuard' : 'wireguard-go'
    }
    await inLab(besides, { ...hosts, daemons: false }, async (plain) => (raw = await measure(context, lab, plain)))
  })
  const { pairs, seconds } = context.options
  const section = {
    title: 'GET/s in node-IP mode, all redirected, with replies through the entry node',
    how:
      `Tunnel: ${tunnels}; nginx with one worker; wrk -t1 -c${CONNECTIONS} -d${seconds}; interleaved ` +
      `pairs: ${pairs}, after a warm-up.`,
    columns: RATIO_COLUMNS,
    rows: raw.flatMap(({ name, back, straight, proxied, encrypted }) => [
      getsRow(`${name} ÷ direct server return`, OF_STRAIGHT, back, straight),
      getsRow(`${name} ÷ HAProxy in TCP mode`, OF_PROXY, back, proxied),
      ...(encrypted ? [getsRow(`${name} ÷ HAProxy through WireGuard`, OF_PROXY, back, encrypted)] : []),
    ]),
    remarks: [],
  }
  return { sections: [section], raw }
}

/** @param plain lab whose hosts have no DPR */
async function measure(context: RunContext, lab: Lab, plain: Lab): Promise<OwnRaw[]> {
  const { address, published } = lab.host('h1')
  const isEncrypted = context.options.encryption === 'all'
  const raw: OwnRaw[] = []
  const proxies = [await startProxy(context, plain, PROXY)]
  try {
    if (isEncrypted) proxies.push(await startProxy(context, plain, ENCRYPTED_PROXY, await tunnelForProxy(plain)))
    for (const connectionPerGet of [true, false]) {
      const name = connectionPerGet ? 'a connection per GET' : 'keep-alive'
      const through = (to: string) => (seconds: number) =>
        runGets(context, lab, { way: 'ipip', address: to, seconds, connectionPerGet })
      const by = (port: number) => (seconds: number) =>
        runPlainGets(context, plain, { address: `${plain.host('h1').address}:${port}`, seconds, connectionPerGet })
      const ways = { back: through(address), straight: through(published[0]!), proxied: by(PROXY.port) }
      const runs = isEncrypted
        ? await getsInTurns<keyof typeof ways | 'encrypted', WrkRun>(context, name, {
            ...ways,
            encrypted: by(ENCRYPTED_PROXY.port),
          })
        : await getsInTurns<keyof typeof ways, WrkRun>(context, name, ways)
      raw.push({ name, ...runs })
    }
  } finally {
    for (const proxy of proxies) await endProxy(proxy)
  }
  return raw
}
