/** Who has a service's role after partitions, restarts and promotions, and what happens to the loser's sessions. */
import { describe, expect, it } from 'vitest'
import type { Attempt } from '../../lab/invariants/history.ts'
import { GOSSIP_PORT } from '../../lab/simulate/identities.ts'
import { hasPort } from '../../lab/world/network/frames.ts'
import { addressesOf, PORTS } from '../../lab/world/spec.ts'
import { ATTEMPT_MS, ClientMachine } from '../../lab/world/traffic/client-machine.ts'
import { TcpSession } from '../../lab/world/traffic/sessions.ts'
import type { ClusterJson } from '../../node/base/schema/cluster-api.ts'
import { type Cluster, inCluster, type Setup } from './cluster.ts'
import { delayNextSetup } from './slow-setup.ts'

type Fault = (c: Cluster) => () => void

const ACTIVE_PASSIVE: Setup = { services: ['db'], database: 'active-passive' }
const SINGLE_PRIMARY: Setup = { services: ['db'], database: 'single-primary' }
/** Time after which no daemon awaits its peers any more. */
const STARTED_MS = 5_000
/** CI runs the first row of each table. */
const optionsOf = (row: number) => (row === 0 ? {} : { tags: 'long' })

function both(...undos: (() => void)[]): () => void {
  return () => undos.forEach((undo) => undo())
}

/** Returns the active nodes that some nodes name. */
async function active(c: Cluster, names = c.running): Promise<string> {
  const all = await Promise.all(names.map((name) => c.status(name)))
  return [...new Set(all.map(({ services }) => services[0]!.activeNodes![0]?.name ?? 'none'))].join()
}

/** Returns a function that opens an idle session, which is undefined if no server answers in time. */
function clientOf(c: Cluster) {
  const { world } = c.site
  const machine = new ClientMachine(world)
  return async (waitMs = 200, address = 0) => {
    const to = { service: 'db', address: addressesOf(world.spec)[address]!, client: 0 } as const
    const session = new TcpSession(machine, to, 'idle', () => undefined)
    await c.pass(waitMs)
    return session.connection
  }
}

describe('active-passive without failback', () => {
  const rows: [title: string, nodes: number, fault: Fault, durationMs: number, winner: string, end?: string][] = [
    ['the standby is isolated', 2, (c) => c.isolate('h2'), 7_000, 'h1'],
    ['the standby is isolated briefly', 2, (c) => c.isolate('h2'), 2_500, 'h1'],
    ['the standby is unplugged', 2, (c) => c.unplug('h2'), 30_000, 'h1'],
    ['the next standby is isolated', 3, (c) => c.isolate('h2'), 7_000, 'h1'],
    ['the last standby is isolated', 3, (c) => c.isolate('h3'), 7_000, 'h1'],
    ['all nodes are isolated', 3, (c) => c.drop(() => true), 7_000, 'h1'],
    // h2 takes the VIP and confirms h1 down, as after a power loss, so it resets the listed clients of h1.
    ['both sides have a witness', 2, (c) => c.partition(['h2']), 25_000, 'h1', 'reset'],
    ['both halves have a witness', 4, (c) => c.partition(['h2', 'h3']), 7_000, 'h1'],
    ['a standby has only a witness', 3, (c) => c.partition(['h2']), 7_000, 'h1'],
    ['the standby stalls', 2, (c) => c.stall('h2'), 15_000, 'h1'],
    ['the active node restarts', 2, (c) => c.terminate('h1'), 2_000, 'h1'],
    ['the active node has only a witness', 3, (c) => c.partition(['h1']), 15_000, 'h2'],
    ['the active node is isolated', 2, (c) => c.isolate('h1'), 7_000, 'h2'],
    ['the active node stalls', 2, (c) => c.stall('h1'), 20_000, 'h2'],
    ["the active node's daemon is down", 2, (c) => c.crash('h1'), 20_000, 'h2'],
  ]
  rows.forEach(([title, nodes, fault, durationMs, winner, end], row) =>
    it(`${winner} of ${nodes} nodes has the role and the only sessions after ${title}`, optionsOf(row), () =>
      inCluster({ ...ACTIVE_PASSIVE, nodes }, async (c) => {
        const open = clientOf(c)
        const session = await open(STARTED_MS)
        const repair = fault(c)
        await c.pass(durationMs)
        repair()
        await c.pass(12_000)
        expect([await active(c), (await open())?.backend]).toEqual([winner, winner])
        expect([session!.backend, session!.end?.how]).toEqual(['h1', winner === 'h1' ? end : 'reset'])
      }),
    ),
  )

  it('a standby that restarts while it is isolated does not keep the role', { tags: 'long' }, () =>
    inCluster({ ...ACTIVE_PASSIVE, nodes: 2 }, async (c) => {
      const repair = c.isolate('h2')
      await c.pass(7_000)
      c.crash('h2')()
      await c.pass(20_000)
      repair()
      expect(await c.watch(12_000, () => active(c, ['h1']))).toEqual(['h1'])
      expect(await active(c)).toBe('h1')
    }),
  )

  it('the last survivor serves, and keeps the role when the others boot', { tags: 'long' }, () =>
    inCluster(ACTIVE_PASSIVE, async (c) => {
      const boot = both(c.powerOff('h1'), c.powerOff('h2'))
      await c.pass(10_000)
      const session = await clientOf(c)()
      boot()
      await c.pass(20_000)
      expect([await active(c), session?.backend, session?.end]).toEqual(['h3', 'h3', undefined])
    }),
  )
})

