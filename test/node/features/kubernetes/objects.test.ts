/** The reduction of API objects to the fields that DPR uses. */
import type { IEndpointSlice } from 'kubernetes-models/discovery.k8s.io/v1'
import type { INode, IService } from 'kubernetes-models/v1'
import { describe, expect, it } from 'vitest'
import { EXCLUDED_LABEL, reduceNode } from '../../../../node/features/kubernetes/nodes.ts'
import {
  reduceService,
  reduceSlice,
  SHARED_ON_REQUEST,
  statusOf,
} from '../../../../node/features/kubernetes/objects.ts'
import { nodeOf, serviceOf, sliceOf } from './fixtures.ts'

describe('Services', () => {
  const RANGES = 'service.beta.kubernetes.io/load-balancer-source-ranges'
  const metadata = { namespace: 'shop', name: 'a', uid: 'uid-a', resourceVersion: '1' }
  const reduce = (spec: object, annotations?: object, status?: object) =>
    reduceService({
      metadata: { ...metadata, creationTimestamp: '2026-01-02T00:00:00Z', annotations },
      spec: { type: 'LoadBalancer', loadBalancerClass: 'dpr', ports: [{ port: 80 }], ...spec },
      status,
    } as IService)

  it.each<[string, spec: object, annotations: object | undefined, expected: object]>([
    ['defaults', {}, undefined, {}],
    ['a named UDP port', { ports: [{ name: 'dns', protocol: 'UDP', port: 53 }] }, {}, { ports: ['udp/53 dns'] }],
    ['Local', { externalTrafficPolicy: 'Local' }, {}, { isLocal: true }],
    ['affinity', { sessionAffinity: 'ClientIP' }, {}, { hasAffinity: true }],
    [
      'dual stack',
      { ipFamilies: ['IPv6', 'IPv4'], ipFamilyPolicy: 'RequireDualStack' },
      {},
      { families: ['IPv6', 'IPv4'], requiresDualStack: true },
    ],
    ['annotated source ranges', {}, { [RANGES]: '10.0.0.0/8, ::/0' }, { sourceRanges: ['10.0.0.0/8', '::/0'] }],
    [
      'source ranges in the spec win, and may be padded',
      { loadBalancerSourceRanges: [' 192.0.2.0/24 '] },
      { [RANGES]: '10.0.0.0/8' },
      { sourceRanges: ['192.0.2.0/24'] },
    ],
    ['loadBalancerIP', { loadBalancerIP: '10.1.0.97' }, {}, { requested: ['10.1.0.97'] }],
    [
      'annotated addresses win, in canonical form and without duplicates',
      { loadBalancerIP: '10.1.0.97' },
      { 'dpr/addresses': ' 2001:DB8:0::1,,2001:db8::1 nonsense' },
      { requested: ['2001:db8::1', 'nonsense'] },
    ],
    [
      'empty annotations count as absent',
      { loadBalancerIP: '10.1.0.97' },
      { 'dpr/addresses': '', 'dpr/shared-address': '' },
      { requested: ['10.1.0.97'] },
    ],
    [
      'count and sharing key',
      {},
      { 'dpr/address-count': '2', 'dpr/shared-address': 'k' },
      { addressCount: '2', sharingKey: 'k' },
    ],
    ...['metallb.io', 'metallb.universe.tf'].map((prefix): [string, object, object, object] => [
      prefix,
      {},
      {
        [`${prefix}/loadBalancerIPs`]: '10.1.0.97, 2001:db8::1',
        [`${prefix}/allow-shared-ip`]: 'k',
        [`${prefix}/address-pool`]: 'p',
      },
      { requested: ['10.1.0.97', '2001:db8::1'], sharingKey: 'k', pool: 'p', hasForeignRequest: true },
    ]),
    [
      'kube-vip, which also sets loadBalancerIP',
      { loadBalancerIP: '10.1.0.97' },
      { 'kube-vip.io/loadbalancerIPs': '10.1.0.97,2001:db8::1' },
      { requested: ['10.1.0.97', '2001:db8::1'], sharingKey: SHARED_ON_REQUEST, hasForeignRequest: true },
    ],
    [
      "DPR's annotations win",
      {},
      { 'dpr/addresses': '10.1.0.97', 'metallb.io/loadBalancerIPs': '10.1.0.98', 'metallb.io/address-pool': 'p' },
      { requested: ['10.1.0.97'] },
    ],
    ['a pool', {}, { 'dpr/pool': 'a', 'metallb.io/address-pool': 'b' }, { pool: 'a' }],
    [
      'a NodePort',
      { type: 'NodePort', ports: [{ port: 80, nodePort: 30_080 }] },
      {},
      { loadBalancerClass: '', nodePorts: ['tcp/30080'] },
    ],
    [
      'external IPs',
      { type: 'ClusterIP', externalIPs: ['10.1.0.1'] },
      {},
      { loadBalancerClass: '', externalIps: ['10.1.0.1'] },
    ],
  ])('%s', (_name, spec, annotations, expected) => {
    expect(reduce(spec, annotations)).toEqual(serviceOf('a', expected))
  })

  it.each(['ClusterIP', 'ExternalName', undefined])('ignores the type %s', (type) => {
    expect(reduce({ type })).toBeUndefined()
  })

  it.each([
    { addresses: ['10.1.0.97', '2001:db8::1'], ports: ['tcp/80', 'udp/53'] },
    { addresses: [], ports: [] },
  ])('reads the status that it writes: $addresses', (assigned) => {
    expect(reduce({}, {}, statusOf(assigned))!.assigned).toEqual(assigned)
  })

  it('writes ipMode VIP, and removes an empty list', () => {
    const ingress = [{ ip: '10.1.0.97', ipMode: 'VIP', ports: [{ protocol: 'TCP', port: 80 }] }]
    expect(statusOf({ addresses: ['10.1.0.97'], ports: ['tcp/80'] })).toEqual({ loadBalancer: { ingress } })
    expect(statusOf({ addresses: [], ports: ['tcp/80'] })).toEqual({ loadBalancer: { ingress: null } })
  })

  it('ignores host names in the status of another load balancer', () => {
    const status = { loadBalancer: { ingress: [{ hostname: 'lb.example.org' }, { ip: '10.1.0.97' }] } }
    expect(reduce({}, {}, status)!.assigned).toEqual({ addresses: ['10.1.0.97'], ports: [] })
  })
})

