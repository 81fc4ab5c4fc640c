/** The cache of routing tables by service group. */
import { expect, it } from 'vitest'
import { ServiceTables } from '../../../node/control/service-tables.ts'
import type { ServiceGroup, ServiceGroups } from '../../../node/services/groups.ts'
import type { PolicyMember, RoutingTable } from '../../../policy/types.ts'
import { settingsWith, viewOf } from '../../policy/views.ts'

function groupsOf(keys: readonly string[]): ServiceGroups {
  return { groups: keys.map((key) => ({ key }) as ServiceGroup), groupOf: [], byVip: [], staleMs: Infinity }
}

/** Each computed table has the next number as its local limit. */
function counting() {
  const cache = new ServiceTables()
  const counter = { computed: 0 }
  const compute = (): RoutingTable => ({ localLimit: ++counter.computed, ring: [], stateless: false, fallback: [0] })
  const get = (services: ServiceGroups, peer: Partial<PolicyMember> = {}) =>
    cache.get(
      1,
      services,
      services.groups.map(() => viewOf({}, peer)),
      settingsWith(),
      compute,
    )
  return { get, counter }
}

it('returns the same array while nothing changes, and keeps the table of a group that moves', () => {
  const { get } = counting()
  const [one, two] = [groupsOf(['a']), groupsOf(['b', 'a'])]
  const first = get(one)
  expect(get(one)).toBe(first)
  const both = get(two)
  expect(both.map(({ localLimit }) => localLimit)).toEqual([2, 1])
  expect(both[1]).toBe(first[0])
})

it('follows loads in turns, but a broken path in all groups at once', () => {
  const { get, counter } = counting()
  const groups = groupsOf(Array.from({ length: 64 }, (_, n) => String(n)))
  const computedBy = (peer: Partial<PolicyMember>): number => {
    const before = counter.computed
    get(groups, peer)
    return counter.computed - before
  }
  expect(computedBy({})).toBe(64)
  expect([1, 2, 3, 4, 5].map(() => computedBy({ load: 0.9 }))).toEqual([16, 16, 16, 16, 0])
  expect(computedBy({ load: 0.9, reachable: false })).toBe(64)
})
