/** Which peers a drain may rely on. test/world/drains.test.ts runs whole daemons against each other. */
import { expect, it } from 'vitest'
import { DrainTurns } from '../../../../../node/features/maintenance/drain/drain-turns.ts'
import { memberOf } from '../../../members.ts'

it.each([
  ['of an older version', 'E_ASK_NO_HANDLER', true],
  ['that does not respond', 'E_ASK_TOO_LATE', false],
])('a drain beside a peer %s', async (_, code, counts) => {
  const members = [memberOf('h1', {}, { self: true }), memberOf('h2')]
  const [self, peer] = members.map(({ record }) => record.id) as [string, string]
  let nowMs = 0
  const ask = () => {
    nowMs += 5_000
    return Promise.reject(Object.assign(new Error(code), { code }))
  }
  const membership = { id: self, members: () => members, ask, onAsk: () => () => undefined }
  const verdicts: boolean[] = []
  await new DrainTurns({ membership, hasPaused: () => false, nowMs: () => nowMs }).take(
    (stays) => stays(peer, undefined),
    (stays) => void verdicts.push(stays(peer, undefined)),
  )
  expect(verdicts).toEqual([counts])
})