describe('a preferred node that takes 3 s to set up its host', () => {
  const ORDERED = { mode: 'active-passive', nodes: ['h2', 'h1'] }
  it.each([
    ['leaves its clients on the standby', 'stop', ORDERED, ['h1', 'h2']],
    ['leaves its clients on the standby', 'reboot', ORDERED, ['h1', 'h2']],
    ['leaves its clients on the backup', 'reboot', { nodes: ['h2'], backups: ['h1'] }, ['h1', 'h2']],
    ['keeps its clients', 'restart', ORDERED, ['h2']],
  ])('%s after a %s', { tags: 'long' }, (_, kind, keys, backends) => {
    const services = [{ name: 'db', protocol: 'tcp', port: PORTS.db, check: { type: 'http' }, ...keys }]
    return inCluster({ ...ACTIVE_PASSIVE, nodes: 2, config: { services } }, async (c) => {
      const open = clientOf(c)
      const start =
        kind === 'reboot' ? c.powerOff('h2') : kind === 'stop' ? c.node('h2').hold('daemon') : c.terminate('h2')
      if (kind === 'stop') await c.post('h2', 'stop', { drainMs: 0 })
      await c.pass(kind === 'restart' ? 500 : 10_000)
      delayNextSetup(3_000)
      start()
      expect(await c.watch(12_000, async () => (await open())?.backend)).toEqual(backends)
    })
  })
})

describe('an active node in node-IP mode, whose clients still arrive without a daemon', () => {
  // The simulator translates no ports, but node-IP mode requires a target port.
  const db = { name: 'db', protocol: 'tcp', port: PORTS.db, targetPort: PORTS.web, check: { type: 'http' } }
  const config = { services: [{ ...db, mode: 'active-passive', nodes: ['h1', 'h2'] }] }
  it.each(['terminate', 'crash'] as const)('serves for the restart lease, and then refuses them (%s)', (kind) =>
    inCluster({ services: ['web', 'db'], database: 'active-passive', mode: 'node-ip', nodes: 2, config }, async (c) => {
      const open = clientOf(c)
      const backendAt = async (node: number) => (await open(200, node))?.backend
      await c.pass(15_000)
      const start = c[kind]('h1')
      await c.pass(5_000)
      expect(await backendAt(0)).toBe('h1')
      await c.pass(10_000)
      expect([await backendAt(0), await backendAt(1)]).toEqual([undefined, 'h2'])
      start()
      await c.pass(10_000)
      expect([await backendAt(0), await backendAt(1)]).toEqual(['h1', 'h1'])
    }),
  )
})

