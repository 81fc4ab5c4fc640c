/** Services with `containers`, with whole daemons: a container's state must not take down a site that answers. */
import { describe, expect, it } from 'vitest'
import { CONTAINER_LABEL } from '../../lab/world/machine/container-engine.ts'
import { addressesOf } from '../../lab/world/spec.ts'
import { ClientMachine } from '../../lab/world/traffic/client-machine.ts'
import { SUBSCRIBE } from '../../lab/world/traffic/server.ts'
import { type Cluster, inCluster, type Setup } from './cluster.ts'

const LONG = { tags: 'long' }
const SIGTERM = 15
const CLIENTS = [0, 1, 2, 3]

function configOf(keys: object = {}) {
  const check = { type: 'web' }
  return { services: [{ name: 'web', protocol: 'tcp', port: 80, containers: CONTAINER_LABEL, check, ...keys }] }
}

const pair = (keys?: object): Setup => ({ nodes: 2, config: configOf(keys) })
const stop = (c: Cluster, name: string) => c.node(name).engine.emit('kill', {}, SIGTERM)

/** Requests every address for a time. @returns the nodes that answered, and `lost` */
async function servers(c: Cluster, ms = 2_000): Promise<string> {
  const requests = []
  for (const endMs = c.nowMs + ms; c.nowMs < endMs; await c.pass(500))
    for (const address of addressesOf(c.site.world.spec)) requests.push(...CLIENTS.map((at) => c.request(address, at)))
  return [...new Set((await Promise.all(requests)).map((name) => name ?? 'lost'))].toSorted().join()
}

/** Opens connections. @returns a function that counts those that have ended */
async function connect(c: Cluster): Promise<() => number> {
  const machine = new ClientMachine(c.site.world)
  const address = addressesOf(c.site.world.spec)[0]!
  const sockets = CLIENTS.map((client) =>
    machine.stack.tcp.connect(machine.allocate({ service: 'web', address, client })),
  )
  for (const socket of sockets) socket.onOpen = () => socket.write(SUBSCRIBE)
  await c.pass(2_000)
  return () => sockets.filter(({ state }) => state !== 'established').length
}

describe.each<Setup>([
  { mode: 'floating-vip' },
  { mode: 'anycast' },
  { mode: 'floating-ip' },
  { mode: 'node-ip', dns: true, load: 'requests', policy: 'above-average' },
])('in mode $mode', LONG, (mode) => {
  it.each<[string, (c: Cluster, name: string) => unknown]>([
    ['a HEALTHCHECK without a result', (c, name) => c.node(name).engine.emit('start', { health: 'starting' })],
    ['an ignored stop signal', stop],
    ['a mistyped label', (c, name) => c.reload(name, configOf({ containers: 'app=wbe' }))],
    [
      'the label of an old container',
      (c, name) => {
        c.node(name).engine.emit('create', { status: 'exited', labels: ['app=old'] })
        return c.reload(name, configOf({ containers: 'app=old' }))
      },
    ],
  ])('%s on all nodes loses no request, and a dead server is still avoided', (_title, fault) =>
    inCluster({ ...pair(), ...mode }, async (c) => {
      await c.pass(10_000)
      for (const name of c.names) await fault(c, name)
      expect(await servers(c, 30_000)).not.toContain('lost')
      expect(c.site.api.record).not.toEqual([])
      for (const name of c.names) expect(await c.warnings([name])).toContain('container')
      c.node('h1').kill('server')
      await c.pass(5_000)
      expect(await servers(c)).toBe('h2')
    }),
  )

  it('open connections outlast the stop signal', () =>
    inCluster({ ...pair(), ...mode }, async (c) => {
      await c.pass(10_000)
      const ended = await connect(c)
      for (const name of c.names) {
        stop(c, name)
        await c.pass(20_000)
      }
      expect(ended()).toBe(0)
    }))
})

it('a peer without the key gets all clients during a long stop', LONG, () =>
  inCluster(pair(), async (c) => {
    await c.reload('h1', configOf({ containers: undefined }))
    expect([await servers(c), await c.warnings()]).toEqual(['h1,h2', ''])
    stop(c, 'h2')
    await c.pass(500)
    expect(await servers(c, 30_000)).toBe('h1')
    c.node('h2').engine.emit('start')
    expect(await servers(c, 10_000)).toBe('h1,h2')
  }),
)

it('panic mode does not use a removed container whose slow check has not failed yet', LONG, () =>
  inCluster(pair({ check: { type: 'web', intervalMs: 60_000 } }), async (c) => {
    c.node('h1').engine.emit('health_status', { health: 'unhealthy' })
    c.node('h2').kill('server')
    c.node('h2').engine.emit('destroy')
    await c.pass(500)
    expect(await servers(c, 15_000)).toBe('h1')
  }),
)

it.each([
  ['keeps the sessions of a single node', 1, false, 0],
  ['keeps the sessions of the last node', 2, true, 0],
  ['resets the sessions if a peer takes over', 2, false, CLIENTS.length],
])('with shutdown-sessions, the stop signal %s', LONG, (_title, nodes, isPeerDead, count) => {
  const keys = { mode: 'active-passive', nodes: ['h1', 'h2'], onMarkedDown: 'shutdown-sessions' }
  return inCluster({ nodes, config: configOf(keys) }, async (c) => {
    if (isPeerDead) c.crash('h2')
    await c.pass(10_000)
    const ended = await connect(c)
    stop(c, 'h1')
    await c.pass(20_000)
    expect(ended()).toBe(count)
  })
})
