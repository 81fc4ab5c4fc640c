/** The health of service addresses for DNS failover, and the election of the DNS updater. */
import { describe, expect, it } from 'vitest'
import type { Member, MemberRecord } from '../../../../../gossip/types.ts'
import { AddressStates } from '../../../../../node/features/ownership/dns/address-states.ts'
import { addressHealth, type DnsInputAddress } from '../../../../../node/features/ownership/dns/dns-addresses.ts'
import { dnsUpdaterOf } from '../../../../../node/features/ownership/dns/dns-updater.ts'
import { memberOf } from '../../../members.ts'
import { memoryOf, clusterStateOf } from '../../../cluster-states.ts'
import type { Memory } from '../../../../../node/state/cluster-state.ts'

const P1 = '10.1.0.101'
const P2 = '10.1.0.102'
const P3 = '10.1.0.103'

const NOW_MS = 10_000
/** State of a member that is silent, and not dead yet. */
const SILENT: Partial<Member> = { status: 'suspect', accusers: 2, statusSinceMs: NOW_MS - 800 }

const host = (name: string, address: string, rest: Partial<Member> = {}, record: Partial<MemberRecord> = {}) =>
  memberOf(name, { homes: [address], accepts: [P1, P2, P3], announces: [{ address, epoch: 1 }], ...record }, rest)
const h1 = host('h1', P1, { self: true })
const h2 = host('h2', P2)

function healthOf(members: readonly Member[], { returning = '', nowMs = NOW_MS } = {}, memory?: Memory) {
  const kept = memory ?? memoryOf({ leases: { isReturning: ({ record }) => record.name === returning } })
  return addressHealth(clusterStateOf({ members, nowMs }, kept)).find(({ address }) => address === P3)?.health
}

describe('a floating VIP', () => {
  const ELSEWHERE = { attachments: [{ segment: 'lan-b', address: '10.2.0.3', mac: '02:00:00:00:00:03', mtu: 1_500 }] }
  const DEAD: Partial<Member> = { status: 'dead', deadReason: 'silent' }
  const REFUSED = { services: [{ protocol: 'tcp' as const, port: 80, health: 'refused' as const }] }

  it.each<[string, Member, string]>([
    ['alive', host('h3', P3), 'up'],
    ['suspect', host('h3', P3, { status: 'suspect' }), 'up'],
    ['unhealthy but still announces it', host('h3', P3, {}, REFUSED), 'up'],
    ['unresponsive, on a segment without a successor', host('h3', P3, SILENT, ELSEWHERE), 'lost'],
    ['dead, on a segment without a successor', host('h3', P3, DEAD, ELSEWHERE), 'lost'],
    ['gone, from a segment without a successor', host('h3', P3, { status: 'left' }, ELSEWHERE), 'down'],
    ['alive but does not announce it', host('h3', P3, {}, { ...ELSEWHERE, announces: [] }), 'down'],
  ])('whose owner is %s', (_name, h3, expected) => {
    const memory = memoryOf()
    healthOf([h1, h2, h3], {}, memory)
    expect(healthOf([h1, h2, h3], { nowMs: NOW_MS + 500 }, memory)).toBe(expected)
  })

  it('keeps working during a failover, for a limited time', () => {
    const memory = memoryOf()
    const at = (ms: number, status: Partial<Member>, peer = h2) =>
      healthOf([h1, peer, host('h3', P3, status)], { nowMs: NOW_MS + ms }, memory)
    expect([at(0, SILENT), at(400, DEAD), at(800, DEAD), at(900, DEAD)]).toEqual([
      'changing',
      'changing',
      'changing',
      'lost',
    ])
    const heir = host('h2', P2, {}, { announces: [P2, P3].map((address) => ({ address, epoch: 2 })) })
    expect(at(1_000, DEAD, heir)).toBe('up')
  })

  it('stays in DNS during a restart, but is not added before its node first serves', () => {
    const starting = host('h3', P3, {}, { announces: [], draining: true, restartLeaseMs: 10_000 })
    const stateAfter = (before: readonly Member[]) => {
      const memory = memoryOf({ leases: { isReturning: ({ record }) => record.restartLeaseMs > 0 } })
      const states = new AddressStates()
      for (const members of [before, [h1, h2, starting]]) states.update(clusterStateOf({ members }, memory))
      return states.addresses.get(P3)!.state
    }
    expect([stateAfter([h1, h2, host('h3', P3)]), stateAfter([h1, h2])]).toEqual(['changing', 'down'])
  })
})

describe('a node IP', () => {
  const row = (preferredOwner: Member): DnsInputAddress => ({
    address: preferredOwner.record.homes[0]!.replace('10.1', '100.64'),
    own: preferredOwner.record.homes[0]!,
    preferredOwners: [preferredOwner],
    vipOwners: [preferredOwner],
    gone: undefined,
    sinceMs: 0,
  })

  it.each<[string, Member, string]>([
    ['serves', host('h3', P3), 'up'],
    ['is suspect', host('h3', P3, { ...SILENT, statusSinceMs: NOW_MS - 700 }), 'up'],
    ['has been suspected by several peers for a while', host('h3', P3, SILENT), 'lost'],
    ['has been suspected by one peer for a while', host('h3', P3, { ...SILENT, accusers: 1 }), 'up'],
    ['is dead', host('h3', P3, { status: 'dead', deadReason: 'silent' }), 'lost'],
    ['drains', host('h3', P3, {}, { draining: true }), 'drained'],
    ['is unhealthy', host('h3', P3, {}, { services: [{ protocol: 'tcp', port: 80, health: 'failing' }] }), 'down'],
  ])('whose node %s', (_name, h3, expected) => {
    const members = [h1, h2, h3]
    const input = { ...clusterStateOf({ members, nowMs: NOW_MS }), addresses: members.map(row) }
    expect(addressHealth(input)[2]).toMatchObject({ address: P3, health: expected })
  })
})

describe('the DNS updater', () => {
  const able = (name: string, works: boolean, rest: Partial<Member> = {}) =>
    memberOf(name, { names: [{ task: 'zone', works }] }, rest)

  it.each<[string, Member[], string | undefined]>([
    ['the lowest id', [able('h3', true), able('h2', true), memberOf('h1')], 'h2'],
    ['another node when the updater dies', [able('h3', true), able('h2', true, { status: 'dead' })], 'h3'],
    [
      'another node when several peers have suspected the updater for a while',
      [able('h3', true), able('h2', true, SILENT)],
      'h3',
    ],
    ['a node that has not failed', [able('h3', true), able('h2', false)], 'h3'],
    ['the lowest id if all nodes have failed', [able('h3', false), able('h2', false)], 'h2'],
    ['no node without the same task', [memberOf('h1', { names: [{ task: 'hook', works: true }] })], undefined],
  ])('%s', (_name, members, expected) => {
    const { config } = clusterStateOf({ members: [h1] })
    for (const one of [members, members.toReversed()])
      expect(dnsUpdaterOf('zone', { members: one, config, nowMs: NOW_MS })?.record.name).toBe(expected)
  })
})