describe('EndpointSlices', () => {
  const metadata = { namespace: 'shop', labels: { 'kubernetes.io/service-name': 'a' } }
  const reduce = (fields: object) =>
    reduceSlice({ metadata, addressType: 'IPv4', ports: [{}], ...fields } as unknown as IEndpointSlice)

  it.each([
    [{ ready: true }, { n1: 2 }, {}],
    [undefined, { n1: 2 }, {}],
    [{ ready: false }, {}, {}],
    [{ ready: false, terminating: true, serving: true }, {}, { n1: 2 }],
    [{ ready: false, terminating: true }, {}, { n1: 2 }],
    [{ ready: false, terminating: true, serving: false }, {}, {}],
  ])('counts endpoints with the conditions %j', (conditions, ready, terminating) => {
    const endpoint = { nodeName: 'n1', conditions }
    expect(reduce({ endpoints: [endpoint, endpoint] })).toEqual(sliceOf('a', ready, { terminating }))
  })

  it('accepts null for empty lists', () => {
    expect(reduce({ endpoints: null, ports: null })).toEqual(sliceOf('a', {}, { portNames: [] }))
  })

  it('counts endpoints outside the cluster, and on nodes named like object properties', () => {
    expect(reduce({ endpoints: [{}, { nodeName: 'constructor' }] })!.ready).toEqual({ '': 1, constructor: 1 })
  })

  it('ignores a slice without a Service', () => {
    expect(reduce({ metadata: { namespace: 'shop' } })).toBeUndefined()
  })
})

describe('Nodes', () => {
  it('reads addresses, the kubelet port, readiness, cordon and the exclusion label', () => {
    const node = reduceNode({
      metadata: { name: 'n1', labels: { [EXCLUDED_LABEL]: '' } },
      spec: { unschedulable: true },
      status: {
        addresses: [
          { type: 'Hostname', address: 'n1' },
          { type: 'InternalIP', address: '10.1.0.1' },
          { type: 'ExternalIP', address: '2001:DB8:0::1' },
        ],
        daemonEndpoints: { kubeletEndpoint: { Port: 10_250 } },
        conditions: [{ type: 'Ready', status: 'True' }],
      },
    } as unknown as INode)
    expect(node).toEqual(nodeOf('n1', { externalIps: ['2001:db8::1'], isCordoned: true, isExcluded: true }))
  })

  it.each([undefined, { conditions: [{ type: 'Ready', status: 'Unknown' }] }])('status %j is not ready', (status) => {
    const node = reduceNode({ metadata: { name: 'n1' }, status } as INode)
    expect(node).toEqual(nodeOf('n1', { internalIps: [], kubeletPort: 0, isReady: false }))
  })
})
