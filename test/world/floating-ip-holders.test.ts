/** A floating IP stays on a node that serves it, and leaves a node that cannot. The address starts on h1. */
import { describe, expect, it } from 'vitest'
import { TCP_ACK, TCP_RST, TCP_SYN } from '../../datapath/packet/ip-view.ts'
import { Headers } from '../../lab/world/datapath/headers.ts'
import { GOSSIP_PORT } from '../../lab/simulate/identities.ts'
import { hasPort, isIpv4, NO_DATA, tcpFrame } from '../../lab/world/network/frames.ts'
import type { DropRule } from '../../lab/world/network/switch.ts'
import { parseIpv4 } from '../../system/ip/ip-text.ts'
import { longIf } from '../long.ts'
import { expectAgreement, inCloud, isMove, movers, moves, receiver, rowOf, VIP } from './cloud.ts'
import type { Cluster } from './cluster.ts'

const LONG = { tags: 'long' }
const FAST = { moves: { moveMs: 1_000 } }
const PRIVATE = { ...FAST, layout: 'two-nics' } as const

const isGossip = (frame: Uint8Array) => hasPort(frame, GOSSIP_PORT)
const holders = (c: Cluster) => c.site.world.history.moves.map(({ to }) => to)
const visit = (c: Cluster) => repeat(c, 500, () => void c.request())

function repeat(c: Cluster, everyMs: number, task: () => void): () => void {
  let isOn = true
  const run = (): void => {
    if (!isOn) return
    task()
    c.site.world.scheduler.after(everyMs, run)
  }
  run()
  return () => void (isOn = false)
}

/** Drops IP packets on a node's public link. Its gateway still answers ARP. */
function cutPublic(c: Cluster, name: string, matches: DropRule = () => true): () => void {
  return c.drop((hop, frame) => hop.via === `link-${name}` && isIpv4(frame) && matches(hop, frame))
}

describe('the public network fails while gossip uses a private one', () => {
  it.each<[string, Parameters<typeof inCloud>[0], boolean, DropRule?]>([
    ['an idle site', {}, false],
    ['a busy site', { nodes: 3, datapath: 'tun' }, true],
    ['an anchor', { delivery: 'anchor' }, false],
    ['an idle site without hairpinning', { hasHairpin: false }, false],
    ['a busy site without hairpinning', { hasHairpin: false }, true],
    ['only outgoing packets', {}, true, ({ from }) => from === 'h1'],
    ['only the internet', {}, true, ({ from }) => from === 'client' || from === 'api'],
    ['all but the API', {}, false, (_, frame) => !hasPort(frame, 443)],
  ])('on the owner, the API is called within 10 s, and once: %s', LONG, (_, setup, isBusy, matches = () => true) =>
    inCloud({ ...PRIVATE, ...setup }, async (c) => {
      if (isBusy) visit(c)
      await c.pass(6_000)
      const repair = cutPublic(c, 'h1', matches)
      await c.within(10_000, () => moves(c).length > 0)
      await c.pass(4_000)
      await expectAgreement(c)
      expect(await c.warnings(['h1'])).toContain('clients cannot reach this node')
      repair()
      await c.pass(20_000)
      expect([holders(c), await c.warnings()]).toEqual([['h1', ...movers(c)], ''])
    }),
  )

  it('on one owner after the other, the address follows, also across a restart', () =>
    inCloud(PRIVATE, async (c) => {
      const repair = cutPublic(c, 'h1')
      c.terminate('h1')()
      await c.within(10_000, () => movers(c).includes('h2'))
      repair()
      await c.pass(5_000)
      cutPublic(c, 'h2')
      await c.within(10_000, () => movers(c).includes('h1'))
    }))

  it.each([
    [['h2'], true],
    [['h2'], false],
    [['h1', 'h2'], true],
    [['h1', 'h2'], false],
  ])('on %j, nothing moves; hairpinning: %s', LONG, (names, hasHairpin) =>
    inCloud({ ...PRIVATE, hasHairpin }, async (c) => {
      const repairs = names.map((name) => cutPublic(c, name))
      await c.pass(30_000)
      for (const repair of repairs) repair()
      await c.pass(30_000)
      expect(movers(c)).toEqual([])
    }),
  )
})

