import { expect, it } from 'vitest'
import { History } from '../../lab/invariants/history.ts'
import { violationsOf } from '../../lab/invariants/invariants.ts'

const ADDRESS = '10.1.0.101'

it.each([
  ['is missed if the connection began before the outage', 0, 1],
  ['is missed if the connection began before the time limit', 30_000, 1],
  ['is not due for a connection that began after the time limit', 50_000, 0],
])('a RST %s', (_, startedMs, count) => {
  let nowMs = 1_000
  const history = new History(() => nowMs)
  history.begin('fault')
  history.outage('h1', 'host')
  nowMs = 60_000
  const service = 'web'
  history.attempts.push({ service, target: ADDRESS, startedMs: 2_000, endedMs: 2_010, backend: 'h2', isServable: true })
  history.connections.push({
    label: 'idle',
    protocol: 'tcp',
    service,
    address: ADDRESS,
    backend: 'h1',
    entry: undefined,
    isWaiting: true,
    startedMs,
    receivedMs: startedMs,
    end: { atMs: 55_000, how: 'reset' },
  })
  expect(violationsOf(history).filter(({ invariant }) => invariant === 'dead connections are reset')).toHaveLength(
    count,
  )
})
