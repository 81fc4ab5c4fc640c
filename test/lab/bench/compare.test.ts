/** Tests the runner of all comparisons: its rounds, the validation of runs, and the resulting tables. */
import { expect, test } from 'vitest'
import { type Contender, interleave, measureRun, ratioResult, type Workload } from '../../../lab/bench/compare.ts'
import { type RunContext, scoped } from '../../../lab/bench/context.ts'
import { NO_COUNTS } from '../../../lab/bench/packet-path.ts'
import { refusals, renderTable, sectionOf } from '../../../lab/bench/tables.ts'
import type { Lab } from '../../../lab/lab.ts'
import { cellsOf } from './fixtures.ts'

const options = { pairs: 3, seconds: 5, datapath: 'bpf' }
const context = { options, signal: new AbortController().signal, say: (_line) => undefined } as RunContext

test('rounds alternate their order, and short warm-up rounds are discarded', async () => {
  const [order, lines]: [string[], string[]] = [[], []]
  const runner = (name: string) => async (seconds: number) => order.push(`${name}${seconds}`)
  const rounds = { name: 'case', show: String, warmUps: 1 }
  const runs = await interleave(
    { ...context, say: (line) => lines.push(line) },
    { a: runner('a'), b: runner('b') },
    rounds,
  )
  expect(order.join(' ')).toBe('a2 b2 a5 b5 b5 a5 a5 b5')
  expect(runs).toEqual({ a: [3, 6, 7], b: [4, 5, 8] })
  expect(lines.at(-1)).toBe('  case: pair 3 of 3: a 7, b 8')
})

let forwarded = 50
const status = async (host: string) => ({
  counters: { local: 0, redirected: 0, received: 0, dropped: 0 },
  packets: { local: 0, mac: host === 'h1' ? forwarded : 0, ipip: 0 },
  events: {},
})
const workload: Workload<{ rate: number }> = {
  run: async () => ({ rate: (forwarded += 1_000) }),
  problems: ({ h1 }, path) => [`${h1.packetsMac} packets via ${path}`],
  figure: ({ rate }) => rate,
  show: String,
}

test.each([
  [false, ['1000 packets via mac', 'h1 handled 1000 of 1000 packets in user space']],
  [true, ['1000 packets via mac']],
])('a run is validated against the growth of the counters; mayPunt: %s', async (mayPunt, problems) => {
  const lab = { spec: { daemons: true }, status } as unknown as Lab
  const contender: Contender = { path: 'mac', address: () => 'vip' }
  expect((await measureRun(context, lab, { ...workload, mayPunt }, contender, 1)).problems).toEqual(problems)
})

function resultOf(rates: number[], problems: string[] = []) {
  const run = (rate: number) => ({ rate, h1: NO_COUNTS, h2: NO_COUNTS, problems })
  const runs = { ours: rates.map(run), reference: rates.map(() => run(100)) }
  const measured = { name: 'case', workload, contenders: {}, target: { atLeast: 0.75 }, runs }
  return { runs, ...ratioResult([measured], { title: 'T', how: 'H', remarks: ['caveat'] }) }
}

test.each([
  [[80, 70, 90], '0.800', 'n too small', 'open'],
  [[75, 70, 72, 72, 73, 60], '0.720', '0.600 to 0.750', 'open'],
  [[75, 76, 78, 78, 79, 60], '0.770', '0.600 to 0.790', 'met'],
  [[70, 70, 72, 72, 74, 60], '0.710', '0.600 to 0.740', 'missed'],
])('rates of %j against 100 have the median %s and the interval %s: %s', (rates, median, interval, verdict) => {
  const { sections, raw, runs } = resultOf(rates)
  expect(cellsOf(sections[0]!)).toMatchObject({ target: '≥ 0.750', median, '95 % interval': interval, verdict })
  expect(raw).toEqual([{ name: 'case', ...runs }])
})

test('an invalid run rejects its row, and both the terminal and the report say why', () => {
  const { sections } = resultOf([80, 70], ['first', 'second'])
  expect(refusals(sections)).toBe(1)
  expect(renderTable(sections[0]!)).toMatch(/case │ no result.*no result for case: first; second\n {2}note: caveat$/su)
  expect(sectionOf(sections[0]!).text).toEqual(['H', 'no result for case: first; second', 'caveat'])
})

test('a scope cleans up in reverse order, also after errors', async () => {
  const steps: number[] = []
  const task = scoped(context, async ({ defer }) => {
    defer(() => steps.push(1))
    defer(() => Promise.reject(new Error(`step ${steps.push(2)} failed`)))
    defer(() => steps.push(3))
    throw new Error('the task failed')
  })
  await expect(task).rejects.toThrow('failed')
  expect(steps).toEqual([3, 2, 1])
})
