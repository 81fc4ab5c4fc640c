/** Storage and distribution of the shared document, with whole daemons in virtual time. */
import { describe, expect, it } from 'vitest'
import { parseServicesFile } from '../../node/base/config/services-file.ts'
import type { ConvergenceJson } from '../../node/base/schema/convergence-api.ts'
import { encodePageRequest, TOPIC_DOCUMENT_PAGE } from '../../node/features/configuration/document-messages.ts'
import { SERVICES_BYTES_MAX } from '../../node/base/config/service-keys.ts'
import { ANCESTORS_MAX } from '../../node/features/configuration/document.ts'
import { publicKeyOf } from '../../node/features/configuration/operator-key.ts'
import { inCluster, type Cluster, type Setup } from './cluster.ts'
import { Attacker, ATTACKS, REPLAY } from './document-attacks.ts'
import { applyOn, codesOn, documentOf, keyOf, marked, markOn, storedOn, TRUST, untilMark } from './documents.ts'
import { withScriptedPeer } from './scripted-peer.ts'

const FILE = '/var/lib/dpr/document.json'
const COPY = '/var/lib/dpr/document-copy.json'
const THREE: Setup = { services: ['web'], config: TRUST }
const TWO: Setup = { ...THREE, nodes: 2 }
const OTHER = keyOf('other')
const TRUST_OTHER = { operatorKeys: [publicKeyOf(OTHER)] }

/** Returns the time from the opening of the control socket until the daemon serves, and the mark at that moment. */
async function observeStart(c: Cluster, name: string): Promise<{ ms: number; mark: number | undefined }> {
  while (!(await c.status(name).catch(() => false))) await c.pass(5)
  const openedMs = c.nowMs
  while (!c.node(name).daemon!.isReady) await c.pass(5)
  return { ms: c.nowMs - openedMs, mark: await markOn(c, name) }
}

describe('distribution', { tags: 'long' }, () => {
  it.each([
    [5, 2_000],
    [20, 3_000],
  ])('puts a change in force on %i nodes within %i ms', (nodes, ms) =>
    inCluster({ ...THREE, nodes }, async (c) => {
      expect((await c.status('h2')).configuration).toEqual({ source: 'files', document: null })
      const { hash } = await applyOn(c, 'h1', marked(1))
      await untilMark(c, ms, 1)
      expect((await c.status('h2')).configuration).toMatchObject({ source: 'document', document: { version: 1, hash } })
      await applyOn(c, 'h3', null)
      await untilMark(c, ms, 0)
      expect((await c.status('h2')).configuration).toMatchObject({ source: 'files', document: { version: 2 } })
    }),
  )

  it('transfers a body of many pages, which split characters', () =>
    inCluster(TWO, async (c) => {
      const { signed, hash } = documentOf(marked(1), undefined, { previous: ['€a€'.repeat(140_000)] })
      await c.post('h1', 'config', { document: signed })
      await untilMark(c, 2_000, 1)
      await c.within(100, () => storedOn(c, 'h2')?.hash === hash)
    }))

  it('refuses bad documents, and ignores the current one', () =>
    inCluster(TWO, async (c) => {
      const first = await applyOn(c, 'h1', marked(1))
      const second = await applyOn(c, 'h1', marked(2))
      const { header, body } = documentOf(marked(3), second).signed
      const rows = {
        'wrong signature': { header: { ...header, signature: first.signed.header.signature }, body },
        'does not match its signature': { header, body: body.replace(':80', ':22') },
        'does not list the key': documentOf(marked(3), second, { key: OTHER }).signed,
        'has version 1, and is older than version 2': first.signed,
        'conflicts with the concurrent version 2': documentOf(marked(3), first, { signedAtMs: 8e15 }).signed,
        'is of another cluster: it names the cluster key 0badc0de': documentOf(marked(3), second, {
          cluster: '0badc0de',
        }).signed,
        'is of another cluster: it names no cluster key': documentOf(marked(3), undefined, { cluster: null }).signed,
        'too large': documentOf(['x'.repeat(SERVICES_BYTES_MAX)], second).signed,
      }
      for (const [text, document] of Object.entries(rows))
        await expect(c.post('h1', 'config', { document })).rejects.toThrow(text)
      await c.post('h1', 'config', { document: second.signed })
      await untilMark(c, 2_000, 2)
      expect(storedOn(c, 'h1')).toEqual(second)
      expect(await c.events('document', ['h1'])).toHaveLength(2)
    }))

  it('with a full disk, refuses a command, but follows a peer and saves later', () =>
    inCluster(TWO, async (c) => {
      c.node('h2').isDiskFull = true
      await expect(applyOn(c, 'h2', marked(1))).rejects.toThrow('ENOSPC')
      expect(await c.watch(1_000, () => markOn(c, 'h2'))).toEqual([0])
      const { hash } = await applyOn(c, 'h1', marked(2))
      await untilMark(c, 2_000, 2)
      expect(await c.warnings(['h2'])).toContain(`cannot write ${FILE}`)
      c.node('h2').isDiskFull = false
      await c.within(6_000, () => storedOn(c, 'h2')?.hash === hash)
      expect(await c.warnings(['h2'])).not.toContain(FILE)
    }))

  it('reports what a node cannot apply', () =>
    withScriptedPeer(TWO, async (c) => {
      expect(await codesOn(c, 'h1')).toEqual([])
      await applyOn(c, 'h1', [...marked(1), { protocol: 'sctp', port: 9 }])
      expect(await codesOn(c, 'h1')).toEqual(['document-unapplied'])
    }))
})

