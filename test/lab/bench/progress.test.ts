import { PassThrough } from 'node:stream'
import { text } from 'node:stream/consumers'
import { expect, test } from 'vitest'
import { Pace, showProgress } from '../../../lab/bench/progress.ts'

test('a terminal gets its cursor back at the end, and no further output', async () => {
  const stream = Object.assign(new PassThrough(), { isTTY: true, columns: 120 })
  const progress = showProgress(stream)
  progress.begin(7_200)
  progress.say('step')
  progress.end()
  progress.say('too late')
  // The escape sequences hide the cursor, show it again, and clear the line.
  expect(await text(stream.end())).toMatch(/\[\?25l.*step.*\[\?25h.*\[2K$/u)
})

test.each([
  ['counts down during the first step', 0, 10, 7, 93],
  ['follows steps that match their estimates', 4, 10, 45, 55],
  ['nearly doubles after steps that took twice as long', 6, 20, 120, 77],
  ['is never negative', 9, 10, 300, 0],
])('the time left of ten steps of 10 s %s', (_name, steps, secondsEach, now, secondsLeft) => {
  const pace = new Pace(100, 0)
  for (let step = 1; step <= steps; step++) pace.advance(10, step * secondsEach)
  expect(pace.outlook(now).secondsLeft).toBeCloseTo(secondsLeft, 0)
})
