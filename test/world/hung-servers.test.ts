/** Where requests and UDP sessions go when a server hangs or stops, with and without a health check. */
import { describe, expect, test } from 'vitest'
import { udpFrame } from '../../lab/world/network/frames.ts'
import { addressesOf, PORTS } from '../../lab/world/spec.ts'
import { ClientMachine, nameIn } from '../../lab/world/traffic/client-machine.ts'
import { REQUEST } from '../../lab/world/traffic/server.ts'
import { inCluster, type Cluster, type Setup } from './cluster.ts'

const DNS = { check: { type: 'dns' } }
const SESSIONS = 8
const GAP_MS = 50

function siteWith(settings: object, setup: Setup = {}): Setup {
  const services = [
    { name: 'web', protocol: 'tcp', port: PORTS.web },
    { name: 'voice', protocol: 'udp', port: PORTS.voice, ...settings },
  ]
  return { nodes: 2, load: 'requests', services: ['web', 'voice'], config: { services }, ...setup }
}

/** Returns a function that sends requests for some time, and lists who answered each. */
function clientsOf(cluster: Cluster, kind: 'sessions' | 'udp' | 'tcp') {
  const machine = new ClientMachine(cluster.site.world)
  const address = addressesOf(cluster.site.world.spec)[0]!
  const open = (client: number) => machine.allocate({ service: 'voice', address, client })
  const sessions = Array.from({ length: SESSIONS }, (_, client) => open(client))
  return async (forMs: number): Promise<string[]> => {
    const answers = Array.from({ length: forMs / GAP_MS }, () => 'lost')
    for (const i of answers.keys()) {
      if (kind === 'tcp') {
        const socket = machine.stack.tcp.connect(machine.allocate({ service: 'web', address, client: 0 }))
        machine.stack.after(500, () => socket.abort())
        socket.onOpen = () => socket.write(REQUEST)
        socket.onData = (data) => {
          answers[i] = nameIn(data)
          socket.close()
        }
      } else {
        const tuple = kind === 'sessions' ? sessions[i % SESSIONS]! : open(0)
        machine.stack.udp.set(tuple.localPort, (_, data) => void (answers[i] = nameIn(data)))
        machine.stack.send(udpFrame(tuple, REQUEST))
      }
      await cluster.pass(GAP_MS)
    }
    return answers
  }
}

describe('a hung server', { tags: 'long' }, () => {
  test.each<[string, victim: string, Setup]>([
    ['the entry node', 'h1', siteWith(DNS)],
    ['the entry node with the default policy', 'h1', siteWith(DNS, { policy: 'above-average' })],
    ['a backend node', 'h2', siteWith(DNS)],
    ['the entry node in node-IP mode', 'h1', siteWith(DNS, { mode: 'node-ip' })],
    ['a backend node with the TUN datapath', 'h2', siteWith(DNS, { datapath: 'tun', load: 'flows' })],
    ['a node with sticky clients', 'h2', siteWith({ ...DNS, affinity: 'client' })],
  ])('on %s loses its UDP sessions within 5 s, and so does a stopped one', (_, victim, setup) =>
    inCluster(setup, async (cluster) => {
      const other = cluster.names.find((name) => name !== victim)!
      const send = clientsOf(cluster, 'sessions')
      expect(await send(4_000)).toContain(victim)
      cluster.node(victim).server!.stall()
      await send(5_000)
      expect(new Set(await send(2_000))).toEqual(new Set([other]))
      cluster.node(victim).server!.resume()
      await send(5_000)
      expect(new Set(await send(2_000))).toEqual(new Set([other]))
      cluster.node(other).kill('server')
      await send(5_000)
      expect(new Set(await send(2_000))).toEqual(new Set([victim]))
    }),
  )

  test('is not assumed from a wrong check, even if the sessions pause', () =>
    inCluster(siteWith(DNS), async (cluster) => {
      const send = clientsOf(cluster, 'sessions')
      const before = await send(8_000)
      await cluster.reload('h2', siteWith({ check: { type: 'tcp', port: 9 } }).config!)
      expect(await send(8_000)).toEqual(before)
      await cluster.pass(20_000)
      expect(await send(8_000)).toEqual(before)
    }))

  // The round trip between the nodes is longer than the response time, as with any DNS cache.
  test.each(['udp', 'tcp'] as const)('without a check gets few %s requests, until it is restarted', (kind) =>
    inCluster(siteWith({}, { policy: 'above-average', lanMs: 1 }), async (cluster) => {
      const send = clientsOf(cluster, kind)
      await send(4_000)
      cluster.node('h1').server!.stall()
      await send(5_000)
      const answers = await send(30_000)
      expect(answers.filter((one) => one === 'lost').length / answers.length).toBeLessThan(0.05)
      cluster.node('h1').kill('server')()
      await send(30_000)
      expect(await send(2_000)).toContain('h1')
    }),
  )
})