describe('a start', { tags: 'long' }, () => {
  it.each(['returning', 'fresh'])('of a %s node whose first peer is stale waits for the newer document', (kind) =>
    inCluster(THREE, async (c) => {
      await applyOn(c, 'h1', marked(1))
      await untilMark(c, 2_000, 1)
      const powerOn = c.powerOff('h3')
      if (kind === 'fresh')
        for (const path of [FILE, COPY, '/var/lib/dpr/cluster.json', '/var/lib/dpr/members.json'])
          c.node('h3').disk.delete(path)
      c.node('h3').config['gossip'] = { mdns: false, seeds: ['10.1.0.2:7600'] }
      await c.reload('h2', TRUST_OTHER)
      await applyOn(c, 'h1', marked(2))
      await c.pass(10_000)
      const heal = c.drop(({ from, to }) => from === 'h1' && to === 'h3')
      powerOn()
      await c.within(10_000, () => c.status('h3').then(Boolean, () => false))
      void c.pass(800).then(heal)
      expect(await observeStart(c, 'h3')).toMatchObject({ mark: 2 })
    }),
  )

  it.each([
    ['a lone node', 1, [], 20],
    ['a node with live peers', 3, [], 100],
    ['a node with one dead peer', 3, ['h3'], 700],
    ['a node whose peers are all dead', 2, ['h2'], 2_100],
  ])('of %s uses the stored document with little delay', (_, nodes, dead, extraMs) =>
    inCluster({ ...THREE, nodes }, async (c) => {
      await applyOn(c, 'h1', marked(1))
      for (const name of dead) c.powerOff(name)
      const reboot = async () => {
        await c.pass(10_000)
        c.powerOff('h1')()
        return observeStart(c, 'h1')
      }
      const withKeys = await reboot()
      delete c.node('h1').config['operatorKeys']
      const without = await reboot()
      expect([withKeys.mark, without.mark]).toEqual([1, 1])
      expect(withKeys.ms - without.ms).toBeLessThan(extraMs)
    }),
  )

  it('of a reinstalled node without seeds waits until a peer has found it', () =>
    inCluster(TWO, async (c) => {
      await applyOn(c, 'h1', marked(1))
      const powerOn = c.powerOff('h2')
      const { disk, config } = c.node('h2')
      for (const path of disk.keys()) if (path.startsWith('/var/lib/dpr/')) disk.delete(path)
      config['gossip'] = { mdns: false, seeds: [] }
      await c.pass(20_000)
      powerOn()
      expect(await observeStart(c, 'h2')).toMatchObject({ mark: 1 })
    }))

  it('waits 5 s for a newer document that is withheld', () =>
    withScriptedPeer(TWO, async (c, peer) => {
      new Attacker(peer).run(ATTACKS['withholds the body']!, documentOf(marked(1)))
      c.powerOff('h1')()
      expect((await observeStart(c, 'h1')).ms).toBeCloseTo(5_000, -3)
    }))
})

