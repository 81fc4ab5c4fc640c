/** Floating IP failover with whole daemons. The address starts on h1. */
import { describe, expect, it } from 'vitest'
import { GOSSIP_PORT } from '../../lab/simulate/identities.ts'
import type { Rejection } from '../../lab/world/cloud/api.ts'
import { DESTINATION_AT, hasPort, PROTOCOL_AT } from '../../lab/world/network/frames.ts'
import { ClientMachine } from '../../lab/world/traffic/client-machine.ts'
import { TcpSession } from '../../lab/world/traffic/sessions.ts'
import type { ClusterJson } from '../../node/base/schema/cluster-api.ts'
import { u32 } from '../../system/ip/bytes.ts'
import { parseIpv4 } from '../../system/ip/ip-text.ts'
import { PROTOCOL_TCP } from '../../system/ip/protocols.ts'
import { firstInCi, longIf } from '../long.ts'
import { expectAgreement, inCloud, isMove, movers, moves, receiver, rowOf, untaken, VIP } from './cloud.ts'
import type { Cluster } from './cluster.ts'

const SECOND = '203.0.113.102'
const MINUTE_MS = 60_000
/** A fifth of Hetzner's rate limit, which is the lowest. */
const CALLS_PER_MINUTE_MAX = 12
const LONG = { tags: 'long' }

const SETTINGS = [2, 5].flatMap((nodes) =>
  [1_000, 6_000, 45_000].flatMap((moveMs) => [false, true].map((confirmsEarly) => ({ nodes, moveMs, confirmsEarly }))),
)

describe.each(SETTINGS)('$nodes nodes, moves of $moveMs ms, confirmed early: $confirmsEarly', ({ moveMs, ...rest }) => {
  const setup = { ...rest, moves: { moveMs } }
  const options = longIf(rest.nodes > 2 || moveMs !== 6_000 || !rest.confirmsEarly)
  // A slow move that was confirmed early looks like a lost one, so its node repeats the call every 7 s.
  const oneMove = (c: Cluster) => Array<string>(rest.confirmsEarly && moveMs === 45_000 ? 7 : 1).fill(receiver(c))

  it.each([true, false])('in a drain, replies and the stop follow the packets; clients: %s', options, (hasClients) =>
    inCloud(setup, async (c) => {
      const drain = async () => {
        await c.post('h1', 'drain')
        await c.within(moveMs + 2_000, async () => {
          const isKept = (await untaken(c, 'h1')).includes(VIP) && (await rowOf(c, 'h2')).floatingIp!.receiver === 'h1'
          expect(isKept || receiver(c) !== 'h1').toBe(true)
          return receiver(c) !== 'h1'
        })
        await c.pass(400)
        for (const name of c.names) expect((await rowOf(c, name)).floatingIp!.receiver).toBe(receiver(c))
        await c.pass(1_500)
      }
      await (hasClients ? c.withTraffic(drain) : drain())
      expect([movers(c), await untaken(c, 'h1')]).toEqual([oneMove(c), []])
      expect((await rowOf(c, receiver(c))).floatingIp!.lastMoveMs).toBeCloseTo(moveMs, -3)
      await expectAgreement(c)
    }),
  )

  it('after a power loss, the API is called within 3 s, and the returning node leaves the address', options, () =>
    inCloud(setup, async (c) => {
      const boot = c.powerOff('h1')
      await c.within(3_000, () => moves(c).length > 0)
      await c.pass(moveMs + 1_000)
      await expectAgreement(c)
      boot()
      await c.pass(30_000)
      await expectAgreement(c)
      expect([movers(c), await c.warnings()]).toEqual([oneMove(c), ''])
    }),
  )

  firstInCi().each([0, 2_000])('a daemon that stops with a drain of %i ms outlasts the move', options, (drainMs) =>
    inCloud(setup, (c) =>
      c.withTraffic(async () => {
        c.site.world.history.outage('h1', 'stop')
        c.node('h1').hold('daemon')
        await c.post('h1', 'stop', { drainMs })
        await c.within(moveMs + 20_000, () => !c.running.includes('h1'))
        expect(movers(c)).toEqual(oneMove(c))
      }),
    ),
  )
})

