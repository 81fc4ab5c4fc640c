/** The schedule of many health checks, in virtual time. */
import { setImmediate as turn } from 'node:timers/promises'
import { expect, it } from 'vitest'
import {
  BUDGET_MS,
  costMsOf,
  RESERVE,
  TICK_BUDGET_MS,
  TURN_BUDGET_MS,
} from '../../../../../node/features/health/checks/check-budget.ts'
import { HealthChecks, type CheckedService } from '../../../../../node/features/health/checks/health-checks.ts'
import type { CheckResult, CheckSpec } from '../../../../../node/host/checks/check-basics.ts'

const TICK_MS = 100
const VIPS = ['10.1.0.101']
const SPEC = { type: 'tcp', path: '/', intervalMs: 1_000, timeoutMs: 1_000, rise: 2, fall: 2, insecure: false } as const
const PASSED: CheckResult = { outcome: 'passed' }
const FAILED: CheckResult = { outcome: 'failed', why: 'status 500' }

function some(count: number, check: Partial<CheckSpec> = {}, firstPort = 1_000): CheckedService[] {
  return Array.from({ length: count }, (_, i) => ({
    protocol: 'tcp',
    port: firstPort + i,
    check: { ...SPEC, ...check },
  }))
}

function nodeWith(services: readonly CheckedService[]) {
  const latest = new Map<number, CheckResult>()
  const node = {
    nowMs: 0,
    runs: [] as { atMs: number; port: number; costMs: number }[],
    /** Without a result, the check hangs. */
    resultOf: (_port: number): CheckResult | undefined => PASSED,
    checks: new HealthChecks({
      services,
      seed: 'h1',
      onChange: () => undefined,
      run(spec, _address, target): Promise<CheckResult> {
        const { port } = target
        const costMs = costMsOf({ spec, target, hasRoles: false, expected: latest.get(port)?.outcome ?? 'passed' })
        node.runs.push({ atMs: node.nowMs, port, costMs })
        const result = node.resultOf(port)
        if (result !== undefined) latest.set(port, result)
        return result === undefined ? new Promise(() => undefined) : Promise.resolve(result)
      },
    }),
    /** @returns the runs in that time */
    async pass(ms: number) {
      node.runs = []
      for (const endMs = node.nowMs + ms; node.nowMs < endMs; node.nowMs += TICK_MS) {
        node.checks.tick(node.nowMs, VIPS, addressesOf)
        for (let ms = 0; ms <= TICK_BUDGET_MS; ms += TURN_BUDGET_MS) await turn()
      }
      return node.runs
    },
    stretchedMsOf: (port: number) =>
      node.checks.states().find(({ service }) => service === `tcp/${port}`)!.stretchedIntervalMs,
    healthOf: (port: number) => node.checks.health().get(`tcp/${port}`),
  }
  return node
}

const addressesOf = () => VIPS
type Runs = ReturnType<typeof nodeWith>['runs']
const costOf = (runs: Runs): number => runs.reduce((sum, { costMs }) => sum + costMs, 0)
const byTick = (runs: Runs): number[] => [...Map.groupBy(runs, ({ atMs }) => atMs).values()].map(costOf)

function longestGapMs(runs: Runs): number {
  const byPort = [...Map.groupBy(runs, ({ port }) => port).values()]
  return Math.max(...byPort.flatMap((all) => all.slice(1).map(({ atMs }, i) => atMs - all[i]!.atMs)))
}

it.each<[string, number, Partial<CheckSpec>]>([
  ['TCP', 1_024, {}],
  ['exchange', 300, { expectHex: '00' }],
  ['HTTP', 200, { type: 'http' }],
  ['TLS', 100, { type: 'https' }],
  ['program', 200, { type: 'program' }],
])('%s checks of %i services fill the budget evenly, at the interval in the status', async (_, count, check) => {
  const node = nodeWith(some(count, check))
  const first = await node.pass(4_000)
  expect(node.checks.allTested()).toBe(true)
  expect(Math.max(...byTick(first))).toBeLessThan(1.2 * TICK_BUDGET_MS)
  const stretchedMs = node.stretchedMsOf(1_000)!
  const runs = await node.pass(3 * stretchedMs)
  expect((costOf(runs) * 1_000) / (3 * stretchedMs) / BUDGET_MS).toBeCloseTo(0.98, 1)
  expect(Math.max(...byTick(runs))).toBeLessThanOrEqual(TICK_BUDGET_MS)
  expect(byTick(runs).length).toBeGreaterThan((0.6 * 3 * stretchedMs) / TICK_MS)
  expect(new Set(runs.map(({ port }) => port)).size).toBe(count)
  expect(longestGapMs(runs)).toBeLessThanOrEqual(1.1 * stretchedMs + TICK_MS)
})

