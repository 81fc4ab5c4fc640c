/**
 * Measures HTTP/3 requests per second (see datagrams.ts). Responses are 10 KB, like typical page assets. Many shorter
 * responses would fit in one datagram, which makes the forwarding cost too small to measure. The server uses UDP GSO,
 * as performance-tuned sites do. A proxy receives and sends the datagrams individually.
 */
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { benchDatagrams } from './datagrams.ts'
import { servedSoFar } from './workloads.ts'
import { pauseRun, type RunContext, scoped } from '../context.ts'
import { type BenchResult, failedChecks } from '../tables.ts'
import { HTTP3_PORT, http3Client, http3Server } from '../../server/http3.ts'
import { untilTrue } from '../../waiting.ts'

const CLIENTS = 4
const FILE = 'files/10k'
const BODY_BYTES = 10_240
/** Requests per connection: more than a client can send in one run. */
const REQUESTS_MAX = 100_000_000
const START_MS = 10_000

export function bench(context: RunContext): Promise<BenchResult> {
  return benchDatagrams(context, {
    name: 'HTTP/3 requests',
    how: `nginx with one worker; ${CLIENTS} ngtcp2 clients with one connection each, 10 KB responses, quic_gso`,
    port: HTTP3_PORT,
    session: 'proxy_timeout 30s;',
    server: http3Server('quic_gso on;'),
    load: (lab, address, port, seconds) =>
      scoped(context, async ({ defer, signal }) => {
        const options = ['--quiet', '--no-http-dump', '--no-quic-dump', '-n', String(REQUESTS_MAX)]
        const argv = http3Client([...options, address, port, `https://${address}/${FILE}`])
        writeFileSync(join(lab.paths('h2').work, FILE), Buffer.alloc(BODY_BYTES, 'x'), { mode: 0o644 })
        const requests = async (): Promise<number> => (await servedSoFar(lab, [lab.host('h2')]))['h2']!.requests
        const before = await requests()
        const clients = Array.from({ length: CLIENTS }, () => lab.spawn('client', argv, 'ignore'))
        for (const client of clients) defer(() => client.kill('SIGKILL') && once(client, 'exit'))
        await untilTrue('the clients start', async () => (await requests()) >= before + CLIENTS * 10, START_MS, signal)
        const [from, startedMs] = [await requests(), performance.now()]
        await pauseRun(context, seconds * 1_000)
        const perSecond = (((await requests()) - from) * 1_000) / (performance.now() - startedMs)
        const exited = clients.filter(({ exitCode }) => exitCode !== null).length
        return { perSecond, problems: failedChecks(exited > 0 && `${exited} clients exited early`) }
      }),
  })
}
