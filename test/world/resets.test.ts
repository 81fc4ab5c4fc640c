/** Waiting clients are reset when their connections are gone, and only then. */
import { expect, it } from 'vitest'
import { answersBlindProbe } from '../../datapath/packet/client-probe.ts'
import { TCP_RST } from '../../datapath/packet/ip-view.ts'
import type { TcpSocket } from '../../lab/world/machine/tcp.ts'
import { DESTINATION_AT, hasPort, segmentOf } from '../../lab/world/network/frames.ts'
import { addressesOf, PORTS } from '../../lab/world/spec.ts'
import { ClientMachine, nameIn } from '../../lab/world/traffic/client-machine.ts'
import { REQUEST, SUBSCRIBE } from '../../lab/world/traffic/server.ts'
import { u32 } from '../../system/ip/bytes.ts'
import { parseIpv4 } from '../../system/ip/ip-text.ts'
import { type Cluster, inCluster, type Setup } from './cluster.ts'

const LONG = { tags: 'long' }

const machines = new WeakMap<Cluster, ClientMachine>()

/** Opens connections and lets them age. */
async function connect(c: Cluster, request = REQUEST, ageMs = 3_000) {
  const { world } = c.site
  const machine = machines.get(c) ?? new ClientMachine(world)
  machines.set(c, machine)
  const backends = new Map<TcpSocket, string>()
  const address = addressesOf(world.spec)[0]!
  for (let i = 0; i < 24; i++) {
    const socket = machine.stack.tcp.connect(machine.allocate({ service: 'web', address, client: i % 8 }))
    socket.onOpen = () => socket.write(request)
    socket.onData = (data) => backends.set(socket, nameIn(data))
  }
  let probes = 0
  c.drop(({ to }, frame) => {
    if (to === 'client' && hasPort(frame, PORTS.web) && answersBlindProbe(segmentOf(frame).ack)) probes++
    return false
  })
  await c.pass(ageMs)
  const of = (node: string): TcpSocket[] => [...backends].flatMap(([socket, name]) => (name === node ? socket : []))
  return {
    owner: world.history.holderOf(address, c.nowMs) ?? 'h1',
    of,
    probes: () => probes,
    /** Expects that exactly the clients of these nodes are reset in time. */
    async expectReset(withinMs: number, ...nodes: string[]): Promise<void> {
      const lost = nodes.flatMap(of)
      expect(lost.length).toBeGreaterThan(0)
      await c.within(withinMs, () => lost.every(({ state }) => state === 'closed'))
      expect([...backends.keys()].filter(({ state }) => state === 'closed')).toHaveLength(lost.length)
    },
  }
}

it("resets a dead owner's clients, and stops probing when they have confirmed it", () =>
  inCluster({ nodes: 2 }, async (c) => {
    const clients = await connect(c)
    expect(clients.probes()).toBe(0)
    c.powerOff('h1')
    await clients.expectReset(10_000, 'h1')
    await c.pass(8_000)
    expect(clients.probes()).toBe(2 * clients.of('h1').length)
  }))

it.for<[string, Setup]>([
  ['a floating VIP', {}],
  ['a floating IP', { mode: 'floating-ip' }],
])('takes a partitioned peer for up while %s answers its clients, and for down afterwards', LONG, ([, setup]) =>
  inCluster({ nodes: 2, ...setup }, async (c) => {
    await c.pass(4_000)
    const clients = await connect(c)
    c.drop(({ from, to, isClientPath }) => c.names.includes(from) && c.names.includes(to) && isClientPath !== true)
    await c.pass(35_000)
    expect(
      await c.events(
        'flows-reset',
        c.names.filter((name) => name !== clients.owner),
      ),
    ).toEqual([])
    expect(clients.of(clients.owner).map(({ state }) => state)).not.toContain('closed')
    c.powerOff(clients.owner)
    await c.within(15_000, () => clients.of(clients.owner).every(({ state }) => state === 'closed'))
  }),
)

it('resets no anycast client that routers have moved to its partitioned backend node', () =>
  inCluster({ nodes: 2, mode: 'anycast' }, async (c) => {
    const { router } = c.site.world.topology
    const { nextHop } = router
    const enterAt = (name: string): void => {
      const [vip, node] = [addressesOf(c.site.world.spec)[0]!, c.node(name).spec.publicAddress].map(parseIpv4)
      router.nextHop = (frame, from) => (u32(frame, DESTINATION_AT) === vip ? node : nextHop(frame, from))
    }
    enterAt('h1')
    const clients = await connect(c)
    enterAt('h2')
    c.partition(['h1'])
    await c.pass(10_000)
    expect(await c.events('flows-reset', ['h1'])).not.toEqual([])
    expect(new Set(clients.of('h2').map(({ state }) => state))).toEqual(new Set(['established']))
  }))

