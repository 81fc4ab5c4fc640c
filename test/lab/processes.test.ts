/** Tests process identification from /proc/PID/stat, for any process name. */
import { expect, test } from 'vitest'
import { isAlive, parseStartTicks, processRef } from '../../lab/processes.ts'

const rest = 'S 1 7 7 0 -1 4194560 1 0 0 0 1 2 3 4 20 0 11 0 987654 1 2 3'

test.each([
  ['a plain name', `7 (node) ${rest}`, '987654'],
  ['a name with spaces and parentheses', `7 (a) S (b c) ${rest}`, '987654'],
  ['a zombie counts as exited', `7 (node) ${rest.replace('S', 'Z')}`, undefined],
  ['empty content', '', undefined],
])('%s', (_, stat, expected) => {
  expect(parseStartTicks(stat)).toBe(expected)
})

test('this process is running, but a process with the same PID and another start time is not', () => {
  const own = processRef(process.pid)!
  expect(isAlive(own)).toBe(true)
  expect(isAlive({ ...own, startTicks: '1' })).toBe(false)
})
