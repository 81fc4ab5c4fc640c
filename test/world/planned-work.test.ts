/** Planned work logs no warning, raises none and shows no dead node. Planned work that goes wrong still warns. */
import { describe, expect, test } from 'vitest'
import { OPERATIONS } from '../../lab/world/steps/operations.ts'
import type { ClusterJson } from '../../node/base/schema/cluster-api.ts'
import type { EventJson } from '../../node/base/schema/control-api.ts'
import { severityOfEvent } from '../../node/interfaces/display/event-descriptions.ts'
import { withStates } from '../../node/interfaces/display/states.ts'
import { firstInCi } from '../long.ts'
import { run } from './changes.ts'
import { inCluster, type Cluster, type Setup } from './cluster.ts'
import { TRUST } from './documents.ts'
import { rotate } from './rotation.ts'

const SITES: [string, Setup][] = [
  ['two nodes with node IPs', { mode: 'node-ip', nodes: 2 }],
  ['two nodes with a floating VIP', { nodes: 2 }],
  ['floating VIPs', { services: ['web', 'voice', 'ftp'], vips: 2 }],
  ['floating VIPs that a hook moves', { hooks: true, moves: { moveMs: 300 } }],
  ['node IPs with DNS failover', { mode: 'node-ip', dns: true }],
  ['floating IPs', { mode: 'floating-ip' }],
  ['anycast on two segments', { mode: 'anycast', layout: 'two-segments' }],
  ['the TUN datapath', { datapath: 'tun', layout: 'two-nics' }],
  ['an active-passive database', { services: ['db'], database: 'active-passive' }],
]

/** No node is overloaded while another one is away. */
const CONFIG = { ...TRUST, load: { source: 'flows', fullAt: 200 } }
/** Longer than a restart lease, and than a starting daemon holds back its conditions. */
const SETTLE_MS = 13_000

function untilServing(c: Cluster, name: string): Promise<number> {
  return c.within(60_000, () => c.running.includes(name) && c.node(name).daemon!.isReady)
}

async function operate(c: Cluster, kind: keyof typeof OPERATIONS, name: string, durationMs = 0): Promise<void> {
  await OPERATIONS[kind].run({ site: c.site, node: c.node(name), peer: c.node(name), durationMs })
}

/** @returns a function that lets the daemon start again */
async function stop(c: Cluster, name: string): Promise<() => void> {
  const start = c.node(name).hold('daemon')
  await c.post(name, 'stop', { drainMs: 150_000 })
  await c.within(180_000, () => !c.running.includes(name))
  return start
}

function withDenied(c: Cluster, client: string): object[] {
  return (c.node('h1').config['services'] as object[]).map((one) => ({ ...one, deny: [client] }))
}

type Work = Record<string, (c: Cluster) => Promise<unknown>>

const CHANGES: Work = {
  async 'a rolling restart'(c) {
    for (const name of c.names) {
      await operate(c, 'restart', name)
      await c.pass(3_000)
    }
  },
  async 'a drain in which the server is stopped'(c) {
    await c.post('h1', 'drain')
    await c.pass(c.site.world.history.attempts.length > 0 ? 20_000 : 1_000)
    const end = c.site.world.history.outage('h1', 'server')
    const start = c.node('h1').kill('server')
    await c.pass(8_000)
    start()
    await c.pass(6_000)
    end()
    await c.post('h1', 'undrain')
  },
  'a deploy': (c) => operate(c, 'deploy', 'h1', 20_000),
  async 'a rolling reload'(c) {
    const services = withDenied(c, '198.18.0.1')
    for (const name of c.names) {
      await c.reload(name, { services })
      await c.pass(3_000)
    }
  },
  async 'a config apply'(c) {
    expect(await run(c, withDenied(c, '198.18.0.2'), { timeoutMs: 60_000 })).toMatchObject({ changed: true })
  },
  'a key rotation': (c) => rotate(c, 'h1'),
}

const STOPS: Work = {
  async 'a stop'(c) {
    const start = await stop(c, 'h1')
    await c.pass(SETTLE_MS)
    start()
    await untilServing(c, 'h1')
  },
  async 'a reboot'(c) {
    const start = await stop(c, 'h1')
    const powerOn = c.powerOff('h1')
    start()
    await c.pass(SETTLE_MS)
    powerOn()
    await untilServing(c, 'h1')
  },
}

function loggedWarnings(c: Cluster, fromMs = 0): string[] {
  return c.site.world.timeline.entries.flatMap(({ atMs, source, text }) =>
    atMs >= fromMs && c.names.includes(source) && /^(?:WARN|ERROR|FATAL)|\b(?:dead|suspect)\b/u.test(text)
      ? `${source} logs ${text}`
      : [],
  )
}

