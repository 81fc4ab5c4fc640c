/**
 * The default policy with the load source `flows` on a real cluster. A node at or below the average load redirects nothing. Above the average,
 * active flows even out across nodes, although all clients connect to one VIP.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { recordLoad } from '../fault/load.ts'
import { settledStatus, untilStatus } from './hosts.ts'
import { LineClients } from './line-clients.ts'
import { eventually } from '../patience.ts'

const name = `bal${process.pid}`
/** Mean holding time of a request, exponentially distributed; with this rate 760 flows are active on average. */
const HOLD_MS = 4_000
const RATE = 190
/** Time in which the number of active flows gets to 95 % of where it will be: three means. */
const WARM_UP_MS = 3 * HOLD_MS
/** The samples span four mean holding times. */
const SAMPLES = 64
const SAMPLE_MS = 250
/**
 * Delay of a sample that shows that everything stood still: what fell due meanwhile came at once, to a host that was unsure of
 * itself. Such a sample says nothing of the policy until two means later; the time is added.
 */
const STOOD_STILL_MS = 1_000
const DISTURBED_MS = 2 * HOLD_MS
const MEASURE_MAX_MS = 400_000

let lab: Lab
const hosts = (): string[] => lab.hosts.map((host) => host.name)
const urls = (names: string[]): string[] => names.flatMap((host) => ['--url', `http://${lab.host(host).published[0]}`])

beforeAll(async () => {
  lab = await labUp({ name, segments: 1, hostsPerSegment: 3, loadSource: 'flows' })
})
afterAll(() => labDown(name))

it('redirects nothing below the minimum load, even if peers are idle', async () => {
  const load = recordLoad(lab, ['open', ...urls(['h1']), '--rate', '30', '--hold-ms', '500', '--duration-s', '3'])
  await load.process.done
  expect(load.summary!.failed).toBe(0)
  expect(load.summary!.byHost).toEqual({ h1: load.summary!.answered })
  const { counters } = await settledStatus(lab, 'h1')
  expect([counters.redirected, counters.local >= load.summary!.answered]).toEqual([0, true])
})

// A load generator that stalls catches up in a burst, which is rightly redirected, so this test opens its own flows.
// policy/closed-loop.test.ts covers random arrivals.
it('redirects nothing while each node in turn rises slightly above the average load', async () => {
  const clients = new LineClients(lab)
  onTestFinished(() => clients.close())
  await untilStatus(lab, 'h1', ({ activeFlows }) => activeFlows === 0)
  let flows = 0
  // The minimum load is 50 flows. Above it, the default tolerance is at least 10 flows.
  for (const wanted of [48, 56, 64, 72, 80, 88, 96]) {
    for (const host of hosts()) {
      await untilStatus(lab, host, ({ localLimit }) => localLimit! > wanted)
      const target = { host: lab.host(host).published[0]!, port: 80 }
      for (let count = flows; count < wanted; count++) expect((await clients.open('client', target)).state).toBe('open')
    }
    flows = wanted
  }
  for (const host of hosts()) {
    expect((await settledStatus(lab, host)).counters.redirected, host).toBe(0)
    // Each socket scan sets the count, so connections that open during one scan are missing until the next.
    await untilStatus(lab, host, ({ activeFlows }) => activeFlows === flows)
  }
})

it('balances traffic that arrives at one node: max/mean ≤ 1.2 on average', async () => {
  const seconds = (WARM_UP_MS + MEASURE_MAX_MS) / 1_000 + 20
  const args = ['--rate', String(RATE), '--hold-ms', String(HOLD_MS), '--duration-s', String(seconds)]
  const load = recordLoad(lab, ['open', ...urls(['h1']), ...args, '--timeout-ms', '120000'], { mustKeepRate: true })
  const activeFlows = async (): Promise<number[]> =>
    (await Promise.all(hosts().map((host) => lab.status(host)))).map((status) => status.activeFlows)
  await sleep(WARM_UP_MS)
  await eventually('200 flows a host', async () => (await activeFlows()).reduce((a, b) => a + b, 0) >= 600, Boolean)
  const ratios: number[] = []
  const sums = hosts().map(() => 0)
  const startMs = performance.now()
  let disturbedUntilMs = startMs
  for (let lastMs = startMs; ratios.length < SAMPLES && lastMs < startMs + MEASURE_MAX_MS; await sleep(SAMPLE_MS)) {
    const active = await activeFlows()
    const nowMs = performance.now()
    if (nowMs - lastMs > STOOD_STILL_MS) disturbedUntilMs = nowMs + DISTURBED_MS
    lastMs = nowMs
    if (nowMs < disturbedUntilMs) continue
    const mean = active.reduce((a, b) => a + b, 0) / active.length
    ratios.push(Math.max(...active) / mean)
    active.forEach((count, i) => (sums[i]! += count))
  }
  const average = ratios.reduce((a, b) => a + b, 0) / ratios.length
  const perHost = sums.map((sum) => Math.round(sum / ratios.length))
  console.log(
    `largest/mean, time average of ${ratios.length} samples: ${average.toFixed(3)}; flows per host ${perHost.join(', ')}`,
  )
  const failures = [...load.failures]
  await load.end(1)
  expect(ratios).toHaveLength(SAMPLES)
  expect(
    perHost.reduce((a, b) => a + b, 0),
    `flows per host ${perHost.join(', ')}`,
  ).toBeGreaterThan(600)
  expect(average).toBeLessThanOrEqual(1.2)
  expect(failures).toEqual([])
})
