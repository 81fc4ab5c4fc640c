import { expect, it, vi } from 'vitest'
import { SyncBench } from './sync-bench.ts'

/** Counts how often the flow miss action of an address is computed while this many VIPs arrive and leave. */
async function actionsComputed(count: number): Promise<number> {
  const { handoff, view } = await SyncBench.start()
  const isOwn = vi.spyOn(view, 'isOwn')
  const vips = Array.from({ length: count }, (_, i) => `10.1.1.${i}`)
  for (const vip of vips) handoff.begin(vip, 1)
  expect(vips.map((vip) => handoff.flowMissesOf(vip)?.do)).toEqual(vips.map(() => 'hold'))
  await vi.advanceTimersByTimeAsync(0)
  const { version } = handoff
  for (const vip of vips) handoff.end(vip)
  expect(handoff.version).toBeGreaterThan(version)
  return isOwn.mock.calls.length
}

it('the work for a failover grows in proportion to its VIPs', async () => {
  expect(await actionsComputed(250)).toBeLessThanOrEqual(10 * (await actionsComputed(25)))
})
