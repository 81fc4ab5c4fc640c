/** Rolling deploys in virtual time: taking turns, failures, killed clients, restarts and partitions. */
import * as fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import { CLIENT_MS } from '../../../../../node/features/maintenance/deploy/deploy.ts'
import { GRANT_MS } from '../../../../../node/features/maintenance/deploy/voter.ts'
import { Cluster, type Client } from './cluster.ts'

const drainedIn = ({ nodes }: Cluster): string[] => [...nodes].flatMap(([id, node]) => (node.isDrained ? id : []))

function withFailedDeploy(size = 3): Cluster {
  const cluster = new Cluster(size)
  expect(cluster.finish(cluster.deploy('h1', { fails: true }))).toEqual(['failed'])
  return cluster
}

describe('turns', () => {
  test.each([1, 2, 3, 6])('%i nodes that start at once deploy one after another', (size) => {
    const cluster = new Cluster(size)
    const clients = [...cluster.nodes.keys()].map((id) => cluster.deploy(id))
    cluster.clock.run(size * 10_000, () => drainedIn(cluster).length > 1)
    expect(clients.map(({ outcome }) => outcome)).toEqual(clients.map(() => 'done'))
    expect(drainedIn(cluster)).toEqual([])
  })

  test('a node that deploys again goes behind the waiting nodes', () => {
    const cluster = new Cluster(3)
    const [first, ...others] = ['h1', 'h2', 'h3'].map((id) => cluster.deploy(id))
    cluster.finish(first!)
    cluster.finish(cluster.deploy('h1'), ...others)
    expect(cluster.commands).toEqual(['h1', 'h2', 'h3', 'h1'])
  })

  test('the command waits until a floating IP has left', () => {
    const cluster = new Cluster(2)
    cluster.node('h1').isMoving = true
    const client = cluster.deploy('h1')
    cluster.clock.run(45_000, () => false)
    expect([cluster.commands, drainedIn(cluster)]).toEqual([[], ['h1']])
    cluster.node('h1').isMoving = false
    expect(cluster.finish(client)).toEqual(['done'])
  })

  test('the turn lasts as long as the command', () => {
    const cluster = new Cluster(2)
    const clients = [cluster.deploy('h1', { commandMs: 3 * GRANT_MS }), cluster.deploy('h2')]
    expect(cluster.finish(...clients)).toEqual(['done', 'done'])
  })

  test('the turn is kept until peers can use the node, and the deploy fails if they never can', () => {
    const cluster = new Cluster(3)
    cluster.node('h1').isReachable = false
    expect(cluster.finish(cluster.deploy('h1'), cluster.deploy('h2'))).toEqual(['failed', 'E_DEPLOY_BLOCKED'])
    expect([cluster.commands, drainedIn(cluster)]).toEqual([['h1'], ['h1']])
  })

  test.each([
    [2, ['h2'], 'E_DEPLOY_NO_MAJORITY'],
    [4, ['h3', 'h4'], 'E_DEPLOY_NO_MAJORITY'],
    [5, ['h4', 'h5'], 'done'],
  ])('with %i nodes and %j cut off, the outcome is %s', (size, cutOff, outcome) => {
    const cluster = new Cluster(size)
    cluster.cutOff = new Set(cutOff)
    expect(cluster.finish(cluster.deploy('h1'))).toEqual([outcome])
    expect(drainedIn(cluster)).toEqual([])
  })

  test('a voter that cannot store its grant does not vote', () => {
    const cluster = new Cluster(2)
    cluster.node('h2').grant.isFull = true
    expect(cluster.finish(cluster.deploy('h1'))).toEqual(['E_DEPLOY_NO_MAJORITY'])
  })

  test('a second deploy on the same node is refused', () => {
    const cluster = new Cluster(3)
    expect(cluster.finish(cluster.deploy('h1'), cluster.deploy('h1'))).toEqual(['done', 'E_DEPLOY_BUSY'])
  })
})

