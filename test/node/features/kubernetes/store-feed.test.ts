/** The services that every daemon derives from Services, EndpointSlices and Nodes. */
import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { OFFERS_MAX } from '../../../../gossip/offers.ts'
import { PREFIXES_MAX } from '../../../../node/base/config/service-rules.ts'
import type { KubeNode } from '../../../../node/features/kubernetes/nodes.ts'
import type { KubeObjects, KubeService, KubeSlice } from '../../../../node/features/kubernetes/objects.ts'
import { StoreFeed } from '../../../../node/features/kubernetes/store-feed.ts'
import { ServiceStore, type SourcedService } from '../../../../node/state/services/store.ts'
import { configOf, NODE_IPS, nodeOf, POOL, serviceOf, servicesOf, sliceOf, type ServiceFields } from './fixtures.ts'

const [VIP, VIP2] = ['10.1.0.97', '10.1.0.98']
const [N1, N2, N3] = [nodeOf('n1'), nodeOf('n2'), nodeOf('n3')]
const NODES = [N1, N2, N3]
const CONFIG = configOf()

function fed(objects: KubeObjects, config = CONFIG) {
  const store = new ServiceStore()
  const feed = new StoreFeed(config, store)
  feed.replace(objects)
  return { store, feed }
}

function contentOf({ current: { table, backends } }: ServiceStore): SourcedService[] {
  return table.all.map((service, place) => ({ ...service, backends: backends[place]! }))
}

function tableOf(services: KubeService[], slices: KubeSlice[] = [], nodes = NODES, config = CONFIG) {
  return contentOf(fed({ services, slices, nodes }, config).store)
}

const backendsOf = ({ backends }: SourcedService): string =>
  [...backends!].map(([name, { endpoints }]) => (endpoints === undefined ? name : `${name}:${endpoints}`)).join(' ')

describe('backend nodes', () => {
  type Row = [name: string, slices: KubeSlice[], backends: string, nodes?: KubeNode[]]
  const terminating = { terminating: { n3: 2 } }
  const cordoned = (node: KubeNode): KubeNode => ({ ...node, isCordoned: true })
  const notReady = (node: KubeNode): KubeNode => ({ ...node, isReady: false })
  const deleting = (node: KubeNode): KubeNode => ({ ...node, isDeleting: true })
  const unavailable = [notReady(N1), { ...N2, isNetworkUnavailable: true as const }, N3]
  const excluded = [N1, { ...N2, isExcluded: true }, N3]

  it.each<Row>([
    ['ready pods of all slices', [sliceOf('a', { n1: 1, n2: 2 }), sliceOf('a', { n2: 1 })], 'n1:1 n2:3'],
    ['no slice', [sliceOf('other', { n1: 1 })], ''],
    ['a dual-stack pod counts once', [sliceOf('a', { n1: 1 }), sliceOf('a', { n1: 1 }, { family: 'IPv6' })], 'n1:1'],
    ['terminating pods get nothing while a pod is ready', [sliceOf('a', { n1: 1 }, terminating)], 'n1:1'],
    ['terminating pods are the last resort', [sliceOf('a', {}, terminating)], 'n3:2'],
    ['pods on excluded or unknown nodes', [sliceOf('a', { n1: 1, n2: 1, n9: 1, '': 1 })], 'n1:1', excluded],
    ['pods on a cordoned node still serve', [sliceOf('a', { n1: 1 })], 'n1:1', [cordoned(N1), N2]],
    ['pods on unavailable nodes', [sliceOf('a', { n1: 1, n2: 1, n3: 1 })], 'n3:1', unavailable],
    ['pods on a node that is being deleted', [sliceOf('a', { n1: 1, n2: 1 })], 'n2:1', [deleting(N1), N2]],
    ['only such a node has ready pods', [sliceOf('a', { n1: 1 }, terminating)], 'n1:1', [deleting(N1), N2, N3]],
    ['the others are unavailable', [sliceOf('a', { n1: 1, n2: 1 })], 'n1:1', [deleting(N1), notReady(N2)]],
    ['only unavailable nodes have pods', [sliceOf('a', { n1: 1, n2: 1 })], 'n1:1 n2:1', unavailable],
  ])('Local: %s', (_name, slices, backends, nodes = NODES) => {
    expect(tableOf(servicesOf({ at: [VIP], isLocal: true }), slices, nodes).map(backendsOf)).toEqual([backends])
  })

  it.each<Row>([
    ['all nodes reach a pod', [sliceOf('a', { n1: 5 })], 'n1 n2 n3'],
    ['only terminating pods', [sliceOf('a', {}, terminating)], 'n1 n2 n3'],
    ['an endpoint outside the cluster', [sliceOf('a', { '': 1 })], 'n1 n2 n3'],
    ['no pods', [sliceOf('a', {})], ''],
    ['an excluded node', [sliceOf('a', { n2: 1 })], 'n1 n3', excluded],
    ['a cordoned node', [sliceOf('a', { n1: 1 })], 'n2', [cordoned(N1), N2]],
    ['all nodes are cordoned', [sliceOf('a', { n1: 1 })], 'n1 n2 n3', NODES.map(cordoned)],
    ['unavailable nodes', [sliceOf('a', { n1: 1 })], 'n3', unavailable],
    [
      'a cordoned node is better than one that is not ready',
      [sliceOf('a', { n1: 1 })],
      'n1',
      [cordoned(N1), notReady(N2)],
    ],
    ['a node that is being deleted', [sliceOf('a', { n1: 1 })], 'n2', [deleting(N1), cordoned(N2)]],
    ['all usable nodes are being deleted', [sliceOf('a', { n1: 1 })], 'n1', [deleting(N1), notReady(N2)]],
    ['no node is ready', [sliceOf('a', { n1: 1 })], 'n1 n2 n3', NODES.map(notReady)],
  ])('Cluster: %s', (_name, slices, backends, nodes = NODES) => {
    expect(tableOf(servicesOf({ at: [VIP] }), slices, nodes).map(backendsOf)).toEqual([backends])
  })

  it.each<[string, (names: string[]) => Partial<KubeSlice>]>([
    ['port', (portNames) => ({ portNames })],
    ['node', (names) => ({ ready: Object.fromEntries(names.map((name) => [name, 1])) })],
  ])('slices beyond the limit of %s names are ignored', (_name, fieldsOf) => {
    const large = sliceOf('a', {}, fieldsOf(Array.from({ length: 1_000 }, (_, at) => `x${at}`)))
    const slices = [sliceOf('a', { n1: 1 }), ...Array.from({ length: 51 }, () => large), sliceOf('a', { n2: 1 })]
    expect(tableOf(servicesOf({ at: [VIP], isLocal: true }), slices).map(backendsOf)).toEqual(['n1:1'])
  })

  it('includeExcludedNodes uses excluded nodes', () => {
    const config = configOf(POOL, 'includeExcludedNodes: true')
    const [service] = tableOf(servicesOf({ at: [VIP] }), [sliceOf('a', { n1: 1 })], excluded, config)
    expect(backendsOf(service!)).toBe('n1 n2 n3')
  })

  it('node-IP mode uses only the nodes in the status, and no VIPs', () => {
    const services = servicesOf({ at: ['10.1.0.1', '10.1.0.3'] }, { ports: ['tcp/81'] })
    const table = tableOf(services, [sliceOf('a', { n2: 1 })], NODES, configOf(NODE_IPS))
    expect(table.map((service) => [backendsOf(service), service.vips])).toEqual([['n1 n3', undefined]])
  })
})

