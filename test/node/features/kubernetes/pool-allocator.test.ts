/** The allocation of floating VIPs from the pool. */
import { describe, expect, it } from 'vitest'
import { NODE_VIPS_MAX } from '../../../../node/base/config/keys.ts'
import { SERVICES_MAX } from '../../../../node/base/config/service-keys.ts'
import { FRONTENDS_MAX } from '../../../../node/base/config/service-rules.ts'
import { ADDRESS_COUNT_MAX, SHARED_ON_REQUEST, type KubeService } from '../../../../node/features/kubernetes/objects.ts'
import { allocateFromPool } from '../../../../node/features/kubernetes/pool-allocator.ts'
import { Pools } from '../../../../node/features/kubernetes/pools.ts'
import { RequestEdits } from '../../../../node/features/kubernetes/request-edits.ts'
import { isChange } from '../../../../node/features/kubernetes/status-plan.ts'
import { finish, manyPorts, outcomesOf, serviceOf, servicesOf, written, type ServiceFields } from './fixtures.ts'

const [A, B, C] = ['10.1.0.96', '10.1.0.97', '10.1.0.98']
const [ROUTER, A6, B6] = ['10.1.0.99', '2001:db8::1', '2001:db8::2']
const IPV4 = ['10.1.0.96/30']
const BOTH = [...IPV4, '2001:db8::/32']
const DUAL = { families: ['IPv4', 'IPv6'] }
const OLDER = { createdAt: '2026-01-01T00:00:00Z' }

function allocate(services: KubeService[], pool: string[] | Pools = IPV4, edits = new RequestEdits()) {
  const pools = pool instanceof Pools ? pool : new Pools(pool)
  const [reserved, broadcasts] = [new Map([[ROUTER, 'a router']]), new Set<string>()]
  edits.note(services)
  return finish(allocateFromPool(services, { pools, reserved, broadcasts, isEdited: (one) => edits.has(one) }))
}

const [OWN, MANUAL, CLOSED] = ['10.2.0.1', '10.3.0.1', '10.4.0.1']
const NAMED = new Pools(
  ['10.1.0.0/25', ...[OWN, MANUAL, CLOSED].map((address) => `${address}/32`)],
  [
    { name: 'low', addresses: ['10.1.0.0-10.1.0.95'], namespaces: [], autoAssign: false },
    { name: 'manual', addresses: [`${MANUAL}/32`], namespaces: [], autoAssign: false },
    { name: 'closed', addresses: [`${CLOSED}/32`], namespaces: ['bank'], autoAssign: true },
    { name: 'own', addresses: [`${OWN}/32`], namespaces: ['shop'], autoAssign: true },
  ],
)
/** As another load balancer leaves a Service. */
const left = (address: string, port: string, rest: ServiceFields = {}): ServiceFields => ({
  ports: [port],
  assigned: { addresses: [address], ports: [] },
  ...rest,
})
const kubeVip = (port: string): ServiceFields => ({ ports: [port], requested: [C], sharingKey: SHARED_ON_REQUEST })

const shared = (port: string, rest: ServiceFields = {}): ServiceFields => ({ sharingKey: 'k', ports: [port], ...rest })

type Row = [name: string, services: ServiceFields[], outcomes: string[], pool?: string[] | Pools]

