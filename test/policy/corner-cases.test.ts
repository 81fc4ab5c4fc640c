/** Policy corner cases, one per row: the local limit and each peer's share. */
import { describe, expect, it } from 'vitest'
import { policies } from '../../policy/policies.ts'
import type { PolicyMember, PolicyName, PolicySettings, PolicyView } from '../../policy/types.ts'
import { memberWith, settingsWith, slotsOf, uniformView, viewOf } from './views.ts'

/** Shares of a ring by member index, to the precision of a slot. */
function sharesOf(ring: readonly number[]): Record<number, number> {
  return Object.fromEntries(
    [...slotsOf(ring)].map(([index, slots]) => [index, Math.round((100 * slots) / ring.length)]),
  )
}

const tableOf = (name: PolicyName, view: PolicyView, overrides: Partial<PolicySettings> = {}) =>
  policies[name](view, settingsWith({ name, maglevSlots: 211, ...overrides }), 7)

const refused: Partial<PolicyMember> = { health: 'refused' }
const failing: Partial<PolicyMember> = { health: 'failing' }
const dead: Partial<PolicyMember> = { status: 'dead' }
const left: Partial<PolicyMember> = { status: 'left' }
const suspect: Partial<PolicyMember> = { status: 'suspect' }
const draining: Partial<PolicyMember> = { draining: true }
const unreachable: Partial<PolicyMember> = { reachable: false }
const idle: Partial<PolicyMember> = { load: 0 }
const justSeen: Partial<PolicyMember> = { load: 0, eligibleForMs: 0 }
const silent: Partial<PolicyMember> = { reportAgeMs: 5_000 }
const none = {}

interface Row {
  when: string
  /** Members of the view: self is the first, with 1,000 flows of capacity; a member that says nothing else is at load 0.2. */
  members: Partial<PolicyMember>[]
  limit: number
  /** Shares of the redirected flows by member, per cent. */
  shares: Record<number, number>
}

/** Local limit at a mean load of 0.2: ceil(0.2·1.05·1,000 + √(0.2·1,000)). */
const LIMIT_AT_0_2 = 225

