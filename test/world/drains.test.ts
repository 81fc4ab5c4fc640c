/** The order of preference in each mode, and drains that start together. */
import { describe, expect, it } from 'vitest'
import { errnoOf } from '../../node/base/errors.ts'
import type { LastDeployJson } from '../../node/base/schema/deploy-api.ts'
import type { DrainJson } from '../../node/base/schema/drain-api.ts'
import { GOSSIP_PORT } from '../../lab/simulate/identities.ts'
import { hasPort } from '../../lab/world/network/frames.ts'
import { addressesOf } from '../../lab/world/spec.ts'
import { firstInCi } from '../long.ts'
import { type Cluster, inCluster, type Setup } from './cluster.ts'
import { deploy, logged } from './deploys.ts'

const LONG = { tags: 'long' }
const web = (settings: object) => ({ services: [{ name: 'web', protocol: 'tcp', port: 80, ...settings }] })
const CHECKED = { check: { type: 'http' } }

/** Returns the nodes that answer new clients at all addresses; `-` stands for a failure. */
async function servers(c: Cluster): Promise<string> {
  const answers = new Set<string>()
  for (const address of addressesOf(c.site.world.spec))
    for (let client = 0; client < 4; client++) answers.add((await c.request(address, client)) ?? '-')
  return [...answers].toSorted().join(' ')
}

function hang(c: Cluster, name: string): () => void {
  const server = c.node(name).server!
  server.stall()
  return () => server.resume()
}

async function untilDeployDrains(c: Cluster): Promise<void> {
  while ((await c.get<LastDeployJson>('h1', 'deploy')).deploy?.phase !== 'draining') await c.pass(1)
}

const drain = (c: Cluster, name: string) =>
  c.post(name, 'drain').then(
    () => 'drained',
    (error: unknown) => String(errnoOf(error)),
  )
const lastResort = async (c: Cluster, name: string) => (await c.get<DrainJson>(name, 'drain')).lastResort

describe('a drained node', () => {
  firstInCi(2).each<[string, Setup]>([
    ['in node-IP mode', { mode: 'node-ip', config: web(CHECKED) }],
    ['in anycast mode', { mode: 'anycast', datapath: 'tun', config: web(CHECKED) }],
    ['behind a floating VIP', { policy: 'above-average', load: 'requests', config: web(CHECKED) }],
    ['behind a floating IP', { mode: 'floating-ip', config: web(CHECKED) }],
    ['with policy hash', { config: web({ ...CHECKED, policy: 'hash' }) }],
    ['with sticky clients', { config: web({ ...CHECKED, affinity: 'client' }) }],
    ['as a backup', { config: web({ ...CHECKED, nodes: ['h1'], backups: ['h2'] }) }],
  ])('serves only while no other node is healthy, %s', (_, setup) =>
    inCluster({ nodes: 2, ...setup }, async (c) => {
      await c.post('h2', 'drain')
      for (const fail of [() => c.node('h1').kill('server'), () => hang(c, 'h1')]) {
        const repair = fail()
        await c.pass(10_000)
        expect([await servers(c), await lastResort(c, 'h2')]).toEqual(['h2', ['web']])
        expect(await c.warnings(['h2'])).toContain('serves web as the last resort')
        repair()
        await c.pass(10_000)
        expect([await servers(c), await lastResort(c, 'h2')]).toEqual(['h1', undefined])
      }
    }),
  )

  firstInCi().each<[string, Setup, (c: Cluster) => string, string[]]>([
    [
      'its anycast route',
      { mode: 'anycast' },
      (c) => String(c.node('h2').stack.filters!.routes().length),
      ['0', '1', '0'],
    ],
    ['its DNS address', { mode: 'node-ip', dns: true }, (c) => c.site.api.record.join(), ['.1', '.2', '.1']],
  ])('gets %s back for that time', (_, setup, observe, expected) =>
    inCluster({ nodes: 2, config: web(CHECKED), ...setup }, async (c) => {
      const after = (ms: number) => c.pass(ms).then(() => observe(c).replaceAll('10.1.0', ''))
      await c.post('h2', 'drain')
      const drained = await after(15_000)
      const repair = hang(c, 'h1')
      const alone = await after(15_000)
      repair()
      expect([drained, alone, await after(15_000)]).toEqual(expected)
    }),
  )

  it('takes the VIP from an owner that has no server and no path to it', LONG, () =>
    inCluster({ nodes: 2 }, async (c) => {
      await c.post('h2', 'drain')
      c.node('h1').kill('server')
      c.partition(['h2'], (frame) => frame[13] !== 6 && !hasPort(frame, GOSSIP_PORT))
      await c.pass(20_000)
      expect([(await c.status('h2')).announces.length, await servers(c)]).toEqual([1, 'h2'])
    }),
  )

  firstInCi().each([[undefined], [['web']]])('is no last resort during the command of a deploy of %j', (services) =>
    inCluster({ nodes: 2, config: web(CHECKED) }, async (c) => {
      const outcome = deploy(c, 'h2', { commandMs: 20_000, ...(services && { services }) })
      await c.within(10_000, () => logged(c, 'command').length > 0)
      // The command may stop the server at any moment, so its passing check means nothing.
      c.node('h1').kill('server')
      await c.pass(10_000)
      expect([await servers(c), await outcome]).toEqual(['-', 'done'])
      expect(await servers(c)).toBe('h2')
    }),
  )

  it.each(['floating-vip', 'floating-ip', 'anycast'] as const)('relieves a node that stops, in mode %s', LONG, (mode) =>
    inCluster({ nodes: 2, mode }, async (c) => {
      await c.post('h2', 'drain')
      await c.pass(8_000)
      c.node('h1').hold('daemon')
      await c.post('h1', 'stop', {})
      await c.pass(300)
      expect(await c.get('h1', 'drain')).toMatchObject({ takers: ['h2'] })
      const answers = []
      for (let i = 0; i < 100; i++) {
        answers.push(c.request())
        await c.pass(100)
      }
      expect([new Set(await Promise.all(answers)), c.running]).toEqual([new Set(['h2']), ['h2']])
      expect((await c.events('announcer', ['h2'])).join()).not.toContain('has left')
    }),
  )

  firstInCi().each([{ check: { type: 'http', intervalMs: 60_000, fall: 10 } }, { check: 'none' }])(
    'is no last resort once the operator has stopped its server, with %j',
    (settings) =>
      inCluster({ config: web(settings) }, async (c) => {
        for (const name of ['h1', 'h2']) await c.post(name, 'drain')
        await c.pass(3_000)
        c.node('h1').kill('server')
        await c.pass(1_500)
        await c.post('h3', 'drain', { force: true })
        await c.pass(300)
        expect(await servers(c)).toBe('h2 h3')
      }),
  )

  it('is no last resort while its own check fails', () =>
    inCluster({ nodes: 2, config: web(CHECKED) }, async (c) => {
      c.node('h1').kill('server')
      hang(c, 'h2')
      await c.pass(10_000)
      expect(await drain(c, 'h2')).toBe('drained')
      await c.pass(1_000)
      expect(await lastResort(c, 'h2')).toBeUndefined()
    }))

  it('that is the last resort refuses a deploy, and gets no more clients once it stops', LONG, () =>
    inCluster({ nodes: 2, config: web(CHECKED) }, async (c) => {
      await c.post('h2', 'drain')
      hang(c, 'h1')
      await c.pass(10_000)
      expect([await servers(c), await deploy(c, 'h2')]).toEqual(['h2', 'E_DRAIN_LAST'])
      await c.post('h2', 'stop', {})
      await c.pass(300)
      expect(await c.request()).toBeUndefined()
    }),
  )
})

