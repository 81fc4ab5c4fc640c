/** Client affinity, fixed shares and services that this node does not run, on top of each policy. */
import { describe, expect, it } from 'vitest'
import { withBestTier } from '../../policy/preference.ts'
import { servicePolicy } from '../../policy/service-policy.ts'
import { NOT_FIXED, POLICY_NAMES } from '../../policy/types.ts'
import type { PolicyMember, PolicyName, PolicyView, RoutingTable } from '../../policy/types.ts'
import { settingsWith, slotsOf, viewOf } from './views.ts'

type Members = Partial<PolicyMember>[]

function tableOf(members: Members, name: PolicyName = 'above-average', options: Partial<PolicyView> = {}) {
  return servicePolicy(
    withBestTier({ ...viewOf(...members), ...options }),
    settingsWith({ name, maglevSlots: 16_381 }),
    7,
  )
}

const shareOf = (slots: readonly number[], index: number): number => (slotsOf(slots).get(index) ?? 0) / slots.length
const nodesOf = (slots: readonly number[]): number[] => [...slotsOf(slots).keys()].toSorted((a, b) => a - b)

const STOPPING = { draining: true, isStopping: true } as const

describe('the order of preference', () => {
  const [drained, failing, refused] = [{ draining: true }, { health: 'failing' }, { health: 'refused' }] as const
  const hung = { ...failing, isHung: true } as const
  const restarting = { status: 'dead', reachable: false, forwarding: 'starting' } as const
  const lost = { status: 'dead', forwarding: 'yes', lacksOnlyGossip: true } as const

  it.each<[string, Members, number[]]>([
    ['healthy before drained', [refused, drained, {}], [2]],
    ['restarting before drained', [refused, drained, restarting], [2]],
    ['drained before failing', [failing, drained, failing, drained], [1, 3]],
    ['drained before unreachable', [refused, drained, { reachable: false }], [1]],
    ['failing before failing and drained', [refused, { ...failing, ...drained }, failing], [2]],
    ['failing and drained before hung', [hung, { ...failing, ...drained }], [1]],
    ['failing before lost', [refused, lost, failing], [2]],
    ['lost before hung', [hung, lost], [1]],
    ['failing before stopping', [refused, STOPPING, failing], [2]],
    ['failing before a deploy of one service', [refused, { fixedShare: 0, isStopping: true }, failing], [2]],
    ['no stopping node', [refused, STOPPING], []],
    ['no drained node whose server has stopped', [refused, { ...drained, ...refused }], []],
  ])('%s', (_, members, nodes) => {
    const names = POLICY_NAMES.filter((name) => name !== 'local')
    const tables = [...names.map((name) => tableOf(members, name)), tableOf(members, 'ring', { hasAffinity: true })]
    expect(tables.map(({ ring }) => nodesOf(ring))).toEqual(tables.map(() => nodes))
  })
})

describe.each(['ring', 'hash'] as const)('panic mode with policy %s', (name) => {
  const full = { load: 1 }
  const failing = { ...full, health: 'failing' } as const
  const hung = { ...failing, isHung: true } as const

  it.each<[string, Members, number[]]>([
    ['uses a failing server, but not a hung one', [full, failing, hung], [0, 1]],
    ['avoids the local hung server', [hung, full], [1]],
    ['prefers a failing server if none is healthy', [hung, failing], [1]],
    ['uses hung servers if all are hung', [hung, hung], [0, 1]],
    ['uses hung servers if the others are unreachable', [hung, hung, { reachable: false }], [0, 1]],
  ])('%s', (_, members, nodes) => {
    expect(nodesOf(tableOf(members, name).ring)).toEqual(nodes)
  })
})

