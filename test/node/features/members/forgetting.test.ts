import { beforeEach, describe, expect, it } from 'vitest'
import { readDatapathState, sharedCounters, sharedCountersBuffer } from '../../../../datapath/counters.ts'
import { packValue, unpackValue } from '../../../../gossip/members/bounded-msgpack.ts'
import type { Member } from '../../../../gossip/types.ts'
import { whyServing } from '../../../../node/features/flows/resets/still-serving.ts'
import { Forgetting, REPLACED_LISTED_MS } from '../../../../node/features/members/forgetting.ts'
import { clusterStateOf, memoryOf } from '../../cluster-states.ts'
import { FakeMembership } from '../../fake-membership.ts'
import { memberOf } from '../../members.ts'

const ID = '12D3KooWLqLxEfJ9nDdEe8Kh8PFvNPQRYDQBwyL7CMM7HhVd5LsX'
const soon = () => new Promise((resolve) => setImmediate(resolve))

describe('forgetting a member', () => {
  const gone = memberOf('h3', { id: ID, homes: ['10.1.0.101'] }, { status: 'dead' })
  let membership: FakeMembership
  let retired: string[]
  let told: string[]
  const names = () => membership.list.map(({ record }) => record.name)
  const make = (why?: string) =>
    new Forgetting({
      membership,
      whyServing: () => why,
      retire: (preferredOwner) => void retired.push(preferredOwner),
      emit: ({ type, member, why }) => void told.push(`${type} ${member}: ${why}`),
    })

  beforeEach(() => {
    membership = new FakeMembership([memberOf('h1', {}, { self: true }), memberOf('h2'), gone])
    retired = []
    told = []
  })

  it('is a cluster setting that applies locally, on all peers and on a node that restarts with saved state', async () => {
    expect(make().forget('h3')).toEqual({ forgotten: [{ name: 'h3', id: ID }] })
    await soon()
    expect([names(), retired]).toEqual([['h1', 'h2'], [ID]])
    expect(told).toEqual([`member-forgotten h3: h1 removed h3 (${ID}) from the cluster`])
    membership.change([...membership.list, gone])
    make()
    await soon()
    expect(names()).toEqual(['h1', 'h2'])
  })

  it.each([
    ['h2', 'E_PEER_LIVES', 'h2 is alive'],
    ['h9', 'E_PEER_UNKNOWN', 'no member is named "h9"'],
    ['', 'E_PEER_UNKNOWN', 'no member is named ""'],
  ])('%s: refused', (name, code, message) => {
    expect(() => make().forget(name)).toThrow(expect.objectContaining({ code, message }))
    expect(names()).toEqual(['h1', 'h2', 'h3'])
  })

  it.each([
    ['its current incarnation', 1, 2],
    ['a future incarnation', 2 ** 47, 2 ** 47 + 1],
    ['the maximum incarnation', 2 ** 48, 1],
  ])('a live node that is removed with %s raises its incarnation if needed', async (_name, said, expected) => {
    const self = memberOf('h1', { id: ID }, { self: true })
    membership = new FakeMembership([self, memberOf('h2')])
    make()
    membership.writeSetting('forgotten', packValue([{ id: ID, incarnation: said }]))
    await soon()
    expect(membership.list[0]!.record.incarnation).toBe(expected)
  })

  it('an implausibly high incarnation removes no member, and refuted removals are not repeated', async () => {
    const lies = [{ id: ID, incarnation: 2 ** 48 }]
    make()
    membership.writeSetting('forgotten', packValue(lies))
    await soon()
    expect(names()).toEqual(['h1', 'h2', 'h3'])
    const other = '12D3KooWLqLxEfJ9nDdEe8Kh8PFvNPQRYDQBwyL7CMM7HhVd5Lsb'
    membership.change([
      memberOf('h1', {}, { self: true }),
      memberOf('h3', { id: ID }),
      memberOf('h4', { id: other }, { status: 'dead' }),
    ])
    make().forget('h4')
    expect(unpackValue(membership.settings()[0]!.value)).toEqual([{ id: other, incarnation: 1 }])
  })

  it('needs force if the host may still serve connections', async () => {
    const forgetting = make('is restarting')
    const message = 'h3 is restarting; removing it would break its connections'
    expect(() => forgetting.forget('h3')).toThrow(expect.objectContaining({ code: 'E_PEER_RESTARTING', message }))
    expect(membership.settings()).toEqual([])
    expect(() => forgetting.forget('h2', true)).toThrow(expect.objectContaining({ code: 'E_PEER_LIVES' }))
    forgetting.forget('h3', true)
    await soon()
    expect(names()).toEqual(['h1', 'h2'])
  })

  const CRASHED = { deadReason: 'daemon-only' } as const
  const RECENT = { ...CRASHED, statusSinceMs: 97_000 }
  it.each<[string, Partial<Member>, { lease?: true; flows?: number; existing?: 'hold' | 'reset' }, string | undefined]>(
    [
      ['a planned restart', {}, { lease: true, existing: 'hold' }, 'is restarting'],
      [
        'a recent crash',
        { ...RECENT, report: { ...gone.report, load: 0.1 } },
        {},
        'stopped gossiping 3 s ago, but its host answered',
      ],
      ['a recent crash of an idle node', { ...RECENT, report: { ...gone.report, load: 0 } }, {}, undefined],
      [
        'an old crash with flows',
        CRASHED,
        { flows: 4 },
        "sends no gossip, but its host answers and serves 4 of this node's flows",
      ],
      ['an old crash without flows', CRASHED, {}, undefined],
      ['a power failure', { deadReason: 'silent', statusSinceMs: 97_000 }, { flows: 4, existing: 'hold' }, undefined],
      ['a clean stop', { status: 'left' }, { flows: 4 }, undefined],
      ['a restart that ended in a reinstall', CRASHED, { lease: true, existing: 'reset' }, undefined],
    ],
  )('whether the host may still serve after %s', (_name, changes, { lease, flows = 0, existing }, expected) => {
    const engine = readDatapathState(sharedCounters(sharedCountersBuffer()))
    const clusterState = clusterStateOf(
      {
        members: [membership.list[0]!, { ...gone, ...changes }],
        engine: { ...engine, flowsByMember: engine.flowsByMember.map(() => flows) },
        existing: () => existing ?? 'forward',
        nowMs: 100_000,
      },
      memoryOf({ leases: { isReturning: () => lease === true } }),
    )
    expect(whyServing(clusterState, ID)).toBe(expected)
  })

  describe('that a reinstalled host has replaced', () => {
    const successor = (homes: string[]) => memberOf('new3', { homes }, { metAt: gone.record.gossipAddress })
    async function namesAt(forgetting: Forgetting, nowMs: number): Promise<string[]> {
      forgetting.removeReplaced({ members: membership.members(), nowMs })
      await soon()
      return names()
    }

    it('is automatic once its flows are reset, and lasts through a restart', async () => {
      membership.change([...membership.list, successor(gone.record.homes)])
      const forgetting = make()
      expect(await namesAt(forgetting, 0)).toContain('h3')
      expect(await namesAt(forgetting, REPLACED_LISTED_MS - 1)).toContain('h3')
      expect(await namesAt(forgetting, REPLACED_LISTED_MS)).toEqual(['h1', 'h2', 'new3'])
      expect(told).toEqual([
        `member-forgotten h3: h1 removed h3 (${ID}) from the cluster: new3 (id-new3) has replaced it on its host`,
      ])
      forgetting.close()
      membership.change([...membership.list.slice(0, 2), gone])
      make()
      await soon()
      expect(names()).toEqual(['h1', 'h2'])
    })

    it('is left to the operator if a VIP would be lost', async () => {
      membership.change([...membership.list, successor([])])
      const forgetting = make()
      await namesAt(forgetting, 0)
      expect(await namesAt(forgetting, REPLACED_LISTED_MS)).toContain('h3')
    })
  })

  describe('is undone', () => {
    const OTHER = '12D3KooWLqLxEfJ9nDdEe8Kh8PFvNPQRYDQBwyL7CMM7HhVd5Lsb'
    const written = () => unpackValue(membership.settings()[0]!.value)

    it.each([['h3'], [ID]])('by %s: the member is restored as dead on every node that forgot it', async (name) => {
      const forgetting = make()
      forgetting.forget('h3')
      await soon()
      expect(forgetting.recall(name)).toEqual({ recalled: [{ name: 'h3', id: ID }] })
      await soon()
      expect(membership.list.at(-1)).toEqual(gone)
      expect(told.at(-1)).toBe(`member-recalled h3: h1 restored the forgotten member h3 (${ID})`)
      // The member is not forgotten again by a node that receives the same list later.
      make()
      await soon()
      expect(names()).toEqual(['h1', 'h2', 'h3'])
      expect(written()).toEqual([{ id: ID, incarnation: 0 }])
    })

    it('for all members with that name, and can be repeated', async () => {
      membership.change([...membership.list, memberOf('h3', { id: OTHER }, { status: 'left' })])
      const forgetting = make()
      forgetting.forget('h3')
      await soon()
      expect(forgetting.recall('h3').recalled.map(({ id }) => id)).toEqual([ID, OTHER])
      await soon()
      expect(names()).toEqual(['h1', 'h2', 'h3', 'h3'])
      forgetting.forget(ID)
      await soon()
      expect(membership.list.map(({ record }) => record.id)).not.toContain(ID)
      expect(names()).toEqual(['h1', 'h2', 'h3'])
    })

    it('by id if only other members have the record', () => {
      const forgetting = make()
      membership.writeSetting('forgotten', packValue([{ id: OTHER, incarnation: 7 }]))
      expect(forgetting.recall(OTHER)).toEqual({ recalled: [{ name: null, id: OTHER }] })
      expect(written()).toEqual([{ id: OTHER, incarnation: 0 }])
    })

    it('or applied just once if the list has conflicting entries', async () => {
      make()
      membership.writeSetting('forgotten', packValue([1, 0, 1, 0, 1].map((incarnation) => ({ id: ID, incarnation }))))
      for (let turn = 0; turn < 10; turn++) {
        await soon()
        // Any news of members is a reason to look again.
        membership.hear(membership.settings()[0]!)
      }
      expect(told).toHaveLength(1)
    })

    it.each([
      ['h9', 'no forgotten member is named h9'],
      ['h3', 'h3 has not been forgotten: its status is dead'],
      ['h2', 'h2 has not been forgotten: its status is alive'],
    ])('but not for %s, which is not forgotten', (name, message) => {
      expect(() => make().recall(name)).toThrow(expect.objectContaining({ code: 'E_PEER_UNKNOWN', message }))
      expect(membership.settings()).toEqual([])
    })
  })

  it('ignores an invalid list', async () => {
    make()
    for (const value of [Uint8Array.of(1), packValue([{ id: 'x', incarnation: 1 }]), packValue([{ id: ID }])]) {
      membership.writeSetting('forgotten', value)
    }
    await soon()
    expect(names()).toEqual(['h1', 'h2', 'h3'])
  })
})
