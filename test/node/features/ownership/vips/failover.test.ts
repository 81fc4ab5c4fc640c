/**
 * VIP failover while hosts, daemons and links fail, with the real state machine and gossip on one simulated segment in
 * virtual time.
 */
import { describe, expect, it } from 'vitest'
import { VERSION_MAX } from '../../../../../gossip/checks.ts'
import { addressOf, compared, ipv6Of, FailoverNetwork } from './failover-network.ts'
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

function failover(homeOf: typeof addressOf): void {
  const home = homeOf(0)

  it('the VIP of a killed daemon moves to one node within 0.5 s, with a reason', async () => {
    const net = await settled(1, 5, homeOf)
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
      const net = await settled(seed, 5, homeOf)
      net.unplug(0)
      times.push(takenAfter(net, 5_000, home))
    }
    expect(Math.max(...times), times.join(', ')).toBeLessThan(2_300)
  })

  it('is delayed during a planned restart, and happens if the node does not return', async () => {
    const net = await settled(7, 5, homeOf)
    net.cluster.setRecord(0, {
      ...net.cluster.view(0, 0)!.record,
      restartLeaseMs: 5_000,
    })
    net.run(500)
    net.killDaemon(0)
    expect(seen(net, home, 4_000)).toEqual(new Set(['']))
    expect(takenAfter(net, 2_000, home)).toBeGreaterThan(0)
  })

  it('is not delayed by a peer that poses as the preferred owner and advertises a restart', async () => {
    const net = await settled(8, 5, homeOf)
    const { record } = net.cluster.view(1, 1)!
    net.cluster.setRecord(1, { ...record, homes: [...record.homes, home], accepts: [], restartLeaseMs: 600_000 })
    net.run(500)
    net.killDaemon(0)
    expect(takenAfter(net, 3_000, home)).toBeLessThan(2_000)
  })

  it('waits while the kernel of a killed daemon answers ARP, and the new owner has synced the flows by then', async () => {
    const net = await settled(11, 5, homeOf)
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
    const net = await settled(11, 5, homeOf)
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
        const net = await settled(11, 5, homeOf)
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

  it('of two VIPs at once goes to the next live candidate, even if the first candidate died too', async () => {
    const net = await settled(8, 5, homeOf)
    net.unplug(0)
    net.unplug(1)
    net.unplug(2)
    takenAfter(net, 6_000, home)
    net.run(2_000)
    for (const index of [0, 1, 2]) expect(net.vipOwners(homeOf(index)), homeOf(index)).toHaveLength(1)
  })

  it('does not happen in a gossip partition while the owner answers ARP', { tags: 'long' }, async () => {
    const net = await settled(9, 5, homeOf)
    for (const other of [1, 2, 3, 4]) net.blockGossip(0, other)
    expect(seen(net, home, 20_000)).toEqual(new Set(['0']))
    const told = [1, 2, 3, 4].flatMap((index) => events(net, index, 'not-claimed').map(({ event }) => event))
    expect(told.filter(({ address }) => address === home)).not.toEqual([])
    expect(told[0]).toMatchObject({ member: 'h000', why: 'h000 answers ARP for the VIP' })
    for (const index of [1, 2, 3, 4]) expect(net.vipOwners(homeOf(index)), 'nor by host 0').toEqual([index])
  })

  it('is left to the next candidate by a node whose neighbors do not reply', async () => {
    const net = await settled(10, 5, homeOf)
    net.killDaemon(0)
    const first = takenAfter(net, 2_000, home)
    const [heir] = net.vipOwners(home)
    const again = await settled(10, 5, homeOf)
    // The heir's port fails in a way that only the heir does not notice: it is suspect when host 0 dies.
    again.unplug(heir!)
    again.killDaemon(0)
    expect(takenAfter(again, 6_000, home)).toBeGreaterThanOrEqual(first)
    expect(again.vipOwners(home)).not.toEqual([heir])
  })
}

describe('IPv4 failover', () => failover(addressOf))
describe('IPv6 failover', { tags: 'long' }, () => failover(ipv6Of))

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
  it('regains its VIP on return, and there are never two owners', async () => {
    const net = await settled(11)
    net.killDaemon(0)
    takenAfter(net, 2_000)
    const [heir] = net.vipOwners(P0)
    net.restart(0)
    const sets = seen(net, P0, 6_000)
    expect(net.vipOwners(P0)).toEqual([0])
    expect([...sets].toSorted()).toEqual(['', '0', String(heir)])
    expect(net.host(0).failover.ownClaim(P0)).toMatchObject({ epoch: 3, reason: 'returned' })
    expect(net.host(heir!).failover.formers.get(P0)).toBe(net.cluster.host(0).id)
  })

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

  it('does not claim a VIP that an outside host uses, warns, and claims it once that host is gone', async () => {
    const net = await settled(13)
    net.killDaemon(0)
    takenAfter(net, 2_000)
    const printer = '10.1.9.77'
    net.conflictingHosts.set(printer, '02:00:00:00:99:99')
    net.restart(0, [P0, printer])
    net.run(5_000)
    expect(net.vipOwners(P0)).toEqual([0])
    expect(net.vipOwners(printer)).toEqual([])
    expect(net.host(0).failover.warnings).toEqual([
      `VIP ${printer} is not announced: another host (02:00:00:00:99:99) already answers ARP for it`,
    ])
    net.run(5_000)
    const listed = () => net.cluster.view(1, 0)!.record.homes
    expect(listed(), 'nobody else is to accept what a machine of others has').toEqual([P0])
    net.conflictingHosts.clear()
    net.run(5_000)
    expect(listed()).toEqual([P0, printer])
    expect(net.vipOwners(printer)).toEqual([0])
    expect(net.host(0).failover.warnings).toEqual([])
  })

  it('on drain, hands its VIP to one peer without a gap, and regains it afterwards', async () => {
    const net = await settled(14)
    net.drain(0, true)
    takenAfter(net, 3_000)
    const [heir] = net.vipOwners(P0)
    expect(net.host(heir!).failover.ownClaim(P0)).toMatchObject({ epoch: 2, reason: 'drained' })
    expect(net.host(0).failover.claims).toEqual([])
    expect(seen(net, P0, 10_000)).toEqual(new Set([String(heir)]))
    net.drain(0, false)
    expect(net.run(5_000, () => net.vipOwners(P0).join() === '0')).toBe(true)
  })

  it('while draining, takes back a VIP that would have no owner, and hands it over again later', async () => {
    const net = await settled(15, 3)
    net.drain(0, true)
    takenAfter(net, 3_000)
    const all = [0, 1, 2].map(addressOf)
    net.killDaemon(1)
    net.run(5_000)
    expect(all.map((address) => net.vipOwners(address).join())).toEqual(['2', '2', '2'])
    net.killDaemon(2)
    expect(net.run(5_000, () => all.every((address) => net.vipOwners(address).join() === '0'))).toBe(true)
    net.restart(1)
    expect(net.run(10_000, () => all.every((address) => net.vipOwners(address).join() === '1'))).toBe(true)
  })

  it('does not keep requesting the VIP while its announce hook fails', { tags: 'long' }, async () => {
    const net = await settled(16)
    net.brokenHooks.add(0)
    net.killDaemon(0)
    takenAfter(net, 2_000)
    const [heir] = net.vipOwners(P0)
    net.restart(0)
    net.run(20_000)
    const { claims } = net.host(0).failover.counts
    expect(claims.returned + claims.home, 'it has tried').toBe(1)
    const { length } = events(net, 0, 'given-up')
    expect(seen(net, P0, 600_000).size, 'then somebody else has it for good').toBe(1)
    expect(events(net, 0, 'given-up')).toHaveLength(length)
    expect(net.vipOwners(P0)).not.toContain(0)
    net.brokenHooks.clear()
    net.host(0).failover.forgetFailures()
    expect(net.run(10_000, () => net.vipOwners(P0).join() === '0')).toBe(true)
    expect(heir).toBeGreaterThan(0)
  })

  it('of a VIP configured on two nodes keeps it if it announced first', async () => {
    const net = await settled(15)
    net.killDaemon(1)
    net.run(2_000)
    net.restart(1, [addressOf(1), P0])
    expect(seen(net, P0, 10_000)).toEqual(new Set(['0']))
    net.unplug(0)
    takenAfter(net, 4_000)
    expect(net.vipOwners(P0), 'the other home comes before all others').toEqual([1])
    net.plug(0)
    net.run(10_000)
    expect(net.vipOwners(P0), 'and keeps it in its turn').toEqual([1])
  })
})

