import { expect, test } from 'vitest'
import { deathsInLog } from '../../../../lab/bench/members/malicious-node.ts'
import { createLogger } from '../../../../node/base/log.ts'
import { MemberLog } from '../../../../node/features/members/member-events.ts'
import { memberOf } from '../../../node/members.ts'

test.each([
  ['a dead honest node counts', 'honest', 'dead', 1],
  ['a suspect honest node does not count', 'honest', 'suspect', 0],
  ["a dead fake identity with an honest node's name does not count", 'fake', 'dead', 0],
] as const)('%s as a death', (_title, id, status, deaths) => {
  const lines: string[] = []
  const log = createLogger({ level: 'info', format: 'json' }, { write: (line) => void lines.push(line) })
  new MemberLog(log, { note: () => undefined }).note({
    type: 'status',
    member: memberOf('h3', { id }, { status }),
    from: 'alive',
  })
  expect(deathsInLog(lines.join(''), ['honest'], 0)).toHaveLength(deaths)
})