describe('client affinity', () => {
  const five = (changes: Record<number, Partial<PolicyMember>> = {}): Members =>
    [0, 1, 2, 3, 4].map((i) => changes[i] ?? {})
  const slots = (members: Members, name?: PolicyName) => tableOf(members, name, { hasAffinity: true }).hashTable
  const before = slots(five())

  it('spreads clients by capacity', () => {
    const table = slots(five({ 4: { capacity: 4 } }))
    for (const index of [0, 1, 2, 3]) expect(shareOf(table, index)).toBeCloseTo(1 / 8, 1.7)
    expect(shareOf(table, 4)).toBeCloseTo(1 / 2, 1.5)
  })

  it.each<[string, Partial<PolicyMember>]>([
    ['dies', { status: 'dead' }],
    ['drains', { draining: true }],
    ['fails its health check', { health: 'failing' }],
    ['is ejected', { share: 0 }],
    ['gets a share of 0', { fixedShare: 0 }],
  ])('moves only the clients of a node that %s', (_name, change) => {
    const after = slots(five({ 3: change }))
    expect(nodesOf(after)).toEqual([0, 1, 2, 4])
    expect(after.filter((node, slot) => node !== before[slot] && before[slot] !== 3)).toEqual([])
  })

  it.each<[string, Partial<PolicyMember>]>([
    ['is overloaded', { load: 50 }],
    ['is suspect', { status: 'suspect' }],
    ['is in slow start', { eligibleForMs: 0 }],
    ['restarts its daemon', { status: 'dead', draining: true, reachable: false, forwarding: 'starting' }],
  ])('moves no client if a node %s', (_name, change) => {
    expect(slots(five({ 3: change }))).toEqual(before)
  })

  it('does not return a failing node to service because of load', () => {
    const busy = five().map((_, i) => ({ load: 5, ...(i === 3 && { health: 'failing' as const }) }))
    expect(nodesOf(slots(busy))).toEqual([0, 1, 2, 4])
  })

  it('is the same on every entry node and under every policy', () => {
    expect(slots(five({ 0: { self: false }, 2: { self: true } }))).toEqual(before)
    for (const name of POLICY_NAMES) expect(slots(five(), name)).toEqual(before)
  })

  it('gives a canary its share, and takes clients only to the canary', () => {
    const [without, canary] = [slots(five({ 4: { fixedShare: 0 } })), slots(five({ 4: { fixedShare: 0.05 } }))]
    expect(shareOf(canary, 4)).toBeCloseTo(0.05, 2)
    expect(canary.filter((node, slot) => node !== without[slot] && node !== 4)).toEqual([])
  })
})

describe('fixed shares', () => {
  /** The share of new flows that a node gets from an entry node that is above its local limit. */
  function received({ fixed = [NOT_FIXED], ring }: RoutingTable, index: number): number {
    return (
      shareOf(fixed, index) +
      shareOf(fixed, NOT_FIXED) * (ring.length === 0 ? Number(index === 0) : shareOf(ring, index))
    )
  }

  describe.each(POLICY_NAMES)('with policy %s', (name) => {
    it.each([0, 0.05, 0.5, 1])('an idle peer gets %d, also in the Maglev table', (fixedShare) => {
      const table = tableOf([{ load: 0.9 }, {}, { load: 0, fixedShare }], name)
      expect(received(table, 2)).toBeCloseTo(fixedShare, 3)
      expect(shareOf(table.hashTable, 2)).toBeCloseTo(fixedShare, 3)
    })

    it('this node keeps only its share, however idle it is', () => {
      const table = tableOf([{ load: 0, fixedShare: 0.05 }, {}, {}], name)
      expect(table.localLimit).toBe(0)
      expect(received(table, 0)).toBeCloseTo(0.05, 3)
    })
  })

  it.each<[string, Members, number[]]>([
    ['shares above 100 % are scaled', [{ fixedShare: 0.9 }, { fixedShare: 0.3 }, {}], [0.75, 0.25, 0]],
    ['shares of all nodes are scaled up', [{ fixedShare: 0.1 }, { fixedShare: 0.3 }], [0.25, 0.75]],
    ['the share of a dead node goes to the others', [{}, {}, { fixedShare: 0.5, status: 'dead' }], [0.5, 0.5, 0]],
    ['a node with 0 % serves if no other node can', [{ health: 'refused' }, { fixedShare: 0 }], [0, 1]],
  ])('%s', (_name, members, shares) => {
    const table = tableOf(members, 'ring')
    shares.forEach((share, index) => expect(received(table, index)).toBeCloseTo(share, 3))
  })

  it('leaves the rest to the load-aware policy', () => {
    const { localLimit, ring } = tableOf([{ load: 0.4 }, { load: 0.4 }, { load: 0.1 }, { load: 0, fixedShare: 0.05 }])
    expect([localLimit, nodesOf(ring)]).toEqual([333, [0, 2]])
  })
})

describe.each(POLICY_NAMES)('a service that this node does not run, with policy %s', (name) => {
  const remote = (...peers: Members) =>
    tableOf([{ health: 'refused', forwarding: 'yes' }, ...peers], name, { isRemote: true })

  it('is redirected to the nodes that run it', () => {
    const { localLimit, ring, hashTable } = remote({}, { health: 'refused' }, {}, { draining: true, forwarding: 'yes' })
    expect([localLimit, nodesOf(ring), nodesOf(hashTable)]).toEqual([0, [1, 3], [1, 3]])
  })

  it('uses a stopping node or a host without a daemon instead of refusing the clients', () => {
    const { ring } = remote(
      { ...STOPPING, forwarding: 'yes' },
      { status: 'dead', forwarding: 'yes' },
      { status: 'dead' },
    )
    expect(nodesOf(ring)).toEqual([1, 2])
  })

  it('has an empty ring if no node is left', () => {
    expect(remote({ status: 'dead' }).ring).toEqual([])
  })
})
