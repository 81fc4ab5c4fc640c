/** Starts that must not lift the access lists of the shared document: without its key, and without its file. */
import { describe, expect, it } from 'vitest'
import type { PeerJson } from '../../node/base/schema/control-api.ts'
import { publicKeyOf } from '../../node/features/configuration/operator-key.ts'
import { inCluster, type Cluster, type Setup } from './cluster.ts'
import {
  applyOn,
  codesOn,
  keyOf,
  marked,
  markOn,
  reboot,
  STATE,
  storedOn,
  TRUST,
  untilMark,
  wipe,
} from './documents.ts'

const THREE: Setup = { services: ['web'], config: TRUST }
const [FILE, COPY] = [`${STATE}/document.json`, `${STATE}/document-copy.json`]

describe('the first start', () => {
  async function addHost(c: Cluster, services: unknown[] | null, operatorKeys: string[] | undefined) {
    await applyOn(c, 'h1', services)
    const powerOn = c.powerOff('h3')
    await c.pass(10_000)
    await c.post('h1', 'peers/forget', { name: 'h3', force: true })
    wipe(c, 'h3')
    c.node('h3').config['operatorKeys'] = operatorKeys
    powerOn()
  }

  it.each([
    ['no operator key', undefined],
    ['another operator key', [publicKeyOf(keyOf('other'))]],
  ])('with %s is refused at every try, and leaves no member', { tags: 'long' }, (_, operatorKeys) =>
    inCluster(THREE, async (c) => {
      await addHost(c, marked(1), operatorKeys)
      const node = c.node('h3')
      expect(await c.watch(20_000, () => c.running.includes('h3') && node.daemon!.isReady)).toEqual([false])
      await c.within(5_000, () => !c.running.includes('h3'))
      const start = node.hold('daemon')
      await c.pass(3_000)
      const refusals = c.site.world.errors.splice(0)
      expect(refusals.length).toBeGreaterThan(1)
      for (const refusal of refusals) expect(refusal).toMatch(/would ignore .* of h1, h2/u)
      for (const name of ['h1', 'h2']) expect(await c.get<PeerJson[]>(name, 'peers')).toHaveLength(2)
      Object.assign(node.config, TRUST)
      start()
      await c.within(10_000, () => c.running.includes('h3') && node.daemon!.isReady)
      expect(await markOn(c, 'h3')).toBe(1)
    }),
  )

  it('without a peer in reach ends when the node meets its peers', { tags: 'long' }, () =>
    inCluster(THREE, async (c) => {
      await addHost(c, marked(1), undefined)
      const heal = c.partition(['h3'])
      const node = c.node('h3')
      await c.within(40_000, () => c.running.includes('h3') && node.daemon!.isReady)
      await c.pass(30_000)
      heal()
      await c.within(40_000, () => c.site.world.errors.length > 0)
      expect(await c.watch(10_000, () => c.running.includes('h3') && node.daemon!.isReady)).toEqual([false])
      await c.within(5_000, () => !c.running.includes('h3'))
      const start = node.hold('daemon')
      for (const refusal of c.site.world.errors.splice(0)) expect(refusal).toMatch(/would ignore/u)
      Object.assign(node.config, TRUST)
      start()
      await c.within(10_000, () => c.running.includes('h3') && node.daemon!.isReady)
    }),
  )

  it('without an operator key serves after a reset', { tags: 'long' }, () =>
    inCluster(THREE, async (c) => {
      await addHost(c, null, undefined)
      await c.within(10_000, () => c.running.includes('h3') && c.node('h3').daemon!.isReady)
    }),
  )

  it.each(['this release', '0.4.0'])('is over for a node that has served with %s', { tags: 'long' }, (release) =>
    inCluster(THREE, async (c) => {
      await addHost(c, null, undefined)
      await c.pass(15_000)
      await applyOn(c, 'h1', marked(1))
      await reboot(c, 'h3', () => release === '0.4.0' && c.node('h3').disk.delete(`${STATE}/cluster.json`))
      await c.within(3_000, async () => (await codesOn(c, 'h3')).includes('document-untrusted'))
    }),
  )
})

describe('a start without peers', { tags: 'long' }, () => {
  const DAMAGE: Record<string, (text: string) => string | undefined> = {
    truncated: (text) => text.slice(0, 200),
    empty: () => '',
    altered: (text) => text.replace(':80', ':22'),
    deleted: () => undefined,
  }
  const damage = (c: Cluster, path: string, how: string) => {
    const { disk } = c.node('h1')
    const text = DAMAGE[how]!(String(disk.get(path)))
    return text === undefined ? disk.delete(path) : disk.set(path, Buffer.from(text))
  }

  it.each(Object.keys(DAMAGE))('repairs a %s document.json from its copy', (how) =>
    inCluster({ ...THREE, nodes: 1 }, async (c) => {
      await applyOn(c, 'h1', marked(1))
      for (const path of [FILE, COPY, FILE]) {
        await c.pass(100)
        await reboot(c, 'h1', () => damage(c, path, how))
        expect([await markOn(c, 'h1'), await codesOn(c, 'h1')]).toEqual([1, []])
      }
    }),
  )

  it.each(Object.keys(DAMAGE))('keeps the last lists if both files are %s, until a peer has the document', (how) =>
    inCluster({ ...THREE, nodes: 2 }, async (c) => {
      const { hash } = await applyOn(c, 'h1', marked(3))
      await untilMark(c, 2_000, 3)
      // The simulated host has no nftables, and so saves no plan.
      const deny = ['198.18.0.0/32', '198.18.0.2/32', '198.18.0.4/32']
      const services = [{ protocol: 'tcp', ports: [{ first: 80, last: 80 }], list: 0 }]
      const plan = { interfaces: [], vips: [], nodeIps: [], anchors: [], elsewhere: [], members: [], services }
      c.node('h1').disk.set(`${STATE}/access.json`, Buffer.from(JSON.stringify({ ...plan, lists: [{ deny }] })))
      const heal = c.partition(['h1'])
      await reboot(c, 'h1', () => [FILE, COPY].map((path) => damage(c, path, how)))
      await reboot(c, 'h1')
      expect([await markOn(c, 'h1'), await codesOn(c, 'h1')]).toEqual([3, ['document-damaged']])
      heal()
      await c.within(10_000, () => storedOn(c, 'h1')?.hash === hash)
      expect(await codesOn(c, 'h1')).toEqual([])
    }),
  )

  it('admits no client if the lists are lost too, until the next apply', () =>
    inCluster({ ...THREE, nodes: 1 }, async (c) => {
      await applyOn(c, 'h1', marked(3))
      await c.pass(100)
      await reboot(c, 'h1', () => [FILE, COPY].map((path) => damage(c, path, 'empty')))
      await c.pass(5_000)
      expect(await c.request()).toBeUndefined()
      await applyOn(c, 'h1', marked(3))
      await untilMark(c, 5_000, 3)
      expect(await c.request()).toBe('h1')
    }))
})
