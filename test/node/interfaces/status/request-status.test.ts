/** What status, peers and metrics derive from the request balancer's state. */
import { expect, test } from 'vitest'
import { isNodeOverloaded, requestMetrics } from '../../../../node/interfaces/status/request-status.ts'
import { peersJson } from '../../../../node/interfaces/status/status.ts'
import { requests, status } from '../api/control-fixtures.ts'
import { memberOf } from '../../members.ts'
import { clusterStateOf } from '../../cluster-states.ts'

const report = { requests: { inFlight: 3, responseMs: 20, rate: 150, precision: 30 } }
const clusterState = clusterStateOf({ members: [memberOf('h1', {}, { self: true }), memberOf('h2', {}, { report })] })

test('a node that counts flows knows which peers measure requests', () => {
  expect(peersJson(clusterState).map(({ measuresRequests }) => measuresRequests)).toEqual([undefined, true])
})

test('request metrics exist only while this node measures requests', () => {
  expect(requestMetrics(clusterState, [])).toBeUndefined()
  const nodes = new Map([
    [clusterState.self.id, { inService: true, load: 3, padding: 0, configured: 1, capacity: 0.5, responseMs: 20 }],
  ])
  const measuring = { ...clusterState, requests: { nodes, average: 3, localLimit: 4, isRefusing: true } }
  expect(requestMetrics(measuring, [])).toMatchObject({ capacity: 0.5, isRefusing: true })
})

test('overload follows the load with flows, and admission control with requests', () => {
  const cases = [
    status({ load: 2 }),
    status({ load: 2, loadSource: 'requests', requests: requests() }),
    status({ load: 0.1, loadSource: 'requests', requests: requests({ refusing: true }) }),
  ]
  expect(cases.map(isNodeOverloaded)).toEqual([true, false, true])
})
