import { setImmediate as turn } from 'node:timers/promises'
import { expect, it } from 'vitest'
import { ProxiedSessions } from '../../../../../node/features/health/checks/proxied-sessions.ts'

it.each([
  ['a new UDP socket starts a limited series of deletions', 'udp', [0, 1, 3, 7, 15, 50, 51, 53, 57, 65]],
  ['a TCP socket starts none', 'tcp', []],
] as const)('%s', async (_name, protocol, expected) => {
  const seconds: number[] = []
  let second = 0
  const sessions = new ProxiedSessions(async () => void seconds.push(second))
  const first = { protocol, address: '10.1.0.1', port: 53 }
  const restarted = { ...first }
  for (; second < 100; second++) {
    sessions.follow([second < 50 ? first : restarted], second * 1_000)
    await turn()
  }
  expect(seconds).toEqual(expected)
})