describe('the active node loses its daemon', () => {
  const DB = { name: 'db', protocol: 'tcp', port: PORTS.db, mode: 'active-passive', nodes: ['h1', 'h2'] }
  const setupOf = (site: Setup, keys = {}): Setup => ({
    ...ACTIVE_PASSIVE,
    nodes: 2,
    config: { services: [{ ...DB, ...keys }] },
    ...site,
  })

  /** Connects ten times a second. @returns the outcomes in their order, and when each was first seen */
  async function outcomes(c: Cluster, ms: number) {
    const { world } = c.site
    const [machine, address, fromMs] = [new ClientMachine(world), addressesOf(world.spec)[0]!, c.nowMs]
    const seen: { backend: string; afterMs: number }[] = []
    const note = ({ backend, startedMs, endedMs }: Attempt): void => {
      // A client that times out has only waited for the failover.
      if (backend === undefined && endedMs - startedMs >= ATTEMPT_MS) return
      if (seen.at(-1)?.backend !== (backend ?? 'refused'))
        seen.push({ backend: backend ?? 'refused', afterMs: endedMs - fromMs })
    }
    while (c.nowMs < fromMs + ms) {
      machine.attempt({ service: 'db', address, client: 0 }, { target: address, isServable: true }, note)
      await c.pass(100)
    }
    return { backends: seen.map(({ backend }) => backend), lastMs: seen.at(-1)!.afterMs }
  }

  const rows = (['anycast', 'floating-vip', 'floating-ip'] as const).flatMap((mode) =>
    (['bpf', 'tun'] as const).flatMap((datapath) =>
      (['stall', 'crash'] as const).map((kind) => ({ mode, datapath, kind })),
    ),
  )
  rows.forEach(({ kind, ...site }, row) =>
    it(`it stops accepting before its peer starts: ${kind}, ${site.mode}, ${site.datapath}`, optionsOf(row), () =>
      inCluster(setupOf(site), async (c) => {
        await c.pass(STARTED_MS)
        c[kind]('h1')
        const { backends, lastMs } = await outcomes(c, 20_000)
        expect(backends.join()).toMatch(/^(?:h1,)?h2$/u)
        expect(lastMs).toBeLessThan(15_000)
      }),
    ),
  )

  it.each([
    ['a power loss', (c: Cluster) => c.powerOff('h1'), 2_500],
    ['a host that receives nothing', (c: Cluster) => c.drop(({ to }) => to === 'h1'), 5_000],
  ])('its peer does not wait for the lease after %s', { tags: 'long' }, (_, fault, limitMs) =>
    inCluster(setupOf({ mode: 'anycast' }), async (c) => {
      await c.pass(STARTED_MS)
      fault(c)
      const { backends, lastMs } = await outcomes(c, 12_000)
      expect(backends).toEqual(['h2'])
      expect(lastMs).toBeLessThan(limitMs)
    }),
  )

  it('a stall within the lease does not move the role', { tags: 'long' }, () =>
    inCluster(setupOf({ mode: 'anycast' }, { failback: false }), async (c) => {
      await c.pass(STARTED_MS)
      setTimeout(c.stall('h1'), 6_000)
      expect((await outcomes(c, 15_000)).backends).toEqual(['h1'])
    }),
  )

  it('the only node of a service keeps accepting', { tags: 'long' }, () =>
    inCluster(setupOf({}, { nodes: ['h1'] }), async (c) => {
      await c.pass(STARTED_MS)
      c.stall('h1')
      await c.pass(30_000)
      expect((await outcomes(c, 1_000)).backends).toEqual(['h1'])
    }),
  )
})

