/** A shared document is valid in one cluster only, whichever way a host or a file moves. Whole daemons in virtual time. */
import { hash } from 'node:crypto'
import { describe, expect, it } from 'vitest'
import type { SharedDocument } from '../../node/features/configuration/document.ts'
import { inCluster, type Cluster, type Setup } from './cluster.ts'
import { Attacker, REPLAY } from './document-attacks.ts'
import {
  applyOn,
  codesOn,
  documentOf,
  fingerprintOf,
  marked,
  markOn,
  reboot,
  STATE,
  storeAsOldRelease,
  storedOn,
  TRUST,
  untilMark,
  wipe,
} from './documents.ts'
import { KEY_FILE, rotate } from './rotation.ts'
import { withScriptedPeer } from './scripted-peer.ts'

const THREE: Setup = { services: ['web'], config: TRUST }
const keyFileOf = (text: string) => Buffer.from(`/key/swarm/psk/1.0.0/\n/base16/\n${hash('sha256', text)}\n`)
const seeds = (...hosts: number[]) => ({ mdns: false, seeds: hosts.map((host) => `10.1.0.${host}:7600`) })

/** Version 9 of the staging cluster, with mark 9. */
function stagingDocument(isOld = false): SharedDocument {
  const cluster = isOld ? null : fingerprintOf('staging')
  return documentOf(marked(9), { ...documentOf([], undefined, { cluster }), version: 8 }, { cluster, by: 'h3' })
}

/** h3 is a cluster of its own. */
const WITH_STAGING: Setup = {
  ...THREE,
  prepare(c) {
    for (const name of ['h1', 'h2']) c.node(name).config['gossip'] = seeds(1, 2)
    c.node('h3').config['gossip'] = seeds()
    c.node('h3').disk.set(KEY_FILE, keyFileOf('staging'))
  },
}

/** Upgrades nodes on which 0.4.0 has stored a document. */
async function upgradeWith(c: Cluster, names: string[], document: SharedDocument): Promise<void> {
  await c.pass(5_000)
  await Promise.all(names.map((name) => reboot(c, name, () => storeAsOldRelease(c, name, document))))
}

function move(c: Cluster): void {
  c.node('h3').disk.set(KEY_FILE, c.node('h1').disk.get(KEY_FILE)!)
  c.node('h3').config['gossip'] = seeds(1)
}

async function expectSettled(c: Cluster, mark: number, names = c.names): Promise<void> {
  await untilMark(c, 20_000, mark, [...names])
  await c.pass(8_000)
  await untilMark(c, 0, mark, [...names])
  for (const name of names) expect(await codesOn(c, name), name).toEqual([])
}

describe('a staging host that moves to production', () => {
  const PRODUCTION = {
    'its files': () => 0,
    'a lower version': (c: Cluster) => applyOn(c, 'h1', marked(1)).then(() => 1),
    'a lower version of 0.4.0': (c: Cluster) =>
      upgradeWith(c, ['h1', 'h2'], documentOf(marked(1), undefined, { cluster: null })).then(() => 1),
  }
  const STAGING = {
    'its document': async (c: Cluster) => {
      await c.post('h3', 'config', { document: stagingDocument().signed })
      await c.pass(100)
      return () => undefined
    },
    'a document of 0.4.0 after the upgrade': async (c: Cluster) => {
      await upgradeWith(c, ['h3'], stagingDocument(true))
      await expectSettled(c, 9, ['h3'])
      return () => undefined
    },
    'a document of 0.4.0 before the upgrade': async (c: Cluster) => () =>
      storeAsOldRelease(c, 'h3', stagingDocument(true)),
  }
  let rows = 0
  for (const [has, setUpProduction] of Object.entries(PRODUCTION)) {
    for (const [brings, setUpStaging] of Object.entries(STAGING)) {
      for (const isCutOff of [false, true]) {
        const title = `with ${brings} yields to ${has}${isCutOff ? ', which it reaches only after a restart' : ''}`
        it(title, { tags: rows++ > 0 ? ['long'] : [] }, () =>
          inCluster(WITH_STAGING, async (c) => {
            const mark = await setUpProduction(c)
            const whileOff = await setUpStaging(c)
            const heal = isCutOff ? c.partition(['h3']) : undefined
            await reboot(c, 'h3', () => [whileOff(), move(c)])
            if (heal) {
              await reboot(c, 'h3')
              await c.watch(6_000, () => c.status('h3').then(Boolean))
              expect([await markOn(c, 'h3'), await codesOn(c, 'h3')]).toEqual([9, ['document-unconfirmed']])
              heal()
            } else expect(await markOn(c, 'h3')).toBe(mark)
            await expectSettled(c, mark)
            expect(String(c.node('h3').disk.get(`${STATE}/lost-services.yaml`))).toContain('198.18.0.16')
            expect(await applyOn(c, 'h3', marked(2))).toMatchObject({ version: mark + 1 })
            await untilMark(c, 3_000, 2)
          }),
        )
      }
    }
  }

  it('advertises no version that 0.4.0 would fetch, also after a reload', { tags: 'long' }, () =>
    withScriptedPeer({ ...THREE, nodes: 2 }, async (c, peer) => {
      const { hash: own } = await applyOn(c, 'h1', marked(1))
      c.node('h1').disk.set(KEY_FILE, keyFileOf('production'))
      peer.process.post(() => peer.membership.setKeys([Buffer.from(String(keyFileOf('production')).trim())]))
      await c.reload('h1', {})
      await c.pass(10_000)
      expect(peer.peers.map(({ status, record }) => [status, record.document])).toEqual([
        ['alive', { version: 0, hash: own }],
      ])
    }),
  )

  it.each(['this release', '0.4.0'])('brings no bans and no policy from %s', { tags: 'long' }, (release) =>
    inCluster(WITH_STAGING, async (c) => {
      const { policy } = await c.status('h1')
      await c.post('h3', 'policy', { change: { name: 'above-average' }, force: false })
      await c.post('h3', 'ban', { blocks: ['192.0.2.10'], forMs: 3_600_000, reason: 'test' })
      await c.pass(3_000)
      expect(String(c.node('h3').disk.get(`${STATE}/bans.json`))).toContain('192.0.2.10')
      await reboot(c, 'h3', () => [move(c), release === '0.4.0' && c.node('h3').disk.delete(`${STATE}/cluster.json`)])
      await c.pass(10_000)
      expect((await c.status('h1')).policy).toEqual(policy)
      expect(await c.request()).toBeDefined()
    }),
  )
})

