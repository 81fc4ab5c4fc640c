/**
 * Measures responses per second of a UDP service: redirected by DPR, proxied by nginx, and direct.
 *
 *   DPR     client ─▶ router ─▶ h1 (policy router) ─▶ h2 ─▶ client
 *   nginx   client ─▶ router ─▶ h1 (one worker, stream module) ─▶ h2 ─▶ h1 ─▶ client
 *   direct  client ─▶ router ─▶ h2 ─▶ client
 */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { compare, type Contender, describeRounds, DIRECT, ratioResult, viaVip, type Workload } from '../compare.ts'
import type { RunContext } from '../context.ts'
import { perSecond } from '../format.ts'
import { startService, untilSucceeds } from '../labs.ts'
import { type BenchResult, failedChecks, ratioRow } from '../tables.ts'
import type { Lab } from '../../lab.ts'
import { nginxStream } from '../../server/http3.ts'

const PROXY_PORT = 8_085

export interface DatagramResult {
  perSecond: number
  problems: string[]
}

interface DatagramService {
  /** What is counted, for the title. */
  name: string
  /** Description of the server and the client. */
  how: string
  port: number
  /** nginx directives for a UDP session. */
  session: string
  /** Shell command that starts the server. */
  server: string
  /** Runs the client. */
  load: (lab: Lab, address: string, port: string, seconds: number) => Promise<DatagramResult>
}

export async function benchDatagrams(context: RunContext, service: DatagramService): Promise<BenchResult> {
  const { name, how, port, server } = service
  const workload: Workload<DatagramResult> = {
    run(_context, lab, endpoint, seconds) {
      const [address, toPort = String(port)] = endpoint.split(':')
      return service.load(lab, address!, toPort, seconds)
    },
    problems: ({ problems, h1: { flowsLocal, flowsRedirected } }, path) =>
      failedChecks(
        ...problems,
        flowsLocal > 0 && `h1 served ${flowsLocal} flows locally`,
        path === 'mac' && flowsRedirected === 0 && 'h1 redirected no flows',
        path === 'direct' && flowsRedirected > 0 && `${flowsRedirected} flows went through h1's datapath`,
      ),
    mayPunt: true,
    figure: (result) => result.perSecond,
    show: perSecond,
  }
  const cases = async (lab: Lab) => {
    const proxied = await viaUdpProxy(context, lab, service)
    return [{ name, workload, contenders: { through: viaVip('mac'), proxied, direct: DIRECT } }]
  }
  const services = [
    { protocol: 'tcp', port: 80 },
    { protocol: 'udp', port },
  ]
  const overrides = { h1: { services }, h2: { services } }
  const measured = await compare(context, [{ spec: { addressing: 'mac', server, overrides }, cases }])
  const { runs } = measured[0]!
  const { sections } = ratioResult(measured, {
    title: `${name} per second, all redirected`,
    how: `Forwarded via mac to one server; ${how}; ${context.options.seconds} s per run; ${describeRounds(context)}`,
    rows: [
      ratioRow({ name: 'DPR ÷ direct', target: { atLeast: 0.85 } }, workload, runs.through, runs.direct),
      ratioRow({ name: 'DPR ÷ nginx stream', target: { atLeast: 2 } }, workload, runs.through, runs.proxied),
      ratioRow({ name: 'direct ÷ nginx stream' }, workload, runs.direct, runs.proxied),
    ],
  })
  return { sections, raw: runs }
}

async function viaUdpProxy({ signal }: RunContext, lab: Lab, { port, session }: DatagramService): Promise<Contender> {
  const address = `${lab.host('h1').address}:${PROXY_PORT}`
  const file = join(lab.paths('h1').work, 'stream.conf')
  const { argv, module } = nginxStream(file)
  const config = `load_module ${module};
worker_processes 1;
pid ${file}.pid;
error_log stderr;
events { worker_connections 16384; }
stream { server { listen ${address} udp reuseport; proxy_pass ${lab.host('h2').address}:${port}; ${session} } }
`
  writeFileSync(file, config, { mode: 0o644 })
  const output = startService(lab, 'h1', argv)
  const isListening = `ss -Hlnu sport = :${PROXY_PORT} | grep -q .`
  await untilSucceeds(lab, 'h1', isListening, signal, () => `nginx is not listening: ${output()}`)
  return { path: 'direct', address: () => address }
}
