/** Tests floating IP failover in virtual time. */
import * as fc from 'fast-check'
import { describe, expect, it, test } from 'vitest'
import { SimulatedCloud, VIP, type Fault, type SimulatedNode } from './simulated-cloud.ts'

const MINUTE_MS = 60_000
const HOUR_MS = 60 * MINUTE_MS
/** A fifth of Hetzner's rate limit, which is the lowest. */
const REQUESTS_PER_HOUR_MAX = 720

const otherThan = (cloud: SimulatedCloud, node: SimulatedNode) => cloud.nodes.find((one) => one !== node)!

/** Expects one owner, which gets the packets and has the flows, and through which every node replies. */
function expectAgreement(cloud: SimulatedCloud, address = VIP): void {
  const { name, synced } = cloud.receiver(address)
  expect(cloud.owners(address)).toEqual([name])
  expect(cloud.running.map((node) => node.repliesVia(address))).toEqual(cloud.running.map(() => name))
  expect(synced).toContain(address)
}

const SETTINGS = [2, 5].flatMap((nodes) =>
  [1_000, 6_000, 45_000].flatMap((moveMs) => [false, true].map((confirmsEarly) => ({ nodes, moveMs, confirmsEarly }))),
)

describe.each(SETTINGS)('$nodes nodes, moves of $moveMs ms, confirmed early: $confirmsEarly', (options) => {
  it.each([true, false])('in a drain, replies and the stop follow the packets; clients: %s', async (hasClients) => {
    const cloud = await SimulatedCloud.settled({ ...options, hasClients })
    const old = cloud.receiver()
    old.drain()
    let wrongMs = 0
    await cloud.run(options.moveMs + 2_000, () => {
      const { name, synced } = cloud.receiver()
      if (cloud.nodes.some((node) => node.repliesVia() !== name)) wrongMs += 100
      expect(synced).toContain(VIP)
      if (name === old.name) expect(old.failover!.untaken()).toEqual([VIP])
    })
    expect(wrongMs).toBeLessThanOrEqual(400)
    expect(cloud.moves).toHaveLength(1)
    expect(old.failover!.untaken()).toEqual([])
    expectAgreement(cloud)
    expect(cloud.receiver().record.floatingIps!.addresses[0]!.lastMoveMs! - options.moveMs).toBeLessThanOrEqual(500)
    expect(cloud.receiver().record.floatingIps!.addresses[0]!.lastMoveMs).toBeGreaterThanOrEqual(options.moveMs)
  })

  it('after a power loss, the API is called within 3 s, and the returning node leaves the address', async () => {
    const cloud = await SimulatedCloud.settled(options)
    const [old, lostMs] = [cloud.receiver(), cloud.nowMs]
    cloud.cutPower(old)
    await cloud.run(options.moveMs + 4_000)
    expect(cloud.moves[0]!.atMs - lostMs).toBeLessThanOrEqual(3_000)
    expectAgreement(cloud)
    expect(cloud.receiver().record.floatingIps!.addresses[0]!.lastMoveMs).toBeGreaterThanOrEqual(options.moveMs)
    cloud.start(old)
    await cloud.run(MINUTE_MS)
    expect(cloud.moves).toHaveLength(1)
    expectAgreement(cloud)
    expect(cloud.warnings).toEqual([])
  })
})

it('nodes that start together move the address once', async () => {
  const cloud = new SimulatedCloud({ nodes: 5, confirmsEarly: true })
  await cloud.run(10_000)
  expect(cloud.moves).toHaveLength(1)
  expectAgreement(cloud)
})