describe('a document.json that is copied to a node', { tags: 'long' }, () => {
  it.each([
    ['of another cluster', 0, false, ['document-foreign']],
    ['of another cluster', 1, false, ['document-foreign']],
    ["of another cluster's 0.4.0", 0, true, []],
    ["of another cluster's 0.4.0", 1, true, ['document-foreign']],
  ])('%s changes nothing in a cluster with mark %i', (_, mark, isOld, codes) =>
    inCluster(THREE, async (c) => {
      if (mark > 0) await applyOn(c, 'h1', marked(mark))
      await c.pass(3_000)
      const text = JSON.stringify({ version: 1, document: stagingDocument(isOld).signed, highest: {} })
      await reboot(c, 'h2', () => c.node('h2').disk.set(`${STATE}/document.json`, Buffer.from(text)))
      expect([await markOn(c, 'h2'), await codesOn(c, 'h2')]).toEqual([mark, codes])
      await reboot(c, 'h2')
      await expectSettled(c, mark)
    }),
  )

  it('from an older backup does not bring its lists back', () =>
    inCluster({ ...THREE, nodes: 1 }, async (c) => {
      const { disk } = c.node('h1')
      await applyOn(c, 'h1', marked(1))
      const backup = disk.get(`${STATE}/document.json`)!
      await applyOn(c, 'h1', marked(2))
      await c.pass(100)
      await reboot(c, 'h1', () => disk.set(`${STATE}/document.json`, backup))
      await expectSettled(c, 2)
    }))

  it('restores a cluster that has lost all nodes', () =>
    inCluster(THREE, async (c) => {
      await applyOn(c, 'h1', marked(1))
      await rotate(c, 'h1')
      const backup = c.node('h1').disk.get(`${STATE}/document.json`)!
      const starts = c.names.map((name) => c.powerOff(name))
      for (const name of c.names) wipe(c, name)
      c.node('h1').disk.set(`${STATE}/document.json`, backup)
      for (const start of starts) start()
      await c.pass(5_000)
      await expectSettled(c, 1)
    }))
})