describe.each<[string, Row[]]>([
  [
    'allocation',
    [
      ['the oldest Service is first', [{}, OLDER], [B, A]],
      ['assigned addresses stay', [OLDER, { at: [A] }, { at: [C] }], [B, A, C]],
      ['exhaustion affects only the newest Service', [{}, {}, {}, {}], [A, B, C, 'PoolExhausted']],
      ['overlapping blocks', [{}, {}, {}], [B, A, 'PoolExhausted'], [`${B}/32`, `${A}/31`]],
      ['.255 and .0 are skipped', [{}, {}], ['10.2.0.254', '10.2.1.1'], ['10.2.0.254/31', '10.2.1.0/31']],
      ['an address outside the pool is replaced', [{ at: ['192.0.2.1'] }], [`${A} AddressNotInPool`]],
      ["a router's address is replaced", [{ at: [ROUTER] }], [`${A} AddressInUse`]],
      ['a duplicate stays with the older Service', [{ at: [C] }, { at: [C], ...OLDER }], [`${A} AddressInUse`, C]],
      ['SCTP alone gets no address', [{ ports: ['sctp/7'] }, {}], ['UnsupportedProtocol', A]],
      ['TCP works beside SCTP', [{ ports: ['sctp/7', 'tcp/80'] }], [`${A} UnsupportedProtocol`]],
    ],
  ],
  [
    'requests',
    [
      ['precede allocation', [OLDER, { requested: [A] }], [B, A]],
      ['may name .0', [{ requested: ['10.2.0.0'] }], ['10.2.0.0'], ['10.2.0.0/24']],
      ['outside the pool', [{ requested: ['192.0.2.1'] }, {}], ['AddressNotInPool', A]],
      ["a router's address", [{ requested: [ROUTER] }], ['AddressInUse']],
      ['do not displace a Service', [{ requested: [A], ...OLDER }, { at: [A] }], ['AddressInUse', A]],
      ['the older of two wins', [{ requested: [B] }, { requested: [B], ...OLDER }], ['AddressInUse', B]],
      ['are granted as a whole', [{ requested: [A, ROUTER] }, {}], ['AddressInUse', A]],
      ['a refusal keeps the old address', [{ at: [B], requested: [ROUTER] }], [`${B} AddressInUse`]],
      ['a malformed one keeps the old address', [{ at: [B], requested: [`${A}/32`] }], [`${B} InvalidAnnotation`]],
      ['of another family', [{ requested: [A6] }], ['InvalidAnnotation'], BOTH],
      ['the old address is not reused before the status has changed', [{ at: [A], requested: [C] }, {}], [C, B]],
    ],
  ],
  [
    'sharing',
    [
      ['different ports or protocols', [shared('tcp/80'), shared('udp/80'), shared('tcp/443')], [A, A, A]],
      ['the same port gets another address', [shared('tcp/80'), shared('tcp/80')], [A, B]],
      [
        'different keys',
        [shared('tcp/80'), shared('tcp/81', { sharingKey: 'other' }), { ports: ['tcp/82'] }],
        [A, B, C],
      ],
      ['a requested address', [shared('tcp/80'), shared('tcp/81', { requested: [C] })], [C, C]],
      [
        'a request needs the key',
        [shared('tcp/80', { at: [A] }), { ports: ['tcp/81'], requested: [A] }],
        [A, 'AddressInUse'],
      ],
      [
        'a request for a used port',
        [shared('tcp/80', { at: [A] }), shared('tcp/80', { requested: [A] })],
        [A, 'PortConflict'],
      ],
      [
        'an edited Service does not displace an unchanged one',
        [
          shared('tcp/80', { ...OLDER, assigned: { addresses: [A], ports: ['tcp/81'] } }),
          shared('tcp/80', { at: [A] }),
        ],
        [`${B} PortConflict`, A],
      ],
    ],
  ],
  [
    'named pools',
    [
      ["the namespace's pool comes first, and the default pool excludes named ones", [{}, {}], [OWN, A], NAMED],
      ['by name', [{ pool: 'manual' }, { pool: 'manual' }, { pool: 'default' }], [MANUAL, 'PoolExhausted', A], NAMED],
      ['by address', [{ requested: [MANUAL] }], [MANUAL], NAMED],
      [
        'of another namespace',
        [{ pool: 'closed' }, { requested: [CLOSED] }],
        ['AddressNotInPool', 'AddressNotInPool'],
        NAMED,
      ],
      [
        'a key does not open a pool',
        [shared('tcp/80', { key: 'bank/a', at: [CLOSED] }), shared('tcp/81')],
        [CLOSED, OWN],
        NAMED,
      ],
      ['a working Service stays in a closed pool', [{ at: [CLOSED] }], [`${CLOSED} AddressNotInPool`], NAMED],
      [
        'an unknown name',
        [{ pool: 'x' }, { pool: 'x', at: [B] }],
        ['AddressNotInPool', `${B} AddressNotInPool`],
        NAMED,
      ],
      ['an address of another pool', [{ pool: 'own', requested: [MANUAL] }], ['AddressNotInPool'], NAMED],
      [
        'a move',
        [
          { pool: 'manual', at: [B] },
          { pool: 'manual', at: [C] },
        ],
        [MANUAL, `${C} PoolExhausted`],
        NAMED,
      ],
      ['the only pool has every name', [{ pool: 'x' }], [A]],
    ],
  ],
  [
    'unusable addresses',
    [
      ...['127.0.0.1', '224.0.0.1', '255.255.255.255', '0.0.0.0', 'ff02::1', '::1'].map((address): Row => [
        address,
        [{ ...DUAL, requested: [address], at: [B] }],
        [`${B} UnusableAddress`],
      ]),
      ['a multicast pool', [{}, {}], ['UnusableAddress', 'UnusableAddress'], ['224.0.0.0/4']],
      ['are skipped', [{}], [A], ['127.0.0.0/8', ...IPV4]],
    ],
  ],
  [
    'migration',
    [
      ['shared by key', [left(C, 'tcp/80', { sharingKey: 'k' }), left(C, 'tcp/81', { sharingKey: 'k' })], [C, C]],
      [
        'shared by loadBalancerIP',
        [left(C, 'tcp/80', { requested: [C] }), left(C, 'tcp/81', { requested: [C] })],
        [C, C],
      ],
      ['kube-vip needs no key', [kubeVip('tcp/80'), kubeVip('tcp/81'), kubeVip('tcp/80')], [C, C, 'PortConflict']],
      ["kube-vip's annotation opens no other address", [{ at: [C] }, kubeVip('tcp/81')], [C, 'AddressInUse']],
      ['an upgrade keeps the address', [{ at: [B], requested: [C], hasForeignRequest: true }], [`${B} AddressKept`]],
      ['an upgrade keeps the pool', [{ at: [B], pool: 'own', hasForeignRequest: true }], [`${B} AddressKept`], NAMED],
    ],
  ],
  [
    'an older Service cannot evict another',
    [
      ['by changing its key', [shared('tcp/80', { at: [C], sharingKey: 'x' }), shared('tcp/81', { at: [C] })], [C, C]],
      ['by dropping its key', [{ at: [C] }, shared('tcp/81', { at: [C] })], [`${A} AddressInUse`, C]],
      [
        'by filling the table',
        [{ at: [A], ports: manyPorts(FRONTENDS_MAX / 2), addressCount: '2' }, { at: [B] }],
        [`${A} LimitExceeded`, B],
      ],
    ],
  ],
  [
    'several addresses',
    [
      ['more', [{ addressCount: '2', at: [C] }], [`${C} ${A}`]],
      ['fewer', [{ at: [C, A] }], [C]],
      ['as many as are free', [{ addressCount: '4' }], [`${A} ${B} ${C} PoolExhausted`]],
      [
        'shared',
        [shared('tcp/80', { addressCount: '2' }), shared('tcp/81', { addressCount: '2' })],
        [`${A} ${B}`, `${A} ${B}`],
      ],
      ...['0', '17', '-1', '1.5', '02', 'two', ''].map((addressCount): Row => [
        `the count "${addressCount}"`,
        [{ addressCount, at: [B] }],
        [`${B} InvalidAnnotation`],
      ]),
    ],
  ],
  [
    'dual stack',
    [
      ['the primary family is first', [DUAL, { families: ['IPv6', 'IPv4'] }], [`${A} ${A6}`, `${B6} ${B}`], BOTH],
      ['a request for one family', [{ ...DUAL, requested: [B6] }], [`${A} ${B6}`], BOTH],
      ['a removed family', [{ at: [B, A6] }], [B], BOTH],
      ['preferred, with an IPv4 pool', [DUAL], [A]],
      ['required, with an IPv4 pool', [{ ...DUAL, requiresDualStack: true }], [`${A} PoolExhausted`]],
      ['IPv6 only, with an IPv4 pool', [{ families: ['IPv6'] }], ['PoolExhausted']],
      ['the end of a huge pool', [{ families: ['IPv6'], requested: ['2001:db8:ffff::'] }], ['2001:db8:ffff::'], BOTH],
    ],
  ],
])('%s', (_subject, rows) => {
  it.each(rows)('%s', (_name, fields, outcomes, pool = IPV4) => {
    const services = servicesOf(...fields)
    const decisions = allocate(services, pool)
    expect(outcomesOf(decisions)).toEqual(outcomes)
    expect(allocate(services.toReversed(), pool), 'in another order').toEqual(decisions)
    expect(allocate(written(decisions), pool).filter(isChange), 'changes after the write').toEqual([])
  })
})

