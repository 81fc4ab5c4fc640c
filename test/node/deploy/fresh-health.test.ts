/** The health wait of a deploy: only results that are newer than the command count. */
import { setImmediate as turn } from 'node:timers/promises'
import { expect, test } from 'vitest'
import { FreshHealth } from '../../../node/deploy/fresh-health.ts'
import type { Gaps } from '../../../node/deploy/readiness.ts'
import { HealthChecks, type CheckResult } from '../../../node/health/health-checks.ts'
import { checkedServices } from '../../../node/health/health-watch.ts'
import type { MemberService } from '../../../node/services/advertised.ts'
import { clusterStateOf } from '../cluster-states.ts'
import { memberOf } from '../members.ts'
import { A, B, configWith } from '../services/fixtures.ts'

const ADDRESSES = [A, B, '2001:db8::1']
const CHECKED = '{ name: web, protocol: tcp, port: 80, check: { type: http, intervalMs: 60000, fall: 100 } }'
const UNCHECKED = '{ name: web, protocol: tcp, port: 80 }'
const HEALTHY: MemberService = { runs: true, health: 'healthy', ipv6: 'healthy', refusedAt: [] }

/** A node with real health checks. Its advertised health is `state`, however stale that is. */
async function afterCommand(service: string, state = HEALTHY) {
  const config = configWith(service)
  const base = clusterStateOf({ members: [memberOf('h1', {}, { self: true })] })
  const server = { result: { outcome: 'passed' } as CheckResult, listens: true }
  const run = async () => server.result
  const checks = new HealthChecks({ services: checkedServices(config), run, seed: 'h1', onChange: () => undefined })
  const [announced, addressesOf] = [[A], () => ADDRESSES]
  let nowMs = 0
  const health = new FreshHealth({
    clusterState: () => ({ ...base, config, own: { ...base.own, accepts: ADDRESSES }, self: { services: [state] } }),
    watch: {
      update: (changed) => checks.update(checkedServices(changed), addressesOf),
      status: () => checks.states().map(({ why, answer: _answer, ...check }) => ({ ...check, why: why ?? null })),
    },
    readListeners: async () => ({ has: () => server.listens }),
    nowMs: () => nowMs,
  })
  const unprovenAfter = async (ms: number, gaps: Gaps = []): Promise<string[]> => {
    for (const endMs = nowMs + ms; nowMs < endMs; nowMs += 250) {
      checks.tick(nowMs, announced, addressesOf)
      health.unproven(gaps)
      await turn()
    }
    return health.unproven(gaps)
  }
  await unprovenAfter(2_000)
  health.restart()
  return { server, health, unprovenAfter }
}

test('a check that passed before the command does not count', async () => {
  const { server, unprovenAfter } = await afterCommand(CHECKED)
  server.result = { outcome: 'failed', why: 'status 502' }
  expect(await unprovenAfter(3_000)).toEqual(['web (status 502)'])
})

test('a new result counts without waiting for the check interval', async () => {
  const { unprovenAfter } = await afterCommand(CHECKED)
  expect(await unprovenAfter(500)).toEqual(['web'])
  expect(await unprovenAfter(1_000)).toEqual([])
})

test('without a check, a listening socket counts', async () => {
  expect(await (await afterCommand(UNCHECKED)).unprovenAfter(1_500)).toEqual([])
})

test('without a check or a socket, the port probes get time to find the port closed', async () => {
  const { server, unprovenAfter } = await afterCommand(UNCHECKED)
  server.listens = false
  expect(await unprovenAfter(9_000)).toEqual(['web'])
  expect(await unprovenAfter(1_500)).toEqual([])
})

test.each<[string, Partial<MemberService>, Partial<MemberService>, boolean]>([
  ['an IPv4-only server stays so', { ipv6: 'refused' }, { ipv6: 'refused' }, true],
  ['the server no longer listens on IPv6', {}, { ipv6: 'refused' }, false],
  ['the server refuses the same VIP as before', { refusedAt: [B] }, { refusedAt: [B] }, true],
  ['the server refuses another VIP', { refusedAt: [B] }, { refusedAt: [A] }, false],
  ['a server that was down is back on IPv4', { health: 'refused', ipv6: 'refused' }, { ipv6: 'refused' }, true],
  ['a server stays down', { health: 'failing', ipv6: 'failing' }, { health: 'failing', ipv6: 'failing' }, false],
  ['the node does not run the service', {}, { runs: false, health: 'refused', ipv6: 'refused' }, true],
])('%s', async (_what, before, after, isHealthy) => {
  const gaps = (await afterCommand(UNCHECKED, { ...HEALTHY, ...before })).health.gaps()
  const { unprovenAfter } = await afterCommand(UNCHECKED, { ...HEALTHY, ...after })
  expect(await unprovenAfter(2_000, gaps)).toHaveLength(isHealthy ? 0 : 1)
})
