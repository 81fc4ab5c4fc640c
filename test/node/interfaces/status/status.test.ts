/** Warnings that `dpr status` and metrics derive from the datapath's state. */
import { expect, test } from 'vitest'
import { controlFigures } from '../../../../node/interfaces/status/status.ts'
import { clusterStateOf } from '../../cluster-states.ts'
import { memberOf } from '../../members.ts'

const SOCKETS = { lists: 0, fromText: 0, translated: 0, interrupted: 0, ignored: 0, incomplete: 0 }

test.each([
  [0, []],
  [12, [expect.stringContaining("the eBPF datapath has no space for 12 of the services' ports")]],
])('warns if services do not fit in the kernel: %i', (puntedServices, expected) => {
  const state = clusterStateOf({ members: [memberOf('h1', {}, { self: true })] })
  const { warnings } = controlFigures(
    { ...state, engine: { ...state.engine, puntedServices } },
    { policy: { name: 'ring' }, localLimit: 1 },
    { encryption: null, isPolicySet: false },
    SOCKETS,
    0,
  )
  expect(warnings.cluster).toEqual(expected)
})
