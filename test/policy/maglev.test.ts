/** The Maglev table: the paper's example, the reference implementation, evenness and minimal disruption. */
import { describe, expect, it } from 'vitest'
import { maglevTable } from '../../policy/maglev.ts'
import { readView } from '../../policy/readings.ts'
import type { PolicyMember } from '../../policy/types.ts'
import { naiveMaglev } from './reference/maglev.ts'
import { memberWith, settingsWith, slotsOf } from './views.ts'

const tableOf = (members: readonly PolicyMember[], slots: number) =>
  maglevTable(readView({ members }, settingsWith()), slots)

/** `count` members whose capacities repeat the given ones. */
function cluster(count: number, capacities: readonly number[] = [1]): PolicyMember[] {
  return Array.from({ length: count }, (_, m) => memberWith(m, { capacity: capacities[m % capacities.length]! }))
}

describe('the example of the paper (table 1): offsets 3, 0, 3 and skips 4, 2, 1 in 7 slots', () => {
  const backends = [
    memberWith(0, { hash: [3, 3] }),
    memberWith(1, { hash: [0, 1] }),
    memberWith(2, { hash: [3, 0] }),
  ] as const

  it('with all three backends', () => {
    expect(tableOf(backends, 7)).toEqual([1, 0, 1, 0, 2, 2, 0])
  })

  it('without backend 1, only slot 6 moves unnecessarily', () => {
    expect(tableOf([backends[0], backends[2]], 7)).toEqual([0, 0, 0, 0, 2, 2, 2])
  })
})

const sizes: { count: number; slots: number; capacities: number[] }[] = [
  { count: 1, slots: 101, capacities: [1] },
  { count: 5, slots: 503, capacities: [1] },
  { count: 20, slots: 2_039, capacities: [1] },
  { count: 4, slots: 2_039, capacities: [1, 2, 1, 4] },
  { count: 12, slots: 2_039, capacities: [0.3, 1, 2.5] },
]

describe.each(sizes)('$count members, capacities $capacities, $slots slots', ({ count, slots, capacities }) => {
  const members = cluster(count, capacities)
  const table = tableOf(members, slots)
  const whole = members.reduce((sum, { capacity }) => sum + capacity, 0)

  it('matches the reference implementation', () => {
    expect(table).toEqual(naiveMaglev(members, slots))
  })

  it('gives every member its share to within two slots', () => {
    const owned = slotsOf(table)
    for (const { index, capacity } of members) {
      expect(Math.abs(owned.get(index)! - (slots * capacity) / whole)).toBeLessThanOrEqual(2)
    }
  })

  it('does not depend on the order of the view', () => {
    expect(tableOf(members.toReversed(), slots)).toEqual(table)
  })
})

/** Largest part of the slots that a removed member did not own, and that change hands all the same. */
const NEEDLESS_MOVES_MAX = 0.05

describe.each([
  { count: 5, slots: 2_039, capacities: [1] },
  { count: 20, slots: 2_039, capacities: [1] },
  { count: 20, slots: 2_039, capacities: [1, 2, 3, 7] },
  { count: 300, slots: 32_771, capacities: [1, 2] },
])('one of $count members leaves, capacities $capacities, $slots slots', ({ count, slots, capacities }) => {
  it('nearly all slots of the other members are unchanged', () => {
    const members = cluster(count, capacities)
    const before = tableOf(members, slots)
    for (let gone = 0; gone < Math.min(count, 20); gone++) {
      const after = tableOf(
        members.filter(({ index }) => index !== gone),
        slots,
      )
      const others = before.flatMap((owner, slot) => (owner === gone ? [] : [slot]))
      const moved = others.filter((slot) => after[slot] !== before[slot])
      expect(moved.length / others.length).toBeLessThan(NEEDLESS_MOVES_MAX)
      expect(after).not.toContain(gone)
    }
  })
})

it('is empty without members', () => {
  expect(tableOf([], 211)).toEqual([])
})

it.each([0, 1, 4, 2.5, NaN, 2_041 * 3])('rejects %d slots, which is not prime', (slots) => {
  expect(() => tableOf(cluster(2), slots)).toThrow(expect.objectContaining({ code: 'E_POLICY_SETTINGS' }))
})
