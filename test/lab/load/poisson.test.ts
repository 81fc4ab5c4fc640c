import { once } from 'node:events'
import type { AddressInfo } from 'node:net'
import { describe, expect, onTestFinished, test } from 'vitest'
import {
  checkPoissonPlan,
  clientsOf,
  type PoissonPlan,
  runPoisson,
  summarizeSamples,
} from '../../../lab/load/poisson.ts'
import { POOL_PROTOCOLS } from '../../../lab/load/pools.ts'
import { withHttp2 } from '../../../lab/server/h2c.ts'
import { labServer } from '../../../lab/server/server.ts'

const plan: PoissonPlan = {
  urls: ['http://10.1.0.101', 'http://10.1.0.102'],
  weights: [3, 1],
  rate: 1_000,
  workMs: 75,
  requestsPerConnection: 1,
  warmUpMs: 0,
  durationMs: 10_000,
  timeoutMs: 300_000,
  seed: 1,
}

describe('clients', () => {
  test('depend on the seed, not on the addresses', () => {
    const short = { ...plan, durationMs: 100 }
    expect([...clientsOf({ ...short, urls: ['http://a', 'http://a'] })]).toEqual([...clientsOf(short)])
    expect([...clientsOf({ ...short, seed: 2 })]).not.toEqual([...clientsOf(short)])
  })

  test.each([1, 5])('with %i requests each have the rate, the weights and exponential gaps', (count) => {
    const clients = [...clientsOf({ ...plan, requestsPerConnection: count })]
    const share = (has: (index: number) => boolean): number => clients.filter((_, i) => has(i)).length / clients.length
    expect(clients.flatMap(({ requests }) => requests).length / 10_000).toBeCloseTo(1, 1)
    expect(share((i) => clients[i]!.url === 0)).toBeCloseTo(0.75, 1)
    expect(share((i) => i > 0 && clients[i]!.arrivalMs - clients[i - 1]!.arrivalMs > count)).toBeCloseTo(1 / Math.E, 1)
  })

  test.each([0, 1.5])('cannot send %d requests per connection', (requestsPerConnection) => {
    expect(() => checkPoissonPlan({ ...plan, requestsPerConnection })).toThrow('requests-per-connection')
  })
})

test('a request that fails at once counts as having taken the whole timeout', () => {
  const answered = Array.from({ length: 98 }, () => ({ outcome: { ok: true, host: 'h1' } as const, ms: 80 }))
  const refused = { outcome: { ok: false, kind: 'ECONNRESET', host: null } as const, ms: 1 }
  expect(summarizeSamples([...answered, refused, refused], 5_000)).toMatchObject({
    requests: 100,
    failed: 2,
    errors: { ECONNRESET: 2 },
    p50Ms: 80,
    p99Ms: 5_000,
  })
})

test.each([1, 5])('with %i requests per connection, each client opens one connection', async (count) => {
  const server = labServer('h1', { workers: 8, speed: 1 })
  let connections = 0
  server.on('connection', () => connections++)
  await once(server.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => void server.close())
  const urls = [`http://127.0.0.1:${(server.address() as AddressInfo).port}`]
  const short = { ...plan, urls, weights: [], rate: 200, workMs: 1, durationMs: 400, requestsPerConnection: count }
  const { signal } = new AbortController()
  const summary = await runPoisson(short, { stop: signal, abort: signal })
  expect(connections).toBe([...clientsOf(short)].length)
  expect(summary.requests).toBeGreaterThanOrEqual(connections)
  expect(summary.byHost).toEqual({ h1: summary.requests })
})

test.each(POOL_PROTOCOLS)('a pool sends all requests over its %s connections', async (protocol) => {
  const server = withHttp2(labServer('h1', { workers: 8, speed: 1 }))
  let connections = 0
  server.on('connection', () => connections++)
  await once(server.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => void server.close())
  const urls = [`http://127.0.0.1:${(server.address() as AddressInfo).port}`]
  const short = {
    ...plan,
    urls,
    weights: [],
    rate: 200,
    workMs: 20,
    durationMs: 200,
    pool: { protocol, connections: 3 },
  }
  const { signal } = new AbortController()
  const { byHost } = await runPoisson(short, { stop: signal, abort: signal })
  expect([connections, byHost]).toEqual([3, { h1: [...clientsOf(short)].length }])
})
