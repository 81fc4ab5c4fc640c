/** Warnings that `dpr status` and metrics derive from the datapath's state. */
import { expect, test } from 'vitest'
import { stateConditions } from '../../../../node/interfaces/status/status.ts'
import { clusterStateOf } from '../../cluster-states.ts'
import { memberOf } from '../../members.ts'
import { textsOf } from '../../base/conditions.ts'

test.each([
  [0, []],
  [12, [expect.stringContaining("the eBPF datapath has no space for 12 of the services' ports")]],
])('warns if services do not fit in the kernel: %i', (puntedServices, expected) => {
  const state = clusterStateOf({ members: [memberOf('h1', {}, { self: true })] })
  const conditions = stateConditions({ ...state, engine: { ...state.engine, puntedServices } }, false)
  expect(textsOf(conditions)).toEqual(expected)
})
