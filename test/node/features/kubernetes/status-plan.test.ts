/** The choice of allocator, the addresses that the pool must avoid, and the reports about excluded nodes. */
import { expect, it } from 'vitest'
import { reduceSlice, type KubeObjects } from '../../../../node/features/kubernetes/objects.ts'
import { isChange, planStatuses } from '../../../../node/features/kubernetes/status-plan.ts'
import { memberOf } from '../../members.ts'
import {
  configOf,
  finish,
  NODE_IPS,
  nodeOf,
  outcomesOf,
  planInputsOf,
  POOL,
  serviceOf,
  servicesOf,
  sliceOf,
} from './fixtures.ts'

function plan(objects: Partial<KubeObjects>, config = configOf(), gateways: string[] = []): string[] {
  return outcomesOf(finish(planStatuses({ ...planInputsOf(objects, config), gateways })))
}

it('avoids the addresses of other load balancers, Nodes and routers, and leaves other classes alone', () => {
  const services = servicesOf({}, { loadBalancerClass: 'other', at: ['10.1.0.96'] })
  const nodes = [nodeOf('n97', { externalIps: ['10.1.0.98'] })]
  expect(plan({ services, nodes }, configOf(), ['10.1.0.99'])).toEqual(['10.1.0.100'])
})

it('neither assigns nor keeps the address of an API server that is not a Node', () => {
  const metadata = { namespace: 'default', labels: { 'kubernetes.io/service-name': 'kubernetes' } }
  const type = { apiVersion: 'discovery.k8s.io/v1', kind: 'EndpointSlice', addressType: 'IPv4' } as const
  const slices = [reduceSlice({ ...type, metadata, endpoints: [{ addresses: ['10.1.0.96'] }] })!]
  expect(plan({ slices })).toEqual(['10.1.0.97'])
  expect(plan({ slices, services: servicesOf({ at: ['10.1.0.96'] }) })).toEqual(['10.1.0.97 AddressInUse'])
})

it('reports that all nodes are excluded, unless it may use them', () => {
  const nodes = [nodeOf('n1', { isExcluded: true })]
  expect(plan({ nodes })).toEqual(['10.1.0.96 NoEligibleNodes'])
  expect(plan({ nodes }, configOf(NODE_IPS))).toEqual(['NoEligibleNodes'])
  expect(plan({ nodes }, configOf(POOL, 'includeExcludedNodes: true'))).toEqual(['10.1.0.96'])
  expect(plan({ nodes }, configOf(NODE_IPS, 'includeExcludedNodes: true'))).toEqual(['10.1.0.1'])
})

it('reports pods on excluded nodes only with the policy Local', () => {
  const services = servicesOf({ isLocal: true }, { isLocal: true }, {})
  const slices = [sliceOf('a', { n2: 1 }), sliceOf('b', { n1: 1 }), sliceOf('c', { n2: 1 })]
  const nodes = [nodeOf('n1'), nodeOf('n2', { isExcluded: true })]
  expect(plan({ services, slices, nodes })).toEqual(['10.1.0.96 ExcludedNodes', '10.1.0.97', '10.1.0.98'])
})

it.each([
  ['another order', ['A', 'B'], ['B', 'A'], ['udp/53', 'tcp/80'], false],
  ['another address', ['A'], ['B'], ['tcp/80', 'udp/53'], true],
  ['another port', ['A'], ['A'], ['tcp/80'], true],
  ['a withdrawal', ['A'], [], [], true],
  ['ports without an address', [], [], ['tcp/80'], false],
])('whether a status is written: %s', (_name, at, addresses, ports, expected) => {
  const service = serviceOf('a', { at, ports: ['tcp/80', 'udp/53'] })
  expect(isChange({ service, addresses, ports })).toBe(expected)
})

it("neither assigns nor grants the broadcast address of a node's subnet", () => {
  const attachment = { segment: '10.1.0.0/25', address: '10.1.0.1', mac: '02:00:00:00:00:01', mtu: 1_500 }
  const members = [memberOf('n1', { attachments: [{ ...attachment, subnets: ['10.2.0.1/26', '10.3.0.0/31'] }] })]
  const config = configOf('publishedRanges: [10.1.0.127/32, 10.2.0.63/32, 10.3.0.1/32]')
  const inputs = planInputsOf({ services: servicesOf({}, { requested: ['10.2.0.63'] }) }, config)
  expect(outcomesOf(finish(planStatuses({ ...inputs, members })))).toEqual(['10.3.0.1', 'UnusableAddress'])
})
