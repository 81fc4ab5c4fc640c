/**
 * Opens client connections of every kind to every VIP, and counts TCP retransmissions by the client and the servers. A
 * retransmission is how packet loss shows at the sender.
 *
 * Only real losses should count. A sender also retransmits when an ACK is late, which is common on a busy machine, so
 * the lab's senders use long retransmission timeouts.
 */
import { expect, onTestFinished } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { SteadyClient } from '../../lab/load/clients.ts'
import { expectSurvival } from './long-lived-flows.ts'

/** Settings with which no timeout retransmits earlier: segments that follow a lost one have told of it long before (RFC 8985). */
const PATIENT = `sysctl -qw net.ipv4.tcp_early_retrans=0
  ip route show | sed 's/ rto_min.*//' | while read -r route; do ip route change $route rto_min 10s; done`
const PORT = ':80'
const OBSERVE_MS = 2_000

export interface KeptConnections {
  /**
   * Waits until data has moved on all connections after the call.
   * @returns how often segments were sent again since the last call
   */
  sentAgain(): Promise<Record<string, number>>
}

/** Opens connections and keeps them. @param each number of connections of each kind, over all addresses */
export async function keepConnections(lab: Lab, hosts: readonly string[], each: number): Promise<KeptConnections> {
  for (const node of ['client', ...hosts]) {
    const { code, stderr } = await lab.exec(node, ['sh', '-ec', PATIENT])
    expect(code, stderr).toBe(0)
  }
  const addresses = hosts.flatMap((host) => lab.host(host).published)
  const counts = { echo: each, idle: each, receive: each, upload: each, download: each }
  const load = new SteadyClient(lab, addresses, { counts, intervalMs: 50, openPerSecond: 100 }, 1)
  onTestFinished(() => load.end(5_000))
  await expectSurvival(load, OBSERVE_MS)
  const opened = new Map([...load.opened.values()].map((flow) => [flow.port, flow]))
  const read = async (): Promise<Map<string, number>> => {
    const sums = new Map<string, number>()
    for (const node of ['client', ...hosts]) {
      const { stdout } = await lab.exec(node, ['ss', '-tinHO', 'state', 'established'])
      for (const line of stdout.split('\n')) {
        const [, , local = '', peer = ''] = line.trim().split(/\s+/)
        const [client, server] = node === 'client' ? [local, peer] : [peer, local]
        const flow = opened.get(Number(client.slice(client.lastIndexOf(':') + 1)))
        if (!server.endsWith(PORT) || flow === undefined) continue
        const times = Number(/ retrans:\d+\/(\d+)/u.exec(line)?.[1] ?? 0)
        const what = `${flow.kind} by ${flow.address} to ${flow.host}, ${node === 'client' ? 'client' : 'server'}`
        sums.set(what, (sums.get(what) ?? 0) + times)
      }
    }
    return sums
  }
  const served = new Set([...opened.values()].map(({ address, host }) => `${address} ${host}`))
  expect(served.size, 'every host serves every address').toBe(hosts.length ** 2)
  let before = await read()
  return {
    async sentAgain() {
      await expectSurvival(load, OBSERVE_MS)
      const now = await read()
      const grown = [...now].flatMap(([what, times]) => {
        const more = times - (before.get(what) ?? 0)
        return more === 0 ? [] : [[what, more] as const]
      })
      expect(now.size).toBe(before.size)
      before = now
      return Object.fromEntries(grown)
    },
  }
}
