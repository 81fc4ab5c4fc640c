/** Rolling deploys with whole daemons and the real client: turns, failures, killed clients, restarts and partitions. */
import { describe, expect, it } from 'vitest'
import type { LastDeployJson } from '../../node/base/schema/deploy-api.ts'
import type { DrainJson } from '../../node/base/schema/drain-api.ts'
import { CLIENT_MS } from '../../node/features/maintenance/deploy/deploy.ts'
import { GRANT_MS } from '../../node/features/maintenance/deploy/voter.ts'
import { firstInCi, longIf } from '../long.ts'
import { type Cluster, inCluster, type Setup } from './cluster.ts'
import { deploy, logged, type Options } from './deploys.ts'

const deployAll = (c: Cluster, names = c.names) => Promise.all(names.map((name) => deploy(c, name)))

async function untilPhase(c: Cluster, phase: string): Promise<void> {
  while ((await c.get<LastDeployJson>('h1', 'deploy')).deploy?.phase !== phase) await c.pass(5)
}

async function drained(c: Cluster): Promise<string> {
  const drains = await Promise.all(c.running.map((name) => c.get<DrainJson>(name, 'drain')))
  return c.running.filter((_, i) => drains[i]!.draining).join(' ')
}

describe('turns', () => {
  firstInCi().each([2, 4])('%i nodes that start at once deploy one after another', (nodes) =>
    inCluster({ nodes }, async (c) => {
      const outcomes = deployAll(c)
      expect((await c.watch(nodes * 6_000, () => drained(c))).join()).not.toContain(' ')
      expect([await outcomes, await drained(c)]).toEqual([c.names.map(() => 'done'), ''])
    }),
  )

  it('a node that deploys again goes behind the waiting nodes', () =>
    inCluster({}, async (c) => {
      const twice = deploy(c, 'h1').then(() => deploy(c, 'h1'))
      await untilPhase(c, 'draining')
      await Promise.all([twice, deployAll(c, ['h2', 'h3'])])
      expect(logged(c, 'command').join()).toMatch(/^h1,h[23],h[23],h1$/u)
    }))

  it('the command waits until a floating IP has left', () =>
    inCluster({ nodes: 2, mode: 'floating-ip', moves: { moveMs: 45_000 } }, async (c) => {
      const outcome = deploy(c, 'h1')
      await c.pass(45_000)
      expect([logged(c, 'command'), await drained(c), await outcome]).toEqual([[], 'h1', 'done'])
    }))

  it('the turn lasts as long as the command, and a second deploy on the same node is refused', () =>
    inCluster({ nodes: 2 }, async (c) => {
      const first = deploy(c, 'h1', { commandMs: 3 * GRANT_MS })
      await untilPhase(c, 'running')
      expect([await deployAll(c), await first]).toEqual([['E_DEPLOY_BUSY', 'done'], 'done'])
    }))

  firstInCi().each([
    [2, ['h2'], 'E_DEPLOY_NO_MAJORITY'],
    [4, ['h3', 'h4'], 'E_DEPLOY_NO_MAJORITY'],
    [5, ['h4', 'h5'], 'done'],
  ])('with %i nodes and %j cut off, the outcome is %s', (nodes, side, outcome) =>
    inCluster({ nodes }, async (c) => {
      c.partition(side)
      expect([await deploy(c, 'h1'), await drained(c)]).toEqual([outcome, ''])
    }),
  )
})

describe('the drain', () => {
  it.each([1, 2])('of the last healthy one of %i nodes is refused unless forced', (nodes) =>
    inCluster({ nodes, prepare: (c) => c.site.nodes[1]?.hold('server') }, async (c) => {
      expect([await deploy(c, 'h1'), await deploy(c, 'h1', { force: true })]).toEqual(['E_DRAIN_LAST', 'done'])
    }),
  )

  it('of the operator outlasts the deploy, and a refused deploy blocks nobody', () =>
    inCluster({ nodes: 2 }, async (c) => {
      await c.post('h1', 'drain')
      await c.pass(1_000)
      expect([await deploy(c, 'h2'), await deploy(c, 'h1'), await drained(c)]).toEqual(['E_DRAIN_LAST', 'done', 'h1'])
    }))

  it('is undone if a partition takes the turn away', { tags: 'long' }, () =>
    inCluster({}, async (c) => {
      const first = deploy(c, 'h1', { connections: 1 })
      await untilPhase(c, 'drained')
      c.partition(['h1'])
      const second = deploy(c, 'h2')
      expect(await c.watch(2 * GRANT_MS, () => drained(c))).toEqual(['h1', '', 'h2', ''])
      expect([await first, await second]).toEqual(['E_DEPLOY_NO_MAJORITY', 'done'])
    }),
  )
})

