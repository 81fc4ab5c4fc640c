/** Complete members on an in-memory network in virtual time: the core, connections and timers together. */
import { beforeEach, describe, expect, test, vi } from 'vitest'
import { hostOf } from '../../gossip/endpoint.ts'
import { signRecord } from '../../gossip/members/member-record.ts'
import type { PeerConnection } from '../../gossip/network.ts'
import { INCOMPLETE_REASON, DUPLICATE_ID_REASON } from '../../gossip/rate-limit.ts'
import { gossipAddressOf } from '../../lab/simulate/identities.ts'
import { MemoryNetwork } from '../compliance/memory-network.ts'
import { MemoryHosts, type MemoryHost as Host } from './links/memory-hosts.ts'
import { recordOf, signerOf } from './members/fixtures.ts'
import type { VirtualClock } from './members/virtual-clock.ts'

let hosts: MemoryHosts
let clock: VirtualClock

beforeEach(() => {
  hosts = new MemoryHosts()
  clock = hosts.clock
})

const statusChanges = (host: Host): string[] =>
  host.events.flatMap((event) => (event.type === 'status' ? [`${event.from} → ${event.member.status}`] : []))

test('the address of a dead member is dialed until the operator removes the member', async () => {
  const [viewer, , dead] = (await hosts.startAll(3)) as [Host, Host, Host]
  await hosts.kill(dead)
  clock.until('its death is noticed', () => hosts.statusOf(viewer, dead.id) === 'dead', 10_000)
  expect(viewer.peer.counters().addresses).toBe(2)
  const { incarnation } = viewer.peer.core.member(clock.now(), dead.id)!.record
  expect(viewer.peer.forget(dead.id, incarnation)).toBe(true)
  expect(viewer.peer.counters().addresses).toBe(1)
})

describe('five members', () => {
  test('join through one seed and keep one connection per pair', async () => {
    const all = await hosts.startAll(5)
    clock.pass(5_000)
    expect(all.map(({ peer }) => peer.counters().links)).toEqual([4, 4, 4, 4, 4])
    expect(all.map(({ peer }) => peer.counters().connections)).toEqual([4, 4, 4, 4, 4])
    const dials = all.map(({ peer }) => peer.counters().dials)
    clock.pass(60_000)
    expect(
      all.map(({ peer }) => peer.counters().dials),
      'nothing left to dial',
    ).toEqual(dials)
    expect(all.flatMap(statusChanges)).toEqual([])
  })

  test('immediately detect that one is killed and that it returns', async () => {
    const all = await hosts.startAll(5)
    clock.pass(2_000)
    const victim = all[3]!
    await hosts.kill(victim)
    const others = all.filter((host) => host !== victim)
    const took = clock.until('noticed', () => others.every((host) => hosts.statusOf(host, victim.id) === 'dead'))
    expect(took).toBeLessThan(300)
    clock.pass(10_000)
    // The restarted member knows nobody: the others find it.
    const again = await hosts.start(3, { seeds: [], incarnation: 2 })
    const back = clock.until('back', () => [...others, again].every((host) => hosts.seesAll(host, [...others, again])))
    expect(back).toBeLessThan(3_500)
  })

  test('reconnect after a partition, whichever member is isolated', async () => {
    const all = await hosts.startAll(5)
    clock.pass(2_000)
    const lone = all[0]!
    const others = all.slice(1)
    hosts.cut([lone], all)
    clock.until('noticed', () => others.every((host) => hosts.statusOf(host, lone.id) === 'dead'), 6_000)
    clock.until('and the other way round', () => others.every(({ id }) => hosts.statusOf(lone, id) === 'dead'), 20_000)
    clock.pass(30_000)
    hosts.world.heal()
    const took = clock.until('healed', () => all.every((host) => hosts.seesAll(host, all)))
    expect(took).toBeLessThan(3_500)
  })

  test('a stuck connection is replaced without any suspicion', async () => {
    const all = await hosts.startAll(2)
    const [a, b] = all as [Host, Host]
    clock.pass(5_000)
    // Frames are held up as after lost segments: those that were sent wait for a timer, while new connections pass.
    const before = a.peer.counters().dials + b.peer.counters().dials
    for (const end of [...a.network.ends, ...b.network.ends]) end.send = () => true
    clock.until('replaced', () => a.peer.counters().dials + b.peer.counters().dials > before, 2_000)
    clock.pass(2_000)
    expect([a.peer.counters().links, b.peer.counters().links]).toEqual([1, 1])
    expect(all.flatMap(statusChanges).filter((change) => change.endsWith('dead'))).toEqual([])
    expect(hosts.seesAll(a, all) && hosts.seesAll(b, all)).toBe(true)
  })

  test('a member that leaves is no longer dialed', async () => {
    const all = await hosts.startAll(5)
    clock.pass(2_000)
    const leaver = all[4]!
    leaver.peer.leave()
    clock.until('confirmed', () => leaver.peer.leaveAcksPending === 0)
    await hosts.kill(leaver)
    clock.pass(1_000)
    const dials = all.slice(0, 4).map(({ peer }) => peer.counters().dials)
    clock.pass(30_000)
    expect(all.slice(0, 4).map(({ peer }) => peer.counters().dials)).toEqual(dials)
    expect(all.slice(0, 4).map((host) => hosts.statusOf(host, leaver.id))).toEqual(Array(4).fill('left'))
  })
})

