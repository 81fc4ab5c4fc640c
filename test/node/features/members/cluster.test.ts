import { expect, test } from 'vitest'
import { missingSelf } from '../../../../node/features/members/cluster.ts'

test('warns if this node is missing from its own allow-list, but not if there is no list', () => {
  expect(missingSelf(undefined, 'a')).toBeUndefined()
  expect(missingSelf(['b', 'a'], 'a')).toBeUndefined()
  expect(missingSelf(['b', 'c'], 'a')).toContain('does not include this node (a)')
})
