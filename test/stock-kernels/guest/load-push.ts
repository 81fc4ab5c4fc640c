/** Checks that a server's packets trigger load pushes between h1 and h2, which both have the eBPF datapath. */
import assert from 'node:assert/strict'
import { metric } from '../../integration/hosts.ts'
import { eventually, untilPasses } from '../../patience.ts'
import type { Stage } from './stage.ts'
import { Connection } from './traffic.ts'

export const PUSHING = { policy: { name: 'above-average', slowStartMs: 0 } }
const HOSTS = ['h1', 'h2']
const CONNECTIONS = 16

export async function pushesArrive({ lab }: Stage, addresses: readonly string[]): Promise<void> {
  const received = () => Promise.all(HOSTS.map((host) => metric(lab, host, 'dpr_load_pushes_total{event="received"}')))
  const total = async () => (await received()).reduce((a, b) => a + b)
  await untilPasses(async () => assert.ok(Math.min(...(await received())) > 0, 'clock messages'))
  const connections: Connection[] = []
  for (const address of addresses) {
    // A node pushes only once its first load reports have shown that open connections decide the placement.
    const pushesOfBurst = async () => {
      const before = await total()
      for (let i = 0; i < CONNECTIONS; i++) connections.push(await Connection.open(address))
      return (await total()) - before
    }
    // The daemons alone would send one or two pushes each.
    await eventually(`pushes of a burst to ${address}`, pushesOfBurst, (count) => count >= CONNECTIONS / 2, {
      everyMs: 1_000,
    })
  }
  for (const connection of connections) await connection.exchange(20_000).finally(() => connection.close())
}