it.each<[string, (c: Cluster) => unknown]>([
  ['the API', (c) => cutPublic(c, 'h1', (_, frame) => hasPort(frame, 443))],
  ['the clients', (c) => c.drop(({ from }) => from === 'client')],
  ['the probes', (c) => (c.site.cloud.hasHairpin = false)],
])('an owner that loses only %s keeps the address', LONG, (_, lose) =>
  inCloud(PRIVATE, async (c) => {
    visit(c)
    await c.pass(6_000)
    lose(c)
    await c.pass(45_000)
    expect(movers(c)).toEqual([])
  }),
)

it.each([
  ['a majority', { nodes: 3 }],
  ['a node whose hook may start a server', { config: { hooks: { notifyMaster: '/etc/dpr/start' } } }],
])('%s does not wait for a healthy service after a power loss', LONG, (_, setup) =>
  inCloud({ ...FAST, ...setup }, async (c) => {
    for (const name of c.names.slice(1)) c.node(name).kill('server')
    await c.pass(4_000)
    c.powerOff('h1')
    await c.within(4_000, () => movers(c).length > 0)
  }),
)

describe('a holder that cannot be asked', () => {
  const cutOff = (c: Cluster, name: string) =>
    c.drop(
      ({ from, to, isClientPath }) =>
        isClientPath !== true && [from, to].includes(name) && [from, to].every((one) => c.names.includes(one)),
    )

  it('keeps the address against a majority, until its server dies', () =>
    inCloud({ ...FAST, nodes: 3 }, async (c) => {
      cutOff(c, 'h1')
      await c.pass(12_000)
      expect([movers(c), await c.request()]).toEqual([[], 'h1'])
      c.node('h1').kill('server')
      await c.within(6_000, () => receiver(c) !== 'h1')
    }))

  it('loses the address whenever it stops serving', LONG, () =>
    inCloud(FAST, async (c) => {
      cutOff(c, 'h1')
      for (const name of ['h1', 'h2', 'h1', 'h2']) {
        await c.pass(25_000)
        const start = c.node(name).kill('server')
        await c.within(5_000, () => receiver(c) !== name)
        start()
      }
      expect(movers(c)).toEqual(['h2', 'h1', 'h2', 'h1'])
    }),
  )

  it('keeps the address while it can redirect its clients to a node on its side', LONG, () =>
    inCloud({ ...FAST, nodes: 3 }, async (c) => {
      c.node('h1').kill('server')
      cutOff(c, 'h2')
      await c.pass(20_000)
      expect([movers(c), await c.request()]).toEqual([[], 'h3'])
    }),
  )

  it('loses the address if its daemon hangs, although its kernel answers', LONG, () =>
    inCloud(FAST, async (c) => {
      c.stall('h1')
      await c.within(15_000, () => receiver(c) === 'h2')
    }),
  )
})

describe("behind a gateway that rejects the nodes' probes with a RST", () => {
  function rejectProbes(c: Cluster): void {
    const { topology, scheduler } = c.site.world
    const { nextHop } = topology.router
    topology.router.nextHop = (frame, from) => {
      const { source, sourcePort, destination, destinationPort, flags, sequence } = new Headers(frame)
      if (!c.names.includes(from) || destination !== parseIpv4(VIP) || flags !== TCP_SYN) return nextHop(frame, from)
      const tuple = { local: destination, localPort: destinationPort, remote: source, remotePort: sourcePort }
      const reset = tcpFrame(tuple, { flags: TCP_RST | TCP_ACK, sequence: 0, ack: sequence + 1, data: NO_DATA })
      const nic = c.node(from).stack.nics[0]!
      reset.set(nic.mac)
      scheduler.after(1, () => nic.switch.portOf(nic.mac)!.receive(reset, 'router'))
      return undefined
    }
  }

  it.each([
    ['the other of two nodes', 2, ['h1'], 4_000],
    ['the last of three nodes', 3, ['h1', 'h3'], 13_000],
  ])('a dead holder loses the address to %s', (_, nodes, dead, withinMs) =>
    inCloud({ ...FAST, nodes }, async (c) => {
      rejectProbes(c)
      for (const name of dead) c.powerOff(name)
      await c.within(withinMs, () => movers(c).includes('h2'))
    }),
  )
})

