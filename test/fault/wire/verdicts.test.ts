import { describe, expect, it } from 'vitest'
import { absentBetween, overlapsOf, wrongResets, type Answer, type ClientFlow } from './verdicts.ts'

const P = '10.1.0.101'

/** Makes one answer to the question of a round; rounds are 200 ms apart. */
function answer(round: number, mac: string, more: Partial<Answer> = {}): Answer {
  const askedMs = 1_000 + round * 200
  return { round, askedMs, atMs: askedMs + 1, side: 'br-a', address: P, mac, ...more }
}

describe('duplicate VIP owners', () => {
  it.each<{ name: string; answers: Answer[]; expected: { fromMs: number; toMs: number; questions: number }[] }>([
    {
      name: 'consecutive owners do not overlap',
      answers: [answer(1, 'a'), answer(2, 'b'), answer(3, 'a')],
      expected: [],
    },
    {
      name: 'both answer one request',
      answers: [answer(1, 'a'), answer(1, 'b')],
      expected: [{ fromMs: 1_200, toMs: 1_200, questions: 1 }],
    },
    {
      name: 'a sustained overlap counts once, despite lost replies',
      answers: [1, 2, 3, 5].flatMap((round) => [answer(round, 'a'), answer(round, 'b')]).concat(answer(4, 'a')),
      expected: [{ fromMs: 1_200, toMs: 2_000, questions: 4 }],
    },
    {
      name: 'two overlaps, far apart',
      answers: [1, 20].flatMap((round) => [answer(round, 'a'), answer(round, 'b')]),
      expected: [
        { fromMs: 1_200, toMs: 1_200, questions: 1 },
        { fromMs: 5_000, toMs: 5_000, questions: 1 },
      ],
    },
    {
      name: 'separated by the maximum gap within one overlap',
      answers: [1_000, 2_500].flatMap((askedMs) =>
        ['a', 'b'].map((mac) => answer(askedMs, mac, { askedMs, atMs: askedMs })),
      ),
      expected: [{ fromMs: 1_000, toMs: 2_500, questions: 2 }],
    },
    {
      name: 'separated by more than the maximum gap',
      answers: [1_000, 2_501].flatMap((askedMs) =>
        ['a', 'b'].map((mac) => answer(askedMs, mac, { askedMs, atMs: askedMs })),
      ),
      expected: [
        { fromMs: 1_000, toMs: 1_000, questions: 1 },
        { fromMs: 2_501, toMs: 2_501, questions: 1 },
      ],
    },
    {
      name: 'a reply at the maximum delay allowed for a busy host',
      answers: [answer(1, 'a'), answer(1, 'b', { atMs: 1_301 })],
      expected: [{ fromMs: 1_200, toMs: 1_200, questions: 1 }],
    },
    {
      name: 'one owner on each side of a partition',
      answers: [answer(1, 'a'), answer(1, 'b', { side: 'x' })],
      expected: [],
    },
    {
      name: 'different owners for different VIPs',
      answers: [answer(1, 'a'), answer(1, 'b', { address: '10.1.0.102' })],
      expected: [],
    },
    {
      name: 'a very late reply is not an overlap',
      answers: [answer(1, 'a'), answer(1, 'b', { atMs: 1_400 })],
      expected: [],
    },
  ])('$name', ({ answers, expected }) => {
    expect(overlapsOf(answers)).toMatchObject(expected)
    expect(overlapsOf(answers)).toHaveLength(expected.length)
  })
})

describe('a RST to a client', () => {
  const flow: ClientFlow = { address: P, port: 4_000, host: 'h2', openedMs: 1_000, endedMs: undefined, closed: false }
  const reset = { atMs: 2_000, from: P, toPort: 4_000, port: 'h1' }
  it.each<{
    name: string
    flow?: Partial<ClientFlow>
    absentMs?: [number, number | undefined]
    at?: number
    wrong: boolean
  }>([
    { name: 'is wrong while the host is up', wrong: true },
    { name: 'is correct while the host is down', absentMs: [1_500, undefined], wrong: false },
    { name: 'is correct after an outage, because the sockets may be gone', absentMs: [1_500, 1_600], wrong: false },
    { name: 'is wrong if the outage ended before the connection opened', absentMs: [100, 200], wrong: true },
    { name: 'is ignored after the client has closed', flow: { endedMs: 1_900, closed: true }, wrong: false },
    { name: 'is wrong if it ended the connection', flow: { endedMs: 2_001 }, wrong: true },
    { name: 'is ignored if it belongs to another connection', flow: { port: 4_001 }, wrong: false },
    { name: 'is ignored if it predates this use of the port', at: 900, wrong: false },
  ])('$name', ({ flow: changes = {}, absentMs, at = 2_000, wrong }) => {
    const absences = absentMs === undefined ? [] : [{ host: 'h2', fromMs: absentMs[0], toMs: absentMs[1] }]
    const found = wrongResets([{ ...reset, atMs: at }], [{ ...flow, ...changes }], absences)
    expect(found).toHaveLength(wrong ? 1 : 0)
  })
})

it('only the first RST of a connection counts', () => {
  const flow = { address: P, port: 4_000, host: 'h2', openedMs: 1_000, endedMs: undefined, closed: false }
  const other = { ...flow, port: 4_001 }
  const resets = [2_000, 2_100].flatMap((atMs) =>
    [4_000, 4_001].map((toPort) => ({ atMs, from: P, toPort, port: 'h1' })),
  )
  expect(wrongResets(resets, [flow, other], []).map(({ atMs, toPort }) => [atMs, toPort])).toEqual([
    [2_000, 4_000],
    [2_000, 4_001],
  ])
})

it('an outage without an end time is still ongoing', () => {
  const absences = [{ host: 'h2', fromMs: 10, toMs: undefined }]
  expect([
    absentBetween(absences, 'h2', 0, 9),
    absentBetween(absences, 'h2', 11, 12),
    absentBetween(absences, 'h3', 11, 12),
  ]).toEqual([false, true, false])
})