it('a node that reboots alone and still has the address waits for a peer, but not as a minority', () =>
  inCloud({ nodes: 3, delivery: 'node-ip' }, async (c) => {
    const [boot] = c.names.map((name) => c.powerOff(name))
    boot!()
    await c.within(12_000, () => c.running.includes('h1') && c.node('h1').daemon!.isReady)
    await c.pass(2_000)
    expect((await c.status('h1')).announces).toEqual([])
    await c.pass(1_500)
    await expectAgreement(c, 'h1')
    expect(moves(c)).toEqual([])
  }))

firstInCi().each([
  ['bpf', 'node-ip'],
  ['bpf', 'routed'],
  ['tun', 'routed'],
] as const)('connections that a partitioned owner accepts during the move survive: %s, %s', (datapath, delivery) =>
  inCloud({ nodes: 4, datapath, delivery, confirmsEarly: true, moves: { moveMs: 2_000 } }, async (c) => {
    const { world } = c.site
    const clients = new ClientMachine(world)
    const heal = c.partition(['h1'], (frame) => frame[PROTOCOL_AT] === PROTOCOL_TCP)
    const sessions = []
    while (sessions.length < 200) {
      sessions.push(new TcpSession(clients, { service: 'web', address: VIP, client: 0 }, 'echo', () => {}))
      await c.pass(25)
    }
    await c.pass(4_000)
    heal()
    await c.pass(10_000)
    expect(receiver(c)).not.toBe('h1')
    const { connections } = world.history
    expect(connections.filter(({ end, receivedMs }) => end ?? receivedMs < c.nowMs - 2_000)).toEqual([])
    expect(connections.length).toBeGreaterThan(150)
  }),
)

it.each(['bpf', 'tun'] as const)('ports reused at a partitioned owner during a slow move work: %s', LONG, (datapath) =>
  inCloud({ nodes: 3, datapath, confirmsEarly: true, moves: { moveMs: 15_000 } }, async (c) => {
    const { world } = c.site
    const clients = new ClientMachine(world)
    const to = { service: 'web', address: VIP, client: 0 } as const
    const open = () => Array.from({ length: 30 }, () => new TcpSession(clients, to, 'echo', () => {}))
    const first = open()
    await c.pass(1_000)
    expect(first.some(({ connection }) => connection!.backend !== 'h1')).toBe(true)
    const heal = c.partition(['h1'], (frame) => frame[PROTOCOL_AT] === PROTOCOL_TCP)
    await c.within(5_000, () => moves(c).length > 0)
    for (const session of first) session.finish()
    await c.pass(8_000)
    const second = open()
    await c.pass(10_000)
    heal()
    await c.pass(5_000)
    expect(receiver(c)).not.toBe('h1')
    expect(second.flatMap(({ connection }) => connection!.end ?? [])).toEqual([])
  }),
)

it('nodes that start together move an unassigned address once', () =>
  inCloud({ nodes: 5, prepare: (c) => c.site.cloud.assignAtOnce(VIP, undefined) }, async (c) => {
    await c.pass(10_000)
    expect(moves(c)).toHaveLength(1)
    await expectAgreement(c)
  }))