it.for<[string, Setup, handshakeMs: number]>([
  ['floating VIPs', {}, 0],
  ['node IPs', { mode: 'node-ip' }, 0],
  ['the TUN datapath', { datapath: 'tun' }, 0],
  ['a slow handshake', {}, 2_500],
  ['a slow handshake and the TUN datapath', { datapath: 'tun' }, 2_500],
])('repeats no RST to a client that has reconnected from the same port, with %s', LONG, ([, setup, handshakeMs]) =>
  inCluster(setup, async (c) => {
    const clients = await connect(c)
    const { stack } = machines.get(c)!
    const backend = c.names.find((name) => name !== clients.owner)!
    /** The time of the new SYN, by client port. */
    const reconnected = new Map<number, number>()
    let opened = 0
    for (const old of clients.of(backend)) {
      old.onEnd = () =>
        stack.after(10, () => {
          reconnected.set(old.tuple.localPort, c.nowMs)
          stack.tcp.connect(old.tuple).onOpen = () => opened++
        })
    }
    const wrong: number[] = []
    c.drop(({ to }, frame) => {
      const [port, sinceMs] = [...reconnected].find(([one]) => hasPort(frame, one)) ?? []
      if (to !== 'client' || port === undefined) return false
      if ((segmentOf(frame).flags & TCP_RST) !== 0) wrong.push(port)
      return c.nowMs < sinceMs! + handshakeMs
    })
    c.powerOff(backend)
    await c.pass(40_000)
    expect(opened).toBeGreaterThan(0)
    expect(opened).toBe(clients.of(backend).length)
    expect(wrong).toEqual([])
  }),
)

it.for<[string, Setup]>([
  ['the TUN datapath', { datapath: 'tun' }],
  ['the policy hash', { config: { policy: { name: 'hash' } }, nodes: 2 }],
  ['anycast', { mode: 'anycast' }],
  ['a floating IP', { mode: 'floating-ip' }],
  ['a floating IP at an anchor', { mode: 'floating-ip', delivery: 'anchor', datapath: 'tun' }],
  ['a floating IP on two nodes', { mode: 'floating-ip', nodes: 2 }],
])("resets a dead owner's clients with %s", LONG, ([, setup]) =>
  inCluster(setup, async (c) => {
    await c.pass(4_000)
    const clients = await connect(c)
    c.powerOff(clients.owner)
    await clients.expectReset(10_000, clients.owner)
  }),
)

it.for<[string, Setup]>([
  ['anycast', { mode: 'anycast' }],
  ['a floating VIP', {}],
])('waits longer for a host that sends ARP requests but receives nothing, with %s', LONG, ([, setup]) =>
  inCluster(setup, async (c) => {
    const clients = await connect(c)
    c.drop(({ to }) => to === clients.owner)
    await c.pass(29_000)
    expect(clients.of(clients.owner).filter(({ state }) => state === 'closed')).toHaveLength(0)
    await clients.expectReset(11_000, clients.owner)
  }),
)

async function during(c: Cluster, ms: number, end: () => void): Promise<void> {
  await c.pass(ms)
  end()
}

it.for<[string, nodes: number, (c: Cluster) => Promise<unknown>]>([
  ['reboots before it is confirmed down', 3, (c) => during(c, 500, c.powerOff('h1'))],
  ['had lost its daemon', 2, (c) => (c.crash('h1'), during(c, 4_000, () => c.powerOff('h1')))],
  ['dies as h2 is drained', 3, (c) => (c.powerOff('h1'), c.post('h2', 'drain'))],
  ['dies as h3 is drained', 3, (c) => (c.powerOff('h1'), c.post('h3', 'drain'))],
  ['dies while the clients are unreachable', 2, (c) => (c.powerOff('h1'), during(c, 30_000, c.isolate('client')))],
])('resets the clients of an owner that %s', LONG, ([, nodes, fail]) =>
  inCluster({ nodes }, async (c) => {
    const clients = await connect(c)
    await fail(c)
    await clients.expectReset(10_000, 'h1')
  }),
)

it('keeps the list through a crash, after which flow lookups wait 30 s for the missing peer', LONG, () =>
  inCluster({ nodes: 2 }, async (c) => {
    const clients = await connect(c)
    c.powerOff('h1')
    await during(c, 1_000, c.crash('h2'))
    await clients.expectReset(40_000, 'h1')
  }),
)

it('sends the list again to a peer that has rebooted', LONG, () =>
  inCluster({ nodes: 2 }, async (c) => {
    const clients = await connect(c)
    await during(c, 500, c.powerOff('h2'))
    await c.pass(15_000)
    c.powerOff('h1')
    await clients.expectReset(10_000, 'h1', 'h2')
  }),
)

it.for(['bpf', 'tun'] as const)('lists half-closed connections, but no closed ones: %s', LONG, (datapath) =>
  inCluster({ nodes: 2, datapath }, async (c) => {
    const clients = await connect(c, REQUEST, 300)
    const [closed, _open, ...halfClosed] = clients.of('h1')
    closed!.close()
    await c.pass(100)
    c.drop(({ to }, frame) => to === 'client' && hasPort(frame, PORTS.web))
    for (const socket of halfClosed) socket.close()
    await during(c, 3_000, () => c.powerOff('h1'))
    await c.pass(8_000)
    expect((await c.events('flows-reset')).join()).toContain(`probing ${halfClosed.length + 1} listed clients`)
  }),
)