describe('an isolated host', () => {
  it.each([true, false])('takes over nothing when its port comes back (carrier loss visible: %s)', async (sees) => {
    const net = await settled(16)
    net.unplug(0, !sees)
    net.run(10_000)
    const [heir] = net.vipOwners(P0).filter((index) => index !== 0)
    expect(heir).toBeDefined()
    net.plug(0)
    for (const other of [1, 2, 3, 4]) {
      expect(net.vipOwners(addressOf(other))).toEqual([other])
    }
    const started = net.nowMs
    expect(
      net.run(3_000, () => net.vipOwners(P0).join() === '0'),
      'one announcer again, the home',
    ).toBe(true)
    expect(net.nowMs - started).toBeLessThan(3_000)
    net.run(10_000)
    expect(isHome(net)).toBe(true)
    expect(net.host(0).failover.counts.claims['took-over']).toBe(0)
  })

  it('warns while its announcements are suspended', async () => {
    const net = await settled(16)
    expect(net.host(0).failover.warnings).toEqual([])
    net.unplug(0)
    net.run(1_000)
    expect(net.host(0).failover.warnings).toEqual([
      'this node may be isolated from the network: it announces no VIPs until a peer responds ' +
        'or a link has been up for 3 s',
    ])
    net.plug(0)
    net.run(10_000)
    expect(net.host(0).failover.warnings).toEqual([])
  })

  it('is not affected by a link flap that no peer noticed', async () => {
    const net = await settled(17)
    net.unplug(0)
    net.run(300)
    net.plug(0)
    expect(seen(net, P0, 10_000)).toEqual(new Set(['0', '']))
    expect(net.host(0).failover.ownClaim(P0)).toMatchObject({ epoch: 1 })
  })

  it('serves alone when all peers are gone', async () => {
    const net = await settled(18)
    for (const other of [1, 2, 3, 4]) net.unplug(other)
    net.run(8_000)
    for (const { index } of net.hosts) expect(net.vipOwners(addressOf(index)).includes(0), addressOf(index)).toBe(true)
    expect(net.host(0).failover.counts.lapses, 'its router answered').toBe(0)
  })

  it('without a router, waits for the hold-down and then announces only its own VIPs', async () => {
    const net = await settled(19)
    net.router = false
    for (const other of [1, 2, 3, 4]) net.unplug(other)
    expect(seen(net, P0, 8_000)).toEqual(new Set(['0', '']))
    expect(net.vipOwners(P0)).toEqual([0])
    expect(net.vipOwners(addressOf(1))).not.toContain(0)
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
  it('restart when all daemons but one restart; that node was isolated, which causes one move and no ignored claim', async () => {
    const net = await settled(23)
    // Host 4 takes host 0's address over and over, until its epoch is high.
    for (const other of [1, 2, 3]) net.drain(other, true)
    for (let i = 0; i < 3; i++) {
      net.killDaemon(0)
      takenAfter(net, 3_000)
      if (i === 2) break
      net.restart(0)
      expect(net.run(8_000, () => net.vipOwners(P0).join() === '0')).toBe(true)
      net.run(500)
    }
    const high = net.host(4).failover.ownClaim(P0)!.epoch
    expect(high).toBeGreaterThanOrEqual(6)
    net.unplug(4, true)
    for (const other of [1, 2, 3]) net.killDaemon(other)
    for (const other of [0, 1, 2, 3]) net.restart(other)
    expect(net.run(10_000, () => net.vipOwners(P0).join() === '0')).toBe(true)
    expect(net.host(0).failover.ownClaim(P0)!.epoch, 'nobody remembers').toBe(1)
    net.plug(4)
    expect(
      net.run(3_000, () => isHome(net) && net.host(0).failover.ownClaim(P0)!.epoch > high),
      'all are home again',
    ).toBe(true)
    const sets = seen(net, P0, 10_000)
    expect(sets).toEqual(new Set(['0']))
    expect(net.host(0).failover.ownClaim(P0)!.epoch).toBe(high + 1)
  })

  it('also restart when no node claims the maximum epoch any more', async () => {
    const net = await settled(24)
    net.lie(4, [{ address: P0, epoch: VERSION_MAX }])
    expect(net.run(5_000, () => net.host(0).failover.ownClaim(P0)?.epoch === VERSION_MAX)).toBe(true)
    expect(seen(net, P0, 5_000)).toEqual(new Set(['0']))
    net.lie(4, [])
    expect(seen(net, P0, 3_000)).toEqual(new Set(['0']))
    expect(net.host(0).failover.ownClaim(P0)!.epoch).toBe(1)
  })
})

describe('a stalled host', () => {
  it('does not answer ARP for VIPs that failed over in the meantime', async () => {
    const net = await settled(20)
    net.pause(0, 6_000)
    takenAfter(net, 5_000)
    const [heir] = net.vipOwners(P0)
    net.run(6_000 - 2_500)
    const sets = seen(net, P0, 8_000)
    expect([...sets], 'never both').not.toContain(`0 and ${heir}`)
    expect(net.vipOwners(P0)).toEqual([0])
  })
})

describe('a partition', () => {
  it('has one owner on each side, and a single owner within 3 s of healing', async () => {
    const net = await settled(21)
    for (const a of [0, 1]) for (const b of [2, 3, 4]) net.part(a, b)
    net.run(10_000)
    for (const { index } of net.hosts) {
      const owners = net.vipOwners(addressOf(index))
      expect(
        owners.filter((owner) => owner < 2),
        addressOf(index),
      ).toHaveLength(1)
      expect(
        owners.filter((owner) => owner >= 2),
        addressOf(index),
      ).toHaveLength(1)
    }
    net.heal()
    expect(net.run(3_000, () => net.hosts.every(({ index }) => net.vipOwners(addressOf(index)).length === 1))).toBe(
      true,
    )
    net.run(5_000)
    expect(isHome(net)).toBe(true)
  })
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
