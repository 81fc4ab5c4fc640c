import { expect, it } from 'vitest'
import { handoffViews } from '../../../../../node/features/flows/sync/handoff-view.ts'
import { clusterStateOf } from '../../../cluster-states.ts'
import { memberOf } from '../../../members.ts'

it('identifies a member to the packet thread by its index and generation alone', () => {
  const clusterState = clusterStateOf({ members: [memberOf('h1', {}, { self: true }), memberOf('h2')] })
  const view = handoffViews(() => clusterState)()
  expect(structuredClone(view.indexOf('id-h2'))).toStrictEqual({ index: 1, generation: 1 })
})