describe('a failed deploy', () => {
  const failed = (script: (c: Cluster) => Promise<unknown>, options: Options = {}, setup: Setup = {}) =>
    inCluster(setup, async (c) => {
      expect(await deploy(c, 'h1', { exitCode: 1, ...options })).toBe('E_DEPLOY_COMMAND')
      await script(c)
    })

  firstInCi().each([
    [{}, 'h1'],
    [{ services: ['web'] }, ''],
  ])('with %j blocks the others, even after all hosts have rebooted', (options, stays) =>
    failed(async (c) => {
      for (const name of c.names) c.powerOff(name)()
      await c.pass(8_000)
      expect([await deploy(c, 'h2'), await drained(c)]).toEqual(['E_DEPLOY_BLOCKED', stays])
    }, options),
  )

  it('blocks the others while its node is down, until the node is forgotten', () =>
    failed(async (c) => {
      c.powerOff('h1')
      for (const name of ['h2', 'h3']) c.crash(name)()
      await c.pass(12_000)
      expect(await deploy(c, 'h2')).toBe('E_DEPLOY_BLOCKED')
      await c.post('h2', 'peers/forget', { name: 'h1' })
      expect(await deploy(c, 'h2')).toBe('done')
    }))

  it('blocks a majority of nodes that joined later', () => {
    const boots: (() => void)[] = []
    const prepare = (c: Cluster) => boots.push(c.powerOff('h2'), c.powerOff('h3'))
    return failed(
      async (c) => {
        for (const boot of boots) boot()
        await c.pass(8_000)
        expect(await deploy(c, 'h2')).toBe('E_DEPLOY_BLOCKED')
      },
      { force: true },
      { prepare, overrides: { h1: { gossip: { mdns: false } } } },
    )
  })

  it('ends with an undrain, even if the voters miss the release', () =>
    failed(async (c) => {
      const heal = c.isolate('h1')
      await c.pass(10_000)
      await c.post('h1', 'undrain')
      heal()
      await c.pass(5_000)
      expect(await deploy(c, 'h2')).toBe('done')
    }))

  it('is repaired first when a new deploy starts on all nodes', () =>
    failed(async (c) => {
      expect(await deployAll(c, ['h3', 'h2', 'h1'])).toEqual(['done', 'done', 'done'])
      expect([logged(c, 'command').slice(0, 2), await drained(c)]).toEqual([['h1', 'h1'], ''])
    }))

  it('still blocks after a repair is canceled', () =>
    failed(async (c) => {
      expect(await deploy(c, 'h1', { killedIn: 'drained' })).toBe('killed')
      expect([await deploy(c, 'h2'), await drained(c)]).toEqual(['E_DEPLOY_BLOCKED', 'h1'])
    }))
})

describe.each(['waiting', 'draining', 'drained', 'starting', 'running', 'checking', 'rejoining'])(
  'in phase %s',
  (phase) => {
    const blocks = phase === 'running' || phase === 'checking'
    const options = longIf(phase !== 'starting' && phase !== 'running')

    it(`a killed client ${blocks ? 'blocks' : 'does not block'} the others`, options, () =>
      inCluster({ nodes: 2 }, async (c) => {
        expect(await deploy(c, 'h1', { killedIn: phase })).toBe('killed')
        await c.pass(CLIENT_MS + 1_000)
        expect([await drained(c), await deploy(c, 'h2')]).toEqual(blocks ? ['h1', 'E_DEPLOY_BLOCKED'] : ['', 'done'])
      }),
    )

    it('a deploy survives a crash of its daemon', options, () =>
      inCluster({}, async (c) => {
        const outcomes = deployAll(c, ['h1', 'h2'])
        await untilPhase(c, phase)
        // The first phase begins before the request is saved and answered.
        if (phase === 'waiting') await c.pass(10)
        const start = c.crash('h1')
        await c.pass(5_000)
        start()
        expect([await outcomes, logged(c, 'command').toSorted(), await drained(c)]).toEqual([
          ['done', 'done'],
          ['h1', 'h2'],
          '',
        ])
      }),
    )
  },
)

it.each([1, 2, 3, 4, 5, 6])(
  'under random faults %i, commands never overlap, and all nodes can deploy afterwards',
  { tags: 'long' },
  (seed) =>
    inCluster({ nodes: 2 + (seed % 3) }, async (c) => {
      const random = c.site.world.random(`deploys ${seed}`)
      const pick = <T>(some: readonly T[]): T => some[Math.floor(random() * some.length)]!
      const pending: Promise<unknown>[] = []
      for (let step = 0; step < 12; step++) {
        pending.push(deploy(c, pick(c.names), { commandMs: 8_000, ...pick([{}, {}, { killedIn: 'starting' }]) }))
        await c.pass(random() * 4_000)
        const undo = c[pick(['crash', 'stall', 'isolate'] as const)](pick(c.names))
        pending.push(c.pass(random() ** 3 * 30_000).then(undo))
        await c.pass(random() * 12_000)
      }
      await Promise.all(pending)
      expect(logged(c, 'command')).not.toEqual([])
      await c.pass(30_000)
      for (const name of c.names) await c.post(name, 'undrain')
      await c.pass(2_000)
      expect(await deployAll(c)).toEqual(c.names.map(() => 'done'))
    }),
)

it.each([800, 3_000, 20_000])('a node without a server keeps redirecting when its daemon stalls for %i ms', (stallMs) =>
  inCluster({ nodes: 2, mode: 'node-ip', policy: 'above-average' }, async (c) => {
    void deploy(c, 'h1', { commandMs: 60_000 })
    await untilPhase(c, 'running')
    c.node('h1').kill('server')
    const requests: Promise<string | undefined>[] = []
    const send = () => requests.push(c.request())
    const resume = c.stall('h1')
    await c.watch(stallMs, send)
    resume()
    await c.watch(3_000, send)
    expect(new Set(await Promise.all(requests))).toEqual(new Set(['h2']))
  }),
)
