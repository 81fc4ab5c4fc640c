/** Long-lived client connections that verify every byte, for tests that change the cluster under load. */
import { expect, onTestFinished } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { SteadyClient } from '../../lab/load/clients.ts'
import { eventually } from '../patience.ts'

/** Longer than the delay after which the load generator reports a connection as stalled. */
const STALL_REPORTED_MS = 200

/** Opens echo connections, which end with the test at the latest. */
export function openFlows(lab: Lab, address: string, connections = 4, intervalMs = 50): SteadyClient {
  const client = new SteadyClient(lab, [address], { counts: { echo: connections }, intervalMs }, 1)
  onTestFinished(() => client.end(5_000))
  return client
}

/**
 * Waits until all connections are open and have transferred data after the call. Fails if any connection has ended.
 * @param observeMs everything sent within this time must be answered; at least twice the interval between messages
 */
export async function expectSurvival(client: SteadyClient, observeMs = 1_000): Promise<void> {
  const untilMs = Date.now() + observeMs
  const bytesBefore = client.seconds.at(-1)?.verifiedBytes ?? 0
  await eventually(
    'the connections',
    () => client.seconds.at(-1),
    (report) =>
      client.ended.size > 0 ||
      (report?.open === client.wanted &&
        report.atMs > untilMs + STALL_REPORTED_MS &&
        report.verifiedBytes > bytesBefore &&
        report.stalls.every(({ fromMs }) => fromMs > untilMs)),
  )
  expect([...client.ended.values()]).toEqual([])
}

/** Number of open connections on each backend node. */
export function flowsByHost(client: SteadyClient): Record<string, number> {
  return client.seconds.at(-1)?.byHost ?? {}
}
