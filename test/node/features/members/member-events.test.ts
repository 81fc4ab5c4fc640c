import { afterEach, expect, test, vi } from 'vitest'
import type { Member, MembershipEvent, MemberStatus } from '../../../../gossip/types.ts'
import { createLogger } from '../../../../node/base/log.ts'
import { MemberLog } from '../../../../node/features/members/member-events.ts'
import { memberOf } from '../../members.ts'

const H2 = memberOf('h2', { gossipAddress: '10.1.0.2', software: '1.2.3' })
const RESTARTING = memberOf('h2', { restartLeaseMs: 10_000, accepts: ['10.1.0.101'] })
const STARTING = memberOf('h2', { restartLeaseMs: 10_000, draining: true, accepts: [] })

function becomes(member: Member, from: MemberStatus, status: MemberStatus): MembershipEvent {
  return { type: 'status', member: { ...member, status }, from }
}

const EXIT = [becomes(RESTARTING, 'alive', 'suspect'), becomes(RESTARTING, 'suspect', 'dead')]
const ANNOUNCED = 'member-restarting: its daemon has announced a restart'

afterEach(() => void vi.useRealTimers())

test.each<[name: string, events: MembershipEvent[], recorded: string[]]>([
  ['a join', [{ type: 'joined', member: H2 }], ['member-joined: at 10.1.0.2, version 1.2.3']],
  ['a saved member', [{ type: 'joined', member: { ...H2, status: 'dead', isRestored: true } }], []],
  ['a record update', [{ type: 'facts', member: H2 }], []],
  [
    'a failure',
    [becomes(H2, 'alive', 'suspect'), becomes(H2, 'suspect', 'dead'), becomes(H2, 'dead', 'alive')],
    [
      'member-suspect: missed a gossip probe',
      'member-dead: no gossip: no response in time',
      'member-alive: answers gossip again',
    ],
  ],
  [
    'a refused connection',
    [becomes({ ...H2, deadReason: 'daemon-only' }, 'alive', 'dead')],
    ['member-dead: no gossip: its gossip port refuses connections'],
  ],
  ['a restart', [...EXIT, becomes(STARTING, 'dead', 'alive')], [ANNOUNCED, 'member-alive: back from its restart']],
  ['a restart that fails', EXIT, [ANNOUNCED, 'member-dead: did not return within 10.0 s of its restart']],
  ['a starting daemon that hangs', [becomes(STARTING, 'alive', 'suspect')], ['member-suspect: missed a gossip probe']],
  ['an aborted start', [becomes(STARTING, 'alive', 'left')], ['member-left: left gracefully']],
  [
    'a stop',
    [becomes(memberOf('h2', { draining: true }), 'alive', 'left')],
    ['member-left: left gracefully after draining'],
  ],
  ['a rejected peer', [{ type: 'stranger', address: '10.9.9.9', reason: 'no key' }], ['stranger: 10.9.9.9: no key']],
])('%s', (_name, events, expected) => {
  vi.useFakeTimers()
  const [lines, recorded]: [string[], string[]] = [[], []]
  const log = createLogger({ level: 'info', format: 'json' }, { write: (line) => void lines.push(line) })
  const memberLog = new MemberLog(log, { note: ({ type, why }) => void recorded.push(`${type}: ${why}`) })
  for (const event of events) memberLog.note(event)
  vi.advanceTimersByTime(10_000)
  expect(recorded).toEqual(expected)
  expect(lines).toHaveLength(expected.length)
})