describe('addresses', () => {
  test('saved before a restart replace seeds', async () => {
    const all = await hosts.startAll(3)
    const known = all[1]!.peer.addresses()
    expect(known.map(({ address }) => address).sort()).toEqual([gossipAddressOf(0), gossipAddressOf(2)])
    await hosts.kill(all[1]!)
    clock.pass(5_000)
    await hosts.kill(all[0]!)
    const again = await hosts.start(1, { seeds: [], known: known.map(({ address }) => address), incarnation: 2 })
    clock.until('found', () => hosts.statusOf(again, all[2]!.id) === 'alive')
  })

  test('that were discovered are dialed', async () => {
    const a = await hosts.start(0)
    const b = await hosts.start(1, { seeds: [] })
    clock.pass(5_000)
    expect(hosts.statusOf(a, b.id)).toBe(undefined)
    b.peer.discovered(b.address)
    b.peer.discovered(a.address)
    clock.until('found', () => hosts.seesAll(a, [b]) && hosts.seesAll(b, [a]))
  })
})

test('an advertised address is dialed only if it can belong to another host', async () => {
  const a = await hosts.start(0)
  const dial = vi.spyOn(a.network, 'dial')
  for (const place of ['169.254.9.9:80', '127.0.0.9:80', '10.9.9.9:80']) a.peer.discovered(place)
  clock.pass(5_000)
  expect(new Set(dial.mock.calls.map(([place]) => place))).toEqual(new Set(['10.9.9.9:80']))
})

test('two nodes with the same id report it and do not raise incarnations endlessly', async () => {
  const [first, original] = (await hosts.startAll(3)) as [Host, Host, Host]
  clock.pass(2_000)
  const signer = await signerOf(1)
  const duplicateId = await hosts.start(7, { signer, incarnation: 5 })
  clock.pass(60_000)
  for (const { peer } of [original, duplicateId]) peer.handlers.unknownPeer('10.1.0.9', DUPLICATE_ID_REASON)
  const told = [original, duplicateId].map(({ events }) => events.filter(({ type }) => type === 'twin').length)
  expect(Math.max(...told), 'at least one of them knows').toBeGreaterThan(0)
  expect(Math.max(...told), 'once a minute, whichever way it is noticed').toBe(1)
  const member = first.peer.core.members(clock.now()).find(({ record }) => record.id === signer.id)
  expect(member!.record.incarnation, 'bounded by time').toBeLessThan(100)
})

test('a peer that is not on the allow-list is rejected, and gossip about it is ignored', async () => {
  const ids = await Promise.all([0, 1].map(async (index) => (await signerOf(index)).id))
  const admits = (id: string): boolean => ids.includes(id)
  const a = await hosts.start(0, { admits })
  const b = await hosts.start(1)
  const c = await hosts.start(2, { seeds: [gossipAddressOf(0), gossipAddressOf(1)] })
  clock.until('b knows both', () => hosts.seesAll(b, [a, b, c]))
  clock.pass(10_000)
  expect(a.peer.core.members(clock.now()).map(({ record }) => record.name)).toEqual(['h000', 'h001'])
  expect(a.events.filter(({ type }) => type === 'stranger').length).toBeGreaterThan(0)
})

test.each([
  ['IPv4', gossipAddressOf(0), gossipAddressOf(1)],
  ['IPv6', '[2001:db8::1]:7600', '[2001:db8::2]:7600'],
])('an aborted handshake is reported unless it comes from the address of a member: %s', async (_, ...at) => {
  const a = await hosts.start(0, { address: at[0] })
  const b = await hosts.start(1, { address: at[1], seeds: [at[0]] })
  clock.until('both see both', () => [a, b].every((host) => hosts.seesAll(host, [a, b])))
  const unknownPeers = () => a.events.filter(({ type }) => type === 'stranger')
  a.peer.handlers.unknownPeer(hostOf(b.address), INCOMPLETE_REASON)
  expect(unknownPeers(), 'dialled while this node stood still, and gave up').toEqual([])
  a.peer.handlers.unknownPeer('10.9.0.1', INCOMPLETE_REASON)
  a.peer.handlers.unknownPeer(hostOf(b.address), 'the peer uses a different cluster key')
  expect(unknownPeers()).toHaveLength(2)
})