/** Returns every warning that a node logs, records or shows during some work and shortly after it. */
async function warningsOf(c: Cluster, work: () => unknown): Promise<string[]> {
  const fromMs = c.nowMs
  const found = new Set<string>()
  const look = async (name: string): Promise<void> => {
    const { conditions = [], hosts } = await c.get<ClusterJson>(name, 'cluster/status')
    for (const { code, severity, subject, text } of conditions)
      if (severity !== 'info') found.add(`${name} shows ${code} for ${subject}: ${text}`)
    for (const { name: peer, states } of withStates(hosts))
      if (states[0].tone === 'bad') found.add(`${name} shows ${peer} as ${states[0].word}`)
    for (const event of await c.get<EventJson[]>(name, 'events'))
      if (severityOfEvent(event) !== undefined && c.nowMs - event.ageMs >= fromMs)
        found.add(`${name} records ${event.type}: ${event.why}`)
  }
  let endMs = Infinity
  const working = Promise.try(work).finally(() => (endMs = c.nowMs + SETTLE_MS))
  // A daemon that starts or exits does not respond.
  for (; c.nowMs < endMs; await c.pass(700)) for (const name of c.running) void look(name).catch(() => undefined)
  await working
  return [...loggedWarnings(c, fromMs), ...found]
}

async function expectQuiet(c: Cluster, works: Work): Promise<void> {
  for (const [name, work] of Object.entries(works)) {
    // Each piece of work may move an address away and back.
    const end = c.site.world.history.begin(name)
    expect.soft(await warningsOf(c, () => work(c)), name).toEqual([])
    end()
  }
}

/** Installs a cluster, and lets its last node join later. */
function inNewCluster(setup: Setup, script: (c: Cluster) => Promise<unknown>): Promise<void> {
  let starts: (() => void)[] = []
  const prepare = ({ site: { nodes } }: Cluster): void => {
    starts = nodes.map((node) => node.hold('daemon'))
    for (const node of nodes) node.disk.delete('/var/lib/dpr/cluster.json')
    // As after `dpr init` and `dpr join`, a node's seeds are the nodes before it.
    for (const [at, { config }] of nodes.entries()) (config['gossip'] as { seeds: string[] }).seeds.splice(at)
    nodes.at(-1)!.verifyMs = 2_500
    // A node with a new id asks its peers for its public IP, so they know it early.
    if (setup.mode === 'node-ip') nodes.at(-1)!.disk.delete('/var/lib/dpr/identity.key')
  }
  return inCluster({ hasLongLivedClients: false, ...setup, config: CONFIG, prepare }, async (c) => {
    for (const [at, name] of c.names.entries()) {
      const start = async () => {
        starts[at]!()
        await untilServing(c, name)
      }
      await expectQuiet(c, { [at === 0 ? 'a first start' : `the join of ${name}`]: start })
    }
    c.site.nodes.at(-1)!.verifyMs = 0
    await script(c)
  })
}

firstInCi().each(SITES)('planned work is quiet on an idle site: %s', (_name, setup) =>
  inNewCluster(setup, (c) => expectQuiet(c, { ...CHANGES, ...STOPS })),
)

test.each(SITES)('planned work is quiet under traffic: %s', { tags: 'long' }, (_name, setup) =>
  inNewCluster(setup, (c) =>
    // The stop of a node IP resets the clients that still use it, which is worth a warning.
    c.withTraffic(() => expectQuiet(c, { ...CHANGES, ...(setup.mode !== 'node-ip' && STOPS) })),
  ),
)

describe('planned work that goes wrong warns', () => {
  const onlyOnH1 = { services: [{ name: 'web', protocol: 'tcp', port: 80, nodes: ['h1'] }] }
  const afterMinutes = (minutes: number, work: (c: Cluster) => unknown) => async (c: Cluster) => {
    await work(c)
    await c.pass(minutes * 60_000 - 20_000)
    expect(loggedWarnings(c)).toEqual([])
    await c.pass(20_000)
  }
  firstInCi(2).each<[string, Setup, (c: Cluster) => unknown, RegExp]>([
    ['a daemon does not return', {}, (c) => c.terminate('h1'), /^h2 logs ERROR.*daemon-down.*or restart/u],
    ['the last server is stopped', { config: onlyOnH1 }, (c) => stop(c, 'h1'), /^h2 logs (?:WARN|ERROR).*\bweb\b/u],
    [
      'a node is undrained without its server',
      {},
      async (c) => {
        await c.post('h1', 'drain')
        c.node('h1').kill('server')
        await c.pass(10_000)
        await c.post('h1', 'undrain')
      },
      /^h1 logs ERROR.*server-refusing/u,
    ],
    [
      'a reload misses a node',
      {},
      afterMinutes(5, (c) => c.reload('h1', { services: withDenied(c, '198.18.0.1') })),
      /^h2 logs WARN.*services-differ/u,
    ],
    ['a drain is forgotten', {}, afterMinutes(60, (c) => c.post('h1', 'drain')), /^h1 logs WARN.*node-draining/u],
  ])('%s', (_name, setup, work, warning) =>
    inCluster({ nodes: 2, ...setup }, async (c) => {
      await c.pass(SETTLE_MS)
      await work(c)
      await c.pass(SETTLE_MS + 10_000)
      expect(loggedWarnings(c)).toContainEqual(expect.stringMatching(warning))
    }),
  )
})