describe('a loss of contact without a view', () => {
  it.each([
    [2, ['h1'], 2],
    [4, ['h1', 'h2'], 2],
    [5, ['h1'], 1],
    [5, ['h1', 'h2'], 1],
    [5, ['h2'], 2],
    [5, ['h2', 'h3'], 2],
  ])('of %i nodes with %j causes %i moves, also if daemons restart', LONG, (nodes, side, count) =>
    inCloud({ nodes }, async (c) => {
      const heal = c.partition(side)
      await c.pass(5 * MINUTE_MS)
      for (const name of c.names) {
        c.crash(name)()
        await c.pass(MINUTE_MS)
      }
      expect(await c.warnings()).toContain('after this node lost contact')
      heal()
      await c.pass(30_000)
      await expectAgreement(c)
      expect([moves(c).length, await c.warnings()]).toEqual([count, ''])
    }),
  )

  it('permits one takeover, and the next loss another', () =>
    inCloud({}, async (c) => {
      const heal = c.partition(['h1'])
      await c.pass(30_000)
      c.site.cloud.assignAtOnce(VIP, 'h1')
      await c.pass(30_000)
      c.crash('h2')()
      await c.pass(30_000)
      expect(movers(c)).toEqual(['h2'])
      heal()
      await c.pass(15_000)
      c.powerOff('h1')
      await c.pass(10_000)
      expect(movers(c)).toEqual(['h2', 'h2'])
      await expectAgreement(c, 'h2')
    }))

  it('permits a majority one takeover, not one for each candidate', () =>
    inCloud({ nodes: 3 }, async (c) => {
      c.partition(['h1'])
      await c.pass(15_000)
      c.site.cloud.assignAtOnce(VIP, 'h1')
      await c.pass(55_000)
      expect(movers(c)).toHaveLength(1)
      // The silent holder may be dead.
      await c.within(25_000, () => movers(c).length === 2)
    }))

  it('causes no second move when it ends', () =>
    inCloud({}, async (c) => {
      const heal = c.partition(['h1'])
      await c.pass(30_000)
      heal()
      await c.pass(30_000)
      expect(movers(c)).toEqual(['h2'])
      await expectAgreement(c, 'h2')
    }))

  it("causes no second move if the new owner's claim arrives before that node counts as alive again", () =>
    inCloud({ nodes: 3 }, async (c) => {
      // The drain makes h2 the new owner, and h1 the first candidate after it.
      await c.post('h3', 'drain')
      await c.pass(1_000)
      const heal = c.partition(['h1'])
      await c.pass(20_000)
      heal()
      // h1 reconnects to h3 first, which relays the claim. h2 stalls at that moment, so it cannot refute its death.
      let resume: (() => void) | undefined
      const reconnect = c.drop(({ from, to }, frame) => {
        const ends = new Set([from, to])
        if (!ends.has('h1') || !hasPort(frame, GOSSIP_PORT)) return false
        if (ends.has('h3')) resume ??= c.stall('h2')
        return ends.has('h2')
      })
      await c.within(30_000, () => resume !== undefined)
      await c.pass(1_000)
      resume!()
      reconnect()
      await c.pass(10_000)
      expect(movers(c)).toEqual(['h2'])
      await expectAgreement(c, 'h2')
    }))

  it('that leaves the address on a dead node ends when that node is forgotten', () =>
    inCloud({}, async (c) => {
      c.partition(['h1'])
      await c.pass(85_000)
      expect(movers(c)).toEqual(['h2', 'h1'])
      c.powerOff('h1')
      await c.pass(50_000)
      expect(await c.warnings()).toContain('dpr peers forget')
      await c.post('h2', 'peers/forget', { name: 'h1' })
      await c.within(8_000, () => receiver(c) === 'h2')
    }))

  it('with most peers moves nothing if it is brief', () =>
    inCloud({ nodes: 5 }, async (c) => {
      const heal = c.partition(['h2'])
      await c.pass(10_000)
      heal()
      await c.pass(30_000)
      expect(movers(c)).toEqual([])
    }))

  it('with a crashed daemon moves the address only after the restart lease, and once', () =>
    inCloud({ nodes: 3 }, async (c) => {
      const start = c.crash('h1')
      await c.pass(7_000)
      start()
      await c.pass(20_000)
      expect(movers(c)).toEqual([])
      c.crash('h1')
      await c.pass(30_000)
      expect([moves(c).length, (await c.events('claimed')).length]).toEqual([1, 1])
      await expectAgreement(c)
    }))

  it('does not stop a lone node from serving after all have lost power', () =>
    inCloud({}, async (c) => {
      const boot = c.powerOff('h1')
      await c.pass(20_000)
      c.powerOff('h2')
      boot()
      await c.pass(22_000)
      await expectAgreement(c, 'h1')
    }))
})

