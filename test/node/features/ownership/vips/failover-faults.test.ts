/** VIP failover under one-way faults, power failures and networks that answer ARP, in virtual time. */
import { describe, expect, it } from 'vitest'
import { addressOf, FailoverNetwork } from './failover-network.ts'

const VIP = addressOf(0)

async function settled(seed: number, size: number, isFast = true): Promise<FailoverNetwork> {
  const net = await FailoverNetwork.create(seed, size, addressOf, isFast)
  expect(net.run(5_000, () => net.hosts.every(({ index }) => net.vipOwners(addressOf(index)).length === 1))).toBe(true)
  net.run(1_000 + 200 * net.cluster.random())
  return net
}

const failovers = (net: FailoverNetwork): number =>
  net.hosts.reduce((sum, { failover }) => sum + failover.counts.claims['took-over'], 0)

/** Runs for `ms` and returns every value that `observe` had. */
function observed<T>(net: FailoverNetwork, ms: number, observe: () => T): T[] {
  const values = new Set<T>()
  net.run(ms, () => !values.add(observe()))
  return [...values]
}

/** Cuts the power of all hosts, and starts some of them again with their saved member records. */
function powerCycle(net: FailoverNetwork, returning: number[]): void {
  const saved = net.hosts.map(({ index }) => net.cluster.host(index).core.saved(net.nowMs))
  for (const { index } of net.hosts) {
    net.unplug(index)
    net.killDaemon(index)
  }
  net.run(1_000)
  for (const index of returning) net.plug(index)
  for (const index of returning) net.restart(index, undefined, saved[index])
}

describe('a VIP owner that loses power', () => {
  it.each([2, 3, 5])('is replaced within 1.6 s in a cluster of %i', { tags: 'long' }, async (size) => {
    const times: number[] = []
    for (let seed = 1; seed <= 10; seed++) {
      const net = await settled(seed, size)
      const fromMs = net.nowMs
      net.unplug(0)
      net.run(5_000, () => failovers(net) > 0)
      times.push(Math.round(net.nowMs - fromMs))
    }
    expect(Math.min(...times), times.join()).toBeGreaterThanOrEqual(1_100)
    expect(Math.max(...times), times.join()).toBeLessThan(1_600)
  })

  it.each<[name: string, fault: (net: FailoverNetwork) => void]>([
    ['its daemon stalls for 1.3 s', (net) => net.pause(0, 1_300)],
    [
      'its host is unreachable for 1 s',
      (net) => {
        net.unplug(0, true)
        net.cluster.at(net.nowMs + 1_000, () => net.plug(0))
      },
    ],
    ['one peer cannot reach it', (net) => net.part(0, 1)],
    ['the other peer cannot reach it', (net) => net.part(0, 2)],
  ])('is not confused with an owner that only seems dead: %s', { tags: 'long' }, async (_name, fault) => {
    const counts = async (isFast: boolean): Promise<number> => {
      let count = 0
      for (let seed = 1; seed <= 6; seed++) {
        const net = await settled(seed, 3, isFast)
        fault(net)
        net.run(8_000)
        count += failovers(net)
      }
      return count
    }
    expect(await counts(true)).toBeLessThanOrEqual(await counts(false))
  })
})

describe('a VIP owner that can send but not receive', () => {
  it('stops its gratuitous ARP within 3 s and does not resume it', async () => {
    const net = await settled(1, 3)
    net.deafen(0)
    net.run(3_000)
    expect(observed(net, 15_000, () => net.sendingGarp(VIP).includes(0))).toEqual([false])
    expect(net.sendingGarp(VIP)).toHaveLength(1)
    expect(net.host(0).failover.warnings).toEqual([expect.stringContaining('sends no gratuitous ARP')])
  })

  it('does not compete with the new owner when it can receive again, and fails back', async () => {
    const net = await settled(2, 3)
    net.deafen(0)
    net.run(10_000)
    net.heal()
    expect(Math.max(...observed(net, 8_000, () => net.sendingGarp(VIP).length))).toBe(1)
    expect(net.sendingGarp(VIP)).toEqual([0])
  })

  it('also stops if gossip had failed before', async () => {
    const net = await settled(3, 3)
    for (const other of [1, 2]) net.blockGossip(0, other)
    net.run(10_000)
    expect(net.sendingGarp(VIP)).toEqual([0])
    net.deafen(0)
    net.run(3_000)
    expect(net.sendingGarp(VIP)).not.toContain(0)
  })
})

it('a failback of many VIPs syncs 16 at a time', async () => {
  const net = await settled(4, 3)
  const vips = Array.from({ length: 40 }, (_, i) => addressOf(10 + i))
  const areAt = (...hosts: number[]) => vips.every((vip) => net.vipOwners(vip).some((one) => hosts.includes(one)))
  net.killDaemon(0)
  net.restart(0, vips)
  expect(net.run(20_000, () => areAt(0))).toBe(true)
  net.unplug(0, true)
  expect(net.run(20_000, () => areAt(1, 2))).toBe(true)
  net.slowPulls.set(1, 2_000)
  const { pulls } = net.host(0)
  pulls.length = 0
  net.plug(0)
  expect(net.run(30_000, () => vips.every((vip) => net.vipOwners(vip).join() === '0'))).toBe(true)
  const starts = pulls.filter(({ from }) => from === 1).map(({ atMs }) => atMs)
  const running = starts.map((atMs) => starts.filter((other) => other <= atMs && atMs - other < 2_000).length)
  expect(Math.max(...running)).toBe(16)
})

