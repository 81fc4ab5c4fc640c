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

async function fail(c: Cluster, name: string): Promise<() => void> {
  const powerOn = c.powerOff(name)
  await c.pass(10_000)
  return powerOn
}

/** Starts h1 and h2. The script lets the other nodes join. */
function withNewNodes(names: string[], script: (c: Cluster, join: () => Promise<void>) => Promise<void>) {
  let starts: (() => void)[] = []
  const prepare = (c: Cluster) => (starts = names.map((name) => c.node(name).hold('daemon')))
  return inCluster({ nodes: 2 + names.length, prepare }, (c) =>
    script(c, () => {
      for (const name of names) wipe(c, name, true)
      for (const start of starts) start()
      return c.pass(10_000)
    }),
  )
}

async function owners(c: Cluster): Promise<string> {
  const all = await Promise.all(c.running.map((name) => c.status(name)))
  return all.flatMap(({ name, announces }) => (announces.includes(VIP) ? name : [])).join()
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

  it('goes to one of two nodes that replace a failed one, does not move, and ends on request', () =>
    withNewNodes(['h3', 'h4'], async (c, join) => {
      await fail(c, 'h1')
      await join()
      const by = (await keepers(c))[0]!
      const retire = (on: string) => c.post(on, 'retire-vip', { address: VIP })
      await expect(retire(by)).rejects.toThrow('belongs to h1')
      expect(await forget(c, 'h2', 'h1')).toMatchObject({ kept: [{ address: VIP, by }], retired: [] })
      await expectServed(c, [by])
      expect(await owners(c)).toBe('h2')
      await expect(retire('h2')).rejects.toThrow(`belongs to ${by}`)
      expect(await retire(by)).toEqual({ retired: [VIP] })
      await expectRetired(c)
      await powerCycle(c)
      await expectRetired(c)
    }))

  it.each([
    ['a shutdown', stop],
    ['a power cut', fail],
  ])('stays with its owner and fails back if a node joins during %s', (_, end) =>
    withNewNodes(['h3'], async (c, join) => {
      const start = await end(c, 'h1')
      await c.withTraffic(async () => {
        await join()
        expect(await owners(c)).toBe('h2')
        start()
        await c.pass(SETTLE_MS)
      })
      expect(await owners(c)).toBe('h1')
      expect(await c.events('claimed', ['h3'])).toEqual([])
      expect(await c.warnings()).toBe('')
    }),
  )

  it('is retired with a stopped node, although another node has joined since', () =>
    withNewNodes(['h3'], async (c, join) => {
      await stop(c, 'h1')
      await join()
      expect(await forget(c, 'h2', 'h1')).toMatchObject({ kept: [], retired: [VIP] })
      await expectRetired(c)
    }))

  it('stays with a new host that has the name of a stopped node', () =>
    withNewNodes(['h3'], async (c, join) => {
      await stop(c, 'h1')
      c.node('h3').config['name'] = 'h1'
      await join()
      expect(await forget(c, 'h2', 'h1')).toMatchObject({ kept: [{ address: VIP, by: 'h1' }], retired: [] })
      await expectServed(c, ['h1'])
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
    ['a stopped node', stop],
    ['a dead node', fail],
  ])('is retired with %s', (_, end) =>
    inCluster({ nodes: 2 }, async (c) => {
      await end(c, 'h1')
      expect(await forget(c, 'h2', 'h1')).toMatchObject({ kept: [], retired: [VIP] })
      await expectRetired(c)
    }),
  )
})
