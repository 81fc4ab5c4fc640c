/** Limits on the traffic that a compromised member can cause. */
import { describe, expect, test } from 'vitest'
import { accuse, type Accusation } from '../../../gossip/members/accusations.ts'
import { lanConfig } from '../../../gossip/config.ts'
import type { GossipCore } from '../../../gossip/members/core.ts'
import { signRecord, type SignedRecord } from '../../../gossip/members/member-record.ts'
import { verifySignature, type Signer } from '../../../gossip/members/identity.ts'
import { EMPTY_DELTA, shortId, type Message } from '../../../gossip/members/messages.ts'
import { Settings } from '../../../gossip/members/settings.ts'
import type { SignedSetting } from '../../../gossip/types.ts'
import { signerOf } from './fixtures.ts'
import { a, b, c, parsedRecord, coreOf, deliver, incarnationOf, sends } from './trust-fixtures.ts'

describe('a compromised member cannot cause a broadcast storm', () => {
  /**
   * Makes `a`, which knows b, c and d, and lets `act` happen.
   * @returns also how many records it told others in the next 300 ms
   */
  async function told(act: (core: GossipCore, d: Signer) => void): Promise<{ core: GossipCore; count: number }> {
    const d = await signerOf(3)
    const core = coreOf(a)
    deliver(core, { ...EMPTY_DELTA, records: [b, c, d].map((signer) => signRecord(parsedRecord(signer), signer)) })
    core.tick(200)
    core.counters.newsForwarded = 0
    act(core, d)
    let count = 0
    for (let nowMs = 301; nowMs < 600; nowMs = Math.max(nowMs + 1, core.nextTickMs)) {
      for (const message of sends(core.tick(nowMs))) {
        if (message.type === 'push') count += message.delta.records.length + message.delta.statusUpdates.length
      }
    }
    return { core, count }
  }
  const push = (core: GossipCore, delta: Partial<typeof EMPTY_DELTA>): void => {
    core.receive(300, b.id, { type: 'push', delta: { ...EMPTY_DELTA, ...delta }, wants: [] })
  }

  test('(control: a valid update is forwarded, except to its sender)', async () => {
    const { count } = await told((core) => push(core, { records: [signRecord(parsedRecord(b, { version: 2 }), b)] }))
    expect(count).toBe(2)
  })

  test.each([
    { name: 'an already known update', record: () => signRecord(parsedRecord(b), b) },
    { name: 'what another signed', record: () => signRecord(parsedRecord(c, { version: 2 }), b) },
    { name: 'garbage', record: () => ({ bytes: Buffer.from('c0', 'hex'), signature: Buffer.alloc(64) }) },
  ])('with $name', async ({ record }) => {
    const { count } = await told((core) => push(core, { records: [record()] }))
    expect(count).toBe(0)
  })

  test('with a new version of its own record a thousand times a second', async () => {
    const { core, count } = await told((core) => {
      for (let version = 2; version < 1_002; version++)
        push(core, { records: [signRecord(parsedRecord(b, { version }), b)] })
    })
    expect(core.counters.newsForwarded).toBeLessThanOrEqual(lanConfig().updatesPerMemberMax)
    expect(core.counters.newsSuppressed).toBeGreaterThan(900)
    expect(count).toBeLessThanOrEqual(3 * lanConfig().updatesPerMemberMax)
  })

  test.each<[string, (d: Signer) => Partial<Extract<Message, { type: 'push' }>>]>([
    ['a record of a third member', () => records(signRecord(parsedRecord(c, { version: 2 }), b))],
    [
      'a record of an unknown member',
      () => records({ ...signRecord(parsedRecord(b), b), bytes: unknownPeersRecord() }),
    ],
    ['a record of the recipient', () => records(signRecord(parsedRecord(a, { incarnation: 9 }), b))],
    [
      'an accusation of a third member',
      (d) => statusUpdates({ ...accuse({ id: d.id, incarnation: 1 }, 1, 'silent', 0, b), accuser: c.id }),
    ],
    [
      'an accusation of the recipient',
      () => statusUpdates({ ...accuse({ id: a.id, incarnation: 5 }, 1, 'silent', 0, b), accuser: c.id }),
    ],
    ['a setting', () => ({ settings: [forgedSetting()] })],
  ])('with %s that is forged: the sender is disconnected after one signature check', async (_name, lie) => {
    const forgers: string[] = []
    const { core } = await told((core, d) => {
      const said = lie(d)
      const twice = {
        records: [...(said.delta?.records ?? []), ...(said.delta?.records ?? [])],
        statusUpdates: said.delta?.statusUpdates ?? [],
      }
      const outputs = core.receive(300, b.id, { type: 'push', wants: [], ...said, delta: twice })
      for (const output of outputs) if (output.type === 'forged') forgers.push(output.from)
    })
    expect([forgers, core.counters.signaturesForged]).toEqual([[b.id], 1])
  })

  test('with endless valid records of its own: signature checks are limited', () => {
    let checked = 0
    const core = coreOf(a, 0, (...args) => (checked++, verifySignature(...args)))
    const { membersMax, signaturesPerSecondMax } = lanConfig()
    const signed = Array.from({ length: 2_600 }, (_, i) => signRecord(parsedRecord(b, { version: i + 1 }), b))
    for (const [i, record] of signed.entries()) {
      core.receive(i / 4, b.id, { type: 'push', delta: { ...EMPTY_DELTA, records: [record] }, wants: [] })
    }
    expect(checked).toBeGreaterThan(2 * membersMax)
    expect(checked).toBeLessThanOrEqual(2 * membersMax + signaturesPerSecondMax)
    expect(core.counters.signaturesLimited).toBe(2_600 - checked)
    const other = { ...EMPTY_DELTA, records: [signRecord(parsedRecord(c), c)] }
    core.receive(1_000, c.id, { type: 'push', delta: other, wants: [] })
    expect(core.member(1_000, c.id)?.status, 'others are heard').toBe('alive')
  })

  test('with accusations in the name of others, or many of its own', async () => {
    const { core } = await told((core, d) => {
      const genuine = accuse({ id: d.id, incarnation: 1 }, 1, 'silent', 0, b)
      const statusUpdate = {
        key: shortId(d.id),
        incarnation: 1,
        status: 'suspect',
        deadReason: null,
        ageMs: 0,
      } as const
      for (const accusation of [{ ...genuine, accuser: c.id }, genuine, genuine, genuine]) {
        push(core, { statusUpdates: [{ ...statusUpdate, accusations: [accusation] }] })
      }
    })
    const { accusationsForged, accusationsTaken, accusationsKnown, newsForwarded } = core.counters
    expect({ accusationsForged, accusationsTaken, accusationsKnown, newsForwarded }).toEqual({
      accusationsForged: 1,
      accusationsTaken: 1,
      accusationsKnown: 2,
      newsForwarded: 1,
    })
  })

  test('with a thousand forged accusations in one message: one check, not a thousand', async () => {
    const { core } = await told((core, d) => {
      const genuine = accuse({ id: d.id, incarnation: 1 }, 1, 'silent', 0, b)
      const statusUpdate = { incarnation: 1, status: 'suspect', deadReason: null, ageMs: 0 } as const
      const forged = Array.from({ length: 1_000 }, (_, bucket) => ({ ...genuine, accuser: c.id, bucket }))
      push(core, {
        statusUpdates: [
          { ...statusUpdate, key: shortId(d.id), accusations: forged },
          { ...statusUpdate, key: shortId(c.id), accusations: [{ ...genuine, accused: c.id }] },
          { ...statusUpdate, key: shortId(d.id), accusations: forged },
        ],
      })
    })
    expect(core.counters.accusationsForged).toBe(1)
  })

  test('by suspecting the recipient a thousand times per second', async () => {
    const { core } = await told((core) => {
      for (let i = 0; i < 1_000; i++) {
        const stallDetector = { key: shortId(a.id), status: 'suspect', deadReason: null, ageMs: 0 } as const
        push(core, { statusUpdates: [{ ...stallDetector, incarnation: incarnationOf(core), accusations: [] }] })
      }
    })
    expect(core.counters.refutations).toBeLessThanOrEqual(10)
  })
})

function records(...list: SignedRecord[]): Partial<Extract<Message, { type: 'push' }>> {
  return { delta: { ...EMPTY_DELTA, records: list } }
}

function statusUpdates(accusation: Accusation): Partial<Extract<Message, { type: 'push' }>> {
  const { accused, incarnation } = accusation
  const said = { status: 'suspect', deadReason: null, ageMs: 0, accusations: [accusation] } as const
  return {
    delta: {
      ...EMPTY_DELTA,
      statusUpdates: [{ ...said, accusations: [accusation], key: shortId(accused), incarnation }],
    },
  }
}

function unknownPeersRecord(): Uint8Array {
  const record = { ...parsedRecord(b).record, id: `${b.id.slice(0, -4)}1111` }
  return signRecord({ record, version: 1, left: false }, b).bytes
}

function forgedSetting(): SignedSetting {
  const { signed } = new Settings(b, verifySignature).write('policy', new Uint8Array(1), 0, 0)
  return { ...signed, signature: new Uint8Array(64) }
}
