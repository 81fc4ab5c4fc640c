import { setImmediate as settle } from 'node:timers/promises'
import { expect, it } from 'vitest'
import { HungServers } from '../../../../../node/features/health/checks/hung-servers.ts'
import type { Service } from '../../../../../node/state/services/service.ts'
import type { Activity } from '../../../../../system/sockets/server-activity.ts'

const WEB: Service = { name: 'web', protocol: 'tcp', port: 80, ports: [{ first: 80, last: 80 }] }
const socket = (type: Activity['type'], ageMs = 6_000, address = 1): Activity => ({ address, port: 80, type, ageMs })
const QUEUED = socket('queued')
const ANSWER = socket('answered', 1_000)
const REQUESTS = [1, 2, 3].map(() => socket('requested'))

// The scans are 40 s apart.
it.each<[string, isTimeout: boolean, scans: (Activity[] | Error)[], isHung: boolean[]]>([
  ['a stopped process that resumes', false, [[QUEUED, socket('answered')], []], [true, false]],
  ['a deadlock that ends', true, [REQUESTS, [ANSWER], []], [true, false, false]],
  ['a deadlock whose clients give up', true, [REQUESTS, [], []], [true, true, false]],
  ['an overloaded server', true, [[QUEUED, ...REQUESTS, ANSWER]], [false]],
  ['a short queue', true, [[socket('queued', 4_000)]], [false]],
  ['a wrong check on an idle server', true, [[]], [false]],
  ['a wrong check and a scanner', true, [[socket('requested')]], [false]],
  ['long polls on a server that answers its check', false, [REQUESTS], [false]],
  ['a hung server of another VIP', true, [[socket('queued', 6_000, 2)]], [false]],
  ['a failed scan', true, [[QUEUED], new Error('no memory'), [QUEUED]], [true, false, true]],
])('judges %s', async (_, isTimeout, scans, isHung) => {
  const verdicts: boolean[] = []
  const servers = new HungServers({
    async activity(_ports, visit) {
      const scan = scans[verdicts.length]!
      if (scan instanceof Error) throw scan
      for (const one of scan) visit(one)
    },
    failing: () => [{ service: WEB, isTimeout }],
    table: () => ({ vipOf: String, find: (_protocol, _port, vip) => (vip === '1' ? WEB : undefined) }),
    nowMs: () => 40_000 * verdicts.length,
    onChange: () => undefined,
    failed: () => undefined,
  })
  while (verdicts.length < scans.length) {
    servers.tick()
    await settle()
    verdicts.push(servers.names.includes('web'))
  }
  expect(verdicts).toEqual(isHung)
})
