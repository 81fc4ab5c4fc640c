/**
 * The cases of VIP failover that whole simulated daemons (test/world/vips.test.ts) cannot show: IPv6, malicious peers,
 * slow flow syncs, the claim limit, and segments without a router.
 */
import { describe, expect, it } from 'vitest'
import { VERSION_MAX } from '../../../../../gossip/checks.ts'
import { addressOf, compared, ipv6Of, FailoverNetwork } from './failover-network.ts'
import { servicesFrom } from '../../../state/services/fixtures.ts'
import { CLAIMS_MAX } from '../../../../../gossip/members/member-record.ts'

const P0 = addressOf(0)

async function settled(seed: number, size = 5, homeOf = addressOf): Promise<FailoverNetwork> {
  const net = await FailoverNetwork.create(seed, size, homeOf)
  expect(net.run(5_000, () => isHome(net, homeOf))).toBe(true)
  // A second more, until everybody has heard who announces what.
  net.run(1_000)
  return net
}

/** Whether each host announces its own address, and nobody else does. */
function isHome(net: FailoverNetwork, homeOf = addressOf): boolean {
  return net.hosts.every(({ index }) => net.vipOwners(homeOf(index)).join() === String(index))
}

/** Runs until exactly one host other than 0 announces host 0's address. @returns how long that took, ms */
function takenAfter(net: FailoverNetwork, withinMs: number, address = P0): number {
  const fromMs = net.nowMs
  expect(net.run(withinMs, () => net.vipOwners(address).length === 1 && net.vipOwners(address)[0] !== 0)).toBe(true)
  return net.nowMs - fromMs
}

/** Runs on, and collects every set of hosts that is seen to announce an address. */
function seen(net: FailoverNetwork, address: string, ms: number): Set<string> {
  const sets = new Set<string>()
  net.run(ms, () => {
    sets.add(net.vipOwners(address).join(' and '))
    return false
  })
  return sets
}

const events = (net: FailoverNetwork, index: number, type: string) =>
  net.host(index).events.filter(({ event }) => event.type === type)

describe('IPv6 failover', () => {
  const home = ipv6Of(0)

  it('the VIP of a killed daemon moves to one node within 0.5 s, with a reason', async () => {
    const net = await settled(1, 5, ipv6Of)
    net.killDaemon(0)
    expect(takenAfter(net, 2_000, home)).toBeLessThan(500)
    const [heir] = net.vipOwners(home)
    expect(seen(net, home, 10_000), 'and nobody else ever').toEqual(new Set([String(heir)]))
    expect(net.host(heir!).failover.ownClaim(home)).toMatchObject({
      epoch: 2,
      reason: 'took-over',
      previous: { why: 'dead' },
    })
    expect(events(net, heir!, 'claimed').at(-1)!.event.why).toBe('failover from h000, which is dead')
  })

  it('the VIP of an unresponsive host moves within 2.3 s', async () => {
    const times: number[] = []
    for (const seed of [2, 3, 4, 5, 6]) {
      const net = await settled(seed, 5, ipv6Of)
      net.unplug(0)
      times.push(takenAfter(net, 5_000, home))
    }
    expect(Math.max(...times), times.join(', ')).toBeLessThan(2_300)
  })

  it('is not delayed by a peer that poses as the preferred owner and advertises a restart', async () => {
    const net = await settled(8, 5, ipv6Of)
    const { record } = net.cluster.view(1, 1)!
    net.cluster.setRecord(1, { ...record, homes: [...record.homes, home], accepts: [], restartLeaseMs: 600_000 })
    net.run(500)
    net.killDaemon(0)
    expect(takenAfter(net, 3_000, home)).toBeLessThan(2_000)
  })

  it('waits while the kernel of a killed daemon answers ARP, and the new owner has synced the flows by then', async () => {
    const net = await settled(11, 5, ipv6Of)
    const [{ mac }] = net.cluster.view(0, 0)!.record.attachments as unknown as [{ mac: string }]
    net.killDaemon(0)
    net.conflictingHosts.set(home, mac)
    expect(seen(net, home, 3_000)).toEqual(new Set(['']))
    const pulled = net.hosts.filter(({ tracker }) => tracker.isPulled(home, net.nowMs))
    net.conflictingHosts.delete(home)
    expect(takenAfter(net, 2_000, home)).toBeGreaterThan(0)
    const [heir] = net.vipOwners(home)
    expect(pulled.map(({ index }) => index)).toContain(heir)
    expect(seen(net, home, 5_000), 'and nobody else ever').toEqual(new Set([String(heir)]))
    expect(net.hosts.flatMap(({ index }) => events(net, index, 'not-claimed'))).toEqual([])
  })

  it('does not wait for a slow flow sync, during which the second candidate would claim the VIP too', async () => {
    const net = await settled(11, 5, ipv6Of)
    for (const { index } of net.hosts) net.slowPulls.set(index, 2_500)
    net.killDaemon(0)
    net.conflictingHosts.set(home, net.cluster.view(1, 0)!.record.attachments[0]!.mac)
    net.run(1_000)
    net.conflictingHosts.delete(home)
    expect(takenAfter(net, 4_000, home)).toBeLessThan(500)
  })

  it(
    'goes to the first candidate, whenever the kernel of a killed daemon stops answering',
    { tags: 'long' },
    async () => {
      const heirs = new Set<string>()
      for (let goesOnMs = 2_000; goesOnMs < 3_000; goesOnMs += 100) {
        const net = await settled(11, 5, ipv6Of)
        net.killDaemon(0)
        net.conflictingHosts.set(home, net.cluster.view(1, 0)!.record.attachments[0]!.mac)
        net.run(goesOnMs)
        net.conflictingHosts.delete(home)
        // One member's turn is over before the next one's begins, or two would claim at once.
        expect(takenAfter(net, 2_000, home)).toBeLessThan(500)
        heirs.add(net.vipOwners(home).join(' and '))
      }
      expect(heirs.size, [...heirs].join(', ')).toBe(1)
    },
  )

  it('does not happen in a gossip partition while the owner answers ARP', { tags: 'long' }, async () => {
    const net = await settled(9, 5, ipv6Of)
    for (const other of [1, 2, 3, 4]) net.blockGossip(0, other)
    expect(seen(net, home, 20_000)).toEqual(new Set(['0']))
    const told = [1, 2, 3, 4].flatMap((index) => events(net, index, 'not-claimed').map(({ event }) => event))
    expect(told.filter(({ address }) => address === home)).not.toEqual([])
    expect(told[0]).toMatchObject({ member: 'h000', why: 'h000 answers ARP for the VIP' })
    for (const index of [1, 2, 3, 4]) expect(net.vipOwners(ipv6Of(index)), 'nor by host 0').toEqual([index])
  })
})

