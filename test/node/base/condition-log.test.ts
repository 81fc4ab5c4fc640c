/** The log lines of conditions: levels, changes, flapping and floods. */
import { expect, test } from 'vitest'
import { ConditionLog } from '../../../node/base/conditions/condition-log.ts'
import { conditionJson, type ConditionJson } from '../../../node/base/conditions/condition.ts'
import { EventLog } from '../../../node/base/event-log.ts'
import { createLogger } from '../../../node/base/log.ts'

interface Line extends Pick<ConditionJson, 'code' | 'severity' | 'subject'> {
  level: string
  event: string
  msg: string
  subjects?: string[]
  recurred?: number
}

function logging() {
  let nowMs = 0
  const lines: Line[] = []
  const log = createLogger({ level: 'info', format: 'json' }, { write: (line) => lines.push(JSON.parse(line) as Line) })
  const events = new EventLog({ log, now: () => nowMs })
  const conditionLog = new ConditionLog(log, events, () => nowMs)
  /** Lets a second pass. @returns the new lines */
  const follow = (conditions: ConditionJson[], isKnown = true): Line[] => {
    nowMs += 1_000
    conditionLog.follow(conditions, () => isKnown)
    return lines.splice(0)
  }
  return { follow, events, conditionLog }
}

const down = (subject = 'shop') => conditionJson({ code: 'service-down', subject, text: 'no node' }, 0)
const levelsOf = (lines: readonly Line[]) => lines.map(({ level }) => level).join()

test('the start and the end are one line and one event each', () => {
  const { follow, events } = logging()
  const fields = { code: 'service-down', severity: 'critical', subject: 'shop' }
  expect([follow([down()]), follow([{ ...down(), text: 'still' }]), follow([]), follow([])]).toMatchObject([
    [{ ...fields, level: 'error', event: 'condition-raised', msg: 'service-down: shop: no node' }],
    [],
    [{ ...fields, level: 'info', event: 'condition-cleared', msg: 'service-down has ended (was: shop: no node)' }],
    [],
  ])
  expect(events.list().map(({ type }) => type)).toEqual(['condition-raised', 'condition-cleared'])
})

test.each<[string, Partial<ConditionJson>[], string[]]>([
  ['a severity that rises and falls', [{ severity: 'warning' }, {}, { severity: 'info' }], ['warn', 'error', 'info']],
  ['a cause that ends first', [{ explainedBy: 'node-dead' }, {}], ['info', 'error']],
])('%s is logged', (_name, changes, levels) => {
  const { follow } = logging()
  expect(changes.map((change) => levelsOf(follow([{ ...down(), ...change }])))).toEqual(levels)
})

test('a note is no event, unless it has been a warning', () => {
  const { follow, events } = logging()
  const note = [{ ...down(), severity: 'info' as const }]
  for (const conditions of [note, [], [down()], note, []]) follow(conditions)
  expect(events.list().map(({ type }) => type)).toEqual(['condition-raised', 'condition-raised', 'condition-cleared'])
})

test('a second text with the same code and subject is logged', () => {
  const { follow } = logging()
  follow([down()])
  expect(follow([down(), { ...down(), text: 'no VIP' }])[0]!.msg).toContain('no VIP')
})

test('a condition that the node cannot judge neither starts nor ends', () => {
  const { follow } = logging()
  expect([follow([down()], false), follow([down()]), follow([], false)].map(levelsOf)).toEqual(['', 'error', ''])
})

test('a raised warning is logged even if it ends before the next computation', () => {
  const { follow, conditionLog } = logging()
  conditionLog.raise(conditionJson({ code: 'file-permissions', text: 'open', event: 'owners' }, 0, 'h1'))
  expect(follow([]).map(({ event }) => event)).toEqual(['owners', 'condition-cleared'])
})

test('an hour of flapping gives two lines a minute, which count every start, and the last one is the end', () => {
  const { follow } = logging()
  const lines = Array.from({ length: 3_660 }, (_, at) => follow(at < 3_600 && at % 2 === 0 ? [down()] : [])).flat()
  expect(lines.length).toBeLessThan(2 * 66)
  expect(lines.reduce((sum, { level, recurred = 0 }) => sum + recurred + Number(level === 'error'), 0)).toBe(1_800)
  expect(lines.at(-1)!.event).toBe('condition-cleared')
})

test('1,024 services that fail and recover at once are all named, in a few lines', () => {
  const { follow } = logging()
  const names = Array.from({ length: 1_024 }, (_, at) => `s${at}`)
  for (const lines of [follow(names.map((name) => down(name))), follow([])]) {
    expect(lines).toHaveLength(32)
    expect(lines.flatMap(({ subject, subjects }) => subjects ?? subject)).toEqual(names)
  }
})
