/**
 * Opens new connections to random URLs and prints one line for each completed request. Each line also has the start
 * time of the oldest pending request, so all earlier requests are known to be complete.
 *
 * Round robin would not work: backends are also selected round robin, so each would always be reached through the same
 * URL.
 *
 *     callers-main.ts EVERY_MS TIMEOUT_MS URL…
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { requestOnce } from '../../lab/load/request.ts'

export interface Call {
  url: string
  startedMs: number
  /** Host that answered; null if none did. */
  host: string | null
  /** Kind of the failure: ECONNREFUSED, timeout, …; null if the call was answered. */
  failure: string | null
  /** Time before which all calls that were started have a line. */
  settledMs: number
}

const [everyMs, timeoutMs, ...urls] = process.argv.slice(2) as [string, string, ...string[]]
const underWay = new Set<number>()
const never = new AbortController().signal

async function call(url: string): Promise<void> {
  // Start times are all different, and a set keeps the order in which they were put in.
  const startedMs = performance.timeOrigin + performance.now()
  underWay.add(startedMs)
  const outcome = await requestOnce(new URL(url), Number(timeoutMs), never)
  underWay.delete(startedMs)
  const [settledMs = startedMs] = underWay
  const line: Call = { url, startedMs, host: outcome.host, failure: outcome.ok ? null : outcome.kind, settledMs }
  process.stdout.write(`${JSON.stringify(line)}\n`)
}

process.stdout.on('error', () => process.exit(0))
for (;;) {
  void call(urls[Math.floor(Math.random() * urls.length)]!)
  await sleep(Number(everyMs))
}
