/** Floating VIP failover with whole daemons. */
import { describe, expect, it } from 'vitest'
import { parseArp } from '../../datapath/packet/arp.ts'
import { GOSSIP_PORT } from '../../lab/simulate/identities.ts'
import { Stack } from '../../lab/world/machine/stack.ts'
import { hasPort, isIpv4 } from '../../lab/world/network/frames.ts'
import { ROUTER } from '../../lab/world/network/router.ts'
import { parseIpv4 } from '../../system/ip/ip-text.ts'
import { BRIEF_WAIT_MS } from '../../node/features/ownership/takeover-rule.ts'
import { firstInCi } from '../long.ts'
import { type Cluster, inCluster } from './cluster.ts'
import { withScriptedPeer } from './scripted-peer.ts'
import { allOwners, failover, owners, routes, succession, VIP, vipOf } from './vip-observer.ts'

const LONG = { tags: 'long' }
const blockGossip = (c: Cluster) => c.partition(['h1'], (frame) => hasPort(frame, GOSSIP_PORT))
const failovers = async (c: Cluster, names?: string[]) =>
  (await c.events('claimed', names)).filter((why) => why.startsWith('failover'))
const dropArpReplies = (c: Cluster, names: readonly string[]) =>
  c.drop(({ from }, frame) => names.includes(from) && parseArp(frame)?.sender === parseIpv4(VIP))

/** Connects a machine without DPR to the nodes' segment. */
function outsider(c: Cluster, address: string): Stack {
  const { scheduler, topology } = c.site.world
  const nic = {
    ...topology.nics.get('h1')![0]!,
    mac: Uint8Array.of(2, 0, 0, 0, 0x99, 0x99),
    addresses: [parseIpv4(address)],
  }
  return new Stack('outsider', [nic], scheduler, () => 0)
}

