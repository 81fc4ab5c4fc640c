import { expect, it } from 'vitest'
import { History } from '../../lab/invariants/history.ts'
import { minorityTakeovers } from '../../lab/invariants/ownership.ts'

const VIP = '10.1.0.101'
const MOVE_MS = 20_000

it.each([
  { what: 'with a majority', absent: ['h1'], isAllowed: true },
  { what: 'with half of the voters', absent: ['h1', 'h2'], isAllowed: false },
  { what: 'before it can notice the loss', absent: ['h1', 'h2'], fromMs: MOVE_MS - 1_000, isAllowed: true },
  { what: 'after a voter has stopped', absent: ['h1', 'h2'], stopped: 'h2', isAllowed: true },
  { what: 'from an owner that it reaches', absent: ['h2', 'h3'], isAllowed: true },
  { what: 'cut off from two voters', absent: ['h1'], cuts: ['h2 h3', 'h2 h4'], isAllowed: false },
  { what: 'reaching a voter indirectly', absent: ['h1'], cuts: ['h2 h4'], isAllowed: true },
])('h4 may take a VIP $what: $isAllowed', ({ absent, cuts = [], fromMs = 5_000, stopped, isAllowed }) => {
  const history = new History(() => 1_000)
  const span = { fromMs, toMs: undefined }
  history.voters.push('h1', 'h2', 'h3', 'h4')
  history.moves.push({ atMs: 0, subject: VIP, to: 'h1' }, { atMs: MOVE_MS, subject: VIP, to: 'h4' })
  history.absences.push(...absent.map((node) => ({ ...span, node })))
  history.separations.push(...cuts.map((cut) => ({ ...span, nodes: cut.split(' ') as [string, string] })))
  if (stopped !== undefined) history.outage(stopped, 'stop')
  expect([...minorityTakeovers(history)]).toHaveLength(isAllowed ? 0 : 1)
})
