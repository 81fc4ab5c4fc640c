/** Changes of the shared document lose no request, in whatever order the nodes receive them. */
import { describe, expect, test } from 'vitest'
import { udpFrame } from '../../lab/world/network/frames.ts'
import { addressesOf, PRIMARY_PATH, type ServiceName } from '../../lab/world/spec.ts'
import { ATTEMPT_MS, ClientMachine, nameIn } from '../../lab/world/traffic/client-machine.ts'
import { REQUEST } from '../../lab/world/traffic/server.ts'
import { TcpSession } from '../../lab/world/traffic/sessions.ts'
import { inCluster, type Cluster, type Setup } from './cluster.ts'
import { applyOn, documentOf, storedOn, TRUST } from './documents.ts'
import { withScriptedPeer } from './scripted-peer.ts'

const web = (keys: object = {}) => ({ name: 'web', protocol: 'tcp', port: 80, check: { type: 'http' }, ...keys })
const ftp = (keys: object = {}) => web({ name: 'ftp', port: 21, ...keys })
const both = (keys: object = {}) => web({ port: undefined, ports: [80, 21], ...keys })
const voice = (keys: object) => ({ name: 'voice', protocol: 'udp', port: 5_060, ...keys })
const on = (...numbers: number[]) => ({ nodes: numbers.map((number) => `h${number}`) })
/** The simulator translates no ports, but node-IP mode requires a target port with a gate. */
const TARGET = { targetPort: 5_432 }
const ROLE_CHECK = { ...TARGET, check: { type: 'http', path: PRIMARY_PATH } }
const PRIMARY = { ...ROLE_CHECK, mode: 'single-primary' }
/** Has no target port, so that the daemon finds the sessions. */
const primaryOn = (number: number) => web({ ...PRIMARY, targetPort: undefined, ...on(number) })
const PASSIVE = { ...TARGET, mode: 'active-passive' }
const VIPS = ['10.1.0.101', '10.1.0.102']

interface Change {
  title: string
  from: object[]
  to: object[]
  /** The nodes that serve the first of `uses` afterwards. */
  servers: string
  /** Set if no other node may ever serve. */
  isExclusive?: true
  uses?: ServiceName[]
  /** Set if the rollback removes the first of `uses`. Before the change, each entry node's own server answers. */
  isAdded?: true
  withoutServer?: string
  needsVips?: true
}

// prettier-ignore
const CHANGES: Change[] = [
  { title: 'add a service', from: [web()], to: [web(), ftp(on(3))], servers: 'h3', uses: ['ftp'], isAdded: true },
  { title: 'add a single-primary service', from: [web()], to: [web(), ftp(PRIMARY)], servers: 'h3', uses: ['ftp'], isAdded: true },
  { title: 'add a port', from: [web(on(3))], to: [both(on(3))], servers: 'h3', isAdded: true, uses: ['ftp', 'web'] },
  { title: 'add a VIP', from: [web({ ...on(3), vips: [VIPS[0]] })], to: [web({ ...on(3), vips: VIPS })], servers: 'h3', needsVips: true },
  { title: 'override a VIP', from: [web(on(2))], to: [web(on(2)), web({ name: 'shop', ...on(3), vips: [VIPS[0]] })], servers: 'h2 h3', needsVips: true },
  { title: 'move', from: [web(on(1))], to: [web(on(2, 3))], servers: 'h2 h3' },
  { title: 'move UDP', from: [voice(on(1))], to: [voice(on(3))], servers: 'h3', uses: ['voice'] },
  { title: 'move to a node without a server', from: [web(on(1))], to: [web(on(2, 3))], servers: 'h3', withoutServer: 'h2' },
  { title: 'rename and move', from: [web(on(1))], to: [web({ name: 'www', ...on(3) })], servers: 'h3' },
  { title: 'rename with a dead server', from: [web({ check: undefined })], to: [web({ name: 'www', check: undefined })], servers: 'h1 h3', withoutServer: 'h2' },
  { title: 'split', from: [both(on(1))], to: [web(on(2)), ftp(on(3))], servers: 'h3', uses: ['ftp', 'web'] },
  { title: 'restrict, with affinity', from: [web(on(3))], to: [web({ ...on(3), allow: ['192.0.2.10'], affinity: 'client' })], servers: 'h3' },
  { title: 'add a target port', from: [web(on(3))], to: [web({ ...on(3), ...TARGET })], servers: 'h3', isExclusive: true },
  { title: 'fail closed', from: [web()], to: [web({ ...ROLE_CHECK, failClosed: true })], servers: 'h3' },
  { title: 'single-primary', from: [web()], to: [web(PRIMARY)], servers: 'h3' },
  { title: 'rename a single-primary service', from: [web(PRIMARY)], to: [web({ ...PRIMARY, name: 'db' })], servers: 'h3', isExclusive: true },
  { title: 'add replicas', from: [web({ ...PRIMARY, ...on(3) })], to: [web(PRIMARY)], servers: 'h3', isExclusive: true },
  { title: 'active-passive', from: [web()], to: [web({ ...PASSIVE, ...on(2, 3), failback: false })], servers: 'h2' },
  { title: 'add passive nodes', from: [web({ ...PASSIVE, ...on(3) })], to: [web({ ...PASSIVE, ...on(3, 2, 1) })], servers: 'h3', isExclusive: true },
  { title: 'change the active node', from: [web({ ...PASSIVE, ...on(2, 3) })], to: [web({ ...PASSIVE, ...on(3, 2) })], servers: 'h3' },
]