describe('a partition of ten minutes', () => {
  test.each([
    ['two nodes', 2, 1, true],
    ['the owner alone', 5, 1, true],
    ['the owner and one more', 5, 2, true],
    ['another node alone', 5, 1, false],
  ])('%s: one move, also if daemons restart', async (_name, nodes, apart, hasOwner) => {
    const cloud = await SimulatedCloud.settled({ nodes })
    const others = cloud.nodes.filter((node) => node !== cloud.receiver())
    for (const node of [...(hasOwner ? [cloud.receiver()] : []), ...others].slice(0, apart)) node.side = 1
    await cloud.run(5 * MINUTE_MS)
    for (const node of cloud.nodes) {
      cloud.kill(node)
      await cloud.run(1_000)
      cloud.start(node)
      await cloud.run(MINUTE_MS)
    }
    await cloud.run((5 - nodes) * MINUTE_MS)
    expect(cloud.warnings).toContainEqual(expect.stringContaining('after this node lost contact'))
    for (const node of cloud.nodes) node.side = 0
    await cloud.run(5_000)
    expect(cloud.moves).toHaveLength(1)
    expectAgreement(cloud)
    expect(cloud.warnings).toEqual([])
  })
})

describe('a loss of contact', () => {
  it('permits one takeover, and the next loss another', async () => {
    const cloud = await SimulatedCloud.settled()
    const first = cloud.receiver()
    first.side = 1
    await cloud.run(MINUTE_MS)
    expect([cloud.moves.length, cloud.owners()]).toEqual([1, [otherThan(cloud, first).name]])
    cloud.reassign(first.name)
    await cloud.run(MINUTE_MS)
    expect([cloud.moves.length, cloud.owners()]).toEqual([1, [first.name]])
    first.side = 0
    await cloud.run(5_000)
    cloud.cutPower(first)
    await cloud.run(10_000)
    expect(cloud.moves).toHaveLength(2)
    expectAgreement(cloud)
  })

  it("causes no second move if the new owner's claim arrives before the node counts as alive again", async () => {
    const cloud = await SimulatedCloud.settled()
    const first = cloud.receiver()
    const second = otherThan(cloud, first)
    first.side = 1
    await cloud.run(MINUTE_MS)
    first.peers.get(second.name)!.record = second.record
    await cloud.run(2_000)
    first.side = 0
    await cloud.run(MINUTE_MS)
    expect([cloud.moves.length, cloud.owners()]).toEqual([1, [second.name]])
  })

  it('that leaves the address on a dead node ends when that node is forgotten', async () => {
    const cloud = await SimulatedCloud.settled()
    const survivor = cloud.receiver()
    survivor.side = 1
    await cloud.run(30_000)
    cloud.cutPower(cloud.receiver())
    await cloud.run(30_000)
    expect(cloud.warnings).toEqual([expect.stringContaining('dpr peers forget')])
    survivor.peers.clear()
    await cloud.run(8_000)
    expect(cloud.receiver()).toBe(survivor)
  })

  it('with most peers moves nothing if it is brief', async () => {
    const cloud = await SimulatedCloud.settled({ nodes: 5 })
    const lonely = otherThan(cloud, cloud.receiver())
    lonely.side = 1
    await cloud.run(10_000)
    lonely.side = 0
    await cloud.run(MINUTE_MS)
    expect(cloud.moves).toEqual([])
  })

  it('with a crashed daemon moves the address only after the restart lease, and once', async () => {
    const cloud = await SimulatedCloud.settled({ nodes: 5 })
    const owner = cloud.receiver()
    cloud.kill(owner)
    await cloud.run(9_000)
    cloud.start(owner)
    await cloud.run(20_000)
    expect(cloud.moves).toEqual([])
    cloud.kill(owner)
    await cloud.run(30_000)
    expect(cloud.moves).toHaveLength(1)
    expect(cloud.running.flatMap(({ events }) => events.filter(({ type }) => type === 'claimed'))).toHaveLength(1)
    expectAgreement(cloud)
  })

  it('does not stop a lone node from serving after all have lost power', async () => {
    const cloud = await SimulatedCloud.settled()
    const first = cloud.receiver()
    cloud.cutPower(first)
    await cloud.run(20_000)
    cloud.cutPower(cloud.receiver())
    cloud.start(first)
    await cloud.run(20_000)
    expect(cloud.receiver()).toBe(first)
    expectAgreement(cloud)
  })

  it('with the new owner in the middle of its move passes the address on', async () => {
    const cloud = await SimulatedCloud.settled({ nodes: 3 })
    const old = cloud.receiver()
    old.drain()
    await cloud.run(2_000)
    cloud.cutPower(cloud.nodes.find(({ name }) => name === cloud.owners()[0])!)
    await cloud.run(20_000)
    expect(cloud.receiver()).not.toBe(old)
    expectAgreement(cloud)
  })
})

