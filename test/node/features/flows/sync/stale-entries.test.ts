import { expect, it } from 'vitest'
import type { StaleFlows } from '../../../../../datapath/flows/transfer.ts'
import { StaleEntries } from '../../../../../node/features/flows/sync/stale-entries.ts'

const VIP = '10.1.0.101'

it('removes the entries for live peers at once, and those for a dead peer before its first pull', async () => {
  const removed: StaleFlows[] = []
  const stale = new StaleEntries({
    transfer: { forget: async (flows) => removed.push(flows) },
    view: () => ({ indexOf: (id) => ({ index: Number(id), generation: 1 }) }),
    reportError: (error) => expect.unreachable(String(error)),
  })
  stale.begin(VIP, ['1'], 500)
  for (const peer of [undefined, '1', '2', '2']) await stale.removeFor(VIP, peer)
  stale.end(VIP)
  await stale.removeFor(VIP, '3')
  expect(removed).toMatchObject([{ destinations: [{ index: 1 }] }, { destinations: [{ index: 2 }], sinceMs: 500 }])
})