const rows: Row[] = [
  { when: 'it is alone', members: [none], limit: LIMIT_AT_0_2, shares: { 0: 100 } },
  { when: 'the node is alone and idle: minLoad is its limit', members: [idle], limit: 50, shares: { 0: 100 } },
  { when: 'all peers are dead or have left', members: [none, dead, left], limit: LIMIT_AT_0_2, shares: { 0: 100 } },
  { when: 'all nodes are idle', members: [idle, idle, idle], limit: 50, shares: { 0: 100 } },
  // The mean of these loads is 0.35000000000000003: nobody is below it for that.
  {
    when: 'all loads are equal',
    members: Array.from({ length: 6 }, () => ({ load: 0.35 })),
    limit: 387,
    shares: { 0: 100 },
  },
  // A = (0.6 + 0.2 + 0.1 + 0.3) ÷ 4 = 0.3; deficits 0.1 and 0.2; bound 50 %: the rest goes to the other one below.
  {
    when: 'two members are below the average, and one would get more than twice its share',
    members: [{ load: 0.6 }, { load: 0.2 }, { load: 0.1 }, { load: 0.3 }],
    limit: 333,
    shares: { 1: 50, 2: 50 },
  },
  // A = 0.25; deficits 0.05, 0.15 and 0.1, all within the bound of 50 %.
  {
    when: 'three members are below the average',
    members: [{ load: 0.55 }, { load: 0.2 }, { load: 0.1 }, { load: 0.15 }],
    limit: 279,
    shares: { 1: 17, 2: 50, 3: 33 },
  },
  // A = 0.3; one member below: twice its share of a quarter, the rest stays.
  {
    when: 'one member is below the average',
    members: [{ load: 0.35 }, { load: 0.35 }, { load: 0.35 }, { load: 0.15 }],
    limit: 333,
    shares: { 0: 50, 3: 50 },
  },
  // A = (0.2 + 0.2 + 8.6) ÷ 3 = 3: ceil(3·1.05·1,000 + √3,000). Bound 67 % of three; nothing for the third.
  {
    when: 'one load is huge',
    members: [{ load: 0.2 }, { load: 0.2 }, { load: 8.6 }],
    limit: 3_205,
    shares: { 0: 33, 1: 67 },
  },
  // Capacity shares 1/8, 4/8, 3/8. A = (1·0.8 + 4·0.2 + 3·0.4) ÷ 8 = 0.35: only the second is below, and may take all.
  {
    when: 'capacities differ',
    members: [{ load: 0.8 }, { load: 0.2, capacity: 4 }, { load: 0.4, capacity: 3 }],
    limit: 387,
    shares: { 1: 100 },
  },
  // The reports say 0.1 and 0.1; since then 100 flows went to the first: 0.2, at the average of (0.4 + 0.1 + 0.1) ÷ 3. The flows
  // that replace the 140 there: 0.6·0.14 = 0.084, beside the deficit of 0.1.
  {
    when: 'flows redirected since the report have filled a member: only ending flows are replaced',
    members: [{ load: 0.4 }, { load: 0.1, myFlows: 140, myFlowsAtReport: 40 }, { load: 0.1 }],
    limit: LIMIT_AT_0_2,
    shares: { 1: 46, 2: 54 },
  },
  // The member is 100 flows above the average, at 0.3: 0.084 is less than that.
  {
    when: 'a member is too far above the average to get replacement flows',
    members: [{ load: 0.3 }, { load: 0.3, myFlows: 140, myFlowsAtReport: 140 }, { load: 0 }],
    limit: LIMIT_AT_0_2,
    shares: { 0: 33, 2: 67 },
  },
  // Neither report says more than 0.1: no more load than that can be from here, whatever the count says.
  {
    when: 'this node counts more flows at a member than the member reports',
    members: [{ load: 0.4 }, { load: 0.1, myFlows: 9_000, myFlowsAtReport: 9_000 }, { load: 0.1 }],
    limit: LIMIT_AT_0_2,
    shares: { 1: 62, 2: 38 },
  },
  {
    when: 'no peer has ever reported',
    members: [none, { reportAgeMs: Infinity }, silent],
    limit: LIMIT_AT_0_2,
    shares: { 0: 33, 1: 33, 2: 33 },
  },
  // The report is half-way from 2 s to 5 s: half a share of one third whatever its load, and no part by load, being above the
  // average.
  {
    when: 'a report is halfway to stale',
    members: [idle, idle, { load: 1.5, reportAgeMs: 3_500 }],
    limit: 333,
    shares: { 0: 17, 1: 67, 2: 17 },
  },
  { when: 'the only peer has just joined', members: [{ load: 0.3 }, justSeen], limit: 170, shares: { 0: 100 } },
  {
    when: 'the only peer is half-way through slow start',
    members: [{ load: 0.3 }, { load: 0, eligibleForMs: 5_000 }],
    limit: 170,
    shares: { 0: 50, 1: 50 },
  },
  {
    when: 'the idle peers are refused, draining, unreachable or suspect',
    members: [
      none,
      { ...idle, ...refused },
      { ...idle, ...draining },
      { ...none, ...unreachable },
      { load: 0.2, ...suspect },
    ],
    limit: LIMIT_AT_0_2,
    shares: { 0: 100 },
  },
  {
    when: 'a third of the view is suspect: avoided',
    members: [{ load: 0.4 }, { load: 0.1, ...suspect }, { load: 0.1 }],
    limit: LIMIT_AT_0_2,
    shares: { 2: 100 },
  },
  {
    when: 'more than a third is suspect: suspicion changes nothing',
    members: [{ load: 0.4 }, { load: 0.1, ...suspect }, { load: 0.1, ...suspect }],
    limit: LIMIT_AT_0_2,
    shares: { 1: 50, 2: 50 },
  },
  {
    when: 'a failing peer is idle and the healthy ones can carry the load',
    members: [none, { ...idle, ...failing }],
    limit: LIMIT_AT_0_2,
    shares: { 0: 100 },
  },
  // The load is 1.3 against a healthy capacity of 1: both are in service. A server that says 503 is idle, so its load counts for
  // nothing.
  {
    when: 'the healthy ones cannot carry the load',
    members: [{ load: 1.2 }, { load: 0.1, ...failing }],
    limit: 1_295,
    shares: { 0: 50, 1: 50 },
  },
  {
    when: 'the healthy ones cannot carry the load: a refused peer stays out',
    members: [{ load: 1.2 }, { load: 0.1, ...refused }],
    limit: 1_295,
    shares: { 0: 100 },
  },
  {
    when: 'all are failing',
    members: [
      { load: 0.4, ...failing },
      { load: 0, ...failing },
    ],
    limit: LIMIT_AT_0_2,
    shares: { 1: 100 },
  },
  {
    when: 'the node is draining: by capacity, regardless of load',
    members: [draining, { load: 3 }, { load: 0, capacity: 3 }],
    limit: 0,
    shares: { 1: 25, 2: 75 },
  },
  {
    when: 'the node is draining and the only peer has just joined',
    members: [draining, justSeen],
    limit: 0,
    shares: { 1: 100 },
  },
  { when: 'the local server refuses connections', members: [refused, none], limit: 0, shares: { 1: 100 } },
  { when: 'the local server is failing and a peer is healthy', members: [failing, none], limit: 0, shares: { 1: 100 } },
  {
    when: 'the node is draining and has no peers: empty ring, flows stay local',
    members: [draining],
    limit: 0,
    shares: {},
  },
  {
    when: 'the node is draining and all peers are dead or refused: empty ring, flows stay local',
    members: [draining, dead, refused],
    limit: 0,
    shares: {},
  },
]