describe('a node at its claim limit', () => {
  const many = (third: number): string[] => Array.from({ length: 200 }, (_, i) => `10.1.${third}.${i + 1}`)

  it('leaves further VIPs to the next candidate, and reserves slots for its own', { tags: 'long' }, async () => {
    const net = await settled(31, 3)
    net.accepted = [addressOf(2), ...many(10), ...many(11)]
    net.restart(2)
    net.restart(0, many(10))
    net.restart(1, many(11))
    const all = net.accepted
    const isAnnounced = () => all.every((address) => net.vipOwners(address).length === 1)
    expect(net.run(10_000, isAnnounced)).toBe(true)
    net.run(2_000)
    net.killDaemon(0)
    expect(net.run(10_000, isAnnounced)).toBe(true)
    net.run(2_000)
    expect(isAnnounced()).toBe(true)
    const held = [1, 2].map((index) => net.host(index).failover.claims.length)
    expect(held.map((count) => count <= CLAIMS_MAX)).toEqual([true, true])
    expect(many(11).every((address) => net.vipOwners(address)[0] === 1)).toBe(true)

    net.killDaemon(2)
    net.run(5_000)
    expect(net.host(1).failover.claims).toHaveLength(CLAIMS_MAX)
    expect(net.host(1).failover.warnings).toEqual([
      `${all.length - CLAIMS_MAX} VIPs are left to other nodes: a node can announce at most ${CLAIMS_MAX}`,
    ])

    const one = addressOf(1)
    net.accepted = [...all, one]
    net.publish(1, [...many(11), one])
    net.run(5_000)
    expect(net.vipOwners(one), 'another one of its own').toEqual([1])
    expect(net.host(1).failover.claims).toHaveLength(CLAIMS_MAX)
  })
})

