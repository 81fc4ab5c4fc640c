/** A daemon that is restarted again and again is a condition on its own node and on its peers. */
import { expect, test } from 'vitest'
import type { ClusterJson } from '../../node/base/schema/cluster-api.ts'
import type { PeerJson } from '../../node/base/schema/control-api.ts'
import { headline } from '../../node/interfaces/display/headline.ts'
import { STABLE_MS } from '../../node/state/restart-loops.ts'
import { inCluster, type Cluster } from './cluster.ts'

const LOOP = 'the daemon on h1 keeps restarting'

async function restart(c: Cluster, how: 'crash' | 'terminate', times: number, runsMs = 1_000): Promise<void> {
  for (let i = 0; i < times; i++) {
    const start = c[how]('h1')
    await c.within(60_000, () => !c.running.includes('h1'))
    start()
    await c.within(60_000, () => c.running.includes('h1') && c.node('h1').daemon!.isReady)
    await c.pass(runsMs)
  }
}

async function headlineOn(c: Cluster, name: string): Promise<string> {
  const cluster = await c.get<ClusterJson>(name, 'cluster/status')
  return headline(cluster)
    .map(({ text }) => text)
    .join('; ')
}

test('the third crash in a row raises the condition on all nodes, and a stable run ends it', () =>
  inCluster({ nodes: 2 }, async (c) => {
    await restart(c, 'crash', 2)
    expect(await c.warnings()).not.toContain(LOOP)
    await restart(c, 'crash', 1, 10_000)
    for (const name of c.names) {
      expect(await c.warnings([name])).toContain(`${LOOP}: 3 times in a row`)
      expect(await headlineOn(c, name)).toMatch(/^1 of 2 nodes serving; restart loop: h1/u)
      expect((await c.events('condition-raised', [name])).join('\n')).toContain(LOOP)
    }
    await c.pass(STABLE_MS)
    expect(await c.warnings()).not.toContain(LOOP)
    expect(await headlineOn(c, 'h2')).toBe('all 2 nodes serving')
    for (const name of c.names) expect((await c.events('condition-cleared', [name])).join('\n')).toContain(LOOP)
    await restart(c, 'crash', 1)
    expect(await c.warnings(['h2'])).toContain(`${LOOP}: 4 times in a row`)
    await restart(c, 'terminate', 1)
    expect(await c.warnings()).not.toContain(LOOP)
  }))

test('a peer sees a loop whose daemon never gets to serve, until the daemon stays away', { tags: 'long' }, () =>
  inCluster({ nodes: 2 }, async (c) => {
    const isSeen = async () => (await c.warnings(['h2'])).includes(LOOP)
    const isMet = async () => (await c.get<PeerJson[]>('h2', 'peers')).every(({ status }) => status === 'alive')
    let start = c.crash('h1')
    await c.within(60_000, async () => !(await isMet()))
    for (let i = 0; i < 4; i++) {
      start()
      while (!(await isMet())) await c.pass(1)
      expect(c.node('h1').daemon!.isReady).toBe(false)
      start = c.crash('h1')
      await c.within(60_000, async () => !(await isMet()))
    }
    expect(await isSeen()).toBe(true)
    await c.within(STABLE_MS + 30_000, async () => !(await isSeen()))
  }),
)

test('requested restarts raise the condition only from the tenth in a row', () =>
  inCluster({ nodes: 2 }, async (c) => {
    await restart(c, 'terminate', 9)
    expect(await c.warnings()).not.toContain(LOOP)
    await restart(c, 'terminate', 1)
    expect(await c.warnings(['h2'])).toContain(`${LOOP}: 10 times in a row`)
  }))