describe('the drain', () => {
  test('of the last node of a service is refused unless forced, and blocks nobody', () => {
    const cluster = new Cluster(3)
    cluster.node('h1').isLast = true
    expect(cluster.finish(cluster.deploy('h1'), cluster.deploy('h2'))).toEqual(['E_DRAIN_LAST', 'done'])
    expect(cluster.finish(cluster.deploy('h1', { force: true }))).toEqual(['done'])
  })

  test('is undone if the node becomes the last one before the command', () => {
    const cluster = new Cluster(3)
    const client = cluster.deploy('h1')
    cluster.runUntil('h1', 'draining')
    cluster.node('h1').isLast = true
    expect([cluster.finish(client), cluster.commands, drainedIn(cluster)]).toEqual([['E_DRAIN_LAST'], [], []])
  })

  test('of the operator outlasts the deploy', () => {
    const cluster = new Cluster(3)
    cluster.node('h1').isDrained = true
    expect(cluster.finish(cluster.deploy('h1'), cluster.deploy('h2'))).toEqual(['done', 'done'])
    expect(drainedIn(cluster)).toEqual(['h1'])
  })

  test('is undone if a partition takes the turn away', () => {
    const cluster = new Cluster(3)
    cluster.node('h1').connections = 1
    const client = cluster.deploy('h1')
    cluster.runUntil('h1', 'drained')
    cluster.cutOff = new Set(['h1'])
    const other = cluster.deploy('h2')
    expect(cluster.clock.run(2 * GRANT_MS, () => drainedIn(cluster).length > 1)).toBe(false)
    expect(cluster.finish(client, other)).toEqual(['E_DEPLOY_NO_MAJORITY', 'done'])
    expect(drainedIn(cluster)).toEqual([])
  })
})

describe('a failed deploy', () => {
  test('blocks the others, even after all daemons have restarted and its host has rebooted', () => {
    const cluster = withFailedDeploy()
    cluster.node('h1').isDrained = false
    for (const id of cluster.nodes.keys()) cluster.restart(id)
    const client = cluster.deploy('h2')
    cluster.finish(client)
    expect(client).toEqual({ outcome: 'E_DEPLOY_BLOCKED', message: 'the deploy on h1 has failed' })
    expect(drainedIn(cluster)).toEqual(['h1'])
  })

  test('blocks the others while its node is down, until the node is forgotten', () => {
    const cluster = withFailedDeploy()
    cluster.node('h1').daemon = undefined
    for (const id of ['h2', 'h3']) cluster.restart(id)
    expect(cluster.finish(cluster.deploy('h2'))).toEqual(['E_DEPLOY_BLOCKED'])
    cluster.nodes.delete('h1')
    expect(cluster.finish(cluster.deploy('h2'))).toEqual(['done'])
  })

  test('blocks a majority of nodes that joined later', () => {
    const cluster = withFailedDeploy(1)
    for (const id of ['h2', 'h3']) cluster.add(id)
    expect(cluster.finish(cluster.deploy('h2'))).toEqual(['E_DEPLOY_BLOCKED'])
  })

  test('ends with an undrain, even if the voters miss the release', () => {
    const cluster = withFailedDeploy()
    cluster.cutOff = new Set(['h1'])
    cluster.node('h1').daemon!.deploy.undrain()
    cluster.cutOff = new Set()
    expect(cluster.finish(cluster.deploy('h2'))).toEqual(['done'])
  })

  test('is repaired first when a new deploy starts on all nodes', () => {
    const cluster = withFailedDeploy()
    expect(cluster.finish(...['h3', 'h2', 'h1'].map((id) => cluster.deploy(id)))).toEqual(['done', 'done', 'done'])
    expect([cluster.commands.slice(0, 2), drainedIn(cluster)]).toEqual([['h1', 'h1'], []])
  })

  test('still blocks after a repair is canceled', () => {
    const cluster = withFailedDeploy()
    const repair = cluster.deploy('h1')
    cluster.runUntil('h1', 'draining')
    repair.isKilled = true
    expect([cluster.finish(cluster.deploy('h2')), drainedIn(cluster)]).toEqual([['E_DEPLOY_BLOCKED'], ['h1']])
  })
})