describe('a node that has lost contact', () => {
  it('takes the address only when it can serve', () =>
    inCloud(FAST, async (c) => {
      const start = c.node('h2').kill('server')
      await c.pass(4_000)
      c.partition(['h2'])
      await c.pass(15_000)
      expect([movers(c), await c.request()]).toEqual([[], 'h1'])
      c.powerOff('h1')
      start()
      await c.within(10_000, () => receiver(c) === 'h2')
    }))

  for (const nodes of [2, 3])
    it(`leaves the address while it answers, and serves as the last of ${nodes} nodes`, longIf(nodes > 2), () =>
      inCloud({ ...FAST, nodes }, async (c) => {
        c.partition(['h2'], isGossip)
        await c.pass(20_000)
        expect(movers(c)).toEqual([])
        for (const name of c.names) if (name !== 'h2') c.powerOff(name)
        await c.within(nodes === 2 ? 3_000 : 13_000, () => movers(c).includes('h2'))
      }),
    )

  it.each(['anchor', 'node-ip'] as const)('leaves an address that answers through NAT: %s', LONG, (delivery) =>
    inCloud({ ...FAST, delivery }, async (c) => {
      c.partition(['h2'], isGossip)
      await c.pass(10_000)
      expect(movers(c)).toEqual([])
    }),
  )

  it('leaves the address to a crashed holder only while its next daemon runs without gossip', LONG, () =>
    inCloud(FAST, async (c) => {
      const start = c.crash('h1')
      await c.pass(1_000)
      c.partition(['h1'], isGossip)
      start()
      await c.pass(20_000)
      expect([movers(c), await c.request()]).toEqual([[], 'h1'])
      c.crash('h1')
      await c.within(5_000, () => movers(c).includes('h2'))
    }),
  )

  it('calls the API within 10 s as the last of four nodes', LONG, () =>
    inCloud({ ...FAST, nodes: 4 }, async (c) => {
      for (const name of ['h2', 'h4']) c.powerOff(name)
      await c.pass(500)
      c.powerOff('h1')
      await c.within(10_000, () => movers(c).includes('h3'))
    }),
  )

  it.each<[string, number, (c: Cluster) => () => void, number]>([
    ['by the majority', 3, (c) => c.partition(['h2']), 63_000],
    ['by the other of two nodes', 2, (c) => c.partition(['h2']), 63_000],
    ['soon by an owner that was disconnected', 2, (c) => c.isolate('h1'), 14_000],
    ['soon by an owner that was stalled', 2, (c) => (c.partition(['h2']), c.stall('h1')), 14_000],
  ])('and dies with the address is replaced %s', LONG, (_, nodes, fault, withinMs) =>
    inCloud({ ...FAST, nodes }, async (c) => {
      const end = fault(c)
      await c.within(20_000, () => receiver(c) === 'h2')
      await c.pass(5_000)
      c.powerOff('h2')
      end()
      await c.within(withinMs, () => receiver(c) !== 'h2')
      await c.pass(1_000)
      await expectAgreement(c)
    }),
  )
})

