/** A node whose disk is stuck keeps serving, takes over VIPs, and acknowledges nothing that it must store first. */
import { describe, expect, it } from 'vitest'
import type { LastDeployJson } from '../../node/base/schema/deploy-api.ts'
import type { DrainJson } from '../../node/base/schema/drain-api.ts'
import { firstInCi } from '../long.ts'
import { type Cluster, inCluster } from './cluster.ts'
import { deploy } from './deploys.ts'
import { applyOn, marked, STATE, storedOn, TRUST, untilMark } from './documents.ts'

/** @returns a function that ends the fault */
function stick(c: Cluster, name: string, directory = '/', onlyWrites = false): () => void {
  const node = c.node(name)
  node.isDiskStuck = (path, access) => path.startsWith(directory) && (access === 'write' || !onlyWrites)
  return () => void (node.isDiskStuck = () => false)
}

const codesOn = async (c: Cluster, name: string) => (await c.status(name)).conditions.map(({ code }) => code)

firstInCi().each(['floating-vip', 'node-ip', 'anycast'] as const)(
  "in %s mode, no request is lost during a peer's deploy, a new document and a ban",
  (mode) =>
    inCluster({ mode, config: TRUST }, (c) =>
      c.withTraffic(async () => {
        const repair = stick(c, 'h1')
        const { hash } = await applyOn(c, 'h2', marked(1))
        await c.post('h1', 'ban', { blocks: ['198.18.9.9'], forMs: 600_000, reason: 'spam' })
        await untilMark(c, 15_000, 1)
        expect(await deploy(c, 'h3')).toBe('done')
        expect(await codesOn(c, 'h1')).toContain('file-unsaved')
        expect((await c.status('h1')).configuration.document?.saved).toBe(false)
        repair()
        await c.pass(2_000)
        expect([storedOn(c, 'h1')?.hash, await codesOn(c, 'h1')]).toEqual([hash, []])
      }),
    ),
)

it('a failover does not wait for the disk', () =>
  inCluster({ nodes: 2 }, async (c) => {
    stick(c, 'h2')
    c.powerOff('h1')
    await c.pass(10_000)
    expect(await c.request()).toBe('h2')
  }))

it('a grant that is not on disk is no vote', () =>
  inCluster({ nodes: 2 }, async (c) => {
    const repair = stick(c, 'h1', STATE, true)
    expect(await deploy(c, 'h2')).toBe('E_DEPLOY_NO_MAJORITY')
    repair()
    expect(await deploy(c, 'h2')).toBe('done')
  }))

describe('a stuck or slow disk', { tags: 'long' }, () => {
  it('does not give a vote if it is full', () =>
    inCluster({ nodes: 2 }, async (c) => {
      c.node('h1').isDiskFull = true
      expect(await deploy(c, 'h2')).toBe('E_DEPLOY_NO_MAJORITY')
    }))

  it.each(['waiting', 'starting'])("keeps the node's own deploy in the phase %s", (phase) =>
    inCluster({}, async (c) => {
      const current = async () => (await c.get<LastDeployJson>('h1', 'deploy')).deploy?.phase
      const outcome = deploy(c, 'h1')
      while ((await current()) !== phase) await c.pass(1)
      const repair = stick(c, 'h1', STATE, true)
      expect(await c.watch(20_000, current)).toEqual([phase])
      repair()
      expect(await outcome).toBe('done')
    }),
  )

  it('only delays a deploy if all nodes need a second for each write', () =>
    inCluster({}, async (c) => {
      for (const name of c.names) c.node(name).writeMs = 1_000
      expect(await deploy(c, 'h1')).toBe('done')
    }))

  it('does not delay a drain, which a restart keeps', () =>
    inCluster({}, async (c) => {
      const repair = stick(c, 'h1', '/run', true)
      expect((await c.post<DrainJson>('h1', 'drain')).draining).toBe(true)
      const start = c.terminate('h1')
      await c.pass(3_000)
      repair()
      start()
      await c.pass(10_000)
      expect((await c.get<DrainJson>('h1', 'drain')).draining).toBe(true)
    }))

  it('takes a reload while the state directory is frozen', () =>
    inCluster({}, async (c) => {
      stick(c, 'h1', STATE, true)
      c.node('h1').config = { ...c.node('h1').config, capacity: 7 }
      expect(await c.post('h1', 'reload')).toMatchObject({ changed: ['capacity'] })
    }))
})