describe('concurrent changes', { tags: 'long' }, () => {
  it('keep the losing services, and are reported until the next change', () =>
    inCluster(TWO, async (c) => {
      const startH2 = c.powerOff('h2')
      await applyOn(c, 'h1', marked(1))
      const startH1 = c.powerOff('h1')
      startH2()
      await observeStart(c, 'h2')
      await applyOn(c, 'h2', marked(2))
      startH1()
      expect(await observeStart(c, 'h1')).toMatchObject({ mark: 2 })
      c.powerOff('h1')()
      await observeStart(c, 'h1')
      expect(await c.warnings()).toMatch(
        /version 1 \(applied on h1 at .* lost to the concurrent version 1 \(applied on h2/u,
      )
      const saved = parseServicesFile(String(c.node('h1').disk.get('/var/lib/dpr/lost-services.yaml')), 'lost')
      await applyOn(c, 'h2', saved)
      await untilMark(c, 2_000, 1)
      expect(await codesOn(c, 'h1')).toEqual([])
    }))

  it.each([ANCESTORS_MAX, ANCESTORS_MAX + 1])('are not reported by a node that has missed %i versions', (missed) =>
    inCluster(TWO, async (c) => {
      await applyOn(c, 'h1', marked(1))
      await untilMark(c, 2_000, 1)
      const heal = c.partition(['h1'])
      for (let i = 0; i < missed; i++) await applyOn(c, 'h1', marked(2))
      heal()
      await untilMark(c, 10_000, 2)
      expect(await codesOn(c, 'h2')).toEqual([])
    }),
  )
})

describe('a new operator key', { tags: 'long' }, () => {
  it.each([
    [7, 8],
    [Number.MAX_SAFE_INTEGER, 1],
  ])('replaces version %i of a removed key with version %i', (version, next) =>
    inCluster(TWO, async (c) => {
      const old = documentOf(marked(1), { ...documentOf([]), version: version - 1 })
      await c.post('h1', 'config', { document: old.signed })
      await untilMark(c, 2_000, 1)
      await c.reload('h1', TRUST_OTHER)
      expect([await markOn(c, 'h1'), await codesOn(c, 'h1')]).toEqual([1, ['document-signer-removed']])
      expect(await applyOn(c, 'h1', marked(2), OTHER)).toMatchObject({ version: next })
      await c.pass(3_000)
      expect(await codesOn(c, next > version ? 'h2' : 'h1')).toEqual(['document-untrusted'])
      const convergence = () => c.get<ConvergenceJson>('h1', 'cluster/convergence')
      expect((await convergence()).pending.map(({ why }) => why)).toContain(
        'the shared document differs from that of h2',
      )
      await c.reload('h2', TRUST_OTHER)
      await untilMark(c, 2_000, 2)
      await c.within(10_000, async () => (await convergence()).settled)
      expect([await codesOn(c, 'h1'), await codesOn(c, 'h2')]).toEqual([[], []])
    }),
  )

  it('does not let a member replay an old document of a remaining key', () =>
    withScriptedPeer(
      { ...TWO, config: { operatorKeys: [...TRUST.operatorKeys, publicKeyOf(OTHER)] } },
      async (c, peer) => {
        const old = await applyOn(c, 'h1', marked(1))
        for (let i = 0; i <= ANCESTORS_MAX; i++) await applyOn(c, 'h1', marked(2), OTHER)
        await c.reload('h1', TRUST)
        c.powerOff('h1')()
        new Attacker(peer).run(REPLAY, old)
        await c.pass(15_000)
        expect(await markOn(c, 'h1')).toBe(2)
      },
    ))
})

describe('a malicious member', { tags: 'long' }, () => {
  it.each(Object.entries(ATTACKS))('that %s does not delay a fetch from an honest one', (_, attack) =>
    withScriptedPeer(THREE, async (c, peer) => {
      const [attacker, document] = [new Attacker(peer), documentOf(marked(1))]
      attacker.run(attack, document)
      await c.within(1_000, () => attacker.requests >= 2)
      await c.post('h1', 'config', { document: document.signed })
      await c.within(400, () => storedOn(c, 'h2')?.hash === document.hash)
      attacker.run(attack, documentOf(marked(2), document))
      await c.pass(30_000)
      await untilMark(c, 0, 1)
      expect(await codesOn(c, 'h2')).toEqual(['document-unfetched'])
      expect(attacker.requests).toBeLessThan(25)
    }),
  )

  it('gets a limited number of pages', () =>
    withScriptedPeer(TWO, async (c, peer) => {
      const request = encodePageRequest((await applyOn(c, 'h1', marked(1))).hash, 0)
      let pages = 0
      const flood = async () => {
        for (; pages < 500; pages++)
          await peer.membership.ask(peer.peers[0]!.record.id, TOPIC_DOCUMENT_PAGE, request, 1_000)
      }
      peer.process.post(() => void flood().catch(() => undefined))
      await c.pass(2_000)
      expect(pages).toBeCloseTo(150, -2)
    }))
})
