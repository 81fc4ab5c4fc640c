import { expect, it } from 'vitest'
import type { MemberStatus } from '../../../../../gossip/types.ts'
import { FAILOVER_KEY } from '../../../../../gossip/voters.ts'
import { Majority } from '../../../../../node/features/ownership/vips/majority.ts'
import { memberOf } from '../../../members.ts'

const voters = (...statuses: MemberStatus[]) =>
  statuses.map((status, i) =>
    memberOf(`h${i + 1}`, { configured: { [FAILOVER_KEY]: 'majority' } }, { status, self: i === 0 }),
  )

it.each([
  [5, 5],
  [12_000, 1_000],
])('after %i ms without a majority, a dead owner gets %i ms to return', (lackMs, waitMs) => {
  const majority = new Majority()
  majority.update(voters('alive', 'dead', 'suspect'), 0)
  majority.update(voters('alive', 'dead', 'alive'), lackMs)
  expect(majority.settledMs - lackMs).toBe(waitMs)
})
