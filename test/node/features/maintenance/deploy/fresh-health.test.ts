/** The health wait of a deploy: only results that are newer than the command count. */
import { setImmediate as turn } from 'node:timers/promises'
import { expect, test } from 'vitest'
import { FreshHealth } from '../../../../../node/features/maintenance/deploy/fresh-health.ts'
import type { Gaps } from '../../../../../node/features/maintenance/deploy/readiness.ts'
import { HealthChecks } from '../../../../../node/features/health/checks/health-checks.ts'
import { checkedServices } from '../../../../../node/features/health/checks/checked-services.ts'
import type { CheckResult } from '../../../../../node/host/checks/check-basics.ts'
import { linuxFiles } from '../../../../../node/host/linux/files.ts'
import type { Health } from '../../../../../node/state/services/service.ts'
import { clusterStateOf } from '../../../cluster-states.ts'
import { A, B, configWith, memberWith, servicesFrom, type NodeState } from '../../../state/services/fixtures.ts'

const ADDRESSES = [A, B, '2001:db8::1']
const CHECKED = '{ name: web, protocol: tcp, port: 80, check: { type: http, intervalMs: 60000, fall: 100 } }'
const UNCHECKED = '{ name: web, protocol: tcp, port: 80, check: none }'
const ELSEWHERE = '{ name: web, protocol: tcp, port: 80, nodes: [h2] }'
const web = (health: Health) => new Map([['web', health]])
const IPV4_ONLY: NodeState = { ipv6Health: web('refused') }
const down = (health: Health): NodeState => ({ health: web(health), ipv6Health: web(health) })
const refusing = (vip: string): NodeState => ({
  health: web('refused'),
  unserved: [{ name: 'web', protocol: 'tcp', port: 80, health: 'healthy', addresses: [vip] }],
})

/** A node with real health checks. Its advertised health is `state`, however stale that is. */
async function afterCommand(service: string, state: NodeState = {}) {
  const config = configWith(service)
  const base = clusterStateOf({ members: [memberWith('h1', servicesFrom(service), state)], services: config.services })
  const server = { result: { outcome: 'passed' } as CheckResult, listens: true, unconfirmed: new Set<string>() }
  const run = async () => server.result
  const checks = new HealthChecks({
    services: checkedServices(linuxFiles, config, base.services.table),
    run,
    seed: 'h1',
    onChange: () => undefined,
  })
  const [announced, addressesOf] = [[A], () => ADDRESSES]
  let nowMs = 0
  const health = new FreshHealth({
    clusterState: () => ({ ...base, config, own: { ...base.own, accepts: ADDRESSES } }),
    self: () => base.self,
    watch: {
      unconfirmed: () => server.unconfirmed,
      containerFault: () => undefined,
      update: (changed, table) => checks.update(checkedServices(linuxFiles, changed, table), addressesOf),
      status: () =>
        checks
          .states()
          .filter(({ isIgnored }) => !isIgnored)
          .map(({ why, answer: _answer, ...check }) => ({ ...check, why: why ?? null })),
    },
    changes: () => [],
    unverified: () => [],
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

test('a stretched check must pass again, although its next regular run is far off', async () => {
  const others = Array.from(
    { length: 40 },
    (_, i) => `{ protocol: tcp, port: ${1_000 + i}, check: { type: http, intervalMs: 100 } }`,
  )
  const { server, health, unprovenAfter } = await afterCommand([CHECKED, ...others].join())
  const isProvenAfter = async (ms: number) => unprovenAfter(ms).then(() => health.unproven([], ['web']).length === 0)
  expect(await isProvenAfter(2_000)).toBe(false)
  expect(await isProvenAfter(8_000)).toBe(true)
  health.restart()
  await isProvenAfter(2_000)
  server.result = { outcome: 'failed', why: 'status 502' }
  expect(await isProvenAfter(8_000)).toBe(false)
})

test('without a check, a listening socket counts', async () => {
  expect(await (await afterCommand(UNCHECKED)).unprovenAfter(1_500)).toEqual([])
})

test.each([CHECKED, UNCHECKED])('a published port counts only once its container listens: %s', async (service) => {
  const { server, unprovenAfter } = await afterCommand(service)
  server.unconfirmed.add('web')
  expect(await unprovenAfter(5_000)).toEqual(['web'])
  server.unconfirmed.clear()
  expect(await unprovenAfter(250)).toEqual([])
})

test('without a check or a socket, the port probes get time to find the port closed', async () => {
  const { server, unprovenAfter } = await afterCommand(UNCHECKED)
  server.listens = false
  expect(await unprovenAfter(9_000)).toEqual(['web'])
  expect(await unprovenAfter(1_500)).toEqual([])
})

test.each<[string, NodeState, NodeState, boolean, service?: string]>([
  ['an IPv4-only server stays so', IPV4_ONLY, IPV4_ONLY, true],
  ['the server no longer listens on IPv6', {}, IPV4_ONLY, false],
  ['the server refuses the same VIP as before', refusing(B), refusing(B), true],
  ['the server refuses another VIP', refusing(B), refusing(A), false],
  ['a server that was down is back on IPv4', down('refused'), IPV4_ONLY, true],
  ['a replica stays down', down('failing'), down('failing'), true],
  ['a server goes down', {}, down('failing'), false],
  ['the node does not run the service', {}, {}, true, ELSEWHERE],
])('%s', async (_what, before, after, isHealthy, service = UNCHECKED) => {
  const gaps = (await afterCommand(UNCHECKED, before)).health.gaps()
  const { unprovenAfter } = await afterCommand(service, after)
  expect(await unprovenAfter(2_000, gaps)).toHaveLength(isHealthy ? 0 : 1)
})
