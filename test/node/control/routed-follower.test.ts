/** The retries of a failed update of the rules for routed clients. */
import { expect, test } from 'vitest'
import { RoutedFollower, type RoutedFollowerOptions } from '../../../node/control/routed-follower.ts'

test('rejected rules are retried with back-off, which a success resets', async () => {
  const clusterState = { nowMs: 0, plan: {} }
  const seconds: number[] = []
  const routeClients = async () => {
    if (seconds.push(clusterState.nowMs / 1_000) !== 8) throw new Error('rejected')
  }
  const warnings = { raise: () => false, clear: () => undefined }
  const options = { host: { routeClients }, control: { clusterState, published: {} }, warnings }
  const follower = new RoutedFollower(options as unknown as RoutedFollowerOptions)
  for (; clusterState.nowMs < 625_000; clusterState.nowMs += 1_000) await follower.follow()
  expect(seconds).toEqual([0, 5, 15, 35, 75, 155, 315, 615, 616, 621])
})
