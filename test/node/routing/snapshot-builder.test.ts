/** The part of the snapshot that describes the cluster. */
import { expect, it } from 'vitest'
import { buildCluster } from '../../../node/routing/snapshot-builder.ts'
import { clusterStateOf } from '../cluster-states.ts'
import { memberOf } from '../members.ts'

it.each([
  ['0.1.0', true],
  ['0.0.9', undefined],
])("a deploy of 0.1.0 beside version %s redirects the peers' web clients: %s", (software, isDeploying) => {
  const members = [memberOf('h1', { software: '0.1.0' }, { self: true }), memberOf('h2', { software })]
  const state = clusterStateOf({ members })
  const snapshot = buildCluster({ ...state, own: { ...state.own, isDeploying: true } }, () => ({ do: 'local' }))
  expect(snapshot.isDeploying).toBe(isDeploying)
})
