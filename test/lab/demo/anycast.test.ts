/** Tests which failed requests the anycast demo attributes to the disconnected node. */
import { expect, test } from 'vitest'
import { isLostWith } from '../../../lab/demo/anycast.ts'
import { CLIENT_ADDRESS } from '../../../lab/spec.ts'

const SOCKETS = `ESTAB 54 0 10.99.0.1:80 ${CLIENT_ADDRESS}:40002\n`

test.each([
  ['the node had responded', 'h2', 40_004, true],
  ['the node has the socket, but had not responded', null, 40_002, true],
  ['the node has no such socket', null, 4_000, false],
  ['another node had responded', 'h1', 40_002, false],
  ['the handshake had not completed', null, undefined, false],
])('%s', (_, host, clientPort, isLost) => {
  const failure = { type: 'failure', startedMs: 0, failedMs: 1, kind: 'ECONNRESET', host, clientPort } as const
  expect(isLostWith('h2', SOCKETS, failure)).toBe(isLost)
})
