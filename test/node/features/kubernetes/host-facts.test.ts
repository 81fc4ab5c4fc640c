/** What the node-IP allocator observes on this host. */
import { expect, it } from 'vitest'
import { readHostFacts } from '../../../../node/features/kubernetes/host-facts.ts'
import { nodeOf } from './fixtures.ts'

it.each([
  ['127.0.0.1', false],
  ['198.51.100.1', true],
])('the external IP %s is behind NAT: %s', (ip, isBehindNat) => {
  expect(readHostFacts(nodeOf('n1', { externalIps: [ip] })).isBehindNat).toBe(isBehindNat)
})