describe('while the API is unusable', () => {
  const FAULTS = {
    fails: ({ site }: Cluster) => site.api.faults.add({ kind: 'down' }),
    hangs: (c: Cluster) => c.drop(({ to }) => to === 'api'),
    'only reads': ({ site }: Cluster) => (site.api.rejectionOf = (call) => (isMove(call) ? 'locked' : undefined)),
  }

  it.each([
    ['fails', 'dead', true],
    ['hangs', 'dead', false],
    ['only reads', 'dead', true],
    ['fails', 'alive', true],
    ['fails', 'alive', false],
    ['hangs', 'alive', true],
  ] as const)('manual moves are served within 2 s: it %s, h1 is %s, hairpinning: %s', LONG, (fault, h1, hasHairpin) =>
    inCloud({ nodes: 3, hasHairpin }, async (c) => {
      FAULTS[fault](c)
      if (h1 === 'dead') c.powerOff('h1')
      visit(c)
      for (const name of ['h2', 'h3', 'h2']) {
        await c.pass(6_000)
        c.site.cloud.assignAtOnce(VIP, name)
        await c.pass(2_000)
        for (const viewer of c.running) expect((await rowOf(c, viewer)).floatingIp!.receiver).toBe(name)
        for (const _ of c.names) expect(await c.request()).toBeDefined()
      }
    }),
  )

  it.each<[string, string, (c: Cluster) => unknown]>([
    ['a standby', 'h2', () => undefined],
    ['a standby without gossip', 'h2', (c) => c.partition(['h2'], isGossip)],
    ['the previous owner', 'h1', (c) => c.post('h1', 'drain')],
  ])('forged packets at %s divert nothing', LONG, (_, name, prepare) =>
    inCloud(FAST, async (c) => {
      await prepare(c)
      await c.pass(6_000)
      FAULTS.fails(c)
      const nic = c.node(name).stack.nics[0]!
      const tuple = { local: parseIpv4('192.0.2.99'), localPort: 4_000, remote: parseIpv4(VIP), remotePort: 80 }
      const frame = tcpFrame(tuple, { flags: TCP_ACK, sequence: 1, ack: 1, data: NO_DATA })
      frame.set(nic.mac)
      repeat(c, 50, () => nic.switch.portOf(nic.mac)!.receive(frame.slice(), 'neighbor'))
      const seen = await c.watch(8_000, async () => (await rowOf(c, name)).floatingIp!.receiver)
      expect(seen).not.toContain(name)
    }),
  )
})

describe('a confirmed move that brings no packets', () => {
  it.each([true, false])('is repeated; hairpinning: %s', (hasHairpin) =>
    inCloud({ ...FAST, hasHairpin }, async (c) => {
      if (!hasHairpin) visit(c)
      await c.pass(6_000)
      c.site.api.faults.add({ kind: 'wrong' })
      c.powerOff('h1')
      await c.pass(5_000)
      c.site.api.faults.clear()
      await c.pass(8_000)
      expect(movers(c)).toEqual(['h2', 'h2'])
      await expectAgreement(c, 'h2')
    }),
  )

  it('is left to the next candidate after two retries', LONG, () =>
    inCloud({ ...FAST, nodes: 3 }, async (c) => {
      c.drop(({ to }, frame) => to === movers(c)[0] && hasPort(frame, 80))
      c.powerOff('h1')
      await c.pass(150_000)
      const [first] = movers(c)
      expect(movers(c)).toEqual([first, first, first, first === 'h2' ? 'h3' : 'h2'])
    }),
  )

  it('on any node ends after each has tried', LONG, () =>
    inCloud({ ...FAST, nodes: 3 }, async (c) => {
      c.drop((_, frame) => hasPort(frame, 80))
      c.powerOff('h1')
      await c.pass(720_000)
      expect([holders(c).toSorted(), moves(c).length]).toEqual([c.names, 18])
      expect(await c.warnings()).toContain('brought no packets')
    }),
  )

  it('is not repeated for an unverified address', LONG, () =>
    inCloud({ ...FAST, nodes: 3, hasHairpin: false }, async (c) => {
      await c.request()
      c.powerOff('h1')
      await c.pass(45_000)
      expect(moves(c)).toHaveLength(1)
    }),
  )
})
