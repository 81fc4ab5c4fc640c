/**
 * Measures HTTP/3 requests per second (see datagrams.ts). Responses are 10 KB, like typical page assets. Many shorter
 * responses would fit in one datagram, which makes the forwarding cost too small to measure. The server uses UDP GSO,
 * as performance-tuned sites do. A proxy receives and sends the datagrams individually.
 */
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { benchDatagrams } from './datagrams.ts'
import { type BenchResult, pauseRun, type RunContext } from '../tables.ts'
import type { Lab } from '../../lab.ts'
import { HTTP3_PORT, http3Client, http3Server } from '../../server/http3.ts'

const CLIENTS = 4
/** Setting of nginx that leaves it to the kernel to cut datagrams. */
const CUT_LATE = 'quic_gso on;'
const BODY_BYTES = 10_240
const FILE = '10k'
/** Requests that each connection is to make: more than it can. */
const REQUESTS_MAX = 100_000_000
const BEGIN_POLL_MS = 20
const BEGIN_DEADLINE_MS = 10_000

export function benchHttp3(context: RunContext): Promise<BenchResult> {
  return benchDatagrams(context, {
    answers: 'HTTP/3 requests',
    port: HTTP3_PORT,
    session: 'proxy_timeout 30s;',
    server: http3Server(CUT_LATE),
    how: `nginx with one worker; ${CLIENTS} ngtcp2 clients with one connection each, 10 KB responses, quic_gso`,
    async load(lab, address, port, seconds) {
      const options = ['--quiet', '--no-http-dump', '--no-quic-dump', '-n', String(REQUESTS_MAX)]
      const argv = http3Client([...options, address, String(port), `https://${address}/files/${FILE}`])
      writeFileSync(join(lab.paths('h2').work, 'files', FILE), Buffer.alloc(BODY_BYTES, 'x'), { mode: 0o644 })
      const before = await requestsAt(lab)
      const clients = Array.from({ length: CLIENTS }, () => lab.spawn('client', argv, 'ignore'))
      try {
        const deadline = performance.now() + BEGIN_DEADLINE_MS
        while ((await requestsAt(lab)) < before + CLIENTS * 10 && performance.now() < deadline) {
          await pauseRun(context, BEGIN_POLL_MS)
        }
        const [from, begunMs] = [await requestsAt(lab), performance.now()]
        await pauseRun(context, seconds * 1_000)
        const [to, endedMs] = [await requestsAt(lab), performance.now()]
        const ended = clients.filter(({ exitCode }) => exitCode !== null).length
        const perSecond = ((to - from) * 1_000) / (endedMs - begunMs)
        return { perSecond, problems: ended === 0 ? [] : [`${ended} clients exited early`] }
      } finally {
        const ends = clients.map(async (client) => client.exitCode ?? (await once(client, 'exit')))
        for (const client of clients) client.kill('SIGKILL')
        await Promise.all(ends)
      }
    },
  })
}

/** Number of requests that the server has seen, this question among them. */
async function requestsAt(lab: Lab): Promise<number> {
  const { stdout } = await lab.exec('h2', ['curl', '-sS', `http://${lab.host('h2').address}/status`])
  const requests = /^\s*\d+ \d+ (\d+)/mu.exec(stdout)?.[1]
  if (requests === undefined) throw new Error(`the web server on h2 did not report its request count: ${stdout}`)
  return Number(requests)
}
