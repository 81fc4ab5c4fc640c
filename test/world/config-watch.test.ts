/** Broken and unapplied files are conditions. */
import { describe, expect, it, vi } from 'vitest'
import { generateClusterKey } from '../../gossip/links/cluster-key.ts'
import { inCluster, type Cluster } from './cluster.ts'
import { applyOn, TRUST } from './documents.ts'

const KEY = '/etc/dpr/cluster.key'
const edit = (changes: object) => (c: Cluster) => Object.assign(c.node('h1').config, changes)
const write = (path: string, text: string) => (c: Cluster) => c.node('h1').disk.set(path, Buffer.from(text))
const services = [{ protocol: 'tcp', port: 80, allow: ['192.0.2.0/24'] }]

describe('the files of a daemon', { tags: 'long' }, () => {
  it.each([
    [
      'a typo',
      edit({ services: [{ protocol: 'tcp', port: 80, alow: [] }] }),
      /yaml:1:\d+ is invalid \(services\[0\]\.alow\)/u,
    ],
    ['a wrong value', edit({ capacity: 'hunter2' }), /is invalid \(capacity\)/u],
    ['a pasted secret', edit({ hunter2: 1 }), /is invalid(?! \()/u],
    ['a reloadable change', edit({ services }), /changes to services; run dpr node reload/u],
    ['a change that needs a restart', edit({ name: 'hunter2' }), /changes to name; restart the daemon/u],
    ['a deleted cluster key', (c: Cluster) => c.node('h1').disk.delete(KEY), /would not start.*cluster\.key/u],
    ['another cluster key', write(KEY, generateClusterKey()), /cluster\.key\) are not those in use/u],
    ['a damaged identity', write('/var/lib/dpr/identity.key', 'hunter2'), /would not start.*identity/u],
    [
      'a missing CA file',
      edit({ services: [{ ...services[0], check: { type: 'https', ca: '/ca' } }] }),
      /would not start.*\/ca/u,
    ],
  ])('%s is reported without a reload, until it is undone', (_, change, text) =>
    inCluster({ nodes: 2 }, async (c) => {
      const node = c.node('h1')
      const [config, disk] = [{ ...node.config }, new Map(node.disk)]
      change(c)
      await c.pass(4_500)
      expect(await c.warnings()).toMatch(text)
      const seenByPeer = JSON.stringify(await c.get('h2', 'cluster/status'))
      expect(seenByPeer).toMatch(text)
      expect(seenByPeer).not.toContain('hunter2')
      node.config = config
      for (const [path, content] of disk) node.disk.set(path, content)
      await c.pass(1_100)
      expect(await c.warnings()).toBe('')
    }),
  )

  it('a failed reload is reported at once, and an edit with a prompt reload never', () =>
    inCluster({ nodes: 1 }, async (c) => {
      await expect(c.reload('h1', { capacity: -1 })).rejects.toThrow('one problem')
      expect(await c.warnings()).toContain('is invalid')
      await c.reload('h1', { capacity: 1 })
      edit({ services })(c)
      expect(await c.watch(2_500, () => c.warnings())).toEqual([''])
      await c.post('h1', 'reload')
      expect(await c.watch(6_000, () => c.warnings())).toEqual([''])
    }))

  it('a read error ends without a change of the file', () =>
    inCluster({ nodes: 1 }, async (c) => {
      const key = c.node('h1').disk.get(KEY)!
      // The simulated stamp is the content in hexadecimal.
      const failing = vi.spyOn(key, 'toString').mockImplementation((encoding) => {
        if (encoding === 'hex') return Buffer.from(key).toString('hex')
        throw new Error('EMFILE')
      })
      await expect(c.post('h1', 'reload')).rejects.toThrow('EMFILE')
      expect(await c.warnings()).toContain('would not start')
      failing.mockRestore()
      await c.pass(61_000)
      expect(await c.warnings()).toBe('')
    }))

  it('with a shared document, only edited services are reported, as not in force, also after a restart', () =>
    inCluster({ nodes: 1, config: TRUST }, async (c) => {
      await applyOn(c, 'h1', services)
      await c.pass(6_000)
      expect(await c.warnings()).toBe('')
      edit({ services: [{ protocol: 'tcp', port: 81 }] })(c)
      await c.pass(4_500)
      expect(await c.warnings()).toContain('not in force')
      expect(await c.warnings()).not.toContain('reload')
      c.terminate('h1')()
      await c.pass(15_000)
      expect(await c.warnings()).toContain('not in force')
      await expect(c.post('h1', 'reload')).rejects.toThrow('tcp/81 (added)')
      await c.reload('h1', { services })
      expect(await c.warnings()).toBe('')
    }))
})