it('grants a request once the address has been released', () => {
  const first = allocate(servicesOf({ at: [A], requested: [B] }, { at: [C], requested: [A] }))
  expect(outcomesOf(first)).toEqual([B, `${C} AddressInUse`])
  expect(outcomesOf(allocate(written(first)))).toEqual([B, A])
})

it("follows an edit of another load balancer's annotation", () => {
  const edits = new RequestEdits()
  const outcomes = [B, C].map((address) =>
    outcomesOf(allocate(servicesOf({ at: [A], requested: [address], hasForeignRequest: true }), IPV4, edits)),
  )
  expect(outcomes).toEqual([[`${A} AddressKept`], [C]])
})

describe('limits', () => {
  const many = (count: number, fields: (at: number) => ServiceFields) =>
    Array.from({ length: count }, (_, at) => serviceOf(String(at).padStart(4, '0'), fields(at)))

  it('addresses; sharing still works at the limit', () => {
    const services = [...many(NODE_VIPS_MAX + 1, () => shared('tcp/80')), serviceOf('z', shared('tcp/81'))]
    const outcomes = outcomesOf(allocate(services, ['10.0.0.0/8']))
    expect(outcomes.slice(-3)).toEqual(['10.0.1.2', 'LimitExceeded', '10.0.0.1'])
  })

  it('Services', () => {
    const services = many(SERVICES_MAX / 2 + 1, (at) => ({
      sharingKey: 'k',
      ports: [`tcp/${at + 1}`, `udp/${at + 1}`],
    }))
    expect(outcomesOf(allocate(services)).slice(-2)).toEqual([A, 'LimitExceeded'])
  })

  it('combinations of an address and a port', () => {
    const large = { addressCount: `${ADDRESS_COUNT_MAX}`, ports: manyPorts(FRONTENDS_MAX / ADDRESS_COUNT_MAX) }
    const services = servicesOf(large, { at: ['10.0.0.1'] })
    expect(outcomesOf(allocate(services, ['10.0.0.0/8']))).toEqual(['LimitExceeded', '10.0.0.1'])
  })

  it('requested addresses of one family', () => {
    const requested = Array.from({ length: ADDRESS_COUNT_MAX + 1 }, (_, at) => `10.0.0.${at + 1}`)
    expect(outcomesOf(allocate(servicesOf({ ...DUAL, requested }), ['10.0.0.0/8']))).toEqual(['InvalidAnnotation'])
  })
})
