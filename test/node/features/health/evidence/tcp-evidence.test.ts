import { setImmediate as turn } from 'node:timers/promises'
import { expect, it } from 'vitest'
import type { Health } from '../../../../../node/state/services/service.ts'
import { NO_COUNTS } from '../../../../../node/features/health/ejection/handshake-history.ts'
import type { ServerFinding } from '../../../../../node/features/health/evidence/messages.ts'
import { TcpEvidence } from '../../../../../node/features/health/evidence/tcp-evidence.ts'
import { TrafficLog } from '../../../../../node/features/health/evidence/traffic-log.ts'
import { stateWith } from './states.ts'

const NODE = 9
/** The handshakes of one second; `.` is a second without any. */
const SECONDS: Record<
  string,
  { started?: number; retransmitted?: number; completed?: number; bitmap?: number; client?: number }
> = {
  /** One attempt, and its retransmission. */
  s: { started: 1 },
  r: { retransmitted: 1 },
  /** Waiting connections of one client, of many, and of a node. */
  w: { started: 9, retransmitted: 9 },
  m: { started: 9, retransmitted: 9, bitmap: 0xff },
  n: { started: 9, retransmitted: 9, client: NODE },
  /** A SYN flood, and a completed handshake. */
  f: { started: 1_000, bitmap: -1 },
  c: { started: 1, completed: 1 },
}

interface Backend {
  health?: Health
  stage?: 'reply-lost'
  repairedAtMs?: number
}

it.each<[title: string, seconds: string, finding: ServerFinding, codes: string[], backend?: Backend]>([
  ['a firewall drops a burst', 'w............', 'dropped', ['service-blocked']],
  ['a firewall drops one attempt at a time', 'sr.rsr.rsr.rs', 'dropped', ['service-blocked']],
  ['a firewall rejects a client', 'sssssssssssss', 'rejected', ['service-blocked']],
  ['nothing listens', 'ss...........', 'not-listening', ['service-not-listening']],
  ['a server hangs', 'wwwwwwwwwwwww', 'no-reply', ['service-unreachable']],
  ['all replies are lost', 'mmmmmmmmmmmmm', 'accepts', ['service-unreachable'], { stage: 'reply-lost' }],
  ["one client's replies are lost", 'wwwwwwwwwwwww', 'accepts', [], { stage: 'reply-lost' }],
  ['one inspection is not enough', 'wwwwww', 'dropped', []],
  ['a handshake completes again', 'wwwwwwwwwwwwc', 'dropped', []],
  ['a repair needs no client', 'w...................', 'dropped', [], { repairedAtMs: 12_000 }],
  ['clients are banned', 'mmmmmmmmmmmmm', 'accepts', []],
  ['a firewall drops a flood', 'fffffffffffff', 'dropped', []],
  ['a firewall rejects a flood', 'fffffffffffff', 'rejected', []],
  ['a firewall drops a SYN scan', 'sssssssssssss', 'dropped', []],
  ['a firewall drops two attempts', 'srrrsrrr.....', 'dropped', []],
  ['only a node fails', 'nnnnnnnnnnnnn', 'dropped', []],
  ['the health check fails too', 'sssssssssssss', 'not-listening', [], { health: 'refused' }],
])('%s', async (_title, seconds, finding, codes, { health, stage, repairedAtMs = Infinity } = {}) => {
  const state = stateWith([{ protocol: 'tcp', port: 80 }], health)
  let nowMs = 0
  const evidence = new TcpEvidence({
    clusterState: () => state,
    traffic: new TrafficLog(),
    vipOf: () => state.addresses[0],
    isNode: (address) => address === NODE,
    inspect: async () => (nowMs < repairedAtMs ? finding : 'accepts'),
    diagnosis: { stageOf: async () => stage ?? 'no-reply' },
    nowMs: () => nowMs,
  })
  for (const letter of seconds) {
    const { started = 0, retransmitted = 0, completed = 0, bitmap = 1, client = 1 } = SECONDS[letter] ?? {}
    const flow = { protocol: 6, clientAddress: client, clientPort: 40_000, vip: 1, servicePort: 80 } as const
    const row = {
      ...NO_COUNTS,
      member: 0,
      protocol: flow.protocol,
      port: 80,
      isIpv6: false,
      started,
      retransmitted,
      completed,
      clients: { started: started && bitmap, failed: retransmitted && bitmap, completed: completed && bitmap },
      ...(started > 0 && { lastStarted: flow }),
      ...(retransmitted > 0 && { lastRetransmitted: flow }),
    }
    if (letter !== '.') evidence.observe(state.services.table.all[0]!, row, nowMs)
    evidence.tick()
    await turn()
    nowMs += 1_000
  }
  expect(evidence.conditions.map(({ code }) => code)).toEqual(codes)
})
