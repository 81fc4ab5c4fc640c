import { Writable } from 'node:stream'
import { stripVTControlCharacters } from 'node:util'
import { describe, expect, it } from 'vitest'
import { formatDuration, Pace, showProgress } from '../../../lab/bench/progress.ts'

/** A screen that keeps what is written. */
class Screen extends Writable {
  text = ''
  readonly isTTY: boolean
  readonly columns = 120

  constructor(isTTY: boolean) {
    super()
    this.isTTY = isTTY
  }

  override _write(chunk: Buffer, _encoding: string, done: () => void): void {
    this.text += chunk.toString()
    done()
  }
}

it('a file gets a line for each step, and no control characters', () => {
  const file = new Screen(false)
  const progress = showProgress(file)
  progress.say('looking around')
  progress.begin(7_200)
  progress.say('stateless, 40 GET/s')
  progress.advance(7_200)
  progress.say('drawing')
  progress.end()
  progress.say('too late')
  expect(file.text.split('\n')).toEqual([
    'looking around',
    '  0 %, 2 h 0 min left: stateless, 40 GET/s',
    '100 %, 0 s left: drawing',
    '',
  ])
})

it('a terminal gets a progress bar, which is cleared at the end', () => {
  const terminal = new Screen(true)
  const progress = showProgress(terminal)
  progress.begin(600)
  progress.say('stateless, 40 GET/s')
  progress.end()
  const shown = stripVTControlCharacters(terminal.text)
  expect(shown).toContain('0 %, 10 min left  stateless, 40 GET/s')
  expect(shown).not.toContain('\n')
  const [hide, show, clearLine] = ['\u001B[?25l', '\u001B[?25h', '\u001B[2K']
  expect(terminal.text).toContain(hide)
  expect(terminal.text.slice(terminal.text.lastIndexOf(hide))).toContain(show)
  expect(terminal.text.endsWith(clearLine)).toBe(true)
})

/** Start of a run of ten steps that are estimated at 10 s each; its clock starts at 1,000 s. */
const START = 1_000
function after(steps: number, secondsEach: number): Pace {
  const pace = new Pace(100, START)
  for (let step = 1; step <= steps; step++) pace.advance(10, START + step * secondsEach)
  return pace
}

describe('time left', () => {
  it.each([
    { name: 'before the first step: the estimate', pace: after(0, 0), now: 0, left: 100 },
    { name: 'counts down during the first step', pace: after(0, 0), now: 7, left: 93 },
    { name: 'steps that match their estimates', pace: after(4, 10), now: 40, left: 60 },
    { name: 'within the fifth', pace: after(4, 10), now: 45, left: 55 },
    { name: 'a step that exceeds the remaining estimate', pace: after(9, 10), now: 300, left: 0 },
    { name: 'all done', pace: after(10, 20), now: 200, left: 0 },
    { name: 'more done than was estimated', pace: after(12, 10), now: 120, left: 0 },
  ])('$name', ({ pace, now, left }) => expect(pace.outlook(START + now).secondsLeft).toBeCloseTo(left, 9))

  it('converges to the actual pace as more steps finish', () => {
    const leftWhenSlow = [1, 3, 6, 9].map((steps) => {
      const { secondsLeft } = after(steps, 20).outlook(START + steps * 20)
      return secondsLeft / ((10 - steps) * 20)
    })
    expect(leftWhenSlow).toEqual(leftWhenSlow.toSorted((a, b) => a - b))
    expect(leftWhenSlow[0]).toBeGreaterThan(0.8)
    expect(leftWhenSlow[3]).toBeLessThan(1)
  })
})

describe('progress fraction', () => {
  it.each([
    { name: 'nothing yet', pace: after(0, 0), now: 0, share: 0 },
    { name: 'half', pace: after(5, 10), now: 50, share: 0.5 },
    { name: 'all', pace: after(10, 7), now: 70, share: 1 },
    { name: 'no work to do', pace: new Pace(0, START), now: 0, share: 1 },
  ])('$name', ({ pace, now, share }) => expect(pace.outlook(START + now).share).toBeCloseTo(share, 9))
})

it.each([
  [0, '0 s'],
  [0.2, '1 s'],
  [89, '89 s'],
  [90, '2 min'],
  [3_540, '59 min'],
  [3_599, '1 h 0 min'],
  [7_500, '2 h 5 min'],
])('%d s are %s', (seconds, words) => expect(formatDuration(seconds)).toBe(words))