describe('failover', () => {
  firstInCi().each([3, 2, 5])(
    'follows a power loss within 1.6 s in a cluster of %i, and failback never has two owners',
    (nodes) =>
      inCluster({ nodes }, async (c) => {
        const boot = c.powerOff('h1')
        expect(await succession(c, 1_000)).toEqual([])
        const next = await failover(c, 600)
        expect(await succession(c, 5_000)).toEqual([next])
        expect(await failovers(c)).toEqual([expect.stringContaining('failover from h1')])
        boot()
        expect(await succession(c, 8_000)).toEqual([next, 'h1'])
        expect((await c.status('h1')).addresses).toMatchObject([
          { epoch: 3, why: `failback from ${next} to the preferred owner` },
        ])
      }),
  )

  firstInCi(2).each([
    ['crash', 'bpf', 2_500],
    ['terminate', 'bpf', 8_000],
    ['terminate', 'tun', 8_000],
  ] as const)(
    'after a %s with %s waits %i ms for the next daemon, and loses no connection',
    (fault, datapath, waitMs) =>
      inCluster({ datapath }, (c) =>
        c.withTraffic(async () => {
          const start = c[fault]('h1')
          await c.pass(waitMs)
          expect(routes(c)).toEqual(['h1'])
          const next = await failover(c, 5_000)
          expect([await succession(c, 3_000), await c.events('claim-refused')]).toEqual([[next], []])
          start()
          await c.pass(5_000)
        }),
      ),
  )

  it('during the slow start of a TUN datapath leaves the VIP one owner', LONG, () =>
    inCluster({ nodes: 2, datapath: 'tun' }, async (c) => {
      const start = c.terminate('h1')
      await c.pass(8_000)
      const previous = c.node('h1').daemon
      start()
      await c.within(1_500, async () => ![previous, undefined].includes(c.node('h1').daemon))
      // The early start is complete, and the rest of the daemon is still loading.
      await c.pass(400)
      const resume = c.stall('h1')
      await failover(c, 5_000)
      resume()
      expect(await succession(c, 8_000)).toEqual(['h2', 'h1'])
    }),
  )

  it('of several VIPs goes to live candidates', () =>
    inCluster({ nodes: 5, vips: 5 }, async (c) => {
      for (const name of ['h1', 'h2', 'h3']) c.powerOff(name)
      await c.pass(6_000 + BRIEF_WAIT_MS)
      expect(await allOwners(c)).toEqual(c.names.map(() => expect.toBeOneOf(['h4', 'h5'])))
    }))

  firstInCi().each([
    ['h2', 'h3'],
    ['h3', 'h2'],
  ])('is left by the isolated %s to %s, which serves alone', (isolated, other) =>
    inCluster({ vips: 3 }, async (c) => {
      c.isolate(isolated)
      c.powerOff('h1')
      expect(await c.watch(8_000 + BRIEF_WAIT_MS, () => owners(c, vipOf(other)))).toEqual([other])
      expect([await allOwners(c), await failovers(c, [isolated])]).toEqual([[other, other, other], []])
    }),
  )

  firstInCi(4).each<[string, (c: Cluster) => () => void, number]>([
    ['its daemon stalls briefly', (c) => c.stall('h1'), 1_300],
    ['its host is briefly unreachable', (c) => c.isolate('h1'), 800],
    ['its link flaps', (c) => c.unplug('h1'), 300],
    ['h2 cannot reach it', (c) => c.drop(({ from, to }) => ['h1h2', 'h2h1'].includes(from + to)), 30_000],
    ['h3 cannot reach it', (c) => c.drop(({ from, to }) => ['h1h3', 'h3h1'].includes(from + to)), 30_000],
  ])('spares an owner if %s', (_, fault, ms) =>
    inCluster({}, async (c) => {
      const undo = fault(c)
      await c.pass(ms)
      undo()
      expect(await succession(c, 8_000)).toEqual(['h1'])
      expect([await failovers(c), await c.events('claim-doubted')]).toEqual([[], []])
    }),
  )

  it('does not happen in a gossip partition while the owners answer ARP', () =>
    inCluster({ vips: 3 }, async (c) => {
      blockGossip(c)
      expect(await c.watch(20_000, async () => (await allOwners(c)).join())).toEqual(['h1,h2,h3'])
      expect(await c.events('claim-refused')).toContain('h1 answers ARP for the VIP')
    }))

  firstInCi().each([[['h2', 'h3']], [['h2']]])(
    'after a power failure of all nodes gives the missing VIPs to %j',
    (returning) =>
      inCluster({ vips: 3 }, async (c) => {
        const boots = new Map(c.names.map((name) => [name, c.powerOff(name)]))
        for (const name of returning) boots.get(name)!()
        const waitMs = returning.length === 1 ? BRIEF_WAIT_MS : 0
        await c.within(10_000 + waitMs, async () => (await allOwners(c)).every((owner) => returning.includes(owner)))
      }),
  )

  firstInCi(2).each(
    [6, 1, 30].flatMap((seconds) => (['bpf', 'tun'] as const).map((datapath) => ({ seconds, datapath }))),
  )(
    'after a stall of $seconds s with $datapath never leaves two owners, and loses no connection',
    ({ seconds, datapath }) =>
      inCluster({ datapath }, (c) =>
        c.withTraffic(async () => {
          const resume = c.stall('h1')
          await c.pass(seconds * 1_000)
          c.site.world.history.begin('h1 resumes')()
          resume()
          expect((await succession(c, 8_000)).join()).toMatch(/^(?:h[23],)?h1$/u)
          expect(routes(c).join()).toMatch(/^h1(?:,h[23],h1)?$/u)
        }),
      ),
  )

  it('after an isolation that is too short to confirm a host failure loses no connection', () =>
    inCluster({ vips: 3 }, (c) =>
      c.withTraffic(async () => {
        const heal = c.isolate('h1')
        await c.pass(3_500)
        expect(await owners(c)).toBeOneOf(['h2', 'h3'])
        heal()
        c.site.world.history.begin('h1 is reconnected')()
        await c.pass(8_000)
        expect(await allOwners(c)).toEqual(c.names)
      }),
    ))

  it('in a partition without a view gives each side an owner, and leaves one within 3 s of healing', () =>
    inCluster({ nodes: 5, vips: 5 }, async (c) => {
      const heal = c.partition(['h1', 'h2'])
      await c.pass(6_000 + BRIEF_WAIT_MS)
      expect(await allOwners(c)).toEqual(c.names.map(() => expect.stringMatching(/^h[12] h[345]$/u)))
      heal()
      await c.within(3_000, async () => (await allOwners(c)).every((owner) => c.names.includes(owner)))
      await c.pass(5_000)
      expect(await allOwners(c)).toEqual(c.names)
    }))
})