describe.each([false, true])('the new owner during its move; confirmed early: %s', (confirmsEarly) => {
  async function moving() {
    const cloud = await SimulatedCloud.settled({ nodes: 3, confirmsEarly })
    cloud.receiver().drain()
    await cloud.run(1_000)
    return { cloud, next: cloud.nodes.find(({ name }) => name === cloud.owners()[0])! }
  }

  it('may crash: its restart lease is not awaited', async () => {
    const { cloud, next } = await moving()
    cloud.kill(next)
    await cloud.run(16_000)
    expect(cloud.receiver()).not.toBe(next)
    expectAgreement(cloud)
  })

  it('may drain: it cannot stop before the address has come and gone', async () => {
    const { cloud, next } = await moving()
    next.drain()
    let hasCome = false
    await cloud.run(15_000, () => {
      const isHere = cloud.receiver() === next
      hasCome ||= isHere
      if (isHere || !hasCome) expect(next.failover!.untaken()).toEqual([VIP])
    })
    expect([hasCome, cloud.receiver().record.draining, next.failover!.untaken()]).toEqual([true, false, []])
    expect(cloud.nodes.flatMap(({ events }) => events.filter(({ type }) => type === 'move-failed'))).toEqual([])
  })
})

describe("somebody else's assignment", () => {
  test.each([
    [true, 500],
    [false, 1_500],
  ])('to a node is adopted; clients: %s', async (hasClients, withinMs) => {
    const cloud = await SimulatedCloud.settled({ nodes: 5, hasClients })
    await cloud.run(2 * MINUTE_MS)
    for (const node of [...cloud.nodes, cloud.nodes[1]!]) {
      cloud.reassign(node.name)
      await cloud.run(withinMs)
      expect(cloud.nodes.map((one) => one.repliesVia())).toEqual(cloud.nodes.map(() => node.name))
      await cloud.run(2_000)
      expectAgreement(cloud)
    }
    expect(cloud.moves).toEqual([])
  })

  it('to no server is repaired every time, and to a foreign server once', async () => {
    const cloud = await SimulatedCloud.settled()
    for (const server of [undefined, undefined, 'other']) {
      cloud.reassign(server)
      await cloud.run(25_000)
      expectAgreement(cloud)
    }
    cloud.reassign('other')
    await cloud.run(MINUTE_MS)
    // Each node may try once.
    cloud.reassign('other')
    await cloud.run(2 * MINUTE_MS)
    expect(cloud.routed.get(VIP)).toBe('other')
    expect(cloud.owners()).toEqual([])
    expect(cloud.warnings).toContainEqual(expect.stringContaining('got the address back after a repair'))
  })

  it('is read when the probes stop arriving, or else periodically', async () => {
    for (const [hasHairpin, withinMs] of [
      [true, 3_500],
      [false, 16_000],
    ] as const) {
      const cloud = await SimulatedCloud.settled({ hasHairpin })
      cloud.reassign(undefined)
      await cloud.run(withinMs)
      expect(cloud.moves).toHaveLength(1)
    }
  })

  it('is taken from a live node that no longer has floating IPs', async () => {
    const cloud = await SimulatedCloud.settled()
    const old = cloud.receiver()
    const { floatingIps: _removed, ...record } = old.record
    old.failover!.close()
    old.record = record
    await cloud.run(10_000)
    expect(cloud.receiver()).toBe(otherThan(cloud, old))
  })

  it('is not taken by a node that has never reached its seeds', async () => {
    const cloud = new SimulatedCloud({ nodes: 1 })
    cloud.reassign('other')
    cloud.nodes[0]!.isUnjoined = true
    await cloud.run(MINUTE_MS)
    expect(cloud.moves).toEqual([])
    expect(cloud.warnings).toEqual([expect.stringContaining('has not reached its seeds')])
  })

  it('is not inferred from stray packets, which cause few reads', async () => {
    const cloud = await SimulatedCloud.settled()
    const standby = otherThan(cloud, cloud.receiver())
    await cloud.run(2 * MINUTE_MS)
    cloud.requests.length = 0
    await cloud.run(10 * MINUTE_MS, () => {
      standby.arrivals.set(VIP, 'client')
      expect(standby.repliesVia()).toBe(cloud.receiver().name)
    })
    expect(cloud.requests.length).toBeLessThan(REQUESTS_PER_HOUR_MAX / 6)
  })
})