/** Opens a flow to every address every 20 ms. A retransmission counts as a loss. */
function startLoad(c: Cluster, uses: readonly ServiceName[] = ['web']) {
  const clients = new ClientMachine(c.site.world)
  const requests: { service: ServiceName; address: string; atMs: number; backend?: string | undefined }[] = []
  const send = (service: ServiceName, address: string): void => {
    const request = requests[requests.push({ service, address, atMs: c.nowMs }) - 1]!
    const answer = (backend?: string) => void (request.backend = c.nowMs - request.atMs < 500 ? backend : undefined)
    const to = { service, address, client: 0 }
    if (service !== 'voice')
      return void clients.attempt(to, { target: address, isServable: true }, (one) => answer(one.backend))
    const tuple = clients.allocate(to)
    clients.stack.udp.set(tuple.localPort, (_from, data) => answer(nameIn(data)))
    clients.stack.send(udpFrame(tuple, REQUEST))
  }
  const tick = (): void => {
    for (const address of addressesOf(c.site.world.spec)) for (const service of uses) send(service, address)
    cancel = clients.stack.after(20, tick)
  }
  let cancel = clients.stack.after(0, tick)
  const serversSince = (sinceMs: number): string => {
    const some = requests.filter(({ service, atMs }) => service === uses[0] && atMs >= sinceMs)
    return [...new Set(some.flatMap(({ backend }) => backend ?? []))].toSorted().join(' ')
  }
  return {
    serversSince,
    servers: () => c.pass(600).then(() => serversSince(c.nowMs - 600)),
    async expectNoLoss(): Promise<void> {
      cancel()
      await c.pass(ATTEMPT_MS)
      const lost = requests.filter(({ backend }) => backend === undefined)
      expect(lost.slice(0, 8).map(({ service, address, atMs }) => `${service} ${address} ${Math.round(atMs)}`)).toEqual(
        [],
      )
    },
  }
}

function untilInForce(c: Cluster, ms: number, hash: string): Promise<number> {
  const has = async (name: string): Promise<boolean> => {
    const document = c.node(name).daemon!.isReady ? (await c.status(name)).configuration.document : null
    return document?.hash === hash && document.inForce
  }
  return c.within(ms, async () => (await Promise.all(c.running.map(has))).every(Boolean))
}