describe('the preferred owner', () => {
  it('does not claim a VIP that a conflicting host uses, warns, and claims it once that host is gone', () =>
    inCluster({}, async (c) => {
      const address = '10.1.0.110'
      const printer = outsider(c, address)
      await c.reload('h1', { published: [VIP, address] })
      expect(await c.watch(10_000, () => owners(c, address))).toEqual(['outsider'])
      expect(await c.warnings()).toContain(`VIP ${address} is not announced: another host (02:00:00:00:99:99)`)
      expect((await c.status('h2')).addresses.filter(({ homes }) => homes.length > 0)).toMatchObject([{ address: VIP }])
      printer.hasPower = false
      await c.pass(5_000)
      expect([await owners(c, address), await c.warnings()]).toEqual(['h1', ''])
    }))

  it('hands its VIP to one peer in a drain, and regains it afterwards', () =>
    inCluster({}, (c) =>
      c.withTraffic(async () => {
        await c.post('h1', 'drain')
        const next = await failover(c, 3_000)
        expect(await succession(c, 5_000)).toEqual([next])
        await c.post('h1', 'undrain')
        expect(await succession(c, 5_000)).toEqual([next, 'h1'])
      }),
    ))

  it('while draining, takes back a VIP that would have no owner, and hands it over again later', () =>
    inCluster({ vips: 3 }, async (c) => {
      const untilAllAt = (name: string, ms: number) =>
        c.within(ms, async () => (await allOwners(c)).every((owner) => owner === name))
      await c.post('h1', 'drain')
      await failover(c, 3_000)
      const boot = c.powerOff('h2')
      await untilAllAt('h3', 5_000)
      c.powerOff('h3')
      await untilAllAt('h1', 8_000 + BRIEF_WAIT_MS)
      boot()
      await untilAllAt('h2', 12_000)
    }))

  firstInCi().each(['h2', 'h3'])('of a VIP that %s also publishes keeps it if it announced first', (second) =>
    inCluster({}, async (c) => {
      await c.reload(second, { published: [VIP] })
      expect(await succession(c, 10_000)).toEqual(['h1'])
      const plug = c.unplug('h1')
      expect(await failover(c, 4_000)).toBe(second)
      plug()
      await c.pass(10_000)
      expect(await owners(c)).toBe(second)
    }),
  )
})

describe('failback', () => {
  it.each(['crash', 'unplug', 'isolate'] as const)('after a fault (%s) pulls the flows of a peer once', LONG, (fault) =>
    withScriptedPeer({}, async (c, peer) => {
      const undo = c[fault]('h1')
      await c.pass(20_000)
      peer.pulls.length = 0
      undo()
      await c.pass(10_000)
      expect([await owners(c), peer.pulls]).toEqual(['h1', [`h1 ${VIP}`]])
    }),
  )

  it('waits for the flows of a slow peer', () =>
    withScriptedPeer({}, async (c, peer) => {
      const heal = c.isolate('h1')
      await failover(c, 4_000)
      peer.answersPulls = false
      heal()
      await c.pass(7_000)
      expect(await owners(c)).toBe('h2')
      peer.answersPulls = true
      await c.within(4_000, async () => (await owners(c)) === 'h1')
    }))
})

describe('an isolated host', () => {
  firstInCi().each(['unplug', 'isolate'] as const)('takes over nothing when its port comes back (%s)', (fault) =>
    inCluster({ vips: 3 }, async (c) => {
      const undo = c[fault]('h1')
      await failover(c, 2_300)
      if (fault === 'unplug') expect(await c.warnings(['h1'])).toContain('may be isolated from the network')
      await c.pass(8_000)
      undo()
      await c.within(3_000, async () => (await owners(c)) === 'h1')
      await c.pass(10_000)
      expect([await allOwners(c), await failovers(c, ['h1']), await c.warnings()]).toEqual([c.names, [], ''])
    }),
  )

  firstInCi().each([false, true])(
    'that can still send stops its gratuitous ARP within 3 s; gossip failed before: %s',
    (isBlocked) =>
      inCluster({}, async (c) => {
        const undos = isBlocked ? [blockGossip(c)] : []
        await c.pass(isBlocked ? 10_000 : 0)
        undos.push(c.drop(({ to }) => to === 'h1'))
        await c.pass(3_000)
        const senders = new Set<string>()
        c.site.world.topology.fabric.observer = ({ from }, frame) =>
          void (parseArp(frame)?.sender === parseIpv4(VIP) && senders.add(from))
        await c.pass(15_000)
        expect([...senders]).toEqual([await failover(c, 0)])
        expect(await c.warnings(['h1'])).toContain('sends no gratuitous ARP')
        const moves = routes(c).length
        for (const undo of undos) undo()
        await c.pass(8_000)
        expect([routes(c).slice(moves), await owners(c)]).toEqual([['h1'], 'h1'])
      }),
  )

  it('with a high epoch causes one move after all other nodes have restarted', () =>
    inCluster({ nodes: 2 }, async (c) => {
      const epochAt = async (name: string) => (await c.status(name)).addresses[0]!.epoch
      for (const command of ['drain', 'undrain', 'drain', 'undrain']) {
        await c.post('h1', command)
        await c.pass(3_000)
      }
      const boot = c.powerOff('h1')
      await c.pass(5_000)
      const high = await epochAt('h2')
      const heal = c.isolate('h2')
      const { disk } = c.node('h1')
      for (const path of disk.keys()) if (!path.endsWith('.key')) disk.delete(path)
      boot()
      await c.pass(12_000)
      expect([high, await epochAt('h1')]).toEqual([6, 1])
      heal()
      await c.pass(10_000)
      expect([await owners(c), await epochAt('h1'), await c.events('claim-doubted')]).toEqual(['h1', high + 1, []])
    }))

  it('whose router is also dead announces only its own VIP', () =>
    inCluster({ nodes: 2, vips: 2 }, async (c) => {
      c.isolate(ROUTER)
      c.powerOff('h2')
      await c.pass(10_000)
      expect((await c.status('h1')).announces).toEqual([VIP])
    }))
})

