/** A daemon that meets a peer of release 0.3.0 or older says so, and harms nothing. The old peer is h3. */
import { describe, expect, it } from 'vitest'
import { TOO_OLD } from '../node/members.ts'
import type { Cluster } from './cluster.ts'
import { withScriptedPeer } from './scripted-peer.ts'

const VIP_OF_H1 = '10.1.0.101'
const CLUSTER_FILE = '/var/lib/dpr/cluster.json'
const MESSAGE = 'h3 runs DPR 0.3.0 or older'

/** Stops a node, and leaves its files as an old release would. @returns a function that starts it */
async function stopAsOldRelease(c: Cluster, name: string): Promise<() => void> {
  const start = await stop(c, name)
  c.node(name).disk.delete(CLUSTER_FILE)
  return start
}

async function stop(c: Cluster, name: string): Promise<() => void> {
  const start = c.node(name).hold('daemon')
  await c.post(name, 'stop', { drainMs: 0 })
  await c.within(10_000, () => !c.running.includes(name))
  return start
}

async function untilServing(c: Cluster, name: string): Promise<void> {
  const isServing = async () =>
    c.running.includes(name) && (await c.status(name).catch(() => undefined))?.steering === 'on'
  await c.within(20_000, isServing)
}

async function criticalOn(c: Cluster, name: string): Promise<string[]> {
  const { conditions } = await c.status(name)
  return conditions.flatMap(({ code, severity }) => (severity === 'critical' ? code : []))
}

describe('the first start of this version', () => {
  it('ends next to a live old peer, before the node takes an address', () =>
    withScriptedPeer({}, async (c, peer) => {
      const start = await stopAsOldRelease(c, 'h1')
      peer.advertise(TOO_OLD)
      start()
      const seen = await c.watch(15_000, () =>
        peer.peers.find(({ record }) => record.name === 'h1')!.record.accepts.join(),
      )
      expect(seen).toEqual([''])
      expect(c.site.world.errors.splice(0).join()).toContain(MESSAGE)
      expect(peer.peers.map(({ status }) => status)).not.toContain('dead')
    }))

  it.each(['dead', 'left'])('serves if the old peer is %s', (status) =>
    withScriptedPeer({}, async (c, peer) => {
      peer.advertise(TOO_OLD)
      await c.pass(6_000)
      const start = await stopAsOldRelease(c, 'h1')
      if (status === 'dead') c.isolate('h3')
      else peer.process.post(() => void peer.membership.stop(true))
      await c.pass(10_000)
      start()
      await untilServing(c, 'h1')
      await c.within(20_000, async () => (await c.status('h1')).announces.includes(VIP_OF_H1))
      for (const name of c.running) expect(await criticalOn(c, name)).not.toContain('peer-too-old')
    }),
  )
})

describe('a node that has served with this version', () => {
  it('raises a critical condition, and starts again after a stop', () =>
    withScriptedPeer({}, async (c, peer) => {
      expect(await criticalOn(c, 'h1')).toEqual([])
      peer.advertise(TOO_OLD)
      ;(await stop(c, 'h1'))()
      await untilServing(c, 'h1')
      await c.pass(10_000)
      expect([await criticalOn(c, 'h1'), await criticalOn(c, 'h2')]).toEqual([['peer-too-old'], ['peer-too-old']])
      expect(await c.warnings(['h1'])).toContain(MESSAGE)
      expect(peer.peers.map(({ status }) => status)).toEqual(['alive', 'alive'])
    }))
})
