import { expect, it } from 'vitest'
import { History } from '../../lab/invariants/history.ts'
import { unevenSpreads } from '../../lab/invariants/spread.ts'

it.each([
  { what: 'an even spread', counts: [55, 45, 50], isAllowed: true },
  { what: 'an overloaded node', counts: [110, 20, 20], isAllowed: false },
  { what: 'a large node', counts: [110, 20, 20], capacity: 5, isAllowed: true },
  { what: 'a few connections on one node', counts: [6, 0, 0], isAllowed: true },
  { what: 'connections from just after a change', counts: [110, 20, 20], startedMs: 5_000, isAllowed: true },
  { what: 'an overloaded node during a fault', counts: [110, 20, 20], active: ['drain'], isAllowed: true },
])('the judge accepts $what: $isAllowed', ({ counts, capacity = 1, startedMs = 30_000, active = [], isAllowed }) => {
  const history = new History(() => 60_000)
  const common = {
    label: '',
    protocol: 'tcp',
    service: 'web',
    address: '',
    entry: undefined,
    isWaiting: false,
  } as const
  history.changes.push({ atMs: 0, active })
  history.spreads.push({
    atMs: 40_000,
    service: 'web',
    capacities: new Map(Object.entries({ h1: capacity, h2: 1, h3: 1 })),
  })
  for (const [i, length] of counts.entries())
    history.connections.push(
      ...Array.from({ length }, () => ({ ...common, backend: `h${i + 1}`, startedMs, receivedMs: startedMs })),
    )
  expect([...unevenSpreads(history)]).toHaveLength(isAllowed ? 0 : 1)
})
