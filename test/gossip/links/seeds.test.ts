/** Tells a seed that rejects the cluster key from one that stops during the handshake. */
import { once } from 'node:events'
import { createServer } from 'node:net'
import { expect, test } from 'vitest'
import { generateClusterKey } from '../../../gossip/links/cluster-key.ts'
import { probeSeeds, tryOften } from '../../../gossip/links/seeds.ts'
import { freePort } from '../../../lab/harness/free-port.ts'
import { HOST } from './loopback-cluster.ts'

const NONCE_BYTES = 24

test.each<{ seed: string; answers: ('open' | 'key' | 'closed')[]; outcome: string }>([
  { seed: 'is down', answers: ['closed', 'closed', 'closed'], outcome: 'unreachable' },
  { seed: 'has another key', answers: ['key', 'key'], outcome: 'refused-key' },
  { seed: 'has another key and is busy', answers: ['key', 'closed', 'closed', 'key'], outcome: 'refused-key' },
  { seed: 'stops in the first handshake', answers: ['key', 'closed', 'closed', 'closed'], outcome: 'unreachable' },
  { seed: 'is busy and then stops', answers: ['closed', 'closed', 'key', 'closed'], outcome: 'unreachable' },
  { seed: 'restarts', answers: ['key', 'closed', 'open'], outcome: 'joined' },
])('a seed that $seed: $outcome', async ({ answers, outcome }) => {
  expect(await tryOften(() => Promise.resolve(answers.shift() ?? 'open'))).toBe(outcome)
  expect(answers).toEqual([])
})

test('a seed that closes its port after its nonce has not rejected the key', async () => {
  const server = createServer((socket) => {
    server.close()
    socket.on('error', () => undefined)
    socket.resume().end(Buffer.alloc(NONCE_BYTES))
  })
  const port = await freePort()
  await once(server.listen(port, HOST), 'listening')
  const seed = `${HOST}:${port}`
  const outcomes = await probeSeeds({ clusterKey: Buffer.from(generateClusterKey()), seeds: [seed] })
  expect(outcomes).toEqual([{ seed, outcome: 'unreachable' }])
})