describe.each([false, true])('the new owner during its move; confirmed early: %s', (confirmsEarly) => {
  const options = longIf(confirmsEarly)
  const moving = (script: (c: Cluster, next: string) => Promise<unknown>) =>
    inCloud({ nodes: 3, confirmsEarly }, async (c) => {
      await c.post('h1', 'drain')
      await c.pass(1_500)
      const [next] = movers(c)
      await script(c, next!)
      await expectAgreement(c, next === 'h2' ? 'h3' : 'h2')
    })

  firstInCi().each(['crash', 'powerOff'] as const)(
    'may fail (%s): its restart lease is not awaited',
    options,
    (fault) =>
      moving(async (c, next) => {
        c[fault](next)
        await c.pass(16_000)
      }),
  )

  it('may drain: it cannot stop before the address has come and gone', options, () =>
    moving(async (c, next) => {
      await c.post(next, 'drain')
      await c.within(15_000, async () => (await untaken(c, next)).length === 0)
      expect(c.site.world.history.moves.map(({ to }) => to)).toEqual(['h1', next, expect.anything()])
      await c.pass(1_000)
      expect(await c.events('move-failed')).toEqual([])
    }),
  )
})

describe('a fault during the move of a drain', () => {
  const holders = (c: Cluster) => c.site.world.history.moves.map(({ to }) => to)
  async function drain(c: Cluster): Promise<string> {
    await c.post('h1', 'drain')
    await c.pass(600)
    return movers(c)[0]!
  }

  it('does not bring the address back to the drained node', () =>
    inCloud({ nodes: 3, moves: { moveMs: 1_000 } }, async (c) => {
      c.partition([await drain(c)])
      await c.pass(10_000)
      expect(movers(c).toSorted()).toEqual(['h2', 'h3'])
    }))

  it('moves the address once, although the lost node last saw itself as the receiver', () =>
    inCloud({ moves: { moveMs: 600 } }, async (c) => {
      await drain(c)
      c.partition(['h1'])
      await c.pass(30_000)
      expect(movers(c)).toEqual(['h2', 'h1'])
    }))

  firstInCi().each([
    ['terminate', 1],
    ['crash', 2],
  ] as const)('(%s) resets nothing at the new owner, and ends after %i moves', (fault, count) =>
    inCloud({ nodes: 3, delivery: 'node-ip' }, (c) =>
      c.withTraffic(async () => {
        const start = c[fault](await drain(c))
        await c.pass(2_000)
        start()
        await c.pass(12_000)
        expect(new Set(holders(c)).size - 1).toBe(count)
      }),
    ),
  )
})

firstInCi().each(['node-ip', 'routed'] as const)(
  'a receiver that reboots while the API is down serves again: %s',
  (delivery) =>
    inCloud({ nodes: 3, delivery }, async (c) => {
      c.site.api.faults.add({ kind: 'down' })
      c.powerOff('h1')()
      await c.pass(8_000)
      for (const name of c.names) expect((await rowOf(c, name)).floatingIp!.receiver).toBe('h1')
      await c.withTraffic(() => c.pass(2_000))
      expect(new Set(c.site.world.history.connections.map(({ backend }) => backend))).toEqual(new Set(c.names))
    }),
)

it('an address without an owner is reported only while no node receives it', LONG, () =>
  inCloud({}, async (c) => {
    const codes = async () => (await c.get<ClusterJson>('h2', 'cluster/status')).conditions!.map(({ code }) => code)
    c.site.api.faults.add({ kind: 'down' })
    const boot = c.powerOff('h1')
    await c.pass(15_000)
    expect(await codes()).toContain('address-owner-unknown')
    boot()
    await c.pass(MINUTE_MS)
    expect(await rowOf(c, 'h2')).toMatchObject({ announcer: null, floatingIp: { receiver: 'h1' } })
    expect(await codes()).toContain('provider-unusable')
    expect(await codes()).not.toContain('address-unannounced')
  }),
)

