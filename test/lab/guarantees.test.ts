import { describe, expect, it } from 'vitest'
import { GUARANTEES } from '../../lab/invariants/guarantees.ts'
import { History } from '../../lab/invariants/history.ts'
import { violationsOf } from '../../lab/invariants/invariants.ts'

const VIP = '10.1.0.101'
const FAULT = { fromMs: 10_000, toMs: 40_000 }
const END_MS = 60_000

/** A history with one fault, and four attempts a second. `answer` returns the backend node, or none for a failure. */
function historyOf(answer: (atMs: number) => { backend?: string; tookMs?: number; isServable?: boolean }): History {
  let nowMs = FAULT.fromMs
  const history = new History(() => nowMs)
  const end = history.begin('a fault')
  nowMs = FAULT.toMs
  end()
  nowMs = END_MS
  history.single = { guaranteeOf: () => GUARANTEES.host, untilMs: Infinity }
  for (let startedMs = 0; startedMs < END_MS; startedMs += 250) {
    const { backend, tookMs = 10, isServable = true } = answer(startedMs)
    history.attempts.push({ service: 'db', target: VIP, startedMs, endedMs: startedMs + tookMs, backend, isServable })
  }
  return history
}

const broken = (history: History): string[] => [...new Set(violationsOf(history).map(({ invariant }) => invariant))]
const during = (fromMs: number, toMs: number, outcome: object) => (atMs: number) =>
  atMs >= fromMs && atMs < toMs ? outcome : { backend: 'h1' }

describe('new connections after a power loss', () => {
  const slow = { backend: 'h1', tookMs: 1_010 }

  it.each([
    ['are delayed for 2 s', during(10_000, 12_000, slow), []],
    ['are delayed for 7 s', during(10_000, 17_000, slow), ['new connections succeed']],
    ['are delayed once, much later', during(30_000, 30_100, slow), ['new connections succeed']],
    ['are refused for 2 s', during(10_000, 12_000, {}), ['few connects fail']],
    ['fail while no node could serve', during(10_000, 20_000, { isServable: false }), []],
  ])('%s', (_what, answer, expected) => {
    expect(broken(historyOf(answer))).toEqual(expected)
  })

  it('have 15 s once a second fault has begun', () => {
    const history = historyOf(during(10_000, 17_000, slow))
    history.single!.untilMs = FAULT.fromMs
    expect(broken(history)).toEqual([])
  })
})

describe.each([
  ['without a partition', undefined, true],
  ['during a partition', 30_000, false],
  ['just after a partition', 18_000, false],
  ['long after a partition', 12_000, true],
])('%s', (_when, toMs, isViolation) => {
  const separated = (history: History): History => {
    if (toMs !== undefined) history.separations.push({ nodes: ['h1', 'h2'], fromMs: FAULT.fromMs, toMs })
    return history
  }

  it(`two VIP owners are ${isViolation ? 'a' : 'no'} violation`, () => {
    const history = separated(historyOf(() => ({ backend: 'h1' })))
    history.doubleOwners.push({ atMs: 20_000, address: VIP, nodes: ['h1', 'h2'] })
    expect(broken(history)).toEqual(isViolation ? ['one node is the owner'] : [])
  })

  it(`two active nodes are ${isViolation ? 'a' : 'no'} violation`, () => {
    const history = separated(historyOf((atMs) => ({ backend: [20_000, 20_500].includes(atMs) ? 'h2' : 'h1' })))
    history.exclusiveServices.add('db')
    expect(broken(history)).toEqual(isViolation ? ['one node is active'] : [])
  })
})

it.each([
  [22_000, []],
  [30_000, ['one node is active']],
])('after a handover at 20 s, a session on the old node lasts until %i ms: %j', (receivedMs, expected) => {
  const history = historyOf((atMs) => ({ backend: atMs < 20_000 ? 'h1' : 'h2' }))
  history.exclusiveServices.add('db')
  const session = { label: 'a session', protocol: 'tcp', service: 'db', address: VIP, backend: 'h1' } as const
  history.connections.push({ ...session, entry: undefined, isWaiting: false, startedMs: 0, receivedMs })
  expect(broken(history)).toEqual(expected)
})

it.each([
  ['a partition elsewhere', false, ['connections survive']],
  ['the loss of its own path', true, []],
])('a reset after %s', (_what, isOwnPath, expected) => {
  const history = historyOf(() => ({ backend: 'h1' }))
  history.separations.push({ nodes: ['h1', 'h2'], ...FAULT })
  history.connections.push({
    label: 'a session',
    protocol: 'tcp',
    service: 'db',
    address: VIP,
    backend: 'h1',
    entry: undefined,
    isWaiting: false,
    startedMs: 0,
    receivedMs: 9_000,
    pathOutages: isOwnPath ? [{ host: 'h1', what: 'path', ...FAULT }] : [],
    end: { atMs: 16_000, how: 'reset' },
  })
  expect(broken(history)).toEqual(expected)
})
