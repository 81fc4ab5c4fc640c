/** How long a stop keeps the datapath running for the RSTs of redirected connections. */
import { expect, it } from 'vitest'
import type { FlowPage } from '../../../datapath/flows/pages.ts'
import { REPEAT_MS, resetRedirected, RESETS_MS_MAX } from '../../../node/daemon/redirected-resets.ts'

it.each([
  ['not at all without redirected connections', 0, 0, 0],
  ['until the RSTs have been repeated', 5, 100, REPEAT_MS],
  ['until all connections are reset', 5, 4_000, 4_000],
  ['for a limited time', 5, Infinity, RESETS_MS_MAX],
])('waits %s', async (_, connections, resetMs, expectedMs) => {
  let [nowMs, renewedMs, hasLeft] = [0, 0, false]
  const redirected = (): number => (hasLeft && nowMs >= resetMs ? 0 : connections)
  const reset = await resetRedirected({
    datapath: { exportFlows: async () => ({ active: redirected() + 2, activeHere: 2, next: -1 }) as FlowPage },
    aliases: [1],
    leave: () => (hasLeft = true),
    renewLease: () => (renewedMs = nowMs),
    sleep: async (ms) => (nowMs += ms),
    nowMs: () => nowMs,
  })
  expect([reset, hasLeft, nowMs]).toEqual([connections, true, expectedMs])
  expect(nowMs - renewedMs).toBeLessThanOrEqual(100)
})
