/** Sticky clients keep their node through rotations of the cluster key. */
import { hash } from 'node:crypto'
import { describe, expect, it } from 'vitest'
import { clusterKeyText } from '../../gossip/links/cluster-key.ts'
import { addressesOf } from '../../lab/world/spec.ts'
import { inCluster, type Cluster } from './cluster.ts'
import { TRUST } from './documents.ts'
import { conditionsOn, KEY_FILE, rotate } from './rotation.ts'
import { withScriptedPeer } from './scripted-peer.ts'

const FILE = '/var/lib/dpr/hash-key.json'
const services = [{ name: 'web', protocol: 'tcp', port: 80, affinity: 'client' }]
const SETUP = { mode: 'node-ip', config: { ...TRUST, services } } as const
const SETTLE_MS = 30_000

/** Returns the node of each client, which must be the same through all entry nodes. */
async function placement(c: Cluster): Promise<unknown[]> {
  await c.pass(SETTLE_MS)
  const nodes = []
  for (let client = 0; client < 8; client++) {
    const reached = new Set(await Promise.all(addressesOf(c.site.world.spec).map((one) => c.request(one, client))))
    expect([...reached]).toEqual([expect.any(String)])
    nodes.push(...reached)
  }
  return nodes
}

async function rotateByHand(c: Cluster, apply: (name: string) => Promise<unknown>): Promise<void> {
  const [old, next] = [c.node('h1').disk.get(KEY_FILE)!, Buffer.from(clusterKeyText(new Uint8Array(32).fill(1)))]
  const names = c.running
  for (const [first, other] of [[old, next], [next, old], [next]]) {
    for (const name of names) {
      const { disk, config } = c.node(name)
      disk.set(KEY_FILE, first!).set('/etc/dpr/other', other ?? old)
      config['gossip'] = { ...(config['gossip'] as object), otherClusterKeyFiles: other ? ['/etc/dpr/other'] : [] }
      await apply(name)
    }
  }
  await c.pass(1_000)
}

function restart(c: Cluster, name: string): Promise<void> {
  c.terminate(name)()
  return c.pass(5_000)
}

/** Restarts nodes at once with a hash key of their own. */
async function plant(c: Cluster, names: readonly string[]): Promise<void> {
  const clusterKeys = [(await c.status('h1')).keys[0]!.fingerprint]
  for (const name of names) {
    c.crash(name)()
    c.node(name).disk.set(FILE, Buffer.from(JSON.stringify({ key: '7'.repeat(32), origin: '00000000', clusterKeys })))
    c.node(name).disk.delete('/var/lib/dpr/members.json')
  }
}

it('keeps the hash key if the only peer changes its vote', () =>
  withScriptedPeer({ nodes: 2, config: SETUP.config }, async (c, peer) => {
    const before = (await c.status('h1')).hashKey
    const key = new Uint8Array(16)
    peer.membership.onAsk({ name: 'hash-key', requestBytes: 1_024, responseBytes: 1_024, read: () => true }, () => key)
    for (const hashKey of [peer.peers[0]!.record.hashKey!, `00000000${hash('sha256', key).slice(0, 16)}`]) {
      peer.advertise({ hashKey })
      await c.pass(1_000)
    }
    expect([(await c.status('h1')).hashKey, await conditionsOn(c, 'h1')]).toEqual([before, ['hash-key-differs']])
  }))

describe('the hash key', { tags: 'long' }, () => {
  it.each([
    ['the command', 'bpf', (c: Cluster) => rotate(c, 'h1')],
    ['reloads', 'tun', (c: Cluster) => rotateByHand(c, (name) => c.reload(name, {}))],
    ['restarts', 'bpf', (c: Cluster) => rotateByHand(c, (name) => restart(c, name))],
  ] as const)('outlives a rotation by %s (%s), a restart and a power failure', (_, datapath, act) =>
    inCluster({ ...SETUP, datapath }, async (c) => {
      const before = await placement(c)
      expect(c.node('h1').disk.has(FILE)).toBe(false)
      await act(c)
      await restart(c, 'h3')
      expect(await placement(c)).toEqual(before)
      for (const name of c.names) c.powerOff(name)()
      expect(await placement(c)).toEqual(before)
    }),
  )

  it.each([
    { nodes: 2, isCutOff: false },
    { nodes: 2, isCutOff: true },
    { nodes: 3, isCutOff: false },
  ])('reaches all nodes that missed the rotation from the only one that did not: %o', ({ nodes, isCutOff }) =>
    inCluster({ ...SETUP, nodes }, async (c) => {
      const before = await placement(c)
      const starts = c.names.slice(1).map((name) => c.powerOff(name))
      await c.pass(10_000)
      await rotate(c, 'h1', { force: true })
      for (const name of c.names) c.node(name).disk.set(KEY_FILE, c.node('h1').disk.get(KEY_FILE)!)
      const heal = c.partition(isCutOff ? ['h1'] : [])
      for (const start of starts) start()
      await c.pass(20_000)
      heal()
      expect(await placement(c)).toEqual(before)
    }),
  )

  it('keeps the connections of the policy hash through a rotation', () =>
    inCluster({ config: { ...TRUST, policy: { name: 'hash' } } }, (c) =>
      c.withTraffic(() => rotate(c, 'h1').then(() => c.pass(5_000))),
    ))

  it('returns to a node that has lost it and starts alone', () =>
    inCluster({ ...SETUP, nodes: 2 }, async (c) => {
      const { oldKey } = await rotate(c, 'h1')
      await c.pass(10_000)
      const heal = c.partition(['h2'])
      c.crash('h2')()
      c.node('h2').disk.delete(FILE)
      await c.pass(1_000)
      await c.within(SETTLE_MS, () => c.node('h2').daemon!.isReady)
      await c.pass(100)
      heal()
      await c.within(SETTLE_MS, async () => (await c.status('h2')).hashKey === oldKey)
    }))

  it('does not follow a single node', () =>
    inCluster(SETUP, async (c) => {
      const before = await placement(c)
      const heal = c.partition(['h3'])
      await plant(c, ['h3'])
      await c.pass(20_000)
      expect((await c.status('h3')).hashKey).toBe('00000000')
      heal()
      expect(await placement(c)).toEqual(before)
    }))

  it('converges after a tie', () =>
    inCluster({ ...SETUP, nodes: 4 }, async (c) => {
      await rotate(c, 'h1')
      const heal = c.partition(['h3', 'h4'])
      await plant(c, ['h3', 'h4'])
      await c.pass(20_000)
      heal()
      await placement(c)
      expect(await conditionsOn(c, 'h1')).toEqual([])
    }))

  it('names a node that keeps another key', () =>
    withScriptedPeer({ config: SETUP.config }, async (c, peer) => {
      expect(await conditionsOn(c, 'h1')).toEqual([])
      peer.advertise({ hashKey: '0'.repeat(24) })
      await c.pass(2_000)
      expect(await c.warnings(['h2'])).toContain('the hash key differs on h3')
    }))
})