describe('services', () => {
  it('splits a Service by protocol and by the pods that have a named port', () => {
    const ports = ['tcp/80 http', 'udp/53 dns', 'tcp/443 https', 'tcp/9000 admin', 'sctp/7 other']
    const slices = [
      sliceOf('a', { n1: 1 }, { portNames: ['http', 'https', 'dns'] }),
      sliceOf('a', { n2: 1 }, { portNames: ['http', 'https', 'dns', 'admin'] }),
    ]
    const table = tableOf(servicesOf({ at: [VIP], isLocal: true, ports }), slices)
    expect(table.map((one) => [one.name, one.protocol, one.ports.map(({ first }) => first), backendsOf(one)])).toEqual([
      ['shop/a', 'tcp', [80, 443], 'n1:1 n2:1'],
      ['shop/a:udp/53', 'udp', [53], 'n1:1 n2:1'],
      ['shop/a:tcp/9000', 'tcp', [9_000], 'n2:1'],
    ])
  })

  it.each<[string, ServiceFields, Partial<SourcedService>]>([
    ['only VIPs in the pool', { at: [VIP, '192.0.2.1', '2001:db8::1'] }, { vips: [VIP, '2001:db8::1'] }],
    ['affinity', { hasAffinity: true }, { affinity: 'client' }],
    [
      'source ranges lose their host bits',
      { sourceRanges: ['192.0.2.7/24', '2001:DB8:1::1/48', 'nonsense'] },
      { allow: ['192.0.2.0/24', '2001:db8:1::/48'] },
    ],
    [
      'a new port waits for the status',
      { ports: ['tcp/80', 'tcp/22'], assigned: { addresses: [VIP], ports: ['tcp/80', 'tcp/81'] } },
      {},
    ],
  ])('%s', (_name, fields, expected) => {
    const plain = { name: 'shop/a', protocol: 'tcp', port: 80, ports: [{ first: 80, last: 80 }], vips: [VIP] }
    expect(tableOf(servicesOf({ at: [VIP], ...fields }))).toEqual([
      { ...plain, hasBackends: true, backends: new Map(), ...expected },
    ])
  })

  it.each<[string, ServiceFields, section: string, count: number]>([
    ['no address', { at: [] }, '', 0],
    ['an address outside the pool', { at: ['192.0.2.1'] }, '', 0],
    ['another class', { loadBalancerClass: 'other' }, 'includeUnclassed: true', 0],
    ['the configured class', { loadBalancerClass: 'other' }, 'loadBalancerClass: other', 1],
    ['no class', { loadBalancerClass: undefined }, '', 0],
    ['no class, with includeUnclassed', { loadBalancerClass: undefined }, 'includeUnclassed: true', 1],
  ])('selects Services: %s', (_name, fields, section, count) => {
    expect(tableOf(servicesOf({ at: [VIP], ...fields }), [], NODES, configOf(POOL, section))).toHaveLength(count)
  })
})

