/** Complete members on an in-memory network in virtual time: the core, connections and timers together. */
import { beforeEach, describe, expect, test, vi } from 'vitest'
import { lanConfig, type GossipConfig } from '../../gossip/config.ts'
import { verifySignature, type Signer } from '../../gossip/members/identity.ts'
import { signRecord } from '../../gossip/members/member-record.ts'
import { hostOf } from '../../gossip/endpoint.ts'
import { Peer } from '../../gossip/peer.ts'
import type { PeerConnection } from '../../gossip/network.ts'
import type { MembershipEvent, OwnRecord } from '../../gossip/types.ts'
import { MemoryNetwork, MemoryWorld } from '../compliance/memory-network.ts'
import { recordOf, seededRandom, signerOf } from './members/fixtures.ts'
import { VirtualClock } from './members/virtual-clock.ts'
import { INCOMPLETE_REASON, DUPLICATE_ID_REASON } from '../../gossip/rate-limit.ts'

interface Host {
  index: number
  id: string
  address: string
  network: MemoryNetwork
  peer: Peer
  events: MembershipEvent[]
}

interface HostOptions {
  address?: string
  seeds?: readonly string[]
  known?: readonly string[]
  config?: Partial<GossipConfig>
  admits?: (id: string) => boolean
  incarnation?: number
  signer?: Signer
}

let clock: VirtualClock
let world: MemoryWorld
let hosts: Host[]

beforeEach(() => {
  clock = new VirtualClock()
  world = new MemoryWorld(clock)
  hosts = []
})

const addressOf = (index: number): string => `10.1.${index >> 8}.${(index & 255) + 1}:7600`

async function start(index: number, options: HostOptions = {}): Promise<Host> {
  const signer = options.signer ?? (await signerOf(index))
  const address = options.address ?? addressOf(index)
  const network = new MemoryNetwork(world, signer.id, address)
  const events: MembershipEvent[] = []
  const peer = new Peer({
    core: {
      config: lanConfig(options.config),
      signer,
      verify: verifySignature,
      record: recordOf(index, placeOf(index, address)),
      software: 'test',
      incarnation: options.incarnation ?? 1,
      random: seededRandom(index + 1),
      ...(options.admits === undefined ? {} : { admits: options.admits }),
    },
    network,
    clock,
    seeds: options.seeds ?? (index === 0 ? [] : [addressOf(0)]),
    known: options.known ?? [],
    onEvent: (event) => events.push(event),
  })
  await network.start(peer.handlers)
  peer.begin()
  const host = { index, id: signer.id, address, network, peer, events }
  hosts.push(host)
  return host
}

/** What a record says of the address; a host without IPv4 names a stand-in. */
function placeOf(index: number, address: string): Partial<OwnRecord> {
  const host = hostOf(address)
  return host.includes(':') ? { gossipAddress: `0.0.0.${index + 1}`, gossipIpv6: host } : { gossipAddress: host }
}

/** Ends a host as a killed process ends. */
async function kill(host: Host): Promise<void> {
  host.peer.stop()
  await host.network.stop()
}

async function startAll(size: number, options: HostOptions = {}): Promise<Host[]> {
  const all: Host[] = []
  for (let i = 0; i < size; i++) all.push(await start(i, options))
  clock.until('all see all', () => all.every((host) => seesAll(host, all)), 60_000)
  return all
}

function statusOf(viewer: Host, id: string): string | undefined {
  return viewer.peer.core.member(clock.now(), id)?.status
}

const seesAll = (viewer: Host, all: readonly Host[]): boolean => all.every(({ id }) => statusOf(viewer, id) === 'alive')
const statusChanges = (host: Host): string[] =>
  host.events.flatMap((event) => (event.type === 'status' ? [`${event.from} → ${event.member.status}`] : []))

/** Cuts a host off from the others, both ways, silently. */
function isolate(host: Host, others: readonly Host[]): void {
  for (const other of others) if (other !== host) world.cut(host.address, other.address)
}

test('the address of a dead member is dialed until the operator removes the member', async () => {
  const [viewer, , dead] = (await startAll(3)) as [Host, Host, Host]
  await kill(dead)
  clock.until('its death is noticed', () => statusOf(viewer, dead.id) === 'dead', 10_000)
  expect(viewer.peer.counters().addresses).toBe(2)
  const { incarnation } = viewer.peer.core.member(clock.now(), dead.id)!.record
  expect(viewer.peer.forget(dead.id, incarnation)).toBe(true)
  expect(viewer.peer.counters().addresses).toBe(1)
})