describe.each([
  ['waiting', 'canceled'],
  ['draining', 'canceled'],
  ['drained', 'canceled'],
  ['starting', 'canceled'],
  ['running', 'failed'],
  ['checking', 'failed'],
  ['rejoining', 'done'],
])('in phase %s', (phase, afterKill) => {
  test(`the deploy of a killed client ends as ${afterKill}`, () => {
    const cluster = new Cluster(3)
    const client = cluster.deploy('h1')
    cluster.runUntil('h1', phase)
    client.isKilled = true
    cluster.clock.run(CLIENT_MS + 1_000)
    const hasFailed = afterKill === 'failed'
    expect([cluster.node('h1').phase, drainedIn(cluster)]).toEqual([afterKill, hasFailed ? ['h1'] : []])
    expect(cluster.finish(cluster.deploy('h2'))).toEqual([hasFailed ? 'E_DEPLOY_BLOCKED' : 'done'])
  })

  test('a deploy survives a restart of its daemon', () => {
    const cluster = new Cluster(2)
    const clients = [cluster.deploy('h1'), cluster.deploy('h2')]
    cluster.runUntil('h1', phase)
    cluster.node('h1').daemon = undefined
    cluster.clock.run(5_000)
    cluster.restart('h1')
    expect(cluster.finish(...clients)).toEqual(['done', 'done'])
    expect([cluster.commands.toSorted(), drainedIn(cluster)]).toEqual([['h1', 'h2'], []])
  })
})

describe('under random faults', () => {
  const actions = [
    'deploy',
    'deploy',
    'bad deploy',
    'kill client',
    'crash',
    'restart',
    'undrain',
    'cut',
    'heal',
  ] as const
  const schedule = fc.record({
    size: fc.integer({ min: 2, max: 5 }),
    delays: fc.array(fc.oneof({ weight: 12, arbitrary: fc.nat(300) }, fc.nat(30_000), fc.constant(Infinity)), {
      minLength: 20,
      maxLength: 60,
    }),
    steps: fc.array(fc.tuple(fc.constantFrom(...actions), fc.nat(4), fc.nat(12_000)), { minLength: 15, maxLength: 30 }),
  })

  function check(numRuns: number): void {
    let commands = 0
    const property = fc.property(schedule, ({ size, delays, steps }) => {
      const cluster = new Cluster(size)
      const clients = new Map<string, Client[]>()
      let sent = 0
      cluster.delayMs = () => delays[sent++ % delays.length]!
      // From the start of its command, a node is out of service until its deploy is done or it is undrained.
      const holders = () =>
        [...cluster.nodes.values()].filter(
          ({ phase, record }) => ['running', 'checking', 'rejoining'].includes(phase!) || record.value?.failure,
        )
      for (const [action, number, waitMs] of steps) {
        const id = `h${(number % size) + 1}`
        const node = cluster.node(id)
        if (action.endsWith('deploy'))
          clients.set(id, [...(clients.get(id) ?? []), cluster.deploy(id, { fails: action === 'bad deploy' })])
        if (action === 'kill client') for (const client of clients.get(id) ?? []) client.isKilled = true
        if (action === 'crash') node.daemon = undefined
        if (action === 'restart') cluster.restart(id)
        if (action === 'undrain') node.daemon?.deploy.undrain()
        if (action === 'cut') cluster.cutOff = new Set([...cluster.cutOff, id])
        if (action === 'heal') cluster.cutOff = new Set()
        expect(
          cluster.clock.run(waitMs, () => holders().length > 1),
          'two holders',
        ).toBe(false)
      }
      commands += cluster.commands.length

      for (const client of [...clients.values()].flat()) client.isKilled = true
      cluster.cutOff = new Set()
      cluster.delayMs = () => 5
      for (const [id, { daemon }] of cluster.nodes) if (daemon === undefined) cluster.restart(id)
      cluster.clock.run(30_000)
      for (const { daemon } of cluster.nodes.values()) daemon!.deploy.undrain()
      const last = [...cluster.nodes.keys()].map((id) => cluster.deploy(id))
      expect(cluster.finish(...last)).toEqual(last.map(() => 'done'))
    })
    fc.assert(property, { seed: 1, numRuns })
    expect(commands).toBeGreaterThan(numRuns / 4)
  }

  test('there are never two holders, and all nodes can deploy afterwards', () => check(4))
  test('the same holds for many schedules', { tags: 'long' }, () => check(200))
})