/** Delivers a document to one node after the other. Until its turn, a node does not trust the key. */
async function applyInOrder(c: Cluster, order: readonly string[], services: object[]): Promise<void> {
  const { cluster } = await c.get<{ cluster: string }>('h1', 'config')
  const document = documentOf(services, storedOn(c, 'h1'), { cluster })
  for (const name of order) await c.reload(name, { operatorKeys: undefined })
  for (const name of order) {
    await c.pass(330)
    await c.reload(name, TRUST)
    if (name === order[0]) await c.post(name, 'config', { document: document.signed })
  }
  // This node also switches late, but not so late that its peers suspect it.
  const resume = c.stall(order[0]!)
  await c.pass(250)
  resume()
  await untilInForce(c, 1_750, document.hash)
}

function siteWith(services: object[], setup: Setup = {}): Setup {
  const prepare = (c: Cluster): void => c.names.forEach((name) => (c.node(name).isPrimary = name === 'h3'))
  return {
    services: ['web', 'ftp', 'db', 'voice'],
    vips: 2,
    lanMs: 5,
    config: { ...TRUST, services },
    prepare,
    ...setup,
  }
}

test('a move loses no request', () =>
  inCluster(siteWith([web(on(1))], { nodes: 2, vips: 1 }), async (c) => {
    const load = startLoad(c)
    await applyInOrder(c, c.names, [web(on(2))])
    expect(await load.servers()).toBe('h2')
    await load.expectNoLoss()
  }))

describe.each([
  ['floating-vip', 'bpf'],
  ['node-ip', 'bpf'],
  ['floating-vip', 'tun'],
] as const)('%s with %s', { tags: 'long' }, (mode, datapath) => {
  const changes = CHANGES.filter(
    ({ needsVips, to }) =>
      (!needsVips || mode === 'floating-vip') && (datapath === 'bpf' || !to.some((one) => 'targetPort' in one)),
  )
  test.each(changes)('$title, and back', ({ from, to, servers, isExclusive, uses = ['web'], isAdded, withoutServer }) =>
    inCluster(siteWith(from, { mode, datapath }), async (c) => {
      if (withoutServer !== undefined) c.node(withoutServer).kill('server')
      await c.pass(5_000)
      const moves = await c.events('announcer')
      const used = [...uses]
      const load = startLoad(c, used)
      for (const order of [c.names, c.names.toReversed()]) {
        used[0] = uses[0]!
        await applyInOrder(c, order, to)
        expect(await load.servers()).toBe(servers)
        if (isAdded) used[0] = 'web'
        await applyInOrder(c, order, from)
        // The withdrawal ends.
        if (isAdded) await c.pass(3_000)
      }
      await load.expectNoLoss()
      if (isExclusive) expect(load.serversSince(0)).toBe(servers)
      expect(await c.events('announcer')).toEqual(moves)
    }),
  )

  test.each([100, 300, 600])('a newer document after %i ms', (delayMs) =>
    inCluster(siteWith([web(on(1))], { mode, datapath }), async (c) => {
      const load = startLoad(c)
      await applyOn(c, 'h1', [web(on(2))])
      await c.pass(delayMs)
      await untilInForce(c, 2_000, (await applyOn(c, 'h1', [web(on(3))])).hash)
      expect(await load.servers()).toBe('h3')
      await load.expectNoLoss()
    }),
  )
})

