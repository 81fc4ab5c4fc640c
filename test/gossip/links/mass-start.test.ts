/** A rack powers up: all daemons start at once on busy CPUs. Runs in virtual time. */
import { expect, test } from 'vitest'
import { lanConfig } from '../../../gossip/config.ts'
import { Peer } from '../../../gossip/peer.ts'
import { gossipAddressOf } from '../../../lab/simulate/identities.ts'
import { BusyLoop, BusyNetwork } from './busy-network.ts'
import { coreOptions, seededRandom, signerOf } from '../members/fixtures.ts'
import { VirtualClock } from '../members/virtual-clock.ts'

const HANDSHAKE_CPU_MS = 20

async function start(clock: VirtualClock, count: number, share: number, loops: BusyLoop[] = []): Promise<Peer[]> {
  const config = lanConfig()
  const listening = new Map<string, BusyNetwork>()
  const peers: Peer[] = []
  for (let index = 0; index < count; index++) {
    const signer = await signerOf(index)
    const loop = new BusyLoop(clock, share)
    loops.push(loop)
    const model = { cpuMs: HANDSHAKE_CPU_MS, withinMs: config.handshakeTimeoutMs }
    const network = new BusyNetwork(signer.id, gossipAddressOf(index), loop, model, listening)
    const core = coreOptions(index, signer, { verify: () => true })
    const peer = new Peer({ core, network, clock: loop, seeds: [gossipAddressOf(0)], onEvent: () => undefined })
    await network.start(peer.handlers)
    peers.push(peer)
  }
  for (const peer of peers) peer.begin()
  return peers
}

test.each([
  { name: 'a whole core each', count: 40, share: 1, withinMs: 4_000 },
  { name: 'a seventh of a core each', count: 25, share: 0.15, withinMs: 20_000 },
])('$count daemons that start at once with $name connect with few wasted handshakes', { tags: 'long' }, async (row) => {
  const clock = new VirtualClock()
  const peers = await start(clock, row.count, row.share)
  const isMesh = (): boolean => peers.every((peer) => peer.counters().links === row.count - 1)
  while (!isMesh() && clock.now() < row.withinMs) clock.run(100)
  expect(peers.map((peer) => peer.counters().links)).toEqual(peers.map(() => row.count - 1))
  const sum = (of: 'dials' | 'dialsFailed'): number => peers.reduce((all, peer) => all + peer.counters()[of], 0)
  const pairs = (row.count * (row.count - 1)) / 2
  expect(sum('dialsFailed')).toBeLessThan(0.05 * pairs)
  expect(sum('dials')).toBeLessThan(2 * pairs)
})

test(
  'daemons that start on an overloaded machine declare no peer dead, and still detect a real failure',
  { tags: 'long' },
  async () => {
    const [count, share] = [12, 0.1]
    const clock = new VirtualClock()
    const loops: BusyLoop[] = []
    const peers = await start(clock, count, share, loops)
    const random = seededRandom(1)
    // Loading and configuring the datapath blocks each event loop, and later work does so too, sometimes for seconds.
    for (const loop of loops) for (const atMs of [0, 600, 1_200]) loop.schedule(atMs, () => loop.charge(share * 500))
    for (let tick = 0; tick < 200; tick++) {
      for (const loop of loops) if (random() < 0.15) loop.input(share * (100 + 3_000 * random() ** 12), () => undefined)
      clock.run(100)
    }
    clock.run(10_000)
    const deaths = (): number => peers.reduce((sum, peer) => sum + peer.counters().deathsSilent, 0)
    expect(deaths()).toBe(0)
    loops[0]!.input(Infinity, () => undefined)
    clock.run(15_000)
    const statuses = peers.slice(1).map(({ core }) => core.member(clock.now(), peers[0]!.core.id)?.status)
    expect(statuses).toEqual(statuses.map(() => 'dead'))
  },
)
