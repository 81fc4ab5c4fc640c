/** Slow start of the entry node's own server, and the cases that have none. */
import { expect, test } from 'vitest'
import { udpFrame } from '../../lab/world/network/frames.ts'
import { addressesOf, PORTS, type SiteSpec } from '../../lab/world/spec.ts'
import { ClientMachine, nameIn } from '../../lab/world/traffic/client-machine.ts'
import { REQUEST } from '../../lab/world/traffic/server.ts'
import { inCluster, type Cluster, type Setup } from './cluster.ts'
import { deploy } from './deploys.ts'

const SLOW_START_MS = 40_000
const GAP_MS = 40
const machines = new WeakMap<Cluster, ClientMachine>()

function siteWith({ policy = 'above-average', ...spec }: Partial<SiteSpec>, web: object = {}): Setup {
  const services = [
    { name: 'web', protocol: 'tcp', port: PORTS.web, ...web },
    { name: 'voice', protocol: 'udp', port: PORTS.voice },
  ]
  const config = { services, policy: { name: policy, slowStartMs: SLOW_START_MS } }
  return { nodes: 2, load: 'requests', services: ['web', 'voice'], config, ...spec }
}

/** Sends requests to h1 for 6 s, and expects all to be answered. @returns the share that `node` has served */
async function shareOf(cluster: Cluster, node = 'h1', protocol = 'tcp'): Promise<number> {
  const machine = machines.getOrInsertComputed(cluster, () => new ClientMachine(cluster.site.world))
  const clients = cluster.site.world.topology.clients.addresses
  const address = addressesOf(cluster.site.world.spec)[0]!
  const answers = Array.from({ length: 6_000 / GAP_MS }, () => 'lost')
  for (const i of answers.keys()) {
    const tuple = machine.allocate({
      service: protocol === 'tcp' ? 'web' : 'voice',
      address,
      client: i % clients.length,
    })
    if (protocol === 'tcp') {
      const socket = machine.stack.tcp.connect(tuple)
      socket.onOpen = () => socket.write(REQUEST)
      socket.onData = (data) => {
        answers[i] = nameIn(data)
        socket.close()
      }
    } else {
      machine.stack.udp.set(tuple.localPort, (_, data) => void (answers[i] = nameIn(data)))
      machine.stack.send(udpFrame(tuple, REQUEST))
    }
    await cluster.pass(GAP_MS)
  }
  await cluster.pass(500)
  expect(answers).not.toContain('lost')
  return answers.filter((name) => name === node).length / answers.length
}

async function restartServers(cluster: Cluster, names = ['h1']): Promise<void> {
  const starts = names.map((name) => cluster.node(name).kill('server'))
  await cluster.pass(5_000)
  for (const start of starts) start()
  await cluster.pass(3_000)
}

async function restartDaemon(cluster: Cluster, name = 'h1'): Promise<void> {
  const start = cluster.terminate(name)
  await cluster.pass(1_000)
  start()
  await cluster.pass(4_000)
}

async function drain(cluster: Cluster, meanwhile = () => cluster.pass(3_000)): Promise<void> {
  await cluster.post('h1', 'drain', {})
  await meanwhile()
  await cluster.post('h1', 'undrain', {})
  await cluster.pass(1_000)
}

async function reboot(cluster: Cluster): Promise<void> {
  const powerOn = cluster.powerOff('h1')
  await cluster.pass(10_000)
  powerOn()
  await cluster.pass(6_000)
}

const NODE_IP = { mode: 'node-ip' } as const

type Event = (cluster: Cluster) => Promise<unknown>

const expectSlowStart = (spec: Partial<SiteSpec>, event: Event, protocol?: string) =>
  inCluster(siteWith(spec), async (cluster) => {
    await event(cluster)
    const early = await shareOf(cluster, 'h1', protocol)
    expect(early).toBeGreaterThan(0)
    expect(early).toBeLessThan(0.2)
    await cluster.pass(SLOW_START_MS)
    expect(await shareOf(cluster, 'h1', protocol)).toBeGreaterThan(0.45)
  })

test('the entry node warms up gradually after a server restart', () => expectSlowStart({}, restartServers))

test.each<[string, Partial<SiteSpec>, Event, protocol?: string]>([
  ['a server restart with load source flows', { load: 'flows', datapath: 'tun' }, restartServers],
  ['a server restart with load source cpu', { load: 'cpu' }, restartServers],
  ['a server restart with policy ring', { policy: 'ring' }, restartServers],
  ['a server restart with UDP', NODE_IP, restartServers, 'udp'],
  ['a drain', NODE_IP, drain],
  ['a drain that outlasts the daemon', NODE_IP, (cluster) => drain(cluster, () => restartDaemon(cluster))],
  ['a deploy', NODE_IP, (cluster) => deploy(cluster, 'h1')],
  ['a deploy of one service', {}, (cluster) => deploy(cluster, 'h1', { services: ['web'] })],
  ['a reboot', NODE_IP, reboot],
])('so it does after %s', { tags: 'long' }, (_, spec, event, protocol) => expectSlowStart(spec, event, protocol))

test.each<[string, Setup, Event, node?: string]>([
  ['a restart of its daemon', siteWith({}), restartDaemon],
  ['the same with a health check', siteWith(NODE_IP, { check: { type: 'tcp', rise: 3 } }), restartDaemon],
  ['a restart of a peer’s daemon', siteWith({ policy: 'ring' }), (cluster) => restartDaemon(cluster, 'h2'), 'h2'],
  ['a restart of all servers', siteWith({}), (cluster) => restartServers(cluster, ['h1', 'h2'])],
  [
    'a restart of the only server',
    siteWith({}),
    (cluster) => (cluster.node('h2').kill('server'), restartServers(cluster)),
  ],
  ['a restart with sticky clients', siteWith({}, { affinity: 'client' }), restartServers],
  ['a failback', siteWith({}, { mode: 'active-passive', nodes: ['h1', 'h2'] }), restartServers],
])('a node has its full share after %s', { tags: 'long' }, (_, setup, event, node) =>
  inCluster(setup, async (cluster) => {
    await cluster.pass(SLOW_START_MS)
    await event(cluster)
    expect(await shareOf(cluster, node)).toBeGreaterThan(0.3)
  }),
)
