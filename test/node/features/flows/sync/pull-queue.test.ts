/** The limit on concurrent flow pulls. */
import { setImmediate } from 'node:timers/promises'
import { expect, it } from 'vitest'
import { PENDING_PER_PEER_MAX } from '../../../../../gossip/links/rpc.ts'
import { RELEASES_MAX } from '../../../../../node/features/ownership/vips/vip-transfer.ts'
import { PullQueue, PULLS_PER_PEER_MAX } from '../../../../../node/features/flows/sync/pull-queue.ts'

it('starts a waiting pull when another pull from the same peer ends, even with an error', async () => {
  const queue = new PullQueue()
  const started: string[] = []
  const failures: ((error: Error) => void)[] = []
  const pull = (peer: string, name: string): void => {
    const run = () => new Promise((_, reject) => void [started.push(name), failures.push(reject)])
    queue.run(peer, run).catch(() => undefined)
  }
  for (let i = 0; i < PULLS_PER_PEER_MAX; i++) pull('a', 'early')
  pull('a', 'next')
  pull('a', 'last')
  pull('b', 'other peer')
  expect(started.slice(PULLS_PER_PEER_MAX)).toEqual(['other peer'])
  failures[0]!(new Error('failed'))
  await setImmediate()
  expect(started.slice(PULLS_PER_PEER_MAX)).toEqual(['other peer', 'next'])
})

it('leaves requests for flow lookups while many VIPs move', () => {
  expect(PULLS_PER_PEER_MAX + RELEASES_MAX).toBeLessThan(PENDING_PER_PEER_MAX)
})