describe('without hairpinned probes', () => {
  it("a stop ends after the API's confirmation and a safety margin", async () => {
    const cloud = await SimulatedCloud.settled({ hasHairpin: false, hasClients: false, confirmsEarly: true })
    const old = cloud.receiver()
    old.drain()
    await cloud.run(10_000)
    expectAgreement(cloud)
    expect(old.failover!.untaken()).toEqual([VIP])
    await cloud.run(10_000)
    expect(old.failover!.untaken()).toEqual([])
  })
})

it('an anchor at which nothing arrives is a warning', async () => {
  const cloud = await SimulatedCloud.settled({ anchor: '10.19.0.5', hasHairpin: false, hasClients: false })
  await cloud.run(2 * MINUTE_MS)
  expect(cloud.warnings).toEqual([expect.stringContaining('no packet has arrived at 10.19.0.5')])
})

it("an owner keeps rewriting its node IP while packets may outlast a peer's early confirmation", async () => {
  const cloud = await SimulatedCloud.settled({ anchor: '10.1.0.1', confirmsEarly: true, moveMs: 14_000 })
  const [old, peer] = cloud.nodes as [SimulatedNode, SimulatedNode]
  cloud.reassign(old.name)
  await cloud.run(MINUTE_MS)
  peer.side = 1
  await cloud.run(15_500, () => expect(old.filtered[0]!.anchor).toBe('10.1.0.1'))
  expect([cloud.receiver(), cloud.owners()]).toEqual([old, [peer.name]])
})

describe('addresses that share an anchor', () => {
  it('are never on one node', async () => {
    const addresses = [VIP, '203.0.113.11']
    const cloud = await SimulatedCloud.settled({ nodes: 3, addresses, anchor: '10.19.0.5' })
    for (const step of [() => cloud.cutPower(cloud.receiver()), () => cloud.receiver().drain()]) {
      step()
      await cloud.run(30_000, () => expect(cloud.receiver()).not.toBe(cloud.receiver(addresses[1])))
      for (const address of addresses) expectAgreement(cloud, address)
    }
    expect(cloud.moves).toHaveLength(1)
  })
})