describe('above-average, when', () => {
  it.each(rows)('$when', ({ members, limit, shares }) => {
    const table = tableOf('above-average', viewOf(...members))
    expect({ limit: table.localLimit, shares: sharesOf(table.ring) }).toEqual({ limit, shares })
  })

  it('tolerance and z are 0: the average itself, as in the paper', () => {
    const table = tableOf('above-average', viewOf({ load: 0.5 }, { load: 0.25 }), { tolerance: 0, z: 0 })
    expect(table.localLimit).toBe(375)
  })

  it('the load source sets the local limit: it applies only to a node that serves', () => {
    const limitOf = (self: Partial<PolicyMember>) =>
      tableOf('above-average', { ...viewOf(self, none), localLimit: 7 }).localLimit
    expect([none, draining, refused].map(limitOf)).toEqual([7, 0, 0])
  })

  it('slow start is off: a member that joined this instant counts in full', () => {
    expect(sharesOf(tableOf('above-average', viewOf(none, justSeen), { slowStartMs: 0 }).ring)).toEqual({ 1: 100 })
  })

  it('there are 300 members, half of them below: no peer above 2/300, nothing left for self', () => {
    const members = Array.from({ length: 300 }, (_, m) => memberWith(m, { load: m % 2 === 0 ? 0.3 : 0.1 }))
    const { ring } = tableOf('above-average', { members })
    expect(ring).toHaveLength(150)
    expect(new Set(ring)).toEqual(new Set(members.filter(({ load }) => load < 0.2).map(({ index }) => index)))
  })
})

describe.each<{ name: PolicyName; members: Partial<PolicyMember>[]; ring: Record<number, number>; limit: number }>([
  { name: 'ring', members: [none, none, { capacity: 2 }], ring: { 0: 25, 1: 25, 2: 50 }, limit: 0 },
  { name: 'ring', members: [draining, none, none], ring: { 1: 50, 2: 50 }, limit: 0 },
  { name: 'ring', members: [none, unreachable, none], ring: { 0: 50, 2: 50 }, limit: 0 },
  { name: 'ring', members: [none, dead], ring: { 0: 100 }, limit: 0 },
  { name: 'ring', members: [draining, dead], ring: {}, limit: 0 },
  { name: 'router', members: [none, none, { capacity: 3 }], ring: { 1: 25, 2: 75 }, limit: 0 },
  { name: 'router', members: [none, dead], ring: {}, limit: 0 },
  { name: 'hash', members: [none, none, { capacity: 2 }], ring: { 0: 25, 1: 25, 2: 50 }, limit: 0 },
  { name: 'hash', members: [refused, none, none], ring: { 1: 50, 2: 50 }, limit: 0 },
  { name: 'hash', members: [refused, dead], ring: {}, limit: 0 },
  { name: 'local', members: [draining, none], ring: {}, limit: Infinity },
])('$name with $members', ({ name, members, ring, limit }) => {
  it('distributes flows as defined', () => {
    const table = tableOf(name, viewOf(...members))
    expect({ limit: table.localLimit, ring: sharesOf(table.ring) }).toEqual({ limit, ring })
    expect(table.stateless).toBe(name === 'hash')
  })
})

it('hash builds the same ring on every node, regardless of the seed', () => {
  const { members } = uniformView(5)
  const seenFrom = (self: number) => ({ members: members.map((member, m) => ({ ...member, self: m === self })) })
  const settings = settingsWith({ name: 'hash' })
  expect(policies.hash(seenFrom(3), settings, 99)).toEqual(policies.hash(seenFrom(0), settings, 1))
})

describe('in anycast mode, the previous Maglev table', () => {
  const served = { served: true }
  const settledOf = (...members: Partial<PolicyMember>[]) => {
    const { settled } = tableOf('above-average', viewOf(...members))
    return settled && new Set(settled)
  }

  it('is omitted if it is unchanged or would be empty', () => {
    expect(settledOf(none, none)).toBeUndefined()
    expect(settledOf(served, served, { ...served, ...dead })).toBeUndefined()
    expect(settledOf({ served: false }, { served: false })).toBeUndefined()
  })

  it('excludes newly joined members and includes those that just started draining', () => {
    expect(settledOf(served, served, { served: false })).toEqual(new Set([0, 1]))
    expect(settledOf(served, { ...served, ...draining }, served)).toEqual(new Set([0, 1, 2]))
    expect(settledOf({ ...served, ...draining }, served)).toEqual(new Set([0, 1]))
    expect(settledOf(served, { served: false, ...draining }, served)).toBeUndefined()
  })

  it('equals the table that was in effect before the change', () => {
    const [before] = [tableOf('ring', viewOf(none, none, none)).hashTable]
    expect(tableOf('ring', viewOf(served, served, served, { served: false })).settled).toEqual(before)
    expect(tableOf('ring', viewOf(served, served, { ...served, ...draining })).settled).toEqual(before)
  })
})

it('a view without this node throws', () => {
  const view = { members: [memberWith(1)] }
  expect(() => tableOf('ring', view)).toThrow(expect.objectContaining({ code: 'E_POLICY_VIEW' }))
})
