/** The owner of a service address, since when it has been the owner, and why. */
import { describe, expect, it } from 'vitest'
import type { Member, MemberRecord } from '../../../gossip/types.ts'
import { VipOwners, type VipOwnerSources } from '../../../node/state/vip-owners.ts'
import { vipView } from '../../../node/state/claims.ts'
import { memberOf } from '../members.ts'
import { RANGES } from '../cluster-states.ts'

const P = '10.1.0.101'
const byId = (_address: string, id: string): number => id.charCodeAt(id.length - 1)

function claims(name: string, epoch: number, status: 'alive' | 'suspect' | 'dead' | 'left' = 'alive', self = false) {
  return memberOf(name, { homes: [P], announces: [{ address: P, epoch }] }, { status, self })
}

/** Returns a function that looks at members again and again, as the rounds do. */
function watch() {
  const vipOwners = new VipOwners(byId)
  return (members: Member[], nowMs = 0, rest: Partial<VipOwnerSources> = {}) => {
    const { addresses: vips } = vipView(members, RANGES, new Set())
    const sources = {
      vips,
      members,
      reasons: new Map<string, string>(),
      ignoredClaims: new Map<string, Set<string>>(),
      announced: new Set([P]),
      nowMs,
    }
    const { rows, changes } = vipOwners.compute({ ...sources, ...rest })
    const [row] = rows
    return { row: row!, names: row!.vipOwners.map(({ record }) => record.name), changes }
  }
}

describe('the owner of a VIP is', () => {
  const preferredOwner = memberOf('h9', { homes: [P] })
  const rows: [name: string, members: Member[], announcer: string | undefined][] = [
    ['no node, if there is no claim', [preferredOwner], undefined],
    ['the only claimant', [claims('h1', 1), preferredOwner], 'h1'],
    ['the claimant with the highest epoch', [claims('h1', 1), claims('h2', 2)], 'h2'],
    ['this node, by the same rules', [claims('h1', 2, 'alive', true), claims('h2', 1)], 'h1'],
    ['a peer whose claim outranks the local claim', [claims('h1', 2, 'alive', true), claims('h2', 3)], 'h2'],
    [
      'the claimant with the highest rendezvous hash, if epochs are equal',
      [claims('h3', 1), claims('h1', 1, 'alive', true)],
      'h3',
    ],
    ['a suspect claimant', [claims('h1', 2, 'suspect'), claims('h2', 1)], 'h1'],
    ['never a dead node', [claims('h1', 9, 'dead'), claims('h2', 1)], 'h2'],
    ['never a node that has left', [claims('h1', 9, 'left'), preferredOwner], undefined],
  ]
  it.each(rows)('%s', (_name, members, vipOwner) => {
    expect(watch()(members).names).toEqual(vipOwner === undefined ? [] : [vipOwner])
    expect(watch()(members.toReversed()).names, 'in any order').toEqual(vipOwner === undefined ? [] : [vipOwner])
  })

  it('the next claimant, if the best claim failed verification', () => {
    const ignoredClaims = new Map([[P, new Set(['id-h2'])]])
    expect(watch()([claims('h1', 1), claims('h2', 2)], 0, { ignoredClaims }).names).toEqual(['h1'])
  })
})

describe('time and reason of an owner change', () => {
  it('no node while this node may be isolated: it keeps its claim but does not announce', () => {
    const look = watch()
    const members = [claims('h1', 1, 'alive', true), memberOf('h2')]
    const reasons = new Map([[P, 'preferred owner']])
    expect(look(members, 1_000, { reasons })).toMatchObject({ names: ['h1'], row: { why: 'preferred owner' } })
    expect(look(members, 2_000, { reasons, announced: new Set() })).toMatchObject({
      names: [],
      row: {
        epoch: 0,
        sinceMs: 2_000,
        why: 'this node claims the VIP but may be isolated, so it does not announce it',
      },
    })
  })

  it('is inferred from the previous state; changes of local claims are not reported here', () => {
    const look = watch()
    const idle = memberOf('h3', {}, { self: true })
    expect(look([claims('h1', 1), idle], 1_000).row).toMatchObject({ sinceMs: 1_000, why: 'preferred owner' })
    expect(look([claims('h1', 1), idle], 2_000)).toMatchObject({ row: { sinceMs: 1_000 }, changes: [] })
    const dead = claims('h1', 1, 'dead')
    expect(look([dead, idle], 3_000)).toMatchObject({
      row: { sinceMs: 3_000, gone: { record: { name: 'h1' } } },
      changes: [{ address: P, why: 'h1 stopped answering gossip' }],
    })
    const heir = memberOf('h2', { announces: [{ address: P, epoch: 2 }] })
    expect(look([dead, heir, idle], 4_000).changes).toEqual([{ address: P, member: 'h2', epoch: 2, why: 'failover' }])
    const ours = memberOf('h3', { announces: [{ address: P, epoch: 3 }] }, { self: true })
    const reasons = new Map([[P, 'taken over from h2, which is draining']])
    expect(look([dead, heir, ours], 5_000, { reasons })).toMatchObject({
      row: { epoch: 3, why: 'taken over from h2, which is draining' },
      changes: [],
    })
  })
})

it('an alias address is reported as its node IP', () => {
  const inner = '250.1.0.1'
  const host = (accepts: string[], rest: Partial<Member> = {}) =>
    memberOf('h1', { homes: [inner], own: [{ address: '10.1.0.1', inner }], accepts }, rest)
  const look = watch()
  look([host([])], 1_000)
  expect(look([host([inner])], 2_000).changes).toEqual([
    { address: '10.1.0.1', member: 'h1', epoch: 0, why: 'node IP' },
  ])
  expect(look([host([inner], { status: 'dead' })], 3_000).changes).toEqual([
    { address: '10.1.0.1', why: 'h1 stopped answering gossip, and a node IP cannot fail over' },
  ])
})

describe('an anycast address', () => {
  const routes = (announced: boolean): Partial<MemberRecord> => ({ homes: [P], anycast: [{ address: P, announced }] })

  it('is announced by all nodes with a route, and the time of the last change is recorded', () => {
    const look = watch()
    const first = [memberOf('h1', routes(true), { self: true }), memberOf('h2', routes(false))]
    expect(look(first, 1_000)).toMatchObject({
      names: ['h1'],
      row: { why: 'route announced by h1', sinceMs: 1_000 },
    })
    const both = [memberOf('h1', routes(true), { self: true }), memberOf('h2', routes(true))]
    expect(look(both, 2_000)).toMatchObject({
      names: ['h1', 'h2'],
      row: { sinceMs: 2_000 },
      changes: [{ address: P, why: 'route announced by h1, h2' }],
    })
    const none = [memberOf('h1', routes(false), { self: true }), memberOf('h2', routes(true), { status: 'dead' })]
    expect(look(none, 3_000)).toMatchObject({ names: [], row: { why: 'no node announces a route' } })
  })
})
