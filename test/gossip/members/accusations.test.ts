/** Signed accusations, and gossip about a third member. */
import { describe, expect, test } from 'vitest'
import {
  AccuserLimits,
  accuse,
  evidenceOf,
  isGenuine,
  withAccusation,
  type Accusation,
} from '../../../gossip/members/accusations.ts'
import { lanConfig } from '../../../gossip/config.ts'
import type { GossipCore } from '../../../gossip/members/core.ts'
import { signRecord } from '../../../gossip/members/member-record.ts'
import { verifySignature, type Signer } from '../../../gossip/members/identity.ts'
import { EMPTY_DELTA, shortId } from '../../../gossip/members/messages.ts'
import { signerOf } from './fixtures.ts'
import { a, b, c, parsedRecord, coreOf, deliver } from './trust-fixtures.ts'

describe('accusations', () => {
  const against = (accuser: Signer, kind: 'silent' | 'refused' = 'silent', nowMs = 0): Accusation =>
    accuse({ id: c.id, incarnation: 1 }, 1, kind, nowMs, accuser)

  test("are valid only with the accuser's signature over every field", () => {
    const genuine = against(a)
    expect(isGenuine(genuine, verifySignature)).toBe(true)
    const changes: Partial<Accusation>[] = [
      { accused: b.id },
      { incarnation: 2 },
      { accuser: b.id },
      { accuserIncarnation: 2 },
      { bucket: 1 },
      { kind: 'refused' },
    ]
    for (const change of changes) expect(isGenuine({ ...genuine, ...change }, verifySignature)).toBe(false)
  })

  test('converge to the same set in any arrival order', async () => {
    const many = await Promise.all([3, 4, 5, 6, 7, 8].map(async (i) => against(await signerOf(i))))
    const gather = (accusations: Accusation[]): Accusation[] =>
      accusations.reduce<Accusation[]>((kept, accusation) => withAccusation(kept, accusation) ?? kept, [])
    const kept = gather(many)
    const reversed = gather(many.toReversed())
    expect(kept).toHaveLength(4)
    expect(kept).toEqual(reversed)
    expect(evidenceOf(kept, 9)).toBe(evidenceOf(reversed, 9))
    expect(evidenceOf(kept.slice(1), 9)).not.toBe(evidenceOf(kept, 9))
  })

  test('have the same evidence hash once there are enough, regardless of the accusers', () => {
    const [one, two, refusal] = [against(a), against(b), against(c, 'refused')]
    expect(evidenceOf([one], 2)).not.toBe(evidenceOf([two], 2))
    expect(evidenceOf([one, two], 2)).toBe(evidenceOf([two, against(c)], 2))
    expect(evidenceOf([one, two], 2)).not.toBe(evidenceOf([refusal, one, two], 2))
    expect(evidenceOf([refusal, against(a, 'refused')], 2)).toBe(evidenceOf([refusal, against(b, 'refused'), one], 2))
  })

  test('of kind refused replace those of kind silent, but not the reverse', () => {
    const proof = withAccusation([against(a)], against(a, 'refused'))
    expect(proof?.map((accusation) => accusation.kind)).toEqual(['refused'])
    expect(withAccusation(proof!, against(a))).toBeUndefined()
  })

  test('are rate-limited per accuser, and replays are rejected', () => {
    const limits = new AccuserLimits(2)
    expect([0, 1, 2].map(() => limits.admit(against(a, 'silent', 100_000), 500))).toEqual([
      'admitted',
      'admitted',
      'too many',
    ])
    expect(limits.admit(against(b, 'silent', 100_000), 500), 'another accuser').toBe('admitted')
    expect(limits.admit(against(a, 'silent', 101_000), 1_500), 'another second').toBe('admitted')
    expect(limits.admit(against(a, 'silent', 60_000), 2_500), 'long past').toBe('replay')
  })
})

describe('gossip about a third member', () => {
  /** Makes `a`, which knows b, c and d; `tell` says to it what others say about d. */
  async function scene(): Promise<{
    core: GossipCore
    tell: (at: number, status: 'suspect' | 'dead', by: Accusation[]) => void
  }> {
    const d = await signerOf(3)
    const core = coreOf(a)
    deliver(core, { ...EMPTY_DELTA, records: [b, c, d].map((signer) => signRecord(parsedRecord(signer), signer)) })
    const tell = (at: number, status: 'suspect' | 'dead', accusations: Accusation[]): void => {
      const deadReason = status === 'dead' ? 'silent' : null
      const statusUpdate = {
        key: shortId(d.id),
        incarnation: 1,
        status,
        deadReason,
        ageMs: 5_000,
        accusations,
      } as const
      core.receive(at, b.id, { type: 'push', delta: { ...EMPTY_DELTA, statusUpdates: [statusUpdate] }, wants: [] })
    }
    return { core, tell }
  }
  const statusOf = (core: GossipCore, id: string): string | undefined =>
    core.members(1).find((member) => member.record.id === id)?.status

  test("an accusation needs its accuser's signature", async () => {
    const { core, tell } = await scene()
    const d = await signerOf(3)
    const genuine = accuse({ id: d.id, incarnation: 1 }, 1, 'silent', 0, b)
    tell(2, 'suspect', [{ ...genuine, accuser: c.id }])
    expect(statusOf(core, d.id)).toBe('alive')
    tell(3, 'dead', [])
    expect(statusOf(core, d.id)).toBe('alive')
    tell(4, 'suspect', [genuine])
    expect(statusOf(core, d.id)).toBe('suspect')
  })

  test('a death declared by peers leaves time for one probe', async () => {
    const { core, tell } = await scene()
    const d = await signerOf(3)
    const two = [b, c].map((signer) => accuse({ id: d.id, incarnation: 1 }, 1, 'silent', 0, signer))
    tell(10, 'dead', two)
    let nowMs = 10
    while (statusOf(core, d.id) === 'suspect' && nowMs < 1_000) {
      nowMs = core.nextTickMs
      core.tick(nowMs)
    }
    expect(statusOf(core, d.id)).toBe('dead')
    expect(nowMs).toBeGreaterThanOrEqual(10 + lanConfig().probeDeadlineMs)
    expect(nowMs).toBeLessThan(10 + 2 * lanConfig().probeDeadlineMs)
  })

  test('two refused accusations are sufficient', async () => {
    const { core, tell } = await scene()
    const d = await signerOf(3)
    const two = [b, c].map((signer) => accuse({ id: d.id, incarnation: 1 }, 1, 'refused', 0, signer))
    tell(10, 'suspect', two.slice(0, 1))
    expect(statusOf(core, d.id)).toBe('suspect')
    tell(11, 'suspect', two)
    expect(core.members(11).find((member) => member.record.id === d.id)?.deadReason).toBe('daemon-only')
  })
})
