/** Damages a stored file during a restart. The next daemon must start and balance, whatever the file holds. */
import { deserialize, serialize } from 'node:v8'
import { describe, expect, it } from 'vitest'
import { takeDatapath } from '../../node/daemon/datapath-file.ts'
import type { Files } from '../../node/host/files.ts'
import { COUNT, fromJson, fuzz, json } from '../fuzzing.ts'
import { inCluster, type Setup } from './cluster.ts'

const DATAPATH = '/run/dpr/datapath.bin'
const SITE: Setup = { nodes: 2, datapath: 'tun', services: ['web', 'ftp'] }

/** Each run has the same seed, so a file fits any run. @returns the file that the first daemon has left */
async function restartWith(path: string, bytes?: Uint8Array, mode: Setup['mode'] = 'floating-vip') {
  const left = { bytes: Buffer.of() as Buffer, bootId: '' }
  await inCluster({ ...SITE, mode }, async (c) => {
    const node = c.node('h1')
    await c.post('h1', 'policy', { change: { name: 'above-average' }, force: false })
    await c.request()
    const start = c.terminate('h1')
    await c.within(20_000, () => !c.running.includes('h1'))
    Object.assign(left, { bytes: node.disk.get(path), bootId: node.bootId })
    if (bytes !== undefined) node.disk.set(path, Buffer.from(bytes))
    start()
    // These requests reach the datapath while it runs with the saved snapshot.
    await c.watch(2_000, () => void c.request())
    await c.within(20_000, () => node.daemon!.isReady)
    node.kill('server')
    await c.pass(5_000)
    expect(await c.request()).toBe('h2')
    await c.status('h1')
  })
  return left
}

const stored = (value: unknown) => ({ version: 1, value })
const DEPLOY = { id: 'a', phase: 'draining', force: false, staysDrained: false, failure: 'x' }

/** Valid contents, unless the first daemon writes the file itself. */
const JSON_FILES: Record<string, object | undefined> = {
  '/run/dpr/drained.json': { version: 1, sinceWallMs: 1 },
  '/run/dpr/indices.json': undefined,
  '/run/dpr/pinned-clients.json': { version: 1, tables: [['ftp IPv4', [['a', [1, 2]]]]] },
  '/var/lib/dpr/bans.json': { version: 1, bootMs: 1, wallMs: 1, bans: [['10.7.0.0/16', 'h1', 1, 'x', 1e8, 1e8]] },
  '/var/lib/dpr/deploy-grant.json': stored({ holder: 'a', attempt: [7, 1], isStarted: true }),
  '/var/lib/dpr/deploy.json': stored({
    ...DEPLOY,
    gapsBefore: [['web', ['a']]],
    services: ['web'],
    failedServices: ['web'],
  }),
  '/var/lib/dpr/incarnation.json': undefined,
  '/var/lib/dpr/reached-at.json': { version: 1, nodeAddress: '10.1.0.1', reachedAt: '203.0.113.1' },
  '/var/lib/dpr/settings.json': undefined,
  '/var/lib/dpr/weights.json': stored([['web', 50]]),
}

describe('a daemon starts and balances', { tags: 'long' }, () => {
  it('with an empty datapath.bin', () => restartWith(DATAPATH, Buffer.of()))

  it.each([
    ['flows', 'floating-vip'],
    ['plan', 'floating-vip'],
    ['snapshot', 'floating-vip'],
    ['snapshot', 'node-ip'],
  ] as const)('with damaged bytes or %s in datapath.bin, in mode %s', async (part, mode) => {
    const { bytes: left, bootId } = await restartWith(DATAPATH, undefined, mode)
    const saved = deserialize(left) as {
      flows: unknown
      plan: unknown
      snapshot: { tables: Record<string, unknown>[] }
    }
    // Otherwise, nearly all damage would hit the Maglev tables.
    for (const table of saved.snapshot.tables)
      for (const [name, slots] of Object.entries(table))
        if (slots instanceof Uint16Array) table[name] = slots.slice(0, 7)
    const codec = { decode: () => saved[part], encode: (value: unknown) => serialize({ ...saved, [part]: value }) }
    const parse = async (bytes: Uint8Array): Promise<boolean> => {
      const files = { read: () => Buffer.from(bytes), remove: () => undefined } as unknown as Files
      const isUsed = (await takeDatapath(files, '', bootId, 0)) !== undefined
      if (isUsed) await restartWith(DATAPATH, bytes, mode)
      return isUsed
    }
    await fuzz({ valid: [serialize(saved)], parse, codec }, COUNT / 50)
  })

  it.each(Object.entries(JSON_FILES))('with a damaged %s', async (path, content) => {
    const { bytes: left, bootId } = await restartWith(path)
    const parse = async (bytes: Uint8Array): Promise<boolean> => {
      // The files share the reader that refuses invalid JSON.
      const isJson = fromJson(bytes) !== undefined
      if (isJson) await restartWith(path, bytes)
      return isJson
    }
    await fuzz({ valid: [content ? json({ ...content, bootId }) : left], parse }, COUNT / 100)
  })
})
