/**
 * Opens client connections of every kind to every VIP, and counts TCP retransmissions by the client and the servers. A
 * retransmission is how packet loss shows at the sender.
 *
 * Only real losses should count. A sender also retransmits when an ACK is late, which is common on a busy machine, so
 * the lab's senders use long retransmission timeouts.
 */
import { expect, onTestFinished } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { untilPasses } from '../patience.ts'
import { startLoad } from '../../lab/load/clients.ts'
import { STEADY_KINDS, type SteadyEnded, type SteadyLine, type SteadyOpened } from '../../lab/load/steady.ts'

/** Settings with which no timeout retransmits earlier: segments that follow a lost one have told of it long before (RFC 8985). */
const PATIENT = `sysctl -qw net.ipv4.tcp_early_retrans=0
  ip route show | sed 's/ rto_min.*//' | while read -r route; do ip route change $route rto_min 10s; done`
const PORT = ':80'
/** Number of reports of the load that are waited for, one a second. */
const SECONDS = 3
const STOP_MS = 5_000

export interface KeptConnections {
  /**
   * Waits until data has moved on all connections after the call.
   * @returns how often segments were sent again since the last call
   */
  sentAgain(): Promise<Record<string, number>>
}

/** Opens connections and keeps them. @param each number of connections of each kind, over all addresses */
export async function keepConnections(lab: Lab, each: number): Promise<KeptConnections> {
  const hosts = lab.hosts.map(({ name }) => name)
  for (const node of ['client', ...hosts]) {
    const { code, stderr } = await lab.exec(node, ['sh', '-ec', PATIENT])
    expect(code, stderr).toBe(0)
  }
  const opened = new Map<number, SteadyOpened>()
  const ended: SteadyEnded[] = []
  let seconds: (SteadyLine & { type: 'steady' })[] = []
  const urls = lab.hosts.flatMap(({ published }) => published.flatMap((address) => ['--url', `http://${address}`]))
  const kinds = STEADY_KINDS.filter((kind) => kind !== 'udp')
  const counts = kinds.flatMap((kind) => [`--${kind}`, `${each}`])
  const args = ['steady', ...urls, ...counts, '--interval-ms', '50', '--open-per-s', '100', '--duration-s', '600']
  const load = startLoad(lab, args, (any) => {
    const line = any as unknown as SteadyLine
    if (line.type === 'opened') opened.set(line.port, line)
    else if (line.type === 'ended') ended.push(line)
    else if (line.type === 'steady') seconds.push(line)
  })
  onTestFinished(() => load.stop(STOP_MS))
  const count = each * kinds.length
  const goOn = async (): Promise<void> => {
    seconds = []
    const areAll = (): void => {
      expect(ended).toEqual([])
      expect(seconds.filter(({ open }) => open === count).length).toBeGreaterThanOrEqual(SECONDS)
      expect(seconds.at(-1)!.verifiedBytes).toBeGreaterThan(seconds[0]!.verifiedBytes)
    }
    await untilPasses(areAll, { withinMs: 120_000, everyMs: 100 })
  }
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
  await goOn()
  const served = new Set([...opened.values()].map(({ address, host }) => `${address} ${host}`))
  expect(served.size, 'every host serves every address').toBe(hosts.length ** 2)
  let before = await read()
  return {
    async sentAgain() {
      await goOn()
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
