/** The rotation of the cluster key by command: interruptions, concurrent commands, absent and malicious nodes. */
import { describe, expect, it } from 'vitest'
import { signText } from '../../node/features/configuration/operator-key.ts'
import type { RotationOptions } from '../../node/features/configuration/rotation/coordinator.ts'
import { readStep, type RotationResponse } from '../../node/features/configuration/rotation/messages.ts'
import { inCluster, type Cluster } from './cluster.ts'
import { keyOf, OPERATOR, TRUST } from './documents.ts'
import { conditionsOn, KEY_FILE, relay, rotate } from './rotation.ts'

const SETUP = { config: TRUST }

async function keysOn(c: Cluster, name: string): Promise<string[]> {
  return (await c.status(name)).keys.map(({ fingerprint }) => fingerprint)
}

async function expectConnected(c: Cluster, names = c.names): Promise<void> {
  await c.pass(15_000)
  for (const name of names) expect((await c.status(name)).members.alive, name).toBe(names.length)
}

async function expectOnly(c: Cluster, key: string | null, names = c.names): Promise<void> {
  await expectConnected(c, names)
  for (const name of names) expect([await keysOn(c, name), await conditionsOn(c, name)]).toEqual([[key], []])
  expect(new Set(names.map((name) => String(c.node(name).disk.get(KEY_FILE)))).size).toBe(1)
}

/** Kills a command on h1 after some of its nine steps. @returns the fingerprint of its key */
async function interrupt(c: Cluster, steps: number): Promise<string> {
  let [left, newKey] = [steps, '']
  const ask: RotationOptions['ask'] = async (id, request) => {
    if (request.step !== undefined) newKey = readStep(request.step.text)!.newKey
    if (request.step !== undefined && left-- <= 0) throw new Error('killed')
    return relay(c, 'h1', id, request)
  }
  await expect(rotate(c, 'h1', { ask })).rejects.toThrow('killed')
  await c.pass(200)
  return newKey.slice(0, 8)
}

it('rotates the cluster key, and keeps the hash key through a restart', () =>
  inCluster({ ...SETUP, nodes: 2 }, async (c) => {
    const { oldKey, newKey, resumed } = await rotate(c, 'h1')
    for (const name of c.names) c.crash(name)()
    await c.pass(5_000)
    const status = { keys: [{ fingerprint: newKey }], hashKey: oldKey, members: { alive: 2 } }
    expect([resumed, await c.status('h2')]).toMatchObject([false, status])
  }))

