/** The retries and the progress of updates of the rules for routed clients. */
import { setImmediate } from 'node:timers/promises'
import { expect, test } from 'vitest'
import { RoutedFollower, type RoutedFollowerOptions } from '../../../node/control/routed-follower.ts'

test('rejected rules are retried with back-off, which a success resets', async () => {
  const clusterState = { nowMs: 0, plan: {} }
  const seconds: number[] = []
  const routeClients = async () => {
    if (seconds.push(clusterState.nowMs / 1_000) !== 8) throw new Error('rejected')
  }
  const warnings = { raise: () => false, clear: () => undefined }
  const options = {
    host: { routeClients, sweepClients: async () => {} },
    control: { clusterState, published: {} },
    warnings,
  }
  const follower = new RoutedFollower(options as unknown as RoutedFollowerOptions)
  for (; clusterState.nowMs < 625_000; clusterState.nowMs += 1_000) await follower.follow()
  expect(seconds).toEqual([0, 5, 15, 35, 75, 155, 315, 615, 616, 621])
})

test.for(['installed', 'rejected'])('the follower is not updated until the latest rules are %s', async (outcome) => {
  const updates: PromiseWithResolvers<void>[] = []
  const routeClients = () => updates[updates.push(Promise.withResolvers()) - 1]!.promise
  const plan = { hasLocalClients: true, interfaces: [], vips: [], device: 'dpr0' }
  const config = { nodeAddress: '10.1.0.1', exits: { restartLeaseMs: 0 } }
  const [services, self] = [{ table: { all: [] }, states: [] }, { policy: {} }]
  const clusterState = { nowMs: 0, plan, config, services, self, wanted: [{ interface: 'eth0' }], addresses: [] }
  const control = { clusterState, published: { routing: { tables: [] } } }
  const warnings = { raise: () => false, clear: () => undefined }
  // A sweep of the conntrack table may take long.
  const host = { routeClients, sweepClients: () => new Promise(() => {}) }
  const options = { host, control, nodeIpv6: () => undefined, warnings }
  const follower = new RoutedFollower(options as unknown as RoutedFollowerOptions)
  expect(follower.isUpdated).toBe(false)

  void follower.follow()
  clusterState.plan = { ...plan, device: 'dpr1' }
  void follower.follow()
  updates[0]!.resolve()
  await setImmediate()
  expect(follower.isUpdated).toBe(false)
  if (outcome === 'installed') updates[1]!.resolve()
  else updates[1]!.reject(new Error('rejected'))
  await setImmediate()
  expect(follower.isUpdated).toBe(true)

  // A retry of the same rules is no pending work.
  clusterState.nowMs += 10_000
  void follower.follow()
  expect([updates.length, follower.isUpdated]).toEqual([outcome === 'rejected' ? 3 : 2, true])
})