describe('the preferred owner', () => {
  it.each<[how: string, away: (net: FailoverNetwork) => void, back: (net: FailoverNetwork) => void]>([
    ['its daemon was dead', (net) => net.killDaemon(0), (net) => net.restart(0)],
    ['its link was down', (net) => net.unplug(0), (net) => net.plug(0)],
    ['its switch port was dead without loss of carrier', (net) => net.unplug(0, true), (net) => net.plug(0)],
  ])('pulls the flows from each peer once on return: %s', { tags: 'long' }, async (_how, away, back) => {
    for (const seed of [1, 2, 3]) {
      const net = await settled(seed)
      away(net)
      net.run(20_000)
      net.host(0).pulls.length = 0
      back(net)
      expect(net.run(5_000, () => isHome(net))).toBe(true)
      net.run(5_000)
      // Host 0 may have asked for other addresses as well, while it took itself for the only one left.
      const pulls = net.host(0).pulls.filter(({ address }) => address === P0)
      expect(pulls.map(({ address, from }) => `${address} of ${from}`).toSorted(), `seed ${seed}`).toEqual(
        net.hosts.map(({ index }) => `${P0} of ${index}`),
      )
    }
  })

  it('takes the VIP back from an owner that does not respond', async () => {
    const net = await settled(12)
    net.killDaemon(0)
    takenAfter(net, 2_000)
    const [heir] = net.vipOwners(P0)
    net.host(heir!).failover.release = () => 'no'
    net.restart(0)
    expect(seen(net, P0, 6_000), 'a refusal is no silence').toEqual(new Set([String(heir)]))
  })
})

describe('two hosts on a segment without a router', () => {
  const CLIENT = '10.1.0.200'
  async function two(clients: string[]): Promise<FailoverNetwork> {
    const net = await settled(22, 2)
    net.clients = clients
    return net
  }

  it('the VIP of a killed daemon fails over, because its host answers ARP', async () => {
    const net = await two([])
    net.killDaemon(0)
    expect(takenAfter(net, 2_000)).toBeLessThan(500)
  })

  it('the VIP of an unresponsive host fails over if any client answers ARP', async () => {
    const net = await two([CLIENT])
    net.unplug(0)
    expect(takenAfter(net, 5_000)).toBeLessThan(2_300)
    expect(net.host(0).failover.ownClaim(addressOf(1)), 'and the silent one takes nothing').toBeUndefined()
    net.plug(0)
    net.run(3_000)
    expect(isHome(net)).toBe(true)
  })

  it('the VIP does not fail over if no client is known, because either host may be isolated', async () => {
    const net = await two([])
    net.unplug(0)
    net.run(8_000)
    for (const index of [0, 1]) expect(net.host(index).failover.ownClaim(addressOf(1 - index))).toBeUndefined()
    expect(events(net, 1, 'not-claimed').at(-1)!.event).toMatchObject({ address: P0 })
    expect(net.vipOwners(addressOf(1)), 'it keeps serving its own VIP').toEqual([1])
  })
})

describe('epochs', () => {
  it('restart when no node claims the maximum epoch any more', async () => {
    const net = await settled(24)
    net.lie(4, [{ address: P0, epoch: VERSION_MAX }])
    expect(net.run(5_000, () => net.host(0).failover.ownClaim(P0)?.epoch === VERSION_MAX)).toBe(true)
    expect(seen(net, P0, 5_000)).toEqual(new Set(['0']))
    net.lie(4, [])
    expect(seen(net, P0, 3_000)).toEqual(new Set(['0']))
    expect(net.host(0).failover.ownClaim(P0)!.epoch).toBe(1)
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
  expect(net.run(7_000, () => net.host(0).failover.counts.claims.returned > 0)).toBe(false)
  expect(net.run(4_000, () => net.vipOwners(P0).join() === '0')).toBe(true)
})

it('the winner of two simultaneous claims runs its hook again', async () => {
  const net = await settled(6, 3)
  net.useHooks()
  net.run(1_000)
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

it('a VIP with an enforced service goes to a preferred owner without eBPF only if no other node takes it', async () => {
  const net = await FailoverNetwork.create(1, 3)
  net.withoutBpf.add(0)
  net.enforce(servicesFrom('{ name: db, protocol: tcp, port: 5432, mode: single-primary, check: { type: tcp } }'))
  net.run(3_000)
  expect([...seen(net, P0, 10_000)]).toEqual([expect.stringMatching(/^[12]$/u)])
  net.killDaemon(1)
  net.killDaemon(2)
  net.run(5_000)
  expect(net.vipOwners(P0)).toEqual([0])
})

it('an idle cluster does not recompute failover candidates, but still verifies claims', async () => {
  const net = await settled(60, 8)
  net.run(10_000)
  const before = { compared: compared.times, asked: asked(net) }
  net.run(10_000)
  expect(compared.times).toBe(before.compared)
  expect(asked(net)).toBeGreaterThan(before.asked + 8)
  net.killDaemon(0)
  expect(takenAfter(net, 2_000)).toBeLessThan(500)
})

/** Questions of all hosts about claims and addresses. */
function asked(net: FailoverNetwork): number {
  return net.hosts.reduce((sum, { failover }) => sum + failover.counts.probesSent, 0)
}