it('a failback waits for the flows of a slow peer', async () => {
  const net = await settled(4, 3)
  net.unplug(0, true)
  net.run(2_700)
  net.slowPulls.set(1, 7_000)
  net.plug(0)
  expect(observed(net, 7_000, () => net.host(0).failover.counts.claims.returned)).toEqual([0])
  expect(net.run(4_000, () => net.vipOwners(VIP).join() === '0')).toBe(true)
})

it.each([[[1, 2]], [[1]]])('after a power failure of all nodes, %j take over the missing VIP', async (returning) => {
  const net = await settled(5, 3)
  powerCycle(net, returning)
  const isServed = (): boolean => net.hosts.every(({ index }) => net.vipOwners(addressOf(index)).length === 1)
  expect(net.run(6_000, isServed)).toBe(true)
})

describe('on a network that answers ARP for dead hosts', () => {
  async function hooked(size: number, isByMajority = true): Promise<FailoverNetwork> {
    const net = await settled(6, size)
    net.useHooks(isByMajority)
    net.run(1_000)
    return net
  }

  it('nothing fails over without the opt-in, and an event recommends it', async () => {
    const net = await hooked(3, false)
    net.unplug(0)
    expect(observed(net, 6_000, () => net.assigned!.get(VIP))).toEqual([0])
    const reasons = net.hosts.flatMap(({ events }) => events.map(({ event }) => event.why))
    expect(reasons).toContainEqual(expect.stringContaining('set hooks.failover: majority'))
  })

  it('the majority moves the VIP once, and the preferred owner takes it back', async () => {
    const net = await hooked(3)
    net.unplug(0)
    expect(observed(net, 3_000, () => net.assigned!.get(VIP))).toHaveLength(2)
    net.run(10_000)
    expect(failovers(net)).toBe(1)
    net.plug(0)
    expect(net.run(8_000, () => net.assigned!.get(VIP) === 0)).toBe(true)
  })

  it.each([
    { size: 3, side: [0], moved: [0] },
    { size: 4, side: [0, 1], moved: [] },
    { size: 9, side: [0, 1, 2], moved: [0, 1, 2] },
  ])('in a partition of $side from $size nodes, only a majority acts', async (row) => {
    const net = await hooked(row.size)
    const others = net.hosts.map(({ index }) => index).filter((index) => !row.side.includes(index))
    for (const a of row.side) for (const b of others) net.part(a, b)
    net.run(20_000)
    const moved = net.hosts.map(({ index }) => index).filter((index) => net.assigned!.get(addressOf(index)) !== index)
    expect(moved).toEqual(row.moved)
    expect(failovers(net)).toBe(moved.length)
    expect(net.host(0).failover.warnings).toEqual([expect.stringContaining('reaches no majority')])
  })

  it('a node that restarts alone is no majority, until the others are forgotten', async () => {
    const net = await hooked(5)
    powerCycle(net, [1, 2])
    net.run(15_000)
    expect(failovers(net)).toBe(0)
    expect(net.vipOwners(addressOf(1)), 'it serves its own VIP').toEqual([1])
    for (const viewer of [1, 2]) {
      for (const gone of [3, 4]) net.cluster.host(viewer).core.forget(net.nowMs, net.cluster.host(gone).id, Infinity)
    }
    expect(net.run(3_000, () => net.assigned!.get(VIP) !== 0)).toBe(true)
  })

  it('two nodes fall back to ARP, and warn', async () => {
    const net = await hooked(2)
    expect(net.host(1).failover.warnings).toEqual([expect.stringContaining('only 2 of the required 3 nodes')])
    net.assigned = undefined
    net.unplug(0)
    expect(net.run(4_000, () => failovers(net) > 0)).toBe(true)
  })

  it('the winner of two simultaneous claims runs its hook again', async () => {
    const net = await hooked(3)
    // The ranking of equal epochs differs by VIP, so find a pair in which the owner wins.
    for (const [owner, rival] of [
      [0, 1],
      [0, 2],
      [1, 0],
      [1, 2],
    ] as const) {
      const address = addressOf(owner)
      net.lie(rival, [{ address, epoch: 1 }])
      net.run(100)
      net.lie(rival, [])
      if (net.host(owner).failover.ownClaim(address)?.epoch !== 1) continue
      net.run(100)
      net.assigned!.set(address, rival)
      expect(net.run(3_000, () => net.assigned!.get(address) === owner)).toBe(true)
      return
    }
    expect.unreachable('every rival won')
  })
})