describe('an API fault', () => {
  const FAULTS: [Fault, string][] = [
    ['expired', 'the token has expired'],
    ['read-only', 'the token may only read'],
    ['rate-limited', 'rate limiting'],
    ['locked', 'locked'],
    ['foreign', 'no such address'],
  ]

  test.each(FAULTS)(
    '%s for an hour is a warning, and the drain ends afterwards',
    { tags: 'long' },
    async (fault, text) => {
      const cloud = await SimulatedCloud.settled()
      const old = cloud.receiver()
      for (const node of cloud.nodes) node.fault = fault
      old.drain()
      await cloud.run(HOUR_MS, () => expect(cloud.nodes.map((node) => node.repliesVia())).toEqual([old.name, old.name]))
      expect(cloud.warnings).toContainEqual(expect.stringContaining(text))
      expect(cloud.requests.length).toBeLessThan(fault === 'rate-limited' ? 125 : 2 * REQUESTS_PER_HOUR_MAX)
      for (const node of cloud.nodes) node.fault = undefined
      await cloud.run(2 * MINUTE_MS)
      expect(cloud.receiver()).not.toBe(old)
      expectAgreement(cloud)
      expect(cloud.warnings).toEqual([])
    },
  )

  test.each(['expired', 'read-only'] as const)('%s on all candidates but one only delays the move', async (fault) => {
    for (const good of [0, 1]) {
      const cloud = await SimulatedCloud.settled({ nodes: 3 })
      const others = cloud.nodes.filter((node) => node !== cloud.receiver())
      others[1 - good]!.fault = fault
      cloud.cutPower(cloud.receiver())
      await cloud.run(20_000)
      expect(cloud.receiver()).toBe(others[good])
      expectAgreement(cloud)
    }
  })

  it('in which an accepted move has no effect is repaired', async () => {
    const cloud = await SimulatedCloud.settled()
    const next = otherThan(cloud, cloud.receiver())
    next.fault = 'ineffective'
    cloud.receiver().drain()
    await cloud.run(10_000)
    expect(cloud.moves.map(({ server }) => server)).toEqual([next.name, next.name])
    expect(next.events).toContainEqual(expect.objectContaining({ why: expect.stringContaining('did not apply') }))
    expectAgreement(cloud)
  })
})

it(
  'an idle cluster of 20 nodes with 10 addresses stays below a fifth of the rate limit',
  { tags: 'long' },
  async () => {
    const addresses = Array.from({ length: 10 }, (_, i) => `203.0.113.${10 + i}`)
    const cloud = await SimulatedCloud.settled({ nodes: 20, addresses })
    await cloud.run(HOUR_MS / 3)
    console.info(`requests per hour: ${3 * cloud.requests.length}`)
    expect(3 * cloud.requests.length).toBeLessThanOrEqual(REQUESTS_PER_HOUR_MAX)
    expect(cloud.moves).toEqual([])
  },
)

it('any history of faults ends with one owner that receives the address', { tags: 'long' }, async () => {
  const STEPS: ((cloud: SimulatedCloud, node: SimulatedNode) => unknown)[] = [
    (cloud, node) => (node.failover ? cloud.cutPower(node) : cloud.start(node)),
    (cloud, node) => (node.failover ? cloud.kill(node) : cloud.start(node)),
    (_cloud, node) => node.drain(!node.record.draining),
    (_cloud, node) => (node.side = 1 - node.side),
    (_cloud, node) => (node.fault = node.fault ? undefined : 'expired'),
    (_cloud, node) => (node.fault = node.fault ? undefined : 'read-only'),
    (cloud, node) => cloud.reassign(node.name),
    (cloud) => cloud.reassign(undefined),
  ]
  const step = fc.tuple(fc.nat(STEPS.length - 1), fc.nat(3), fc.constantFrom(100, 500, 2_000, 5_000, 20_000))
  const options = fc.record({ confirmsEarly: fc.boolean(), hasHairpin: fc.boolean(), hasClients: fc.boolean() })
  const property = fc.asyncProperty(options, fc.array(step, { maxLength: 12 }), async (settings, steps) => {
    const cloud = await SimulatedCloud.settled({ ...settings, nodes: 4 })
    for (const [kind, node, ms] of steps) {
      STEPS[kind]!(cloud, cloud.nodes[node]!)
      await cloud.run(ms)
    }
    for (const node of cloud.nodes) {
      Object.assign(node, { side: 0, fault: undefined }).drain(false)
      if (node.failover === undefined) cloud.start(node)
    }
    await cloud.run(90_000)
    const moves = cloud.moves.length
    await cloud.run(30_000)
    expectAgreement(cloud)
    expect(cloud.moves).toHaveLength(moves)
  })
  await fc.assert(property, {
    seed: Number(process.env['FUZZ_SEED'] ?? 1),
    numRuns: Number(process.env['FUZZ_COUNT'] ?? 60),
  })
})