test('a member that left and hedges its dial when it returns is not reported as unauthenticated', async () => {
  const a = await hosts.start(0)
  const b = await hosts.start(1)
  clock.until('both see both', () => [a, b].every((host) => hosts.seesAll(host, [a, b])))
  b.peer.leave()
  clock.until('a knows', () => a.peer.core.members(clock.now()).some(({ status }) => status === 'left'))
  a.peer.handlers.unknownPeer(hostOf(b.address), INCOMPLETE_REASON)
  expect(a.events.filter(({ type }) => type === 'stranger')).toEqual([])
})

test('a malformed message closes the connection and is reported', async () => {
  const a = await hosts.start(0)
  const closed: PeerConnection[] = []
  const vandal = new MemoryNetwork(hosts.world, 'vandal', '10.9.0.1:1')
  const ignore = (): void => undefined
  const handlers = { opened: ignore, frame: ignore, unknownPeer: ignore }
  await vandal.start({ ...handlers, closed: (one) => closed.push(one) })
  vandal.dial(a.address, 1_000, (outcome) => {
    if (outcome.ok) outcome.connection.send('probe', Uint8Array.of(1, 2, 3))
  })
  clock.until('hung up on', () => closed.length === 1)
  expect(a.events).toEqual([expect.objectContaining({ type: 'stranger', address: '10.9.0.1' })])
  expect(a.peer.counters().framesRefused).toBe(1)
})

test('a hundred members keep connections only to neighbors and close temporary ones', { tags: 'long' }, async () => {
  const all = await hosts.startAll(100)
  clock.pass(30_000)
  for (const { peer } of all) {
    const neighbours = peer.core.neighbours()
    expect(neighbours.length).toBeLessThan(40)
    expect(neighbours.every((id) => peer.isLinked(id))).toBe(true)
    expect(peer.counters().links).toBeLessThanOrEqual(neighbours.length + 10)
  }
  expect(Math.max(...all.map(({ peer }) => peer.counters().idleLinks))).toBeGreaterThan(0)
})

test.each([
  { named: '127.0.0.1', own: '10.1.0.1', dialled: false },
  { named: '169.254.169.254', own: '10.1.0.1', dialled: false },
  { named: '0.0.0.0', own: '10.1.0.1', dialled: false },
  { named: '224.0.0.1', own: '10.1.0.1', dialled: false },
  { named: '240.0.0.1', own: '10.1.0.1', dialled: true },
  { named: '10.9.0.1', own: '10.1.0.1', dialled: true },
  { named: '127.0.0.2', own: '127.0.0.1', dialled: true },
  { named: '169.254.0.2', own: '169.254.0.1', dialled: true },
])('from $own, a member that advertises $named: dialed $dialled', async ({ named, own, dialled }) => {
  const host = await hosts.start(0, { address: `${own}:7600` })
  const signer = await signerOf(1)
  const record = { ...recordOf(1, { gossipAddress: named }), id: signer.id, incarnation: 1, software: 't' }
  host.peer.learn([
    signRecord({ record: { ...record, protocol: { min: 2, max: 2 } }, version: 1, left: false }, signer),
  ])
  clock.pass(5_000)
  expect(host.peer.counters().dials > 0).toBe(dialled)
})

test('a seed that is this node itself is no longer dialed', async () => {
  const host = await hosts.start(0, { seeds: ['203.0.113.1:7600'] })
  const dials = () => host.peer.counters().dials
  clock.pass(60_000)
  expect(dials()).toBeGreaterThan(1)
  host.peer.setRecord(recordOf(0, { gossipAddress: '203.0.113.1' }))
  const before = dials()
  clock.pass(60_000)
  expect(dials()).toBe(before)
})

test("a member's observed address is recorded, whatever it advertises", async () => {
  const [a, b] = await hosts.startAll(2)
  const seen = () => a!.peer.core.member(clock.now(), b!.id)!
  const address = b!.address.split(':')[0]!
  expect([seen().metAt, seen().record.gossipAddress]).toEqual([address, address])
  b!.peer.setRecord(recordOf(1, { gossipAddress: '10.9.0.1' }))
  clock.pass(5_000)
  expect([seen().metAt, seen().record.gossipAddress]).toEqual([address, '10.9.0.1'])
})

test("a moved member's new address counts as observed as soon as it is advertised", async () => {
  const [a, b] = await hosts.startAll(2)
  const seen = () => a!.peer.core.member(clock.now(), b!.id)!
  const before = b!.address.split(':')[0]!
  a!.peer.core.connected(clock.now(), b!.id, '203.0.113.7')
  a!.peer.core.connected(clock.now(), b!.id, '203.0.113.8')
  expect(seen().metAt).toBe(before)
  b!.peer.setRecord(recordOf(1, { gossipAddress: '203.0.113.8' }))
  clock.pass(1_000)
  expect([seen().metAt, seen().record.gossipAddress]).toEqual(['203.0.113.8', '203.0.113.8'])
})
