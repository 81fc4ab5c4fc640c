/**
 * Measures responses per second of a UDP service: redirected by DPR, proxied by nginx, and direct.
 *
 *   DPR     client ─▶ router ─▶ h1 (policy router) ─▶ h2 ─▶ client
 *   nginx   client ─▶ router ─▶ h1 (one worker, stream module) ─▶ h2 ─▶ h1 ─▶ client
 *   direct  client ─▶ router ─▶ h2 ─▶ client
 */
import type { ChildProcess } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { counting, type DatapathCounts, inLab } from '../labs.ts'
import { type BenchResult, count, interleave, pauseRun, RATIO_COLUMNS, ratioRow, type RunContext } from '../tables.ts'
import { endProxy } from './proxies.ts'
import type { Lab } from '../../lab.ts'
import { nginxStream } from '../../server/http3.ts'

const OF_DIRECT = 0.85
const OF_PROXY = 2
const PROXY_PORT = 8_085
const WARM_UP_SECONDS = 1
const LISTEN_POLL_MS = 50
const LISTEN_DEADLINE_MS = 10_000

export interface DatagramService {
  /** Name of the answers that are counted. */
  answers: string
  port: number
  /** Settings of nginx about a session. */
  session: string
  /** Shell command that serves, for `labUp`. */
  server: string
  /** Words that say how the load is made. */
  how: string
  /** Asks h2 by this address and port for so many seconds. */
  load: (lab: Lab, address: string, port: number, seconds: number) => Promise<Load>
}

interface Load {
  perSecond: number
  problems: string[]
}

interface Run extends Load {
  h1: DatapathCounts
}

export async function benchDatagrams(context: RunContext, service: DatagramService): Promise<BenchResult> {
  const services = [
    { protocol: 'tcp', port: 80 },
    { protocol: 'udp', port: service.port },
  ]
  const spec = { segments: 1, hostsPerSegment: 2, policy: 'router', addressing: 'mac', server: service.server } as const
  const overrides = { h1: { services }, h2: { services } }
  return inLab(context, { ...spec, overrides }, async (lab) => {
    const proxy = await startProxy(context, lab, service)
    try {
      const raw = await measure(context, lab, service)
      const show = (value: number): string => `${count(value)}/s`
      const row = (name: string, atLeast: number | undefined, ours: Run[], reference: Run[]) =>
        ratioRow(name, atLeast === undefined ? undefined : { atLeast }, [ours, reference], (run) => run.perSecond, show)
      const { pairs, seconds } = context.options
      const section = {
        title: `${service.answers} per second, all redirected`,
        how:
          `Forwarded via mac to one server; ${service.how}; ${seconds} s per run; interleaved pairs: ` +
          `${pairs}, after a warm-up.`,
        columns: RATIO_COLUMNS,
        rows: [
          row('DPR ÷ direct', OF_DIRECT, raw.through, raw.direct),
          row('DPR ÷ nginx stream', OF_PROXY, raw.through, raw.proxied),
          row('direct ÷ nginx stream', undefined, raw.direct, raw.proxied),
        ],
        remarks: [],
      }
      return { sections: [section], raw }
    } finally {
      await endProxy(proxy)
    }
  })
}

async function measure(context: RunContext, lab: Lab, service: DatagramService): Promise<Record<Way, Run[]>> {
  const [h1, h2] = [lab.host('h1'), lab.host('h2')]
  const targets: Record<Way, [address: string, port: number]> = {
    through: [h1.published[0]!, service.port],
    proxied: [h1.address, PROXY_PORT],
    direct: [h2.address, service.port],
  }
  const run = async (way: Way, seconds: number): Promise<Run> => {
    const { result, h1: counts } = await counting(context, lab, () => service.load(lab, ...targets[way], seconds))
    return { ...result, h1: counts, problems: [...result.problems, ...wayProblems(way, counts)] }
  }
  const ways = (seconds: number) => ({
    through: () => run('through', seconds),
    proxied: () => run('proxied', seconds),
    direct: () => run('direct', seconds),
  })
  await interleave(1, ways(WARM_UP_SECONDS))
  const { pairs, seconds } = context.options
  return interleave(pairs, ways(seconds), (pair, { through, proxied, direct }) => {
    const rates = [through, proxied, direct].map(({ perSecond }) => count(perSecond)).join(', ')
    context.say(`  pair ${pair} of ${pairs}: DPR, nginx, direct: ${rates} per second`)
  })
}

type Way = 'through' | 'proxied' | 'direct'

/** Reasons why packets did not go the way that is claimed; empty if they did. */
function wayProblems(way: Way, { flowsLocal, flowsRedirected }: DatapathCounts): string[] {
  if (flowsLocal > 0) return [`h1 served ${flowsLocal} flows locally`]
  if (way === 'through') return flowsRedirected === 0 ? ['h1 redirected no flows'] : []
  return flowsRedirected === 0 ? [] : [`${flowsRedirected} flows went through h1's datapath`]
}

async function startProxy(context: RunContext, lab: Lab, service: DatagramService): Promise<ChildProcess> {
  const [h1, h2] = [lab.host('h1'), lab.host('h2')]
  const file = join(lab.paths('h1').work, 'stream.conf')
  const { argv, module } = nginxStream(file)
  const listen = `listen ${h1.address}:${PROXY_PORT} udp reuseport; proxy_pass ${h2.address}:${service.port}`
  const config = `load_module ${module};
worker_processes 1;
pid ${file}.pid;
error_log stderr;
events { worker_connections 16384; }
stream { server { ${listen}; ${service.session} } }
`
  writeFileSync(file, config, { mode: 0o644 })
  const child = lab.spawnService('h1', argv)
  let words = ''
  child.stderr!.setEncoding('utf8').on('data', (text: string) => (words = (words + text).slice(-2_000)))
  for (const deadline = performance.now() + LISTEN_DEADLINE_MS; ;) {
    const { stdout } = await lab.exec('h1', ['ss', '-Hlnu', `sport = :${PROXY_PORT}`])
    if (stdout !== '') return child
    if (child.exitCode !== null || performance.now() > deadline) {
      await endProxy(child)
      throw new Error(`${argv.join(' ')} is not listening: ${words.trim()}`)
    }
    await pauseRun(context, LISTEN_POLL_MS)
  }
}