describe('five members', () => {
  test('join through one seed and keep one connection per pair', async () => {
    const all = await startAll(5)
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
    const all = await startAll(5)
    clock.pass(2_000)
    const victim = all[3]!
    await kill(victim)
    const others = all.filter((host) => host !== victim)
    const took = clock.until('noticed', () => others.every((host) => statusOf(host, victim.id) === 'dead'))
    expect(took).toBeLessThan(300)
    clock.pass(10_000)
    // The restarted member knows nobody: the others find it.
    const again = await start(3, { seeds: [], incarnation: 2 })
    const back = clock.until('back', () => [...others, again].every((host) => seesAll(host, [...others, again])))
    expect(back).toBeLessThan(3_500)
  })

  test('reconnect after a partition, whichever member is isolated', async () => {
    const all = await startAll(5)
    clock.pass(2_000)
    const lone = all[0]!
    const others = all.slice(1)
    isolate(lone, all)
    clock.until('noticed', () => others.every((host) => statusOf(host, lone.id) === 'dead'), 6_000)
    clock.until('and the other way round', () => others.every(({ id }) => statusOf(lone, id) === 'dead'), 20_000)
    clock.pass(30_000)
    world.heal()
    const took = clock.until('healed', () => all.every((host) => seesAll(host, all)))
    expect(took).toBeLessThan(3_500)
  })

  test('a stuck connection is replaced without any suspicion', async () => {
    const all = await startAll(2)
    const [a, b] = all as [Host, Host]
    clock.pass(5_000)
    // Frames are held up as after lost segments: those that were sent wait for a timer, while new connections pass.
    const before = a.peer.counters().dials + b.peer.counters().dials
    for (const end of [...a.network.ends, ...b.network.ends]) end.send = () => true
    clock.until('replaced', () => a.peer.counters().dials + b.peer.counters().dials > before, 2_000)
    clock.pass(2_000)
    expect([a.peer.counters().links, b.peer.counters().links]).toEqual([1, 1])
    expect(all.flatMap(statusChanges).filter((change) => change.endsWith('dead'))).toEqual([])
    expect(seesAll(a, all) && seesAll(b, all)).toBe(true)
  })

  test('a member that leaves is no longer dialed', async () => {
    const all = await startAll(5)
    clock.pass(2_000)
    const leaver = all[4]!
    leaver.peer.leave()
    clock.until('confirmed', () => leaver.peer.leaveAcksPending === 0)
    await kill(leaver)
    clock.pass(1_000)
    const dials = all.slice(0, 4).map(({ peer }) => peer.counters().dials)
    clock.pass(30_000)
    expect(all.slice(0, 4).map(({ peer }) => peer.counters().dials)).toEqual(dials)
    expect(all.slice(0, 4).map((host) => statusOf(host, leaver.id))).toEqual(Array(4).fill('left'))
  })
})

describe('addresses', () => {
  test('saved before a restart replace seeds', async () => {
    const all = await startAll(3)
    const known = all[1]!.peer.addresses()
    expect(known.map(({ address }) => address).sort()).toEqual([addressOf(0), addressOf(2)])
    await kill(all[1]!)
    clock.pass(5_000)
    await kill(all[0]!)
    const again = await start(1, { seeds: [], known: known.map(({ address }) => address), incarnation: 2 })
    clock.until('found', () => statusOf(again, all[2]!.id) === 'alive')
  })

  test('that were discovered are dialed', async () => {
    const a = await start(0)
    const b = await start(1, { seeds: [] })
    clock.pass(5_000)
    expect(statusOf(a, b.id)).toBe(undefined)
    b.peer.discovered(b.address)
    b.peer.discovered(a.address)
    clock.until('found', () => seesAll(a, [b]) && seesAll(b, [a]))
  })
})

test('an advertised address is dialed only if it can belong to another host', async () => {
  const a = await start(0)
  const dial = vi.spyOn(a.network, 'dial')
  for (const place of ['169.254.9.9:80', '127.0.0.9:80', '10.9.9.9:80']) a.peer.discovered(place)
  clock.pass(5_000)
  expect(new Set(dial.mock.calls.map(([place]) => place))).toEqual(new Set(['10.9.9.9:80']))
})

test('two nodes with the same id report it and do not raise incarnations endlessly', async () => {
  const [first] = await startAll(3)
  clock.pass(2_000)
  const signer = await signerOf(1)
  const duplicateId = await start(7, { signer, incarnation: 5 })
  clock.pass(60_000)
  const original = hosts[1]!
  for (const { peer } of [original, duplicateId]) peer.handlers.unknownPeer('10.1.0.9', DUPLICATE_ID_REASON)
  const told = [original, duplicateId].map(({ events }) => events.filter(({ type }) => type === 'twin').length)
  expect(Math.max(...told), 'at least one of them knows').toBeGreaterThan(0)
  expect(Math.max(...told), 'once a minute, whichever way it is noticed').toBe(1)
  const member = first!.peer.core.members(clock.now()).find(({ record }) => record.id === signer.id)
  expect(member!.record.incarnation, 'bounded by time').toBeLessThan(100)
})

test('a peer that is not on the allow-list is rejected, and gossip about it is ignored', async () => {
  const ids = await Promise.all([0, 1].map(async (index) => (await signerOf(index)).id))
  const admits = (id: string): boolean => ids.includes(id)
  const a = await start(0, { admits })
  const b = await start(1)
  const c = await start(2, { seeds: [addressOf(0), addressOf(1)] })
  clock.until('b knows both', () => seesAll(b, [a, b, c]))
  clock.pass(10_000)
  expect(a.peer.core.members(clock.now()).map(({ record }) => record.name)).toEqual(['h000', 'h001'])
  expect(a.events.filter(({ type }) => type === 'stranger').length).toBeGreaterThan(0)
})