it('checks that fit the budget keep their interval, and are spread over it', async () => {
  const node = nodeWith(some(200))
  await node.pass(TICK_MS)
  const runs = await node.pass(3_000)
  expect(node.stretchedMsOf(1_000)).toBeUndefined()
  expect(longestGapMs(runs)).toBeLessThanOrEqual(1_100)
  expect(Math.max(...byTick(runs))).toBeLessThan(costOf(runs) / 3 / 4)
})

it.each<[string, CheckedService[], Partial<CheckSpec>]>([
  ['of another kind', some(4, { type: 'https' }, 1), {}],
  ['that are written, beside implied ones', some(20, {}, 1), { implied: { hasRoles: false } }],
  [
    'that select a role',
    some(30, { type: 'program' }, 1).map((one) => ({ ...one, hasRoles: true })),
    { type: 'program' },
  ],
])('a few checks %s keep their interval among a thousand, from the start', async (_, few, others) => {
  const node = nodeWith([...some(1_000, others), ...few])
  const runs = (await node.pass(4_000)).filter(({ port }) => port < 1_000)
  expect([node.stretchedMsOf(1), node.stretchedMsOf(1_000)]).toEqual([undefined, expect.any(Number)])
  expect(new Set(runs.filter(({ atMs }) => atMs <= 3 * TICK_MS).map(({ port }) => port)).size).toBe(few.length)
  expect(longestGapMs(runs)).toBeLessThanOrEqual(1_200)
})

it('a stretched check confirms a failure, and finds the recovery, at the configured interval', async () => {
  const node = nodeWith(some(200, { type: 'https' }))
  await node.pass(8_000)
  expect(node.stretchedMsOf(1_007)).toBeGreaterThan(10_000)
  node.resultOf = (port) => (port === 1_007 ? FAILED : PASSED)
  while (!(await node.pass(TICK_MS)).some(({ port }) => port === 1_007));
  await node.pass(800)
  expect(node.healthOf(1_007)).toBe('healthy')
  await node.pass(300)
  expect(node.healthOf(1_007)).toBe('failing')
  node.resultOf = () => PASSED
  await node.pass(2_100)
  expect(node.healthOf(1_007)).toBe('healthy')
})

it('stretched checks do not wait for their turn when the sockets of their servers close', async () => {
  const services = some(1_024, { type: 'https' })
  const node = nodeWith(services)
  await node.pass(25_000)
  expect(node.stretchedMsOf(1_000)).toBeGreaterThan(60_000)
  node.resultOf = () => ({ outcome: 'refused', why: 'connection refused' })
  for (const service of services) node.checks.expedite(service, true)
  await node.pass(4_500)
  expect(new Set(node.checks.health().values())).toEqual(new Set(['refused']))
})

it.each<[string, (run: number) => CheckResult]>([
  ['fail', () => FAILED],
  ['flap', (run) => (run % 2 === 0 ? FAILED : PASSED)],
])('servers that all %s do not exceed the budget and the reserve', async (_, resultOf) => {
  const node = nodeWith(some(200, { type: 'https' }))
  await node.pass(8_000)
  const counts = new Map<number, number>()
  node.resultOf = (port) => resultOf(counts.set(port, (counts.get(port) ?? 0) + 1).get(port)!)
  const runs = await node.pass(60_000)
  expect(costOf(runs)).toBeLessThan(60 * (1.05 * BUDGET_MS + RESERVE.msPerSecond) + RESERVE.msMax)
  expect(longestGapMs(runs)).toBeLessThan(1.2 * node.stretchedMsOf(1_000)!)
})

it('many checks start over several turns of the event loop', async () => {
  const node = nodeWith(some(1_024))
  node.checks.tick(0, VIPS, addressesOf)
  await turn()
  expect(costOf(node.runs)).toBeLessThan(2.1 * TURN_BUDGET_MS)
})

it('hanging checks delay no other', async () => {
  const node = nodeWith(some(1_024))
  node.resultOf = (port) => (port === 2_000 ? PASSED : undefined)
  await node.pass(1_000)
  const stretchedMs = node.stretchedMsOf(2_000)!
  expect((await node.pass(10 * stretchedMs)).length).toBeGreaterThanOrEqual(9)
})

it('the intervals return to normal when the other services are removed', async () => {
  const services = some(200, { type: 'https' })
  const node = nodeWith(services)
  await node.pass(8_000)
  node.checks.update(services.slice(0, 10))
  expect(new Set((await node.pass(1_200)).map(({ port }) => port)).size).toBe(10)
  expect(node.stretchedMsOf(1_000)).toBeUndefined()
})