describe('of drains that start together', () => {
  firstInCi(2).each([2, 4, 10])('on %i nodes, exactly one is refused', (nodes) =>
    inCluster({ nodes }, async (c) => {
      for (const gapMs of [0, 0.1, 5]) {
        const outcomes = await Promise.all(c.names.map((name, i) => c.pass(i * gapMs).then(() => drain(c, name))))
        expect(outcomes.filter((outcome) => outcome !== 'drained')).toEqual(['E_DRAIN_LAST'])
        // The next drains begin before gossip has spread this.
        await Promise.all(c.names.map((name) => c.post(name, 'undrain')))
      }
    }),
  )

  it('one is refused for each group of nodes', LONG, () => {
    const services = [
      { name: 'web', protocol: 'tcp', port: 80, nodes: ['h1', 'h2'] },
      { name: 'ftp', protocol: 'tcp', port: 21, nodes: ['h3', 'h4'] },
    ]
    return inCluster({ nodes: 4, services: ['web', 'ftp'], config: { services } }, async (c) => {
      const outcomes = await Promise.all(c.names.map((name) => drain(c, name)))
      const one = ['E_DRAIN_LAST', 'drained']
      expect([outcomes.slice(0, 2).toSorted(), outcomes.slice(2).toSorted()]).toEqual([one, one])
    })
  })

  firstInCi().each([[undefined], [['web']]])('one that follows a deploy of %j is refused', (services) =>
    inCluster({ nodes: 2 }, async (c) => {
      const deployed = deploy(c, 'h1', { ...(services && { services }) })
      await untilDeployDrains(c)
      expect([await drain(c, 'h2'), await deployed]).toEqual(['E_DRAIN_LAST', 'done'])
    }),
  )

  it('a deploy yields to one that has not seen it', LONG, () =>
    inCluster({ nodes: 2 }, async (c) => {
      const deployed = deploy(c, 'h1', { connections: 1 })
      await untilDeployDrains(c)
      await c.post('h2', 'drain', { force: true })
      expect(await deployed).toBe('E_DRAIN_LAST')
    }),
  )

  it('none relies on a peer that has just failed', LONG, () =>
    inCluster({}, async (c) => {
      c.powerOff('h3')
      const outcomes = await Promise.all([drain(c, 'h1'), drain(c, 'h2')])
      expect(outcomes.toSorted()).toEqual(['E_DRAIN_LAST', 'drained'])
    }),
  )
})

it('a deploy without a timeout gives up on a long-lived connection, and undoes its drain', LONG, () =>
  inCluster({ nodes: 2 }, async (c) => {
    expect([await deploy(c, 'h1', { connections: 1 }), logged(c, 'command')]).toEqual(['E_DRAIN_TIMEOUT', []])
    expect([await c.get('h1', 'drain'), await deploy(c, 'h2')]).toMatchObject([{ draining: false }, 'done'])
  }),
)