describe('cluster key rotation', { tags: 'long' }, () => {
  it.each(['floating-vip', 'node-ip', 'anycast'] as const)('loses no request in %s mode', (mode) =>
    inCluster({ ...SETUP, mode, services: ['web', 'ftp'] }, (c) =>
      c.withTraffic(async () => {
        await expectOnly(c, (await rotate(c, 'h2')).newKey)
        expect(await c.warnings()).not.toContain('another cluster')
      }),
    ),
  )

  it.each([1, 3, 4, 5, 6, 7, 8])('resumes on another node after %i steps and a power failure', (steps) =>
    inCluster(SETUP, async (c) => {
      const newKey = await interrupt(c, steps)
      for (const name of c.names) c.powerOff(name)()
      await expectConnected(c)
      expect(await c.conditions()).toContain('rotation is unfinished')
      expect(await rotate(c, 'h3')).toMatchObject({ retired: true, resumed: true, newKey })
      await expectOnly(c, newKey)
    }),
  )

  it('ends concurrent commands with one key', () =>
    inCluster(SETUP, async (c) => {
      for (const delayMs of [0, 1, 3, 8, 15, 25, 40]) {
        const results = await Promise.all([rotate(c, 'h1'), c.pass(delayMs).then(() => rotate(c, 'h3'))])
        expect(results).toMatchObject([{ retired: true }, { retired: true }])
        await expectOnly(c, results[1].newKey)
      }
    }))

  it('merges rotations that began on both sides of a partition', () =>
    inCluster(SETUP, async (c) => {
      const heal = c.partition(['h1'])
      await c.pass(15_000)
      const begun = [await rotate(c, 'h1'), await rotate(c, 'h2')]
      expect(begun).toMatchObject([{ waitingFor: ['h2', 'h3'] }, { waitingFor: ['h1'] }])
      heal()
      await expectConnected(c)
      await expectOnly(c, (await rotate(c, 'h3')).newKey)
    }))

  it('waits for a node that is away, which returns with the old key', () =>
    inCluster(SETUP, async (c) => {
      const powerOn = c.powerOff('h3')
      await c.pass(10_000)
      const first = await rotate(c, 'h1')
      expect(first).toMatchObject({ retired: false, waitingFor: ['h3'] })
      expect(await rotate(c, 'h2')).toEqual(first)
      powerOn()
      await expectConnected(c)
      await rotate(c, 'h3')
      await expectOnly(c, first.newKey)
    }))

  it('reports no success if a node fails before it has retired the old key', () =>
    inCluster(SETUP, async (c) => {
      const h3 = (await c.status('h3')).id
      let powerOn: (() => void) | undefined
      const ask: RotationOptions['ask'] = (id, request) => {
        if (id === h3 && readStep(request.step?.text ?? '')?.action === 'retire') powerOn ??= c.powerOff('h3')
        return relay(c, 'h1', id, request)
      }
      expect(await rotate(c, 'h1', { ask })).toMatchObject({ retired: false, waitingFor: ['h3'] })
      expect(await rotate(c, 'h1')).toMatchObject({ retired: false, waitingFor: ['h3'] })
      powerOn!()
      await expectConnected(c)
      await expectOnly(c, (await rotate(c, 'h1')).newKey)
    }))

  it.each([3, 6])('includes a node that has only the key of a token from after %i steps', (steps) =>
    inCluster(SETUP, async (c) => {
      const newKey = await interrupt(c, steps)
      const powerOn = c.powerOff('h3')
      for (const file of ['key-rotation', 'hash-key']) c.node('h3').disk.delete(`/var/lib/dpr/${file}.json`)
      powerOn()
      await expectConnected(c)
      const { oldKey } = await rotate(c, 'h3')
      await expectOnly(c, newKey)
      expect((await c.status('h3')).hashKey).toBe(oldKey)
    }),
  )

  it('waits for a node whose record has expired, unless forced', () =>
    inCluster(SETUP, async (c) => {
      const start = c.crash('h1')
      const [{ disk }, path] = [c.node('h1'), '/var/lib/dpr/members.json']
      const saved = JSON.parse(String(disk.get(path))) as { members: object[] }
      saved.members.push({ id: `12D3KooW${'a'.repeat(44)}`, address: '10.1.0.9:7600', seenMs: Date.now() })
      disk.set(path, Buffer.from(JSON.stringify(saved)))
      start()
      await expectConnected(c)
      expect(await rotate(c, 'h1')).toMatchObject({ waitingFor: ['10.1.0.9:7600'] })
      await expectOnly(c, (await rotate(c, 'h1', { force: true })).newKey)
    }))

  it.each([0, 3, 6])('disconnects a node that is excluded after %i steps', (steps) =>
    inCluster(SETUP, async (c) => {
      await interrupt(c, steps)
      const { newKey } = await rotate(c, 'h1', { without: 'h3' })
      expect(await keysOn(c, 'h3')).not.toContain(newKey)
      await expectOnly(c, newKey, ['h1', 'h2'])
    }),
  )

  it('changes nothing in a dry run, or if a node cannot take part', () =>
    inCluster(SETUP, async (c) => {
      const { oldKey } = await rotate(c, 'h1', { dryRun: true })
      await c.reload('h3', { operatorKeys: [] })
      await expect(rotate(c, 'h1')).rejects.toThrow('not trusted by h3')
      const { disk, config } = c.node('h3')
      disk.set('/etc/dpr/other', disk.get(KEY_FILE)!)
      const gossip = { ...(config['gossip'] as object), otherClusterKeyFiles: ['/etc/dpr/other'] }
      await c.reload('h3', { ...TRUST, gossip })
      await expect(rotate(c, 'h1')).rejects.toMatchObject({ code: 'E_ROTATION_REFUSED' })
      await expectOnly(c, oldKey)
    }))

  it('stops at a full disk, and finishes later', () =>
    inCluster(SETUP, async (c) => {
      const newKey = await interrupt(c, 3)
      c.node('h2').isDiskFull = true
      await expect(rotate(c, 'h1')).rejects.toMatchObject({ code: 'E_ROTATION_FAILED' })
      await expectConnected(c)
      c.node('h2').isDiskFull = false
      await rotate(c, 'h1')
      await expectOnly(c, newKey)
    }))

  it('ignores steps that are forged, replayed, misdirected or out of order', () =>
    inCluster(SETUP, async (c) => {
      await interrupt(c, 3)
      const [{ id }, other, before] = [await c.status('h2'), await c.status('h3'), await keysOn(c, 'h2')]
      const send = async (changes: object, by = 'h1', key = OPERATOR) => {
        const { pending, nonce } = (await relay(c, by, id, {})) as RotationResponse
        const text = JSON.stringify({ ...readStep(pending!.text), action: 'use', nonce, ...changes })
        const request = { step: signText(key, 'rotation', text), secret: 'b'.repeat(64) }
        expect(await relay(c, by, id, request)).not.toHaveProperty('secret')
        return keysOn(c, 'h2')
      }
      const used = readStep(((await relay(c, 'h1', id, {})) as RotationResponse).pending!.text)!.nonce
      const wrong = [
        { nonce: used },
        { to: other.id },
        { action: 'retire' },
        { action: 'accept' },
        { newKey: 'a'.repeat(64) },
      ]
      for (const changes of wrong) expect(await send(changes)).toEqual(before)
      expect(await send({}, 'h1', keyOf('member'))).toEqual(before)
      expect(await send({ action: 'share' }, 'h3')).toEqual(before)
      expect(await send({})).toEqual(before.toReversed())
    }))

  it('refuses a retired key as the new key, which a malicious relay could get signed', () =>
    inCluster(SETUP, async (c) => {
      const { id } = await c.status('h1')
      const state = () => relay(c, 'h1', id, {}) as Promise<RotationResponse>
      const [{ key: newKey }, secret] = [await state(), String(c.node('h1').disk.get(KEY_FILE)).split('\n')[2]]
      await rotate(c, 'h1')
      const { key: oldKey, nonce } = await state()
      const text = JSON.stringify({ action: 'accept', oldKey, newKey, nodes: [id], from: id, to: id, nonce })
      await relay(c, 'h1', id, { step: signText(OPERATOR, 'rotation', text), secret })
      expect(await keysOn(c, 'h1')).toHaveLength(1)
    }))

  it('does not return to a retired key from a restored file', () =>
    inCluster(SETUP, async (c) => {
      const { disk } = c.node('h2')
      const old = disk.get(KEY_FILE)!
      const { newKey } = await rotate(c, 'h1')
      disk.set(KEY_FILE, old)
      await expect(c.reload('h2', {})).rejects.toThrow('has retired')
      c.powerOff('h2')()
      await expectConnected(c)
      expect([await keysOn(c, 'h2'), await conditionsOn(c, 'h2')]).toEqual([[newKey], ['cluster-key-retired']])
      await expectOnly(c, (await rotate(c, 'h1')).newKey)
    }))
})
