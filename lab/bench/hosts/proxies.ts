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
import type { ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { type GetRun, getsInTurns, getsRow, runGets } from './gets.ts'
import { inLab } from '../labs.ts'
import { HAPROXY, NGINX_STREAM, type ProxyProgram } from '../peers/proxies.ts'
import { type BenchResult, pauseRun, RATIO_COLUMNS, type Row, type RunContext } from '../tables.ts'
import type { Lab } from '../../lab.ts'
import { NGINX_SERVER } from '../../server/nginx.ts'
import { CONNECTIONS } from '../../load/tools.ts'

interface Proxy {
  name: string
  port: number
  /** Smallest ratio that meets the target, DPR's tun engine ÷ proxy. */
  target: number
  program: ProxyProgram
}

const PROXIES: readonly Proxy[] = [
  { name: 'HAProxy in TCP mode', port: 8_081, target: 1.4, program: HAPROXY },
  { name: 'nginx stream', port: 8_082, target: 1.5, program: NGINX_STREAM },
]
/** Threads of a proxy: as many as the engine has that it is compared with. */
const THREADS = 1

interface Body {
  name: string
  path: string
  /** Whether each GET has a connection of its own. */
  connectionPerGet?: boolean
  /** Smallest ratio that meets the target, bpf engine ÷ proxy, whatever the proxy. */
  bpfTarget: number
  /** Smallest ratio that meets the target, bpf engine ÷ direct. */
  directTarget?: number
}

const LARGE_BYTES = 102_400
const LARGE_FILE = '100k'
const BODIES: readonly Body[] = [
  { name: 'tiny, a connection per GET', path: '/', connectionPerGet: true, bpfTarget: 1.4, directTarget: 0.8 },
  { name: 'tiny', path: '/', bpfTarget: 1.7, directTarget: 0.9 },
  { name: '100 KB', path: `/files/${LARGE_FILE}`, bpfTarget: 2.5 },
]

const LISTEN_POLL_MS = 50
const LISTEN_DEADLINE_MS = 5_000

interface ProxyRaw {
  name: string
  through: GetRun[]
  proxied: GetRun[]
  /** Runs without anybody in between: more is not to be had. */
  direct: GetRun[]
}

export async function benchProxies(context: RunContext): Promise<BenchResult> {
  const spec = { segments: 1, hostsPerSegment: 2, policy: 'router', addressing: 'mac', server: NGINX_SERVER } as const
  const rows: Row[] = []
  const raw: ProxyRaw[] = []
  await inLab(context, spec, async (lab) => {
    writeFileSync(join(lab.paths('h2').work, 'files', LARGE_FILE), Buffer.alloc(LARGE_BYTES, 'x'), { mode: 0o644 })
    for (const proxy of PROXIES) {
      const child = await startProxy(context, lab, proxy)
      try {
        for (const body of BODIES) {
          const runs = await measure(context, lab, proxy, body)
          raw.push(runs)
          const { name, through, proxied, direct } = runs
          const isBpf = context.options.datapath === 'bpf'
          rows.push(getsRow(name, isBpf ? body.bpfTarget : proxy.target, through, proxied))
          rows.push(getsRow(`${name}: direct ÷ proxy`, undefined, direct, proxied))
          const least = Math.min(...through.map(({ h1 }) => h1.flowsRedirected / (h1.flowsRedirected + h1.flowsLocal)))
          const share = `${(100 * least).toFixed(1)} % redirected`
          rows.push(getsRow(`${name}: DPR ÷ direct, ${share}`, isBpf ? body.directTarget : undefined, through, direct))
        }
      } finally {
        await endProxy(child)
      }
    }
  })
  const { pairs, seconds } = context.options
  const section = {
    title: 'GET/s through DPR ÷ through a proxy on the same host',
    how:
      'All connections are redirected via mac, or forwarded by one proxy thread, to nginx with one worker; wrk ' +
      `-t1 -c${CONNECTIONS} -d${seconds}, keep-alive unless noted; interleaved pairs: ${pairs}, after a ` +
      'warm-up.',
    columns: RATIO_COLUMNS,
    rows,
    remarks: [],
  }
  return { sections: [section], raw }
}

/**
 * Starts a proxy from a port of h1 to the web server of h2, which serves until the child is ended. @param server the address by
 * which the proxy goes there
 */
export async function startProxy(
  context: RunContext,
  lab: Lab,
  { port, program }: Pick<Proxy, 'port' | 'program'>,
  server = lab.host('h2').address,
): Promise<ChildProcess> {
  const [from, to] = [`${lab.host('h1').address}:${port}`, `${server}:80`]
  const file = join(lab.paths('h1').work, `proxy-${port}.conf`)
  const config = program.config(from, [{ name: 'h2', address: to }], `${file}.pid`, THREADS)
  writeFileSync(file, config, { mode: 0o644 })
  const child = lab.spawnService('h1', program.argv(file))
  let words = ''
  child.stderr!.setEncoding('utf8').on('data', (text: string) => (words = (words + text).slice(-2_000)))
  const deadline = performance.now() + LISTEN_DEADLINE_MS
  for (;;) {
    const { code } = await lab.exec('client', ['curl', '-sS', '-m', '1', '-o', '/dev/null', `http://${from}/`])
    if (code === 0) return child
    if (child.exitCode !== null || performance.now() > deadline) {
      await endProxy(child)
      const hint = `install the packages ${program.packages}`
      throw new Error(`${program.argv(file).join(' ')} is not forwarding: ${words.trim() || hint}`)
    }
    await pauseRun(context, LISTEN_POLL_MS)
  }
}

export async function endProxy(child: ChildProcess): Promise<void> {
  if (child.exitCode !== null || child.signalCode !== null) return
  const ended = once(child, 'exit')
  child.kill('SIGTERM')
  await ended
}

async function measure(
  context: RunContext,
  lab: Lab,
  proxy: Proxy,
  { name, path, connectionPerGet = false }: Body,
): Promise<ProxyRaw> {
  const h1 = lab.host('h1')
  const gets = (way: 'mac' | 'direct', address: string) => (seconds: number) =>
    runGets(context, lab, { way, address, path, seconds, connectionPerGet })
  const ways = {
    through: gets('mac', h1.published[0]!),
    // A proxy speaks to node addresses, which no engine sees.
    proxied: gets('direct', `${h1.address}:${proxy.port}`),
    direct: gets('direct', lab.host('h2').address),
  }
  const title = `${proxy.name}, ${name}`
  return { name: title, ...(await getsInTurns(context, title, ways)) }
}
