/** Client pinning with whole daemons: where a client's next connection goes while it has a session. */
import { expect, it } from 'vitest'
import { hasPort } from '../../lab/world/network/frames.ts'
import { addressesOf, PORTS } from '../../lab/world/spec.ts'
import { ClientMachine } from '../../lab/world/traffic/client-machine.ts'
import { TcpSession } from '../../lab/world/traffic/sessions.ts'
import type { DrainJson } from '../../node/base/schema/drain-api.ts'
import { type Cluster, inCluster, type Setup } from './cluster.ts'
import { delayNextSetup } from './slow-setup.ts'

const FTP = { services: ['ftp'] } as const

/** Returns a client that belongs to h2, and enters through h1. */
async function clientOfH2(cluster: Cluster) {
  const machine = new ClientMachine(cluster.site.world)
  const to = { service: 'ftp' as const, address: addressesOf(cluster.site.world.spec)[0]!, client: 0 }
  const connect = async () => {
    const session = new TcpSession(machine, to, 'idle', () => undefined)
    await cluster.pass(50)
    return session
  }
  const visit = async () => {
    const session = await connect()
    session.finish()
    await cluster.pass(50)
    return session.connection?.backend
  }
  while ((await visit()) !== 'h2') expect(++to.client).toBeLessThan(8)
  return { connect, visit }
}

async function drain(cluster: Cluster, command: 'drain' | 'undrain' = 'drain'): Promise<void> {
  await cluster.post('h2', command)
  await cluster.pass(100)
}

async function remaining(cluster: Cluster): Promise<number> {
  return (await cluster.get<DrainJson>('h2', 'drain')).local
}

it('a client moves only after its session has ended, in a drain and when its node returns', () =>
  inCluster(FTP, async (cluster) => {
    const { connect, visit } = await clientOfH2(cluster)
    const first = await connect()
    await drain(cluster)
    expect([await cluster.watch(2_000, visit), await remaining(cluster)]).toEqual([['h2'], 1])
    first.finish()
    await cluster.pass(1_600)
    expect(await remaining(cluster)).toBe(0)

    const second = await connect()
    expect(second.connection!.backend).not.toBe('h2')
    await drain(cluster, 'undrain')
    expect(await cluster.watch(2_000, visit)).toEqual([second.connection!.backend])
    second.finish()
    await cluster.pass(1_100)
    expect(await visit()).toBe('h2')
  }))

it('a client stays while a stalled peer delays the table that makes its pin needless', () =>
  inCluster(FTP, async (cluster) => {
    const { connect, visit } = await clientOfH2(cluster)
    await connect()
    await drain(cluster)
    const resume = cluster.stall('h3')
    await drain(cluster, 'undrain')
    expect(await cluster.watch(1_000, visit)).toEqual(['h2'])
    resume()
    expect(await cluster.watch(1_000, visit)).toEqual(['h2'])
  }))

it('a client stays on a node that loses its slot during a daemon restart', () =>
  inCluster(FTP, async (cluster) => {
    const { connect, visit } = await clientOfH2(cluster)
    await cluster.pass(10_000)
    // The high capacity makes h3 the client's second choice.
    await cluster.reload('h3', { capacity: 100 })
    await drain(cluster)
    expect((await connect()).connection!.backend).toBe('h3')
    const start = cluster.terminate('h3')
    await cluster.reload('h2', { capacity: 100 })
    await cluster.pass(1_000)
    await drain(cluster, 'undrain')
    start()
    expect(await cluster.watch(6_000, visit)).toEqual(['h3'])
  }))

it('a host that boots without its daemon does not get back its pinned clients', () =>
  inCluster({ ...FTP, nodes: 2 }, async (cluster) => {
    const { connect, visit } = await clientOfH2(cluster)
    await connect()
    await drain(cluster)
    cluster.node('h2').hold('daemon')
    const boot = cluster.powerOff('h2')
    await cluster.pass(3_000)
    boot()
    expect(await cluster.watch(3_000, visit)).toEqual(['h1'])
  }))

it('a host that reboots unnoticed loses its pinned clients when their handshakes fail', () =>
  inCluster({ ...FTP, nodes: 2 }, async (cluster) => {
    const { connect, visit } = await clientOfH2(cluster)
    await connect()
    await drain(cluster)
    cluster.node('h2').hold('daemon')
    const boot = cluster.powerOff('h2')
    await cluster.pass(200)
    boot()
    for (let i = 0; i < 2; i++) await connect()
    await cluster.pass(12_000)
    expect(await visit()).toBe('h1')
  }))

