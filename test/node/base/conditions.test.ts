/** The table of conditions, explanations, the tracker, and conditions as advice. */
import { expect, test } from 'vitest'
import { withExplanations, type Condition } from '../../../node/base/conditions/condition.ts'
import { CONDITIONS, conditionType } from '../../../node/base/conditions/table.ts'
import { ConditionTracker } from '../../../node/base/conditions/tracker.ts'
import { faultConditions } from '../../../node/features/health/checks/faults.ts'
import { evaluateConditions } from '../../../node/interfaces/doctor/conditions.ts'
import { reported } from './conditions.ts'

function checkCauses(code: string, path: readonly string[]): void {
  expect(path).not.toContain(code)
  expect(conditionType(code), code).toBeDefined()
  for (const cause of Object.keys(conditionType(code)!.explainedBy ?? {})) checkCauses(cause, [...path, code])
}

test('codes are in kebab case, and their causes exist and form no cycle', () => {
  for (const code of Object.keys(CONDITIONS)) {
    expect(code).toMatch(/^[a-z\d]+(?:-[a-z\d]+)+$/u)
    checkCauses(code, [])
  }
})

const refusing = (subject: string, service: string): Condition => ({
  code: 'server-refusing',
  subject,
  related: { service: [service] },
  text: '',
})

test.each([
  ['a cause for each service', [refusing('h2', 'a'), refusing('h2', 'b')], 'server-refusing'],
  ['a cause for only one service', [refusing('h2', 'a')], undefined],
  ['a cause on another node', [refusing('h2', 'a'), refusing('h3', 'b')], undefined],
])('explanation: %s', (_name, causes, expected) => {
  const effect: Condition = { code: 'node-unhealthy', subject: 'h2', related: { service: ['a', 'b'] }, text: '' }
  expect(withExplanations(reported(effect, ...causes))[0]!.explainedBy).toBe(expected)
})

const unsaved = (text: string): Condition => ({ code: 'file-unsaved', text })

test('a condition appears after its delay, keeps its age when its text changes, and starts over after a gap', () => {
  const tracker = new ConditionTracker({ ...CONDITIONS, 'file-unsaved': { ...CONDITIONS['file-unsaved'], delayMs: 5 } })
  const ages = (nowMs: number, ...some: Condition[]) => tracker.update(some, 'h1', nowMs).map(({ forMs }) => forMs)
  expect([
    ages(0, unsaved('a')),
    ages(5, unsaved('b')),
    ages(7, unsaved('c')),
    ages(8),
    ages(9, unsaved('d')),
    ages(10),
  ]).toEqual([[], [5], [7], [], [], []])
  expect(ages(20, { ...unsaved('e'), sinceMs: 12 })).toEqual([8])
})

test('dpr doctor shows a critical condition as a warning, and skips what its own checks find', () => {
  expect(evaluateConditions(reported({ code: 'split-brain', text: 'two' }, refusing('h1', 'a')))).toEqual([
    { status: 'warning', found: 'split-brain: two' },
  ])
})

test('the advice to start a single-primary server warns of a second primary', () => {
  const faults = ['pg', 'web'].map((service) => ({ service, why: 'nothing is listening', remedy: 'Start it.' }))
  expect(faultConditions(faults, ['pg']).map(({ text }) => text.includes('only as a standby'))).toEqual([true, false])
})
