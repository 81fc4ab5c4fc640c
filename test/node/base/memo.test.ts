/** When a memoized value is computed again, and when it keeps its identity. */
import { isDeepStrictEqual } from 'node:util'
import { expect, it } from 'vitest'
import { Memo } from '../../../node/base/memo.ts'

const OBJECT = {}

it.each<[string, unknown[], unknown[], number]>([
  ['the same inputs', [OBJECT, 1], [OBJECT, 1], 1],
  ['no inputs', [], [], 1],
  ['another number', [OBJECT, 1], [OBJECT, 2], 2],
  ['an equal object', [OBJECT, 1], [{}, 1], 2],
  ['fewer inputs', [OBJECT, 1], [OBJECT], 2],
  ['an additional undefined input', [OBJECT], [OBJECT, undefined], 2],
])('computations for %s', (_name, first, second, expected) => {
  const memo = new Memo<void>()
  let count = 0
  for (const inputs of [first, second, second]) memo.get(inputs, () => void count++)
  expect(count).toBe(expected)
})

it('keeps the previous value if an equal one is computed', () => {
  const memo = new Memo<string[]>(isDeepStrictEqual)
  const first = memo.get([1], () => ['a'])
  expect(memo.get([2], () => ['a'])).toBe(first)
  expect(memo.get([2], () => ['not computed'])).toBe(first)
  expect([memo.get([3], () => ['b']), memo.value]).toEqual([['b'], ['b']])
})

it('computes again after a computation has failed', () => {
  const memo = new Memo<string>()
  memo.get([1], () => 'old')
  expect(() => memo.get([2], () => expect.fail('failed'))).toThrow('failed')
  expect(memo.get([2], () => 'new')).toBe('new')
})