describe("somebody else's assignment", () => {
  it.each([
    [true, 500],
    [false, 1_500],
  ])('to a node is adopted; clients: %s', LONG, (hasClients, withinMs) =>
    inCloud({ nodes: 3 }, async (c) => {
      await c.pass(2 * MINUTE_MS)
      for (const name of ['h2', 'h3', 'h1']) {
        c.site.cloud.assignAtOnce(VIP, name)
        await c.watch(withinMs, () => void (hasClients && c.request()))
        for (const viewer of c.names) expect((await rowOf(c, viewer)).floatingIp!.receiver).toBe(name)
        await c.pass(2_000)
        await expectAgreement(c, name)
      }
      expect(movers(c)).toEqual([])
    }),
  )

  it('to no server is repaired every time, and to a foreign server once by each node', () =>
    inCloud({}, async (c) => {
      for (const server of [undefined, undefined, 'other']) {
        c.site.cloud.assignAtOnce(VIP, server)
        await c.pass(25_000)
        await expectAgreement(c)
      }
      for (const _ of c.names) {
        c.site.cloud.assignAtOnce(VIP, 'other')
        await c.pass(MINUTE_MS)
      }
      expect([receiver(c), (await rowOf(c, 'h1')).announcer]).toEqual(['other', null])
      expect(await c.warnings()).toContain('got the address back after a repair')
    }))

  it.each([
    ['when the probes stop arriving', true, 3_500],
    ['periodically without hairpinning', false, 16_000],
  ])('is read %s', (_, hasHairpin, withinMs) =>
    inCloud({ hasHairpin }, async (c) => {
      await c.pass(20_000)
      c.site.cloud.assignAtOnce(VIP, undefined)
      await c.within(withinMs, () => moves(c).length === 1)
    }),
  )

  it('is taken from a live node that no longer has floating IPs', () =>
    inCloud({}, async (c) => {
      Object.assign(c.node('h1').config, { floatingIps: undefined, publishNodeAddress: true, publishedRanges: [] })
      c.terminate('h1')()
      await c.within(13_000, () => receiver(c) === 'h2')
    }))

  it('is not taken by a node that has never reached its seeds', () =>
    inCloud({ prepare: (c) => c.powerOff('h1') }, async (c) => {
      await c.pass(MINUTE_MS)
      expect([movers(c), await c.warnings()]).toEqual([[], expect.stringContaining('has not reached its seeds')])
    }))

  it('is not inferred from stray packets, which cause few reads', LONG, () =>
    inCloud({}, async (c) => {
      await c.pass(2 * MINUTE_MS)
      const { router } = c.site.world.topology
      const { nextHop } = router
      router.nextHop = (frame, from) =>
        from === 'client' && u32(frame, DESTINATION_AT) === parseIpv4(VIP)
          ? parseIpv4('10.1.0.2')
          : nextHop(frame, from)
      c.site.api.calls.length = 0
      for (let second = 0; second < 600; second++) {
        void c.request()
        await c.pass(1_000)
        expect((await rowOf(c, 'h2')).floatingIp!.receiver).toBe('h1')
      }
      expect(c.site.api.calls.length).toBeLessThan(10 * CALLS_PER_MINUTE_MAX)
    }),
  )
})

it("without hairpinned probes, a stop ends after the API's confirmation and a safety margin", () =>
  inCloud({ hasHairpin: false, confirmsEarly: true }, async (c) => {
    await c.post('h1', 'drain')
    await c.pass(10_000)
    expect([receiver(c), await untaken(c, 'h1')]).toEqual(['h2', [VIP]])
    await c.pass(10_000)
    expect(await untaken(c, 'h1')).toEqual([])
  }))

