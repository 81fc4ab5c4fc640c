/** The exclusion label, the deletion marks and the conditions of a Node. */
import type { INode } from 'kubernetes-models/v1'
import { expect, it } from 'vitest'
import { EXCLUDED_LABEL, reduceNode } from '../../../../node/features/kubernetes/nodes.ts'
import { fittest, isAvailable } from '../../../../node/features/kubernetes/scope.ts'
import { untilPasses } from '../../../patience.ts'
import { FakeApiServer } from './fake-api-server.ts'

it("a watched Node is avoided while it has a deletionTimestamp or the autoscaler's deletion taint", async () => {
  const api = await FakeApiServer.start()
  const write = (name: string, fields: object = {}) => api.write(`/api/v1/nodes/${name}`, fields)
  const tainted = (key: string, effect: string) => ({ spec: { taints: [{ key, effect, value: '1767225600' }] } })
  write('n1', tainted('DeletionCandidateOfClusterAutoscaler', 'PreferNoSchedule'))
  write('n2', tainted('ToBeDeletedByClusterAutoscaler', 'NoSchedule'))
  const { items } = await api.reflect({ path: '/api/v1/nodes', reduce: reduceNode })
  const used = () => fittest([...items.values()], (node) => node).map(({ name }) => name)
  expect(used()).toEqual(['n1'])
  write('n2')
  await untilPasses(() => expect(used()).toEqual(['n1', 'n2']))
  write('n1', { metadata: { deletionTimestamp: '2026-01-01T12:00:00Z' } })
  await untilPasses(() => expect(used()).toEqual(['n2']))
})

it('the exclusion label counts unless Go parses its value as false', () => {
  const isExcluded = (value: string): boolean =>
    reduceNode({ metadata: { name: 'n1', labels: { [EXCLUDED_LABEL]: value } } } as unknown as INode).isExcluded
  const values = ['', 'true', '1', 'karpenter', 'no', 'fALSE', 'false', 'False', 'FALSE', 'f', 'F', '0']
  expect(values.filter(isExcluded)).toEqual(values.slice(0, 6))
})

it.each([
  [{ Ready: 'True' }, true],
  [{ Ready: 'True', NetworkUnavailable: 'False' }, true],
  [{ Ready: 'True', NetworkUnavailable: 'True' }, false],
  [{ Ready: 'Unknown' }, false],
  [{}, false],
])('a Node with the conditions %j is available: %s', (statuses, expected) => {
  const conditions = Object.entries(statuses).map(([type, status]) => ({ type, status }))
  expect(isAvailable(reduceNode({ metadata: { name: 'n1' }, status: { conditions } } as INode))).toBe(expected)
})

it.each([
  ['PLEG is not healthy: pleg has yet to be successful', true],
  ['[container runtime status check may not have completed yet, CSINode is not yet initialized]', true],
  ['PLEG is not healthy: pleg was last seen active 3m5s ago; threshold is 3m0s', undefined],
  ['node is shutting down', undefined],
])('a kubelet that reports "%s" is starting: %s', (message, expected) => {
  const conditions = [{ type: 'Ready', status: 'False', message }]
  expect(reduceNode({ metadata: { name: 'n1' }, status: { conditions } } as INode).isKubeletStarting).toBe(expected)
})

it.each([
  ['12:00:10', true],
  ['12:05:00', undefined],
])('a kubelet that is not ready from 12:00 until %s is starting: %s', (time, expected) => {
  const times = { lastTransitionTime: '2026-01-01T12:00:00Z', lastHeartbeatTime: `2026-01-01T${time}Z` }
  const conditions = [{ type: 'Ready', status: 'False', message: 'CSINode is not yet initialized', ...times }]
  expect(reduceNode({ metadata: { name: 'n1' }, status: { conditions } } as INode).isKubeletStarting).toBe(expected)
})
