/** The choice of each VIP's preferred owner, and its transfer between nodes. */
import { describe, expect, it } from 'vitest'
import type { Member, MemberRecord } from '../../../../gossip/types.ts'
import type { KubeNode } from '../../../../node/features/kubernetes/nodes.ts'
import { PreferredOwners } from '../../../../node/features/kubernetes/preferred-owners.ts'
import { rendezvous } from '../../../../node/state/name-hashes.ts'
import { memberOf } from '../../members.ts'
import { configOf, nodeOf } from './fixtures.ts'

const VIPS = Array.from({ length: 16 }, (_, at) => `10.1.0.${96 + at}`)
const NAMES = ['n1', 'n2', 'n3']
const SETTINGS = configOf().kubernetes

interface State {
  record?: Partial<MemberRecord>
  status?: Member['status']
  node?: Partial<KubeNode>
}

/** Three daemons that see the same members and Nodes. */
class Cluster {
  readonly owners = new Map(NAMES.map((name) => [name, new PreferredOwners(SETTINGS, rendezvous)]))
  states: Record<string, State> = {}

  constructor() {
    this.update(NAMES)
  }

  own(name: string): readonly string[] {
    return this.owners.get(name)!.own
  }

  /** The names of the nodes that list each VIP. */
  get listed(): string[] {
    return VIPS.map((vip) => NAMES.filter((name) => this.own(name).includes(vip)).join())
  }

  update(names: string[], vips = VIPS, staleAtMs?: number): void {
    const nodes = NAMES.map((name) => nodeOf(name, this.states[name]?.node))
    for (const self of names) {
      const members = NAMES.map((name) => {
        const { record, status = 'alive' } = this.states[name] ?? {}
        return memberOf(name, { homes: [...this.own(name)], ...record }, { status, self: name === self })
      })
      this.owners.get(self)!.update(vips, members, nodes, staleAtMs)
    }
  }
}

it('gives each VIP one owner, and uses all nodes', () => {
  expect(new Set(new Cluster().listed)).toEqual(new Set(NAMES))
})

it('keeps the array while nothing changes, and drops a deleted VIP at once', () => {
  const cluster = new Cluster()
  const before = cluster.own('n1')
  cluster.update(NAMES, [...VIPS])
  expect(cluster.own('n1')).toBe(before)
  cluster.update(['n1'], before.slice(1))
  expect(cluster.own('n1')).toEqual(before.slice(1))
})

it.each<[string, State]>([
  ['is cordoned', { node: { isCordoned: true } }],
  ['is being deleted', { node: { isDeleting: true } }],
  ['is not ready', { node: { isReady: false } }],
  ['has no pod network', { node: { isNetworkUnavailable: true } }],
  ['is excluded', { node: { isExcluded: true } }],
  ['is drained', { record: { draining: true } }],
  ['restarts', { record: { restartLeaseMs: 120_000 } }],
])('a node that %s hands over its VIPs without a gap, and gets them back', (_name, state) => {
  const cluster = new Cluster()
  const before = cluster.listed
  cluster.states = { n1: state }
  cluster.update(['n1'])
  expect(cluster.listed, 'before the peers know').toEqual(before)
  cluster.update(['n2', 'n3', 'n1'])
  expect(cluster.listed).toEqual(before.map((name) => (name === 'n1' ? expect.stringMatching(/^n[23]$/u) : name)))
  const during = cluster.listed
  cluster.states = {}
  cluster.update(['n2', 'n3'])
  expect(cluster.listed, 'before the node knows').toEqual(during)
  cluster.update(NAMES)
  expect(cluster.listed).toEqual(before)
})

it.each([{ isCordoned: true }, { isReady: false }, { isDeleting: true as const }])(
  'moves nothing if all nodes have %j',
  (node) => {
    const cluster = new Cluster()
    const before = cluster.listed
    cluster.states = Object.fromEntries(NAMES.map((name) => [name, { node }]))
    cluster.update(NAMES)
    expect(cluster.listed).toEqual(before)
    expect(cluster.owners.get('n1')!.hasSuccessor).toBe(true)
  },
)

describe('a node that sees its peers as dead', () => {
  it.each([
    ['takes no VIP while their Nodes are ready, because it may be isolated', true],
    ['takes all VIPs once their Nodes are not ready', false],
  ])('%s', (_name, isReady) => {
    const cluster = new Cluster()
    const before = cluster.own('n1')
    const dead = { status: 'dead', node: { isReady } } as const
    cluster.states = { n2: dead, n3: dead }
    cluster.update(['n1'])
    expect(cluster.owners.get('n1')).toMatchObject({ own: isReady ? before : VIPS, hasSuccessor: false })
  })
})

it('a starting daemon keeps the VIPs of its predecessor until a peer lists them', () => {
  const owners = new PreferredOwners(SETTINGS, rendezvous, VIPS.slice(0, 2))
  const self = memberOf('n1', { draining: true, restartLeaseMs: 120_000 }, { self: true })
  owners.update(VIPS, [self, memberOf('n2', { homes: [VIPS[0]!] })], [nodeOf('n1'), nodeOf('n2')])
  expect(owners.own).toEqual([VIPS[1]])
})

it("prefers nodes in the VIP's subnet", () => {
  const on = (name: string, segment: string) =>
    memberOf(name, { attachments: [{ ...memberOf(name).record.attachments[0]!, segment }] }, { self: name === 'n1' })
  const owners = new PreferredOwners(SETTINGS, rendezvous)
  const vips = [...VIPS, ...VIPS.map((vip) => vip.replace('10.1.', '10.2.'))]
  owners.update(vips, [on('n1', '10.1.0.0/24'), on('n2', '10.2.0.0/24')], [nodeOf('n1'), nodeOf('n2')])
  expect(owners.own).toEqual(VIPS)
})

it.each([
  ['IPv4', '10.2.0.100'],
  ['IPv6', '2001:db8:2::100'],
])('only nodes on the segment of an %s VIP own it, even if they are cordoned or restart', (_name, vip) => {
  const second = { segment: 'second', address: '10.2.0.1', mac: '02:00:00:00:02:01', mtu: 1_500 }
  const subnets = ['10.2.0.1/24', '2001:db8:2::1/64']
  for (const name of NAMES) {
    const attachments = [...memberOf(name).record.attachments, { ...second, subnets }]
    const cluster = new Cluster()
    for (const restartLeaseMs of [0, 120_000]) {
      cluster.states = { [name]: { record: { attachments, restartLeaseMs }, node: { isCordoned: true } } }
      cluster.update(NAMES, [vip])
      expect(NAMES.filter((one) => cluster.own(one).includes(vip))).toEqual([name])
    }
  }
})

describe('without the API server', () => {
  it('nothing moves', () => {
    const cluster = new Cluster()
    const before = cluster.listed
    for (const nowMs of [0, 60_000]) cluster.update(NAMES, VIPS, nowMs)
    expect(cluster.listed).toEqual(before)
  })

  it('a node that cannot learn that it is not ready leaves its VIPs to the peers that know', () => {
    const cluster = new Cluster()
    const before = cluster.own('n1')
    cluster.states = { n1: { node: { isReady: false } } }
    cluster.update(['n2', 'n3'])
    cluster.states = {}
    const ownAt = (nowMs: number | undefined) => {
      cluster.update(['n1'], VIPS, nowMs)
      return cluster.own('n1')
    }
    expect([0, 2_000, 3_000, 60_000, undefined].map(ownAt)).toEqual([before, before, [], [], before])
  })
})
