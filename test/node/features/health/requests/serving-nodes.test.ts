/** The services whose connections load pushes may place. */
import { expect, it } from 'vitest'
import { allowsFreshCounts } from '../../../../../node/features/health/requests/serving-nodes.ts'
import type { ClusterState } from '../../../../../node/state/cluster-state.ts'
import { poolKey } from '../../../../../node/state/inputs.ts'

it.each<[title: string, given: { service?: object; policy?: object; backend?: object; share?: number }, boolean]>([
  ['a settled peer', {}, true],
  ['an ejected peer', { share: 0 }, true],
  ['a draining peer', { policy: { draining: true, eligibleForMs: 0 } }, true],
  ['a peer on trial', { share: 0.1 }, false],
  ['a new peer', { policy: { eligibleForMs: 500 } }, false],
  ['a recovered server', { backend: { sinceMs: -500 } }, false],
  ['UDP', { service: { protocol: 'udp' } }, false],
])('fresh counts with %s', (_title, { service, policy, backend, share }, expected) => {
  const peer = {
    id: 'b',
    index: 1,
    member: { status: 'alive' },
    policy: { reachable: true, eligibleForMs: Infinity, ...policy },
  }
  const group = { backends: new Map([[1, { health: 'healthy', sinceMs: -Infinity, ...backend }]]) }
  const state = {
    nowMs: 0,
    known: [peer],
    services: { states: [{ service: { name: 'web', protocol: 'tcp', ...service }, group }] },
    ejections: { restrictions: new Map([[poolKey('web', false), new Map([['b', { share }]])]]) },
  }
  expect(allowsFreshCounts('web', state as unknown as ClusterState, 1_000)).toBe(expected)
})
