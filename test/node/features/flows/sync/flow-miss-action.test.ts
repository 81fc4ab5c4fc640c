/** What happens to flow misses after startup, and while the previous owner's host is up. */
import { expect, it } from 'vitest'
import { STARTUP_HOLD_MS } from '../../../../../node/base/constants.ts'
import { never, SyncBench, VIP } from './sync-bench.ts'

it.each([
  ['dead', 'synced', 'previous'],
  ['dead', 'dead', 'previous'],
  ['alive', 'synced', 'previous'],
  ['alive', 'dead', 'wait'],
  ['alive', 'not synced', 'wait'],
  ['alive', 'forgotten', 'wait'],
] as const)('the previous owner is %s, and another peer is %s: %s', async (status, other, action) => {
  const a = await SyncBench.start({
    known: ['id-c'],
    isAnyUndecided: () => status === 'dead' || other === 'dead',
    reachability: { hostOnLink: () => 'answers' },
  })
  a.set('b', 'dead')
  a.asks.prepare('id-b', 'pull', never)
  if (other === 'not synced') a.asks.prepare('id-c', 'pull', never)
  else if (other !== 'synced') a.set('c', other)
  a.handoff.begin(VIP, 1, { id: 'id-b', name: 'b', why: 'dead' })
  // A claim runs a round at once.
  a.handoff.flowMissesOf(VIP)
  a.set('b', status)
  await a.pass(STARTUP_HOLD_MS)
  expect(a.handoff.flowMissesOf(VIP).do).toBe(action)
})

it.each([
  ['has reported its flows', 0, 'ask'],
  ['is slow', STARTUP_HOLD_MS - 1, 'hold'],
  ['is missing', STARTUP_HOLD_MS - 1, 'hold'],
  ['is missing', STARTUP_HOLD_MS, 'wait'],
  ['is missing', 29_999, 'wait'],
  ['is missing', 30_000, 'ask'],
])('a previously known peer %s %i ms after startup: %s', async (peer, ms, action) => {
  const a = await SyncBench.start({ known: ['id-b', 'id-c'] })
  if (peer === 'is missing') a.set('c', 'dead')
  if (peer === 'is slow') a.asks.prepare('id-c', 'pull', never)
  a.handoff.begin(VIP, 1)
  await a.pass(ms)
  expect(a.handoff.flowMissesOf(VIP).do).toBe(action)
})