describe('an anchor', () => {
  it('at which nothing arrives is a warning', LONG, () =>
    inCloud({ delivery: 'anchor', hasHairpin: false }, async (c) => {
      await c.pass(2.5 * MINUTE_MS)
      expect(await c.warnings()).toContain('no packet has arrived at 10.19.0.1')
    }),
  )

  it("that is the node IP is rewritten while packets may outlast a peer's early confirmation", () =>
    inCloud({ delivery: 'node-ip', confirmsEarly: true, moves: { moveMs: 14_000 } }, async (c) => {
      c.partition(['h2'])
      await c.pass(15_000)
      expect([movers(c), await c.request()]).toEqual([['h2', 'h2'], 'h1'])
      const served = [...c.node('h1').stack.tcp.sockets.values()].filter(({ tuple }) => tuple.localPort === 80)
      expect(served.map(({ tuple }) => tuple.local)).toEqual([parseIpv4(VIP)])
    }))

  it('never gets two addresses', () =>
    inCloud({ nodes: 3, vips: 2, delivery: 'anchor' }, async (c) => {
      c.powerOff('h1')
      await c.pass(20_000)
      await c.post('h3', 'drain', { force: true })
      await c.pass(20_000)
      expect(movers(c)).toEqual(['h3'])
      await expectAgreement(c, 'h3')
      await expectAgreement(c, 'h2', SECOND)
    }))
})

describe('an API fault', () => {
  it.each<[Rejection, 'all calls' | 'moves', string, number]>([
    ['unavailable', 'all calls', 'is unavailable', 2 * CALLS_PER_MINUTE_MAX],
    ['unavailable', 'moves', 'is unavailable', 2 * CALLS_PER_MINUTE_MAX],
    ['rate-limited', 'all calls', 'rate limiting', 2.1],
    ['locked', 'moves', 'locked', 2 * CALLS_PER_MINUTE_MAX],
    ['foreign', 'all calls', 'no such address', 2 * CALLS_PER_MINUTE_MAX],
  ])('(%s for %s) is a warning, and the drain ends afterwards', LONG, (rejection, scope, text, callsPerMinute) =>
    inCloud({}, async (c) => {
      const { api } = c.site
      api.rejectionOf = (call) => (scope === 'all calls' || isMove(call) ? rejection : undefined)
      api.calls.length = 0
      await c.post('h1', 'drain')
      for (let minute = 0; minute < 10; minute++) {
        await c.pass(MINUTE_MS)
        expect(await c.request()).toBe('h2')
      }
      expect(await c.warnings()).toContain(text)
      expect(api.calls.length).toBeLessThan(10 * callsPerMinute)
      api.rejectionOf = () => undefined
      await c.pass(2 * MINUTE_MS)
      await expectAgreement(c, 'h2')
      expect(await c.warnings()).not.toContain(text)
    }),
  )

  firstInCi(2).each([
    ['h2', false],
    ['h3', false],
    ['h2', true],
    ['h3', true],
  ])('on all candidates but %s only delays the move; they can read: %s', (good, canRead) =>
    inCloud({ nodes: 3 }, async (c) => {
      c.site.api.rejectionOf = (call) =>
        call.caller === good || (canRead && !isMove(call)) ? undefined : 'unavailable'
      c.powerOff('h1')
      await c.pass(20_000)
      await expectAgreement(c, good)
    }),
  )

  it('in which an accepted move has no effect is repaired', () =>
    inCloud({}, async (c) => {
      c.site.api.rejectionOf = (call) => (call === moves(c)[0] ? 'ok' : undefined)
      await c.post('h1', 'drain')
      await c.pass(10_000)
      expect([movers(c), await c.events('move-failed')]).toEqual([
        ['h2', 'h2'],
        [expect.stringContaining('did not apply')],
      ])
      await expectAgreement(c, 'h2')
    }))
})

it('an idle cluster of 20 nodes with 10 addresses stays below a fifth of the rate limit', LONG, () =>
  inCloud({ nodes: 20, vips: 10 }, async (c) => {
    await c.pass(20_000)
    c.site.api.calls.length = 0
    await c.pass(3 * MINUTE_MS)
    expect(c.site.api.calls.length).toBeLessThanOrEqual(3 * CALLS_PER_MINUTE_MAX)
    expect(movers(c)).toEqual([])
  }),
)
