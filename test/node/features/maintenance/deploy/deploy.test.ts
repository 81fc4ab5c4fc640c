/** The phases of one node's deploy. test/world/deploys.test.ts has the turns of several nodes. */
import { beforeEach, describe, expect, test } from 'vitest'
import type { DeployPhase, DeployStep } from '../../../../../node/base/schema/deploy-api.ts'
import { CLIENT_MS } from '../../../../../node/features/maintenance/deploy/deploy.ts'
import { DeployNode, participantOf, TICK_MS } from './deploy-node.ts'

const [MAIL, WEB] = [['mail'], ['web']]
const NO_SCOPE = { paused: [], released: [] }

let node: DeployNode
let deploys = 0
beforeEach(() => void (node = new DeployNode()))

/** Starts a client. @returns a function that repeats its steps until a phase, and returns the time that this took */
function deploy(services?: string[], afterCommand: DeployStep = 'finish'): (until: DeployPhase) => number {
  const request = { id: `deploy-${++deploys}`, force: false, services, why: 'the command exited with 1' }
  let step: DeployStep = 'drain'
  return (until) => {
    for (let ms = 0; ms < 120_000; ms += TICK_MS) {
      const { phase } = node.daemon!.deploy.step({ ...request, step })
      if (phase === 'drained') step = 'run'
      if (phase === 'running') step = afterCommand
      if (phase === until || node.clock.run(TICK_MS, () => node.phase === until)) return ms
    }
    throw new Error(`the phase is ${node.phase} instead of ${until}`)
  }
}

test.each([
  ['waiting', 'canceled'],
  ['draining', 'canceled'],
  ['drained', 'canceled'],
  ['starting', 'canceled'],
  ['running', 'failed'],
  ['checking', 'failed'],
  ['rejoining', 'done'],
] as const)('the deploy of a client that is killed in phase %s ends as %s', (phase, end) => {
  deploy()(phase)
  node.clock.run(CLIENT_MS + 1_000)
  expect([node.phase, node.isDrained]).toEqual([end, end === 'failed'])
})

test('a deploy fails if peers never can use the node again', () => {
  node.isReachable = false
  deploy()('failed')
  expect(node.isDrained).toBe(true)
})

test('the drain is undone if the node becomes the last one before the command', () => {
  const runUntil = deploy()
  runUntil('draining')
  node.isLast = true
  expect(() => runUntil('running')).toThrow('last')
  expect(node.isDrained).toBe(false)
})

test.each(['hasReleased', 'isKnown'] as const)('the command waits for %s, but not forever', (condition) => {
  const runUntil = deploy()
  runUntil('drained')
  expect(node.scope.released).toEqual([])
  node[condition] = false
  runUntil('starting')
  expect(runUntil('running')).toBeGreaterThan(10_000)
  expect(node.scope.released).toBeUndefined()
  runUntil('done')
  expect(node.scope).toEqual(NO_SCOPE)
})

test("the peers' web clients leave from the drain to the end of the command", () => {
  const runUntil = deploy()
  const phases = ['draining', 'drained', 'running', 'checking', 'done'] as const
  const leaving = phases.filter((phase) => {
    runUntil(phase)
    return node.scope.isDeploying
  })
  expect(leaving).toEqual(['draining', 'drained', 'running'])
})

describe('a deploy of single services', () => {
  test('drains and checks only those', () => {
    const runUntil = deploy(MAIL)
    runUntil('running')
    expect([node.isDrained, node.scope]).toEqual([
      false,
      { paused: MAIL, released: MAIL, stopping: MAIL, isDeploying: true },
    ])
    runUntil('done')
    expect([node.checked, node.scope]).toEqual([MAIL, NO_SCOPE])
  })

  test('is refused on their last node', () => {
    node.isLast = true
    expect(() => deploy(MAIL)('running')).toThrow('last')
    expect(node.scope).toEqual(NO_SCOPE)
  })

  test('leaves a drain of the operator in place', () => {
    const runUntil = deploy(MAIL)
    runUntil('running')
    node.isDrained = true
    runUntil('done')
    expect(node.isDrained).toBe(true)
  })

  test('that has failed keeps only those drained, also after a restart', () => {
    deploy(MAIL, 'abort')('failed')
    node.scope = NO_SCOPE
    node.daemon = participantOf(node)
    expect([node.isDrained, node.scope]).toEqual([false, { paused: MAIL, released: MAIL }])
    node.daemon.deploy.undrain()
    expect(node.scope).toEqual(NO_SCOPE)
  })

  test.each([
    [MAIL, WEB, ['mail', 'web']],
    [MAIL, undefined, undefined],
    [undefined, WEB, undefined],
  ])('after a failure of %j, a deploy of %j checks %j', (before, services, checked) => {
    deploy(before, 'abort')('failed')
    deploy(services)('done')
    expect([node.isDrained, node.checked, node.scope]).toEqual([false, checked, NO_SCOPE])
  })

  test('a canceled repair of the whole node returns to the failed services', () => {
    deploy(MAIL, 'abort')('failed')
    deploy()('drained')
    expect([node.isDrained, node.scope.released]).toEqual([true, MAIL])
    node.clock.run(CLIENT_MS + 1_000)
    expect([node.phase, node.isDrained, node.scope.paused]).toEqual(['failed', false, MAIL])
  })
})