it('a node without a daemon keeps its pinned clients if only a few SYNs are lost', () =>
  inCluster(FTP, async (cluster) => {
    const { connect, visit } = await clientOfH2(cluster)
    await connect()
    await drain(cluster)
    cluster.crash('h2')
    await cluster.pass(11_500)
    for (let i = 0; i < 4; i++) {
      const repair = cluster.drop(({ to }, frame) => to === 'h2' && hasPort(frame, PORTS.ftp))
      await connect()
      repair()
      await cluster.pass(2_000)
    }
    expect(await visit()).toBe('h2')
  }))

it.each(['stop', 'reboot'])('after a %s, a client returns only when the host is set up', { tags: 'long' }, (kind) =>
  inCluster({ ...FTP, nodes: 2 }, async (cluster) => {
    const { visit } = await clientOfH2(cluster)
    const start = kind === 'stop' ? cluster.node('h2').hold('daemon') : cluster.powerOff('h2')
    if (kind === 'stop') await cluster.post('h2', 'stop', { drainMs: 0 })
    await cluster.pass(10_000)
    delayNextSetup(3_000)
    start()
    expect(await cluster.watch(12_000, visit)).toEqual(['h1', 'h2'])
  }),
)

it('a drain lasts until the entry node uses the new table', () =>
  inCluster(FTP, async (cluster) => {
    const resume = cluster.stall('h3')
    await cluster.reload('h1', { capacity: 10 })
    await drain(cluster)
    expect(await cluster.watch(900, () => remaining(cluster))).toEqual([1])
    resume()
    await cluster.within(6_000, async () => (await remaining(cluster)) === 0)
  }))

it('a restarted server does not get back the clients whose sessions it has lost', () =>
  inCluster({ ...FTP, load: 'requests' }, async (cluster) => {
    const { connect, visit } = await clientOfH2(cluster)
    await connect()
    await drain(cluster)
    await cluster.pass(5_000)
    const start = cluster.node('h2').kill('server')
    await cluster.within(3_000, async () => (await visit()) !== undefined)
    const { connection } = await connect()
    start()
    expect(await cluster.watch(4_000, visit)).toEqual([connection!.backend])
  }))

it.each([
  ['web', 'ftp'],
  ['ftp', 'web'],
] as const)('a client stays when a recovery lets %s and %s share a table again', (...services) => {
  const sticky = services.map((name) => ({ name, protocol: 'tcp', port: PORTS[name], affinity: 'client' }))
  return inCluster({ services, config: { services: sticky } }, async (cluster) => {
    const { connect, visit } = await clientOfH2(cluster)
    const { listeners } = cluster.node('h2').stack.tcp
    const listener = listeners.get(PORTS.ftp)!
    listeners.delete(PORTS.ftp)
    await cluster.within(5_000, async () => (await visit()) !== undefined)
    const session = await connect()
    listeners.set(PORTS.ftp, listener)
    expect(await cluster.watch(6_000, visit)).toEqual([session.connection!.backend])
    session.finish()
    await cluster.pass(1_100)
    expect(await visit()).toBe('h2')
  })
})

it('a drain pins no client whose session a healthy server has reset', () =>
  inCluster({ ...FTP, nodes: 2, load: 'requests' }, async (cluster) => {
    const { connect, visit } = await clientOfH2(cluster)
    await connect()
    await cluster.pass(6_000)
    const start = cluster.node('h2').kill('server')
    start()
    await cluster.pass(3_000)
    await drain(cluster)
    expect(await visit()).toBe('h1')
  }))

it.each<[string, Setup, RegExp]>([
  ['moves if the node is behind a tunnel', { mode: 'node-ip' }, /h[13]/],
  ['stays if the kernel serves it alone', {}, /h2/],
])('after a crash and the restart lease, a pinned client %s', (_what, setup, wanted) =>
  inCluster({ ...FTP, ...setup, datapath: 'tun' }, async (cluster) => {
    const { connect, visit } = await clientOfH2(cluster)
    await connect()
    await drain(cluster)
    cluster.crash('h2')
    await cluster.pass(11_500)
    expect(await visit()).toMatch(wanted)
  }),
)
