/**
 * Requests the URLs in its arguments in turn, 200 times a second and each time on a new connection. For each line of
 * input, it prints the tally of the requests since the last one.
 */
import { get } from 'node:http'
import { createInterface } from 'node:readline'
import { text } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'

export interface Tally {
  requests: number
  slowestMs: number
  failures: string[]
  /** The distinct responses, by port. */
  servers: Record<string, string[]>
}

const REQUESTS_MIN = 300
const urls = process.argv.slice(2).map((url) => new URL(url))

async function request(url: URL) {
  const startedMs = Date.now()
  const outcome = await new Promise<string>((resolve, reject) => {
    const options = { agent: false, signal: AbortSignal.timeout(60_000) }
    get(url, options, (response) => resolve(text(response))).on('error', reject)
  }).catch((error: unknown) => ({ failure: `${new Date(startedMs).toISOString()} ${url.host} ${String(error)}` }))
  return { port: url.port, ms: Date.now() - startedMs, outcome }
}

const started: ReturnType<typeof request>[] = []
const timer = setInterval(() => started.push(request(urls[started.length % urls.length]!)), 5)
for await (const _ of createInterface({ input: process.stdin })) {
  while (started.length < REQUESTS_MIN) await sleep(50)
  const tally: Tally = { requests: started.length, slowestMs: 0, failures: [], servers: {} }
  for (const { port, ms, outcome } of await Promise.all(started.splice(0))) {
    tally.slowestMs = Math.max(tally.slowestMs, ms)
    if (typeof outcome !== 'string') tally.failures.push(outcome.failure)
    else tally.servers[port] = [...new Set(tally.servers[port]).add(outcome)].toSorted()
  }
  console.log(JSON.stringify(tally))
}
clearInterval(timer)
