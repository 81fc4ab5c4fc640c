/** A VIP outlives the node whose file lists it. */
import { describe, expect, it } from 'vitest'
import type { ForgetJson, PeerJson } from '../../node/base/schema/control-api.ts'
import { inCluster, type Cluster } from './cluster.ts'

const VIP = '10.1.0.101'
/** Longer than it takes to release a VIP, and to keep one that has no record. */
const SETTLE_MS = 25_000

const forget = (c: Cluster, on: string, name: string) => c.post<ForgetJson>(on, 'peers/forget', { name })
const keepers = async (c: Cluster) => [...(await c.warnings()).matchAll(/so (\w+) keeps it/gu)].map(([, name]) => name)

async function stop(c: Cluster, name: string): Promise<() => void> {
  await c.post(name, 'stop')
  const start = c.node(name).hold('daemon')
  await c.within(60_000, () => !c.running.includes(name))
  await c.pass(1_000)
  return start
}

/** Leaves what `dpr join` starts with. */
function wipe(c: Cluster, name: string, keepsId = false): void {
  const { disk, config } = c.node(name)
  for (const path of disk.keys())
    if (path.startsWith('/var/lib/') && !(keepsId && path.endsWith('identity.key'))) disk.delete(path)
  config['published'] = []
}

async function expectServed(c: Cluster, by: string[]): Promise<void> {
  expect(await c.watch(SETTLE_MS, async () => (await c.pass(450), (await c.request()) !== undefined))).toEqual([true])
  expect(await keepers(c)).toEqual(by)
}

async function expectRetired(c: Cluster, vip = VIP): Promise<void> {
  await c.pass(SETTLE_MS)
  for (const name of c.running)
    expect((await c.status(name)).addresses.map(({ address }) => address)).not.toContain(vip)
  expect(await keepers(c)).toEqual([])
}

async function powerCycle(c: Cluster, returning = c.running): Promise<void> {
  const ends = new Map(c.running.map((name) => [name, c.powerOff(name)]))
  await c.pass(1_000)
  for (const name of returning) ends.get(name)!()
  await c.pass(40_000)
}

describe('a VIP that no file lists', { tags: 'long' }, () => {
  it('survives the rebuilding of each node and power cycles, until a file lists it', () =>
    inCluster({ nodes: 2 }, async (c) => {
      for (const name of ['h1', 'h2', 'h1']) {
        const powerOn = c.powerOff(name)
        await c.pass(10_000)
        wipe(c, name)
        powerOn()
        await expectServed(c, ['h1'])
        expect(await c.get<PeerJson[]>('h2', 'peers')).toHaveLength(2)
      }
      expect(await forget(c, 'h2', 'h1')).toMatchObject({ kept: [{ address: VIP, by: 'h1' }], retired: [] })
      await powerCycle(c)
      expect(await c.post('h1', 'reload')).toEqual({ changed: [], needRestart: [] })
      await expectServed(c, ['h1'])
      await c.reload('h2', { published: [VIP] })
      await expectServed(c, [])
      c.node('h2').config['published'] = []
      expect(await c.post('h2', 'reload')).toMatchObject({ retired: [VIP] })
      await expectRetired(c)
    }))

  it('stays when its node is removed and joins again with the same id', () =>
    inCluster({ nodes: 2 }, async (c) => {
      const start = await stop(c, 'h1')
      wipe(c, 'h1', true)
      start()
      await expectServed(c, ['h1'])
      await c.reload('h1', { published: [VIP] })
      await expectServed(c, [])
    }))

  it('goes to one of two new nodes without moving, is passed on, and ends only on request', () => {
    const held: (() => void)[] = []
    const prepare = (c: Cluster) => held.push(c.node('h3').hold('daemon'), c.node('h4').hold('daemon'))
    return inCluster({ nodes: 4, prepare }, async (c) => {
      await stop(c, 'h1')
      for (const name of ['h3', 'h4']) wipe(c, name, true)
      for (const start of held) start()
      await c.pass(10_000)
      const by = (await keepers(c))[0]!
      const retire = (on: string) => c.post(on, 'retire-vip', { address: VIP })
      await expect(retire(by)).rejects.toThrow('belongs to h1')
      expect(await forget(c, 'h2', 'h1')).toMatchObject({ kept: [{ address: VIP, by }], retired: [] })
      await expectServed(c, [by])
      expect((await c.status('h2')).addresses).toMatchObject([{ announcer: 'h2' }])
      await expect(retire('h2')).rejects.toThrow(`belongs to ${by}`)
      await stop(c, by)
      expect(await forget(c, 'h2', by)).toMatchObject({ kept: [{ address: VIP, by: 'h2' }] })
      await expectServed(c, ['h2'])
      expect(await retire('h2')).toEqual({ retired: [VIP] })
      await expectRetired(c)
      await powerCycle(c)
      await expectRetired(c)
    })
  })

  it('stays if it is the last one and its dead node is forgotten, also without the node that keeps it', () =>
    inCluster({}, async (c) => {
      c.powerOff('h1')
      await c.pass(10_000)
      expect(await forget(c, 'h2', 'h1')).toMatchObject({ kept: [{ address: VIP, by: 'h2' }], retired: [] })
      await expectServed(c, ['h2'])
      await powerCycle(c, ['h3'])
      await expectServed(c, [])
    }))

  it('stays when its node is dropped from the allow list', () =>
    inCluster({ nodes: 2 }, async (c) => {
      c.powerOff('h1')
      await c.pass(10_000)
      const allow = [(await c.status('h2')).id]
      await c.reload('h2', { gossip: { ...(c.node('h2').config['gossip'] as object), allow } })
      await expectServed(c, ['h2'])
      await powerCycle(c)
      await expectServed(c, ['h2'])
    }))

  it.each([
    ['a stopped node', 1, stop],
    ['a dead node, if other VIPs remain', 2, (c: Cluster, name: string) => (c.powerOff(name), c.pass(10_000))],
  ])('is retired with %s', (_, vips, end) =>
    inCluster({ nodes: 2, vips }, async (c) => {
      await end(c, 'h1')
      expect(await forget(c, 'h2', 'h1')).toMatchObject({ kept: [], retired: [VIP] })
      await expectRetired(c)
    }),
  )
})
