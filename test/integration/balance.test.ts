/**
 * The default policy on a real cluster. A node at or below the average load redirects nothing. Above the average,
 * active flows even out across nodes, although all clients connect to one VIP.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { afterAll, beforeAll, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { recordLoad } from '../fault/load.ts'
import { settledStatus } from './hosts.ts'
import { eventually } from '../patience.ts'

const name = `bal${process.pid}`
/** Mean holding time of a request, exponentially distributed; with this rate 1,000 flows are active on average. */
const HOLD_MS = 4_000
const RATE = 250
/** Time in which the number of active flows gets to 95 % of where it will be: three means. */
const WARM_UP_MS = 3 * HOLD_MS
/** Time of a measurement, seven and a half means: the population has changed as often. */
const MEASURE_MS = 30_000
const SAMPLE_MS = 250
/**
 * Delay of a sample that shows that everything stood still: what fell due meanwhile came at once, to a host that was unsure of
 * itself. Such a sample says nothing of the policy until two means later; the time is added.
 */
const STOOD_STILL_MS = 1_000
const DISTURBED_MS = 2 * HOLD_MS
const MEASURE_MAX_MS = 90_000

let lab: Lab
const hosts = (): string[] => lab.hosts.map((host) => host.name)
const urls = (names: string[]): string[] => names.flatMap((host) => ['--url', `http://${lab.host(host).published[0]}`])

beforeAll(async () => {
  lab = await labUp({ name })
})
afterAll(() => labDown(name))

it('redirects nothing below the minimum load, even if peers are idle', async () => {
  const load = recordLoad(lab, ['open', ...urls(['h1']), '--rate', '30', '--hold-ms', '500', '--duration-s', '8'])
  await load.process.done
  expect(load.summary!.failed).toBe(0)
  expect(load.summary!.byHost).toEqual({ h1: load.summary!.answered })
  const { counters } = await settledStatus(lab, 'h1')
  expect([counters.redirected, counters.local >= load.summary!.answered]).toEqual([0, true])
})

it('redirects almost nothing while all nodes have the average load', async () => {
  const args = ['--rate', '160', '--hold-ms', '2500', '--duration-s', '60', '--timeout-ms', '30000']
  const load = recordLoad(lab, ['open', ...urls(hosts()), ...args])
  // While the load still rises, every node is above the loads that its peers have last reported.
  await eventually('10 s of warm-up', async () => load.seconds.length >= 10, Boolean)
  const before = await Promise.all(hosts().map((host) => lab.status(host)))
  const first = load.seconds.length
  await eventually('15 s of steady load', async () => load.seconds.length >= first + 15, Boolean)
  expect(load.failures).toEqual([])
  const started = load.seconds.slice(first).reduce((sum, second) => sum + second.started, 0)
  const after = await Promise.all(hosts().map((host) => lab.status(host)))
  const redirected = after.reduce(
    (sum, { counters }, i) => sum + counters.redirected - before[i]!.counters.redirected,
    0,
  )
  // Each host has 100 flows: chance alone moves a few; one in ten would mean that the tolerance does not work.
  expect(redirected / started).toBeLessThan(0.1)
  // The longest holding times are eight means: requests that still run are cut.
  await load.end(1)
})

it('balances traffic that arrives at one node: max/mean ≤ 1.2 over 30 s', async () => {
  const seconds = (WARM_UP_MS + MEASURE_MAX_MS) / 1_000 + 20
  const args = ['--rate', String(RATE), '--hold-ms', String(HOLD_MS), '--duration-s', String(seconds)]
  const load = recordLoad(lab, ['open', ...urls(['h1']), ...args, '--timeout-ms', '120000'])
  const activeFlows = async (): Promise<number[]> =>
    (await Promise.all(hosts().map((host) => lab.status(host)))).map((status) => status.activeFlows)
  await sleep(WARM_UP_MS)
  await eventually('200 flows a host', async () => (await activeFlows()).reduce((a, b) => a + b, 0) >= 800, Boolean)
  const ratios: number[] = []
  const sums = [0, 0, 0, 0]
  const startMs = performance.now()
  let endMs = startMs + MEASURE_MS
  let disturbedUntilMs = startMs
  for (let lastMs = startMs; performance.now() < endMs; await sleep(SAMPLE_MS)) {
    const active = await activeFlows()
    const nowMs = performance.now()
    if (nowMs - lastMs > STOOD_STILL_MS) {
      disturbedUntilMs = nowMs + DISTURBED_MS
      endMs = Math.min(startMs + MEASURE_MAX_MS, endMs + nowMs - lastMs + DISTURBED_MS)
    }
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
  expect(ratios.length).toBeGreaterThan(60)
  expect(
    perHost.reduce((a, b) => a + b, 0),
    `flows per host ${perHost.join(', ')}`,
  ).toBeGreaterThan(800)
  expect(average).toBeLessThanOrEqual(1.2)
  expect(failures).toEqual([])
})
