import { expect, it } from 'vitest'
import { History } from '../../lab/invariants/history.ts'
import { violationsOf } from '../../lab/invariants/invariants.ts'
import { allowanceOf } from '../../lab/world/steps/allowances.ts'
import { DEFAULT_SITE } from '../../lab/world/spec.ts'

const SITE = { ...DEFAULT_SITE, mode: 'floating-ip' } as const
const TIMES = { atMs: 0, durationMs: 10_000 }

it.each([
  ['drain', 'h2 h1 h2', true],
  ['deploy', 'h2 h1 h2', true],
  ['drain', 'h2 h3 h2', false],
  ['drain', 'h2 h1 h2 h1', false],
  ['crash', 'h2 h1 h2', false],
] as const)('in a %s of h1 and a stall of h2, a floating IP may go to %s: %s', (kind, route, isAllowed) => {
  let nowMs = 0
  const history = new History(() => (nowMs += 1_000))
  history.place('203.0.113.101', 'h1')
  history.begin('first', allowanceOf({ ...TIMES, kind, node: 'h1' }, SITE))
  history.begin('second', allowanceOf({ ...TIMES, kind: 'stall', node: 'h2' }, SITE))
  for (const node of route.split(' ')) history.place('203.0.113.101', node)
  expect(violationsOf(history).map(({ invariant }) => invariant)).toEqual(isAllowed ? [] : ['moves are bounded'])
})
