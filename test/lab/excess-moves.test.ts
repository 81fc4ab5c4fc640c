import { expect, it } from 'vitest'
import { History } from '../../lab/invariants/history.ts'
import { violationsOf } from '../../lab/invariants/invariants.ts'
import type { StepKind } from '../../lab/world/plan.ts'
import { allowanceOf } from '../../lab/world/steps/allowances.ts'
import { DEFAULT_SITE } from '../../lab/world/spec.ts'

const SITE = { ...DEFAULT_SITE, mode: 'floating-ip' } as const
const TIMES = { atMs: 0, durationMs: 10_000 }

it.each([
  ['drain h1, stall h2', 'h1 h2 h1 h2', true],
  ['deploy h1, stall h2', 'h1 h2 h1 h2', true],
  ['drain h1, stall h2', 'h1 h2 h3 h2', false],
  ['drain h1, stall h2', 'h1 h2 h1 h2 h1', false],
  ['drain h1, stall h3', 'h1 h2 h1 h2', false],
  ['crash h1, stall h2', 'h1 h2 h1 h2', false],
  ['drain h1', 'h2 h1 h2', false],
  ['drain h1, deploy h2', 'h1 h2 h1 h2', false],
])('during "%s", a floating IP may be at %s: %s', (steps, route, isAllowed) => {
  let nowMs = 0
  const history = new History(() => (nowMs += 1_000))
  const [first, ...later] = route.split(' ')
  history.place('203.0.113.101', first!)
  for (const step of steps.split(', ')) {
    const [kind, node] = step.split(' ') as [StepKind, string]
    history.begin(step, allowanceOf({ ...TIMES, kind, node }, SITE))
    history.outage(node, 'ineligible')
  }
  for (const node of later) history.place('203.0.113.101', node)
  expect(violationsOf(history).map(({ invariant }) => invariant)).toEqual(isAllowed ? [] : ['moves are bounded'])
})