describe('the sessions of a drained node', () => {
  const SHUTDOWN = { onMarkedDown: 'shutdown-sessions' }
  const KEEP = { onMarkedDown: 'keep-sessions' }
  const ORDERED = { mode: 'active-passive', nodes: ['h1', 'h2'] }
  const rows: [title: string, keys: object, end: string | undefined, warning: RegExp][] = [
    ['are reset by default', ORDERED, 'reset', /^$/u],
    ['are reset without a check', { ...ORDERED, check: undefined }, 'reset', /^$/u],
    ['are counted with keep-sessions', { ...ORDERED, ...KEEP }, undefined, /db still has 1 session .* although h2/u],
    ['are reset if backups take over', { nodes: ['h1'], backups: ['h2'], ...SHUTDOWN }, 'reset', /^$/u],
    ['stay if its equals serve', { nodes: ['h1', 'h2'], backups: ['h3'], ...SHUTDOWN }, undefined, /^$/u],
  ]
  rows.forEach(([title, keys, end, warning], row) => {
    const services = [{ name: 'db', protocol: 'tcp', port: PORTS.db, check: { type: 'http' }, ...keys }]
    it(`${title}, and so are its successor's after a failback`, optionsOf(row), () =>
      inCluster({ ...ACTIVE_PASSIVE, policy: 'above-average', config: { services } }, async (c) => {
        const open = clientOf(c)
        const first = await open()
        await c.post('h1', 'drain')
        await c.pass(1_000)
        expect([first!.backend, first!.end?.how]).toEqual(['h1', end])
        expect(/db still.*/u.exec(await c.warnings())?.[0] ?? '').toMatch(warning)
        const second = await open()
        await c.post('h1', 'undrain')
        await c.pass(3_000)
        expect([second!.backend, second!.end?.how]).toEqual(['h2', end])
        expect(await c.warnings(['h1'])).not.toContain('db still')
      }),
    )
  })
})

it.each([
  ['are reset if only the access lists differ', { deny: ['192.0.2.1'] }, 'reset'],
  ['stay if each node selects the other', { nodes: ['h2', 'h1'] }, undefined],
])('the sessions of a node whose file differs %s', (_, keys, end) => {
  const service = { name: 'db', protocol: 'tcp', port: PORTS.db, mode: 'active-passive', nodes: ['h1', 'h2'] }
  return inCluster({ ...ACTIVE_PASSIVE, nodes: 2, config: { services: [service] } }, async (c) => {
    const session = await clientOf(c)()
    await c.reload('h1', { services: [{ ...service, ...keys }] })
    if (end !== undefined) await c.post('h1', 'drain')
    await c.pass(5_000)
    expect([session!.backend, session!.end?.how]).toEqual(['h1', end])
  })
})

