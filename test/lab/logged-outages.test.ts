/** Invariant 7, on logs in the format of the simulator's timeline. */
import { expect, test } from 'vitest'
import { History } from '../../lab/invariants/history.ts'
import { violationsOf } from '../../lab/invariants/invariants.ts'
import { logLineOf } from '../../lab/world/timeline.ts'
import { conditionJson } from '../../node/base/conditions/condition.ts'

const FIELDS = 'code=service-down severity=critical about=service subject=shop'
const START = `ERROR  condition-raised  service-down: shop  ${FIELDS}`
const END = `condition-cleared  service-down has ended  ${FIELDS}`

test.each<[string, lines: Record<number, string>, isShown: boolean, violations: number]>([
  ['an outage that is logged', { 50: START }, true, 0],
  ['an outage that is not logged', {}, true, 1],
  ['an outage that is logged without a warning', { 50: START.replace('ERROR  ', '') }, true, 1],
  ['an outage of which only an earlier one is logged', { 30: START, 40: END }, true, 1],
  ['an outage on a node that is stopping', { 50: 'stopping  draining connections' }, true, 0],
  ['an end that is logged', { 30: START, 40: END }, false, 0],
  ['an end that is not logged', { 30: START }, false, 1],
])('%s', (_name, lines, isShown, violations) => {
  const history = new History(() => 60_000)
  for (const [second, text] of Object.entries({ 1: 'started  serving', ...lines }))
    history.logLines.push(...[logLineOf({ atMs: Number(second) * 1_000, source: 'h1', text })].flat())
  const conditions = isShown ? [conditionJson({ code: 'service-down', subject: 'shop', text: '' }, 0)] : []
  history.readings.push({ atMs: 60_000, node: 'h1', conditions, uptimesMs: new Map([['h1', 60_000]]) })
  expect(violationsOf(history)).toHaveLength(violations)
})
