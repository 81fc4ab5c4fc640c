import { setImmediate as settle } from 'node:timers/promises'
import { expect, it } from 'vitest'
import { HungUdpServers } from '../../../../../node/features/health/checks/hung-udp-servers.ts'
import type { Service } from '../../../../../node/state/services/service.ts'

const service: Service = { name: 'voice', protocol: 'udp', port: 70, ports: [{ first: 70, last: 71 }] }
const NEVER = -Infinity

// The check fails from time 0. The server answers only on its second port.
it.each<[string, isTimeout: boolean, answeredMs: number, lastMs: number | 'sampled', hungMs: number | undefined]>([
  ['a stopped process', true, -2_000, 0, 500],
  ['a stopped process whose clients send single datagrams', true, -2_000, 'sampled', 500],
  ['a stopped process whose check fails quickly', false, -2_000, 0, 5_000],
  ['an idle session that ended with an acknowledgment', true, -9_000, -8_900, undefined],
  ['a server without clients', true, NEVER, NEVER, undefined],
  ['a one-way server with a failed check', false, NEVER, 0, undefined],
])('judges %s', async (_, isTimeout, answeredMs, lastMs, expected) => {
  let nowMs = 0
  let hungMs: number | undefined
  const servers = new HungUdpServers({
    traffic: {
      async flows(each) {
        if (lastMs !== 'sampled') each({ service, lastMs })
      },
      mayHaveAnswered: (port, sinceMs) => port === 71 && answeredMs >= sinceMs,
      isIgnoringSamples: () => lastMs === 'sampled',
    },
    failing: () => [{ service, isTimeout }],
    nowMs: () => nowMs,
    onChange: () => (hungMs = nowMs),
    failed: () => undefined,
  })
  for (; nowMs < 10_000; nowMs += 500) {
    servers.tick()
    await settle()
  }
  expect(hungMs).toBe(expected)
})