it.for<[string, (c: Cluster, holder: string) => () => void]>([
  ['crashes', (c, holder) => c.crash(holder)],
  ['stalls', (c, holder) => c.stall(holder)],
  ['loses its only peer', (c, holder) => c.isolate(holder === 'h1' ? 'h2' : 'h1')],
])("resets no client while a floating IP's holder %s for 20 s", LONG, ([, fail]) =>
  inCluster({ mode: 'floating-ip', nodes: 2 }, async (c) => {
    await c.pass(4_000)
    const clients = await connect(c)
    await during(c, 20_000, fail(c, clients.owner))
    await c.pass(10_000)
    expect(new Set(c.names.flatMap(clients.of).map(({ state }) => state))).toEqual(new Set(['established']))
  }),
)

it('probes no client of a host that has only lost its daemon', LONG, () =>
  inCluster({ nodes: 2 }, async (c) => {
    const clients = await connect(c)
    await during(c, 40_000, c.crash('h1'))
    await c.pass(15_000)
    expect(clients.probes()).toBe(0)
  }),
)

it.for(['floating-vip', 'node-ip', 'anycast'] as const)(
  'resets receiving clients whose last ACKs and first RSTs were lost: %s',
  LONG,
  (mode) =>
    inCluster({ mode }, async (c) => {
      const clients = await connect(c, SUBSCRIBE)
      const end = c.drop(({ from }) => from === 'client')
      await during(c, 1_500, () => c.powerOff('h2'))
      await during(c, 12_000, end)
      await clients.expectReset(10_000, 'h2')
    }),
)

it.for([false, true])("repeats a server's lost RSTs; with a daemon restart: %s", LONG, (restarts) =>
  inCluster({ nodes: 2, datapath: 'tun' }, async (c) => {
    const clients = await connect(c)
    const end = c.drop((_, frame) => hasPort(frame, PORTS.web) && (segmentOf(frame).flags & TCP_RST) !== 0)
    c.node('h2').kill('server')
    if (restarts) await during(c, 1_000, c.crash('h2'))
    await during(c, 15_000, end)
    await clients.expectReset(10_000, 'h2')
  }),
)

it('resets no client of a host that loses its daemon during a short isolation, which looks like a reboot', LONG, () =>
  inCluster({ nodes: 2 }, async (c) => {
    const clients = await connect(c)
    const [endIsolation, endCrash] = [c.isolate('h1'), c.crash('h1')]
    await during(c, 3_800, endIsolation)
    await during(c, 45_000, endCrash)
    await c.pass(15_000)
    expect(new Set(c.names.flatMap(clients.of).map(({ state }) => state))).toEqual(new Set(['established']))
  }),
)

it('resets the clients of a dead peer with two nodes on two segments', LONG, () =>
  inCluster({ nodes: 2, layout: 'two-segments' }, async (c) => {
    const clients = await connect(c)
    c.powerOff('h2')
    await clients.expectReset(35_000, 'h2')
  }),
)

it.for<[string, object]>([
  ['VIP', { published: [] }],
  ['service', { services: [{ protocol: 'tcp', port: 81 }] }],
])('resets the clients of a removed %s at the drain timeout', LONG, ([, changes]) =>
  inCluster({ nodes: 2, config: { exits: { drainTimeoutMs: 3_000 } } }, async (c) => {
    const clients = await connect(c)
    for (const name of c.names) await c.reload(name, changes)
    await c.pass(2_500)
    expect(c.names.flatMap(clients.of).filter(({ state }) => state === 'closed')).toEqual([])
    await clients.expectReset(3_000, 'h1', 'h2')
  }),
)

it("keeps the connections of a VIP's own service when another service with that port is removed", LONG, () =>
  inCluster({ nodes: 2, config: { exits: { drainTimeoutMs: 0 } } }, async (c) => {
    const kept = { name: 'kept', protocol: 'tcp', port: PORTS.web, vips: addressesOf(c.site.world.spec).slice(0, 1) }
    const removed = { name: 'removed', protocol: 'tcp', ports: [PORTS.web - 1, PORTS.web] }
    for (const name of c.names) await c.reload(name, { services: [kept, removed] })
    await c.pass(3_000)
    const clients = await connect(c)
    for (const name of c.names) await c.reload(name, { services: [kept] })
    await c.pass(5_000)
    expect(new Set(c.names.flatMap(clients.of).map(({ state }) => state))).toEqual(new Set(['established']))
  }),
)

it('keeps the new connections of a service that returns while its old ones are reset', LONG, () =>
  inCluster({ nodes: 1, config: { exits: { drainTimeoutMs: 1_000 } } }, async (c) => {
    const { services } = c.node('h1').config
    const before = await connect(c)
    await c.reload('h1', { services: [{ protocol: 'tcp', port: 81 }] })
    await before.expectReset(3_000, 'h1')
    await c.reload('h1', { services })
    const after = await connect(c)
    expect(new Set(after.of('h1').map(({ state }) => state))).toEqual(new Set(['established']))
  }),
)