describe('limits', () => {
  it('the older Service wins if two statuses overlap', () => {
    const older = { at: [VIP], createdAt: '2026-01-01T00:00:00Z' }
    const services = servicesOf({ at: [VIP2, VIP] }, older, { at: [VIP], ports: ['udp/80'] }, { at: [VIP2] })
    expect(tableOf(services).map(({ name }) => name)).toEqual(['shop/b', 'shop/c', 'shop/d'])
  })

  it('drops services that the datapath has no space for', () => {
    const services = Array.from({ length: OFFERS_MAX + 1 }, (_, at) =>
      serviceOf(`s${at}`, { at: [VIP], ports: [`tcp/${at + 1}`] }),
    )
    expect(tableOf(services)).toHaveLength(OFFERS_MAX)
  })

  it('leaves a list of source ranges that is too long to kube-proxy', () => {
    const sourceRanges = Array.from({ length: PREFIXES_MAX + 1 }, (_, at) => `10.0.${at >> 8}.${at & 255}/32`)
    const services = servicesOf({ at: [VIP], sourceRanges }, { at: [VIP2], sourceRanges: ['10.0.0.0/8'] })
    expect(tableOf(services).map(({ allow }) => allow)).toEqual([undefined, ['10.0.0.0/8']])
  })
})

describe('identity', () => {
  const services = servicesOf({ at: [VIP], isLocal: true }, { at: [VIP2], isLocal: true })
  const objects = { services, slices: [sliceOf('a', { n1: 1 }), sliceOf('b', { n1: 1 })], nodes: NODES }

  it.each([
    ['the same objects', objects],
    ['equal objects', structuredClone(objects)],
    ['another order', { ...objects, services: services.toReversed() }],
    ['a new node without pods', { ...objects, nodes: [...NODES, nodeOf('n4')] }],
  ])('keeps the table for %s', (_name, next) => {
    const { store, feed } = fed(objects)
    const before = store.current
    feed.replace(next)
    expect(store.current).toBe(before)
  })

  it('replaces only the service that has changed', () => {
    const { store, feed } = fed(objects)
    const before = store.current
    feed.replace({ ...objects, slices: [objects.slices[0]!, sliceOf('b', { n2: 2 })] })
    expect(store.current.table).toBe(before.table)
    expect(store.current.backends[0]).toBe(before.backends[0])
    expect(contentOf(store).map(backendsOf)).toEqual(['n1:1', 'n2:2'])
    feed.replace({ ...objects, nodes: [N2] })
    expect(contentOf(store).map(backendsOf)).toEqual(['', ''])
  })
})

it('changing one slice at a time equals replacing all objects', async () => {
  const ports = ['tcp/80 http', 'tcp/443 https', 'udp/53 dns']
  const services = servicesOf(
    { at: [VIP], isLocal: true, ports },
    { at: [VIP2], ports },
    // Overlaps the first Service, so the parts that are stored depend on how both are split.
    { at: [VIP], isLocal: true, ports: ['tcp/443 https', 'tcp/9000 http'] },
    { at: ['10.1.0.99'], loadBalancerClass: 'other' },
  )
  const pods = fc.dictionary(fc.constantFrom('n1', 'n2', 'n3', 'n9'), fc.integer({ min: 1, max: 2 }), { maxKeys: 2 })
  const slice = fc.record({
    service: fc.constantFrom(...services.map(({ key }) => key), 'shop/unknown'),
    family: fc.constantFrom<KubeSlice['family']>('IPv4', 'IPv4', 'IPv4', 'IPv6'),
    portNames: fc.subarray(['http', 'https', 'dns']),
    ready: pods,
    terminating: pods,
  })
  /** Creates, replaces or deletes one of five slices. A replacement may belong to another Service. */
  const change = fc.tuple(fc.nat(4), fc.option(slice, { nil: undefined }))
  const property = fc.property(fc.array(change, { minLength: 20, maxLength: 40 }), (changes) => {
    const { store, feed } = fed({ services, slices: [], nodes: NODES })
    const slices = new Map<number, KubeSlice>()
    for (const [id, now] of changes) {
      feed.changeSlice({ before: slices.get(id), now })
      if (now === undefined) slices.delete(id)
      else slices.set(id, now)
      expect(contentOf(store)).toEqual(tableOf(services, [...slices.values()]))
    }
  })
  await fc.assert(property, { seed: 1, numRuns: 40 })
})
