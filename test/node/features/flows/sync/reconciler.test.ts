import { afterEach, beforeEach, expect, it, vi } from 'vitest'
import { PENDING_PER_PEER_MAX } from '../../../../../gossip/links/rpc.ts'
import { Reconciler, REPAIRS_PER_PEER_MAX } from '../../../../../node/features/flows/sync/reconciler.ts'
import { RELEASES_MAX } from '../../../../../node/features/ownership/vips/vip-transfer.ts'
import { memberOf } from '../../../members.ts'
import { never, refuse } from './sync-bench.ts'

let reconciler: Reconciler

beforeEach(() => {
  vi.useFakeTimers({ now: 0 })
  reconciler = new Reconciler(Date.now)
  reconciler.see([memberOf('b'), memberOf('c')])
})
afterEach(() => void vi.useRealTimers())

/** Adds a difference that one successful attempt repairs. @returns the times of the attempts */
function add(attempt: () => Promise<unknown>, id = 'id-b'): number[] {
  const times: number[] = []
  let dueMs = 0
  const repair = async (): Promise<void> => {
    times.push(Date.now())
    await attempt()
    dueMs = Infinity
  }
  reconciler.add(reconciler.peerOf(id)!, { dueMs: () => dueMs, repair })
  return times
}

it('repeats a repair with backoff until it succeeds, and then has no timer', async () => {
  const times = add(async () => Date.now() < 600_000 && refuse())
  await vi.advanceTimersByTimeAsync(630_000)
  expect([times[1], times.at(-1)! - times.at(-2)!, vi.getTimerCount()]).toEqual([250, 30_000, 0])
  expect(times.at(-1)).toBeGreaterThanOrEqual(600_000)
})

it.each([
  ['is suspect', [memberOf('b', {}, { status: 'suspect' })], 2],
  ['is dead', [memberOf('b', {}, { status: 'dead' })], 1],
  ['has rebooted', [memberOf('b', { bootId: 'next' })], 1],
  ['is forgotten', [], 1],
])('if the peer %s', async (_name, members, attempts) => {
  const times = add(refuse)
  reconciler.see(members)
  await vi.advanceTimersByTimeAsync(300)
  expect(times).toHaveLength(attempts)
})

it('starts a waiting repair when another one for the same peer ends, even with an error', async () => {
  for (let i = 0; i < REPAIRS_PER_PEER_MAX; i++) add(i === 0 ? refuse : never)
  const later = [add(never), add(never), add(never, 'id-c')]
  expect(later).toEqual([[], [], [0]])
  await vi.advanceTimersByTimeAsync(0)
  expect(later).toEqual([[0], [], [0]])
})

it('leaves requests for flow lookups while many VIPs move', () => {
  expect(REPAIRS_PER_PEER_MAX + RELEASES_MAX).toBeLessThan(PENDING_PER_PEER_MAX)
})