describe('in mid-transition', { tags: 'long' }, () => {
  test.each([
    ['a reload', (c: Cluster) => c.reload('h3', { capacity: 2 })],
    ['a restart', async (c: Cluster) => c.terminate('h3')()],
    ['a crash', async (c: Cluster) => c.crash('h3')()],
  ])('%s of the new backend node', (_title, disturb) =>
    inCluster(siteWith([web(on(2))]), async (c) => {
      const load = startLoad(c)
      const { hash } = await applyOn(c, 'h3', [web(on(3))])
      await c.pass(50)
      await disturb(c)
      await c.pass(4_000)
      await untilInForce(c, 10_000, hash)
      expect(await load.servers()).toBe('h3')
      await load.expectNoLoss()
    }),
  )

  test('a peer that never gets ready delays a move, but not a restriction', () =>
    withScriptedPeer(siteWith([web(on(1))]), async (c, peer) => {
      peer.advertise({ document: { version: 0, hash: '' }, transitionStep: 0 })
      await c.pass(500)
      const { hash } = await applyOn(c, 'h1', [web({ ...on(2), deny: ['192.0.2.11'] })])
      await c.pass(50)
      expect([await c.request(), await c.request(undefined, 1)]).toEqual(['h1', undefined])
      await untilInForce(c, 6_000, hash)
      expect(await c.request()).toBe('h2')
    }))

  test.each(['h1', 'h2', 'h3'])(
    'a removed primary loses its sessions before the next one serves, if %s is late',
    (late) =>
      inCluster(siteWith([primaryOn(3)]), async (c) => {
        c.node('h2').isPrimary = true
        await c.pass(5_000)
        const clients = new ClientMachine(c.site.world)
        const sessions: TcpSession[] = []
        const writers: string[] = []
        const tick = (): void => {
          for (const address of VIPS)
            sessions.push(new TcpSession(clients, { service: 'web', address, client: 0 }, 'idle', () => undefined))
          // A handshake that straddles the switch is reset 100 ms later.
          const open = sessions
            .flatMap(({ connection }) => connection ?? [])
            .filter(({ end, backend, receivedMs }) => !end && (backend === 'h2' || c.nowMs - receivedMs > 120))
          if (open.length > 0) writers.push([...new Set(open.map(({ backend }) => backend))].join(' '))
          clients.stack.after(20, tick)
        }
        clients.stack.after(0, tick)
        await applyInOrder(c, [late, ...c.names.filter((name) => name !== late)], [primaryOn(2)])
        await c.pass(500)
        expect([...new Set(writers)]).toEqual(['h3', 'h2'])
      }),
  )

  test.each([
    ['a change of the document', (c: Cluster) => applyOn(c, 'h2', [web({ ...PRIMARY, ...on(2, 3) })])],
    [
      'a removal from the files',
      (c: Cluster) => Promise.all(['h2', 'h3'].map((name) => c.reload(name, { services: [ftp()] }))),
    ],
  ])('%s gives no VIP to a node that lacks the gate', (_title, change) => {
    const enforcing = { ...TRUST, services: [web(PRIMARY)] }
    const overrides = { h1: { services: [web()] }, h2: enforcing, h3: enforcing }
    return inCluster(siteWith([], { config: {}, overrides, vips: 1 }), async (c) => {
      await c.pass(10_000)
      const to = { service: 'web', address: VIPS[0]!, client: 0 } as const
      const session = new TcpSession(new ClientMachine(c.site.world), to, 'idle', () => undefined)
      await c.pass(500)
      const { moves } = c.site.world.history
      const before = moves.length
      await change(c)
      await c.pass(10_000)
      expect(moves.slice(before - 1).map((move) => move.to)).toEqual([expect.stringMatching(/^h[23]$/u)])
      expect([session.connection!.backend, session.connection!.end]).toEqual(['h3', undefined])
    })
  })

  test('a move loses no request while the other 1,023 services are replaced', () => {
    const others = (first: number) =>
      Array.from({ length: 1_023 }, (_, i) => ({ protocol: 'tcp', port: first + 2 * i, nodes: ['role=none'] }))
    return inCluster(siteWith([web(on(1)), ...others(10_000)], { nodes: 2 }), async (c) => {
      const load = startLoad(c)
      await applyInOrder(c, c.names, [web(on(2)), ...others(20_000)])
      expect(await load.servers()).toBe('h2')
      await load.expectNoLoss()
    })
  })

  test('a dead peer delays nothing', () =>
    inCluster(siteWith([web()], { nodes: 5 }), async (c) => {
      c.powerOff('h5')
      await c.pass(8_000)
      await untilInForce(c, 1_500, (await applyOn(c, 'h1', [web(PRIMARY)])).hash)
    }))
})
