import { expect, it } from 'vitest'
import { BackendTracker } from '../../../lab/load/udp-session.ts'

/** @param responses `HOST@SECOND`, separated by spaces. The client sends one datagram per second. */
function verdicts(responses: string): string {
  const tracker = new BackendTracker()
  const answered = ([host, second]: string[]) => tracker.answered(host!, Number(second), Number(second) * 1_000)
  return responses
    .split(' ')
    .map((response) => answered(response.split('@')))
    .join(' ')
}

it.each([
  ['opens after one backend has answered for 3 s', 'a@0 a@2 a@3', 'opening opening opened'],
  ['fails to open if two backends answer', 'a@0 b@1', 'opening failed'],
  ['fails to open if its first datagram is lost', 'a@1', 'failed'],
  ['survives lost datagrams', 'a@0 a@3 a@60', 'opening opened kept'],
  ['survives a few datagrams to another backend', 'a@0 a@3 b@4 a@9 b@15', 'opening opened stray kept stray'],
  ['has moved when only other backends answer for 30 s', 'a@0 a@3 b@4 c@33 b@34', 'opening opened stray stray moved'],
])('a UDP session %s', (_title, responses, expected) => {
  expect(verdicts(responses)).toBe(expected)
})