describe('single-primary', () => {
  const killServer: Fault = (c) => c.node('h1').kill('server')
  const hangServer: Fault = (c) => {
    c.node('h1').server!.stall()
    return () => c.node('h1').server!.resume()
  }
  const startSlowly: Fault = (c) => {
    const node = c.node('h1')
    node.isPrimary = false
    return both(killServer(c), () => void node.stack.after(3_000, () => (node.isPrimary = true)))
  }
  const rows: [title: string, nodes: number, fault: Fault][] = [
    ['its server restarts', 2, killServer],
    ['its server hangs', 3, hangServer],
    ['its server fails the check while it starts', 2, startSlowly],
    ['its host reboots', 2, (c) => c.powerOff('h1')],
    ['its host reboots', 3, (c) => c.powerOff('h1')],
    ['its server and daemon restart', 3, (c) => both(killServer(c), c.crash('h1'))],
  ]
  rows.forEach(([title, nodes, fault], row) => {
    it(`the old primary of ${nodes} nodes gets no client after ${title}`, optionsOf(row), () =>
      inCluster({ ...SINGLE_PRIMARY, nodes }, async (c) => {
        const open = clientOf(c)
        const repair = fault(c)
        await c.pass(5_000)
        c.node('h2').isPrimary = true
        await c.pass(9_000)
        const session = await open()
        repair()
        expect(await c.watch(7_000, async () => (await open())?.backend)).toEqual(['h2'])
        for (const name of c.names) expect(await c.warnings([name])).toMatch(/split brain.* h2 gets/u)
        expect(session!.end).toBeUndefined()
      }),
    )
    it(`the only primary of ${nodes} nodes serves again after ${title}`, { tags: 'long' }, () =>
      inCluster({ ...SINGLE_PRIMARY, nodes }, async (c) => {
        const repair = fault(c)
        await c.pass(14_000)
        repair()
        await c.pass(6_000)
        expect((await clientOf(c)())?.backend).toBe('h1')
      }),
    )
  })

  const later: [title: string, fault: Fault][] = [
    ['the primary is isolated', (c) => c.isolate('h2')],
    ["the primary's daemon restarts", (c) => c.terminate('h2')],
    ['its own daemon restarts', (c) => c.crash('h1')],
  ]
  for (const [title, fault] of later)
    it(`an old primary does not win because ${title}`, { tags: 'long' }, () =>
      inCluster(SINGLE_PRIMARY, async (c) => {
        const start = killServer(c)
        c.node('h2').isPrimary = true
        await c.pass(4_000)
        start()
        await c.pass(4_000)
        const repair = fault(c)
        await c.pass(6_000)
        repair()
        await c.pass(10_000)
        expect([await active(c), (await clientOf(c)())?.backend]).toEqual(['h2', 'h2'])
      }),
    )

  it('a promoted standby serves after `rise` checks, and the old primary loses its sessions', () =>
    inCluster({ ...SINGLE_PRIMARY, nodes: 2 }, async (c) => {
      const open = clientOf(c)
      const session = await open()
      c.node('h2').isPrimary = true
      await c.within(2_400, async () => (await active(c)) === 'h2')
      expect((await open())?.backend).toBe('h2')
      await c.pass(1_000)
      expect([session!.end?.how, await c.events('split-brain')]).toEqual(['reset', []])
    }))

  it('a node without a path to the primary reports an outage only once the entry node has none', { tags: 'long' }, () =>
    inCluster(SINGLE_PRIMARY, async (c) => {
      const open = clientOf(c)
      const isDown = async () =>
        (await c.get<ClusterJson>('h3', 'cluster/status')).conditions!.some(({ code }) => code.startsWith('service-'))
      c.node('h1').isPrimary = false
      c.node('h2').isPrimary = true
      await c.pass(STARTED_MS)
      c.partition(['h2'], (frame) => hasPort(frame, GOSSIP_PORT))
      c.drop(({ from, to }) => from === 'h3' && to === 'h2')
      await c.pass(15_000)
      expect([await active(c, ['h3']), (await open())?.backend, await isDown()]).toEqual(['none', 'h2', false])
      c.powerOff('h2')
      await c.pass(10_000)
      expect([await open(), await isDown()]).toEqual([undefined, true])
    }),
  )

  const promotions: [title: string, fault: Fault, winner: string][] = [
    ['without its daemon', (c) => c.crash('h2'), 'h2'],
    ['with a witness', (c) => c.partition(['h2']), 'h2'],
    ['in isolation', (c) => c.isolate('h2'), 'h1'],
  ]
  for (const [title, fault, winner] of promotions)
    it(`${winner} is the primary after h2 was promoted ${title}`, { tags: 'long' }, () =>
      inCluster({ ...SINGLE_PRIMARY, nodes: 2 }, async (c) => {
        const repair = fault(c)
        await c.pass(3_000)
        c.node('h2').isPrimary = true
        await c.pass(4_000)
        repair()
        await c.pass(10_000)
        expect(await active(c)).toBe(winner)
      }),
    )
})