describe('a new cluster key', { tags: 'long' }, () => {
  it.each([
    ['that it has', 1],
    ['that it has missed', 2],
  ])('that a node gets by copy keeps a document %s', (_, mark) =>
    inCluster(THREE, async (c) => {
      await applyOn(c, 'h1', marked(1))
      await c.pass(3_000)
      const powerOn = c.powerOff('h3')
      await c.pass(10_000)
      await rotate(c, 'h1', { force: true, without: 'h3' })
      if (mark === 2) await applyOn(c, 'h1', marked(2))
      await rotate(c, 'h1', { force: true, without: 'h3' })
      c.node('h3').disk.set(KEY_FILE, c.node('h1').disk.get(KEY_FILE)!)
      const heal = c.partition(['h3'])
      powerOn()
      await c.pass(10_000)
      expect(await markOn(c, 'h3')).toBe(1)
      heal()
      await expectSettled(c, mark)
    }),
  )

  it('that a node gets by copy does not cost it the peers that have outlived its seeds', () =>
    inCluster(
      { ...THREE, prepare: (c) => c.names.map((name) => (c.node(name).config['gossip'] = seeds(1))) },
      async (c) => {
        const powerOn = c.powerOff('h3')
        await c.pass(10_000)
        await rotate(c, 'h1', { force: true, without: 'h3' })
        await c.post('h1', 'peers/forget', { name: 'h3', force: true })
        c.node('h3').disk.set(KEY_FILE, c.node('h1').disk.get(KEY_FILE)!)
        c.node('h3').config['gossip'] = seeds(9)
        powerOn()
        await c.within(20_000, async () => (await c.get<unknown[]>('h1', 'peers')).length === 3)
      },
    ))

  it('that is rotated by hand keeps the document, also for a new node', () =>
    inCluster(THREE, async (c) => {
      await applyOn(c, 'h1', marked(1))
      const [old, next, other] = [c.node('h1').disk.get(KEY_FILE)!, keyFileOf('next'), `${KEY_FILE}.new`]
      for (const [first, second] of [[old, next], [next, old], [next]]) {
        for (const name of c.names) {
          const { disk, config } = c.node(name)
          disk.set(KEY_FILE, first!).set(other, second ?? first!)
          await c.reload(name, { gossip: { ...(config['gossip'] as object), otherClusterKeyFiles: [other] } })
          await c.pass(500)
        }
      }
      await reboot(c, 'h1')
      await reboot(c, 'h3', () => wipe(c, 'h3'))
      expect(await markOn(c, 'h3')).toBe(1)
      await expectSettled(c, 1)
    }))

  it('on all nodes at once keeps the lists, also for a new node, until an apply confirms them', () =>
    inCluster(THREE, async (c) => {
      await applyOn(c, 'h1', marked(1))
      await c.pass(3_000)
      await Promise.all(
        c.names.map((name) => reboot(c, name, () => c.node(name).disk.set(KEY_FILE, keyFileOf('next')))),
      )
      await reboot(c, 'h3', () => wipe(c, 'h3'))
      await c.pass(10_000)
      await untilMark(c, 0, 1)
      await c.within(6_000, async () => (await codesOn(c, 'h1')).includes('document-unconfirmed'))
      await applyOn(c, 'h2', marked(2))
      await expectSettled(c, 2)
    }))
})

describe('a member that offers the document of another cluster', { tags: 'long' }, () => {
  it.each([
    [0, false],
    [0, true],
    [1, false],
    [1, true],
  ])('changes nothing in a cluster with mark %i (signed by 0.4.0: %s)', (mark, isOld) =>
    withScriptedPeer(THREE, async (c, peer) => {
      peer.advertise({ document: { version: 0, hash: '' }, hashKey: '0'.repeat(24) })
      if (mark > 0) await applyOn(c, 'h1', marked(mark))
      await c.pass(3_000)
      new Attacker(peer).run(REPLAY, stagingDocument(isOld))
      const heal = c.drop(({ from, to }) => from === 'h1' && to === 'h2')
      await reboot(c, 'h2')
      await c.pass(5_000)
      heal()
      await untilMark(c, 0, mark, ['h1', 'h2'])
      expect(await codesOn(c, 'h2')).toContain('document-foreign')
      await applyOn(c, 'h1', marked(2))
      await untilMark(c, 10_000, 2, ['h1', 'h2'])
    }),
  )

  it('misleads a new node only until that node reaches another peer', () =>
    withScriptedPeer(THREE, async (c, peer) => {
      await applyOn(c, 'h1', marked(1))
      new Attacker(peer).run(REPLAY, stagingDocument())
      const heal = c.drop(({ from, to }) => from === 'h1' && to === 'h2')
      await reboot(c, 'h2', () => [wipe(c, 'h2'), (c.node('h2').config['gossip'] = seeds(1, 3))])
      expect(await markOn(c, 'h2')).toBe(9)
      heal()
      await untilMark(c, 20_000, 1, ['h1', 'h2'])
      expect(await applyOn(c, 'h2', marked(2))).toMatchObject({ version: 2 })
    }))
})

it('a member with 0.4.0 can make the first change and the next one', { tags: 'long' }, () =>
  withScriptedPeer(THREE, async (c, peer) => {
    const old = new Attacker(peer)
    const first = documentOf(marked(1), undefined, { cluster: null, signedAtMs: Math.floor(Date.now()) })
    old.run(REPLAY, first)
    await untilMark(c, 3_000, 1, ['h1', 'h2'])
    old.run(REPLAY, documentOf(marked(3), await applyOn(c, 'h1', marked(2)), { cluster: null }))
    await untilMark(c, 3_000, 3, ['h1', 'h2'])
    expect(storedOn(c, 'h1')?.cluster).toBeUndefined()
  }),
)