describe('UDP flows and sticky clients', () => {
  test.each(['hasReleased', 'isKnown'] as const)('the command waits for %s, but not forever', (condition) => {
    const cluster = new Cluster(3)
    const node = cluster.node('h1')
    const client = cluster.deploy('h1')
    cluster.runUntil('h1', 'drained')
    expect(node.scope.released).toEqual([])
    node[condition] = false
    node.connections = 1
    cluster.clock.run(2_000, () => false)
    node.connections = 0
    cluster.clock.run(10_000, () => false)
    expect([node.phase, node.scope.released]).toEqual(['starting', undefined])
    expect(cluster.finish(client)).toEqual(['done'])
    expect(node.scope).toEqual({ paused: [], released: [] })
  })
})

describe('a deploy of single services', () => {
  const [MAIL, WEB] = [['mail'], ['web']]
  const failed = (services?: string[]): Cluster => {
    const cluster = new Cluster(3)
    expect(cluster.finish(cluster.deploy('h1', { services, fails: true }))).toEqual(['failed'])
    return cluster
  }

  test('drains and checks only those', () => {
    const cluster = new Cluster(3)
    const client = cluster.deploy('h1', { services: MAIL })
    cluster.runUntil('h1', 'running')
    expect([drainedIn(cluster), cluster.node('h1').scope]).toEqual([[], { paused: MAIL, released: MAIL }])
    expect(cluster.finish(client)).toEqual(['done'])
    expect(cluster.node('h1')).toMatchObject({ checked: MAIL, scope: { paused: [] } })
  })

  test('is refused on their last node', () => {
    const cluster = new Cluster(3)
    cluster.node('h1').isLast = true
    expect(cluster.finish(cluster.deploy('h1', { services: MAIL }))).toEqual(['E_DRAIN_LAST'])
    expect(cluster.node('h1').scope.paused).toEqual([])
  })

  test('leaves a drain of the operator in place', () => {
    const cluster = new Cluster(3)
    const client = cluster.deploy('h1', { services: MAIL })
    cluster.runUntil('h1', 'running')
    cluster.node('h1').isDrained = true
    expect([cluster.finish(client), drainedIn(cluster)]).toEqual([['done'], ['h1']])
  })

  test('that has failed keeps only those drained, also after a restart, and blocks the other nodes', () => {
    const cluster = failed(MAIL)
    const node = cluster.node('h1')
    node.scope = { paused: [], released: [] }
    cluster.restart('h1')
    expect([drainedIn(cluster), node.scope]).toEqual([[], { paused: MAIL, released: MAIL }])
    expect(cluster.finish(cluster.deploy('h2'))).toEqual(['E_DEPLOY_BLOCKED'])
    node.daemon!.deploy.undrain()
    expect(node.scope).toEqual({ paused: [], released: [] })
  })

  test.each([
    [MAIL, WEB, ['mail', 'web']],
    [MAIL, undefined, undefined],
    [undefined, WEB, undefined],
  ])('after a failure of %j, a deploy of %j checks %j', (before, services, checked) => {
    const cluster = failed(before)
    expect([cluster.finish(cluster.deploy('h1', { services })), drainedIn(cluster)]).toEqual([['done'], []])
    expect([cluster.node('h1').checked, cluster.node('h1').scope.paused]).toEqual([checked, []])
  })

  test('a canceled repair of the whole node returns to the failed services', () => {
    const cluster = failed(MAIL)
    cluster.node('h1').connections = 1
    const client = cluster.deploy('h1')
    cluster.runUntil('h1', 'drained')
    expect([drainedIn(cluster), cluster.node('h1').scope.released]).toEqual([['h1'], MAIL])
    client.isKilled = true
    cluster.runUntil('h1', 'failed')
    expect([drainedIn(cluster), cluster.node('h1').scope.paused]).toEqual([[], MAIL])
  })
})