test.each([
  ['IPv4', addressOf(0), addressOf(1)],
  ['IPv6', '[2001:db8::1]:7600', '[2001:db8::2]:7600'],
])('an aborted handshake is reported unless it comes from the address of a member: %s', async (_, ...at) => {
  const a = await start(0, { address: at[0] })
  const b = await start(1, { address: at[1], seeds: [at[0]] })
  clock.until('both see both', () => [a, b].every((host) => seesAll(host, [a, b])))
  const unknownPeers = () => a.events.filter(({ type }) => type === 'stranger')
  a.peer.handlers.unknownPeer(hostOf(b.address), INCOMPLETE_REASON)
  expect(unknownPeers(), 'dialled while this node stood still, and gave up').toEqual([])
  a.peer.handlers.unknownPeer('10.9.0.1', INCOMPLETE_REASON)
  a.peer.handlers.unknownPeer(hostOf(b.address), 'the peer uses a different cluster key')
  expect(unknownPeers()).toHaveLength(2)
})

test('a member that left and hedges its dial when it returns is not reported as unauthenticated', async () => {
  const a = await start(0)
  const b = await start(1)
  clock.until('both see both', () => [a, b].every((host) => seesAll(host, [a, b])))
  b.peer.leave()
  clock.until('a knows', () => a.peer.core.members(clock.now()).some(({ status }) => status === 'left'))
  a.peer.handlers.unknownPeer(hostOf(b.address), INCOMPLETE_REASON)
  expect(a.events.filter(({ type }) => type === 'stranger')).toEqual([])
})

test('a malformed message closes the connection and is reported', async () => {
  const a = await start(0)
  const closed: PeerConnection[] = []
  const vandal = new MemoryNetwork(world, 'vandal', '10.9.0.1:1')
  const ignore = (): void => undefined
  const handlers = { opened: ignore, frame: ignore, unsupported: ignore, unknownPeer: ignore }
  await vandal.start({ ...handlers, closed: (one) => closed.push(one) })
  vandal.dial(a.address, 1_000, (outcome) => {
    if (outcome.ok) outcome.connection.send('probe', Uint8Array.of(1, 2, 3))
  })
  clock.until('hung up on', () => closed.length === 1)
  expect(a.events).toEqual([expect.objectContaining({ type: 'stranger', address: '10.9.0.1' })])
  expect(a.peer.counters().framesRefused).toBe(1)
})

test('a hundred members keep connections only to neighbors and close temporary ones', { tags: 'long' }, async () => {
  const all = await startAll(100)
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
  const host = await start(0, { address: `${own}:7600` })
  const signer = await signerOf(1)
  const record = { ...recordOf(1, { gossipAddress: named }), id: signer.id, incarnation: 1, software: 't' }
  host.peer.learn([
    signRecord({ record: { ...record, protocol: { min: 2, max: 2 } }, version: 1, left: false }, signer),
  ])
  clock.pass(5_000)
  expect(host.peer.counters().dials > 0).toBe(dialled)
})

test('a seed that is this node itself is no longer dialed', async () => {
  const host = await start(0, { seeds: ['203.0.113.1:7600'] })
  const dials = () => host.peer.counters().dials
  clock.pass(60_000)
  expect(dials()).toBeGreaterThan(1)
  host.peer.setRecord(recordOf(0, { gossipAddress: '203.0.113.1' }))
  const before = dials()
  clock.pass(60_000)
  expect(dials()).toBe(before)
})

test("a member's observed address is recorded, whatever it advertises", async () => {
  const [a, b] = await startAll(2)
  const seen = () => a!.peer.core.member(clock.now(), b!.id)!
  const address = b!.address.split(':')[0]!
  expect([seen().metAt, seen().record.gossipAddress]).toEqual([address, address])
  b!.peer.setRecord(recordOf(1, { gossipAddress: '10.9.0.1' }))
  clock.pass(5_000)
  expect([seen().metAt, seen().record.gossipAddress]).toEqual([address, '10.9.0.1'])
})

test("a moved member's new address counts as observed as soon as it is advertised", async () => {
  const [a, b] = await startAll(2)
  const seen = () => a!.peer.core.member(clock.now(), b!.id)!
  const before = b!.address.split(':')[0]!
  a!.peer.core.connected(clock.now(), b!.id, '203.0.113.7')
  a!.peer.core.connected(clock.now(), b!.id, '203.0.113.8')
  expect(seen().metAt).toBe(before)
  b!.peer.setRecord(recordOf(1, { gossipAddress: '203.0.113.8' }))
  clock.pass(1_000)
  expect([seen().metAt, seen().record.gossipAddress]).toEqual(['203.0.113.8', '203.0.113.8'])
})