describe('claim verification', () => {
  it('moves the VIP of a node whose ARP replies are lost, until they arrive again', () =>
    inCluster({}, async (c) => {
      const undo = dropArpReplies(c, ['h1'])
      const next = await failover(c, 13_000)
      expect(await succession(c, 10_000)).toEqual([next])
      undo()
      await c.within(60_000, async () => (await owners(c)) === 'h1')
      expect(await succession(c, 40_000)).toEqual(['h1'])
    }))

  it("leaves one owner when nodes that ignored each other's claims get ARP replies again", () =>
    inCluster({}, async (c) => {
      const undo = dropArpReplies(c, c.names)
      await c.within(30_000, async () => (await c.events('claim-doubted', ['h1'])).length > 0)
      await c.pass(5_000)
      undo()
      expect(await owners(c)).toContain(' ')
      await c.pass(4_000)
      expect((await succession(c, 60_000)).join()).not.toContain(' ')
    }))

  it('tolerates any number of short stalls', LONG, () =>
    inCluster({ vips: 3, datapath: 'tun' }, async (c) => {
      for (let i = 0; i < 30; i++) {
        const resume = c.stall(c.names[i % 3]!)
        await c.pass(400 + i * 30)
        resume()
        await c.pass(1_500)
      }
      expect(await c.events('claim-doubted')).toEqual([])
    }),
  )

  it('tolerates 20 % ARP loss', LONG, () =>
    inCluster({}, async (c) => {
      const random = c.site.world.random('loss')
      c.drop((_, frame) => !isIpv4(frame) && random() < 0.2)
      await c.pass(600_000)
      expect([await failovers(c), await c.events('claim-doubted')]).toEqual([[], []])
    }),
  )

  it('is off when hooks move VIPs', () =>
    inCluster({ hooks: true, moves: { moveMs: 50 } }, async (c) => {
      dropArpReplies(c, [...c.names, ROUTER])
      await c.pass(40_000)
      expect([routes(c), await c.events('claim-doubted')]).toEqual([['h1'], []])
    }))
})

it.each([1, 2, 3, 4, 5, 6])(
  'under random faults %i, a VIP has two owners only just after a fault, and all fail back',
  LONG,
  (seed) =>
    inCluster({ nodes: 3 + (seed % 3), vips: 3 + (seed % 3) }, async (c) => {
      const random = c.site.world.random(`faults ${seed}`)
      const pick = <T>(some: readonly T[]): T => some[Math.floor(random() * some.length)]!
      const undos = new Map<string, () => void>()
      for (let step = 0; step < 12; step++) {
        const name = pick(c.names)
        undos.get(name)?.()
        if (undos.delete(name)) await c.pass(3_000)
        else undos.set(name, c[pick(['crash', 'powerOff', 'stall', 'unplug', 'isolate'] as const)](name))
        expect((await c.watch(random() * 8_000, () => allOwners(c))).join()).not.toContain(' ')
      }
      for (const undo of undos.values()) undo()
      await c.pass(15_000)
      expect(await allOwners(c)).toEqual(c.names)
    }),
)
