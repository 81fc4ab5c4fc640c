import { describe, expect, it } from 'vitest'
import type { Member, MemberRecord } from '../../../gossip/types.ts'
import { ClaimIndex, commonSegment, memberEndpoint, vipView, successors } from '../../../node/state/claims.ts'
import { segmentOf } from '../../../node/state/vip-segments.ts'
import { parseIpBlock, parseIpv4Block } from '../../../node/base/config/ip.ts'
import { memberOf } from '../members.ts'

const P = '10.1.0.101'
const RANGES = [parseIpv4Block('10.1.0.96/28')!]
const byId = (_address: string, id: string): number => id.charCodeAt(id.length - 1)

function claims(name: string, epoch: number, status: 'alive' | 'suspect' | 'dead' | 'left' = 'alive') {
  return memberOf(name, { announces: [{ address: P, epoch }] }, { status })
}

describe('service addresses', () => {
  it('include the configured addresses of all nodes, even dead or departed ones, and the VIPs that live nodes announce', () => {
    const view = vipView(
      [
        memberOf('h1', { homes: ['10.1.0.102', P] }),
        memberOf('h2', { homes: ['10.1.0.103'] }, { status: 'dead' }),
        memberOf('h3', { homes: ['10.1.0.104'] }, { status: 'left' }),
        memberOf('h4', { announces: [{ address: '10.1.0.105', epoch: 2 }] }),
        memberOf('h5', { announces: [{ address: '10.1.0.106', epoch: 2 }] }, { status: 'dead' }),
        memberOf('h6', { announces: [{ address: '10.7.0.1', epoch: 2 }] }),
      ],
      RANGES,
      new Set(),
    )
    expect(view.addresses.map(({ address }) => address.slice(-3))).toEqual(['101', '102', '103', '104', '105'])
    expect(view.refused).toEqual([])
  })

  it('cover both families, IPv4 first', () => {
    const ranges = [...RANGES, parseIpBlock('2001:db8::/64')!]
    const homes = ['2001:db8::10', '2001:db8::9', P, '2001:db8:1::1']
    const view = vipView([memberOf('h1', { homes })], ranges, new Set())
    expect(view.addresses.map(({ address }) => address)).toEqual([P, '2001:db8::9', '2001:db8::10'])
    expect(view.refused).toEqual([
      'h1 publishes 2001:db8:1::1, which is outside publishedRanges: the address is rejected',
    ])
  })

  it('exclude an address with a hash collision', () => {
    const homes = ['2001:db8::266:0:0:d', '2001:db8::3:0:0:15']
    const view = vipView([memberOf('h1', { homes })], [parseIpBlock('2001:db8::/64')!], new Set())
    expect(view.addresses.map(({ address }) => address)).toEqual(['2001:db8::3:0:0:15'])
    expect(view.refused).toEqual([
      'h1 publishes 2001:db8::266:0:0:d, whose hash collides with that of 2001:db8::3:0:0:15: the address is rejected; use a different one',
    ])
  })

  it('keep the active address in a hash collision', () => {
    const [inForce, other] = ['2001:db8::266:0:0:d', '2001:db8::3:0:0:15']
    const members = [
      memberOf('h1', { homes: [inForce], accepts: [inForce] }, { self: true }),
      memberOf('h2', { homes: [other] }),
    ]
    const view = vipView(members, [parseIpBlock('2001:db8::/64')!], new Set())
    expect(view.addresses.map(({ address }) => address)).toEqual([inForce])
  })

  it('list both preferred owners of a VIP', () => {
    const view = vipView([memberOf('h1', { homes: [P] }), memberOf('h2', { homes: [P] })], RANGES, new Set())
    expect(view.addresses[0]!.preferredOwners.map(({ record }) => record.name)).toEqual(['h1', 'h2'])
  })

  describe('are limited to 1,024', () => {
    const ranges = [parseIpv4Block('10.0.0.0/8')!]
    const homes = (third: number, count: number): string[] =>
      Array.from({ length: count }, (_, i) => `10.${third}.${i >> 8}.${i & 255}`)
    const members = Array.from({ length: 5 }, (_, i) => memberOf(`h${i + 1}`, { homes: homes(i + 10, 256) }))

    it('shared fairly, regardless of address values and node order', () => {
      const modest = memberOf('h6', { homes: homes(200, 30) })
      const view = vipView([...members, modest], ranges, new Set())
      const of = (name: string) =>
        view.addresses.filter(({ preferredOwners: [preferredOwner] }) => preferredOwner!.record.name === name).length
      expect(view.addresses).toHaveLength(1_024)
      expect(['h1', 'h2', 'h3', 'h4', 'h5', 'h6'].map(of)).toEqual([199, 199, 199, 199, 198, 30])
      const reversed = vipView([modest, ...members.toReversed()], ranges, new Set())
      expect(reversed.addresses).toEqual(view.addresses)
      expect(view.refused).toHaveLength(5)
      expect(view.refused).toContain(
        'h1 publishes 10.10.0.199, 10.10.0.200, 10.10.0.201, 10.10.0.202, 10.10.0.203 and 52 more above the ' +
          "cluster's limit: rejected (a cluster can have at most 1024 addresses, shared fairly among its nodes)",
      )
    })

    it('with the configured addresses of a node ahead of those that it only announces', () => {
      const announces = homes(0, 256).map((address) => ({ address, epoch: 1 }))
      const maliciousNode = memberOf('h7', { homes: homes(100, 200), announces })
      const view = vipView([...members.slice(0, 4), maliciousNode], ranges, new Set())
      // The 1,024 places are 200 rounds of 5 members, and 24 for the next addresses.
      expect(view.addresses.filter(({ preferredOwners: { length } }) => length === 0)).toHaveLength(5)
    })
  })

  const refusals: [name: string, address: string, why: RegExp][] = [
    ['an address outside the ranges', '10.1.0.5', /h1 publishes 10\.1\.0\.5, which is outside publishedRanges/],
    ['a node IP', '10.1.0.98', /which is the node IP of h2/],
    ['a gateway of this node', '10.1.0.99', /which is a gateway of this node/],
    ['an invalid address', 'x', /which is not a valid IP address/],
  ]
  it.each(refusals)('reject %s', (_name, address, why) => {
    const view = vipView(
      [memberOf('h1', { homes: [address] }), memberOf('h2', { gossipAddress: '10.1.0.98' })],
      RANGES,
      new Set(['10.1.0.99']),
    )
    expect(view.addresses).toEqual([])
    expect(view.refused).toHaveLength(1)
    expect(view.refused[0]).toMatch(why)
  })
})

describe('a node that advertises a VIP as its own address', () => {
  const preferredOwner = memberOf('h1', { homes: [P], announces: [{ address: P, epoch: 1 }] })
  const attachments = [{ segment: 'lan-a', address: P, mac: '02:00:00:00:00:09', mtu: 1_500 }]
  const rows: [name: string, claimant: Member, isRefused: boolean][] = [
    ['as an interface address', memberOf('h2', { attachments }), false],
    ['and was reached at another address', memberOf('h2', { gossipAddress: P }, { metAt: '10.1.0.2' }), false],
    ['and is dead and was never reached', memberOf('h2', { gossipAddress: P }, { status: 'dead' }), false],
    ['and has left', memberOf('h2', { gossipAddress: P }, { status: 'left' }), false],
    ['and was reached at that address', memberOf('h2', { gossipAddress: P }, { metAt: P }), true],
    [
      'and was reached at that address before it died',
      memberOf('h2', { gossipAddress: P }, { metAt: P, status: 'dead' }),
      true,
    ],
    ['and is this node, which knows its interfaces', memberOf('h2', { attachments }, { self: true }), true],
  ]
  it.each(rows)('%s', (_name, claimant, isRefused) => {
    const view = vipView([preferredOwner, claimant], RANGES, new Set())
    expect([view.addresses.length, view.refused.length]).toEqual(isRefused ? [0, 1] : [1, 0])
  })
})

describe('an unverified peer that advertises a VIP as its node IP', () => {
  const preferredOwner = memberOf('h1', { homes: [P] })
  const outsider = memberOf('h2', { gossipAddress: P })
  const view = (accepts: string[], absent: string[] = []) =>
    vipView([preferredOwner, outsider, memberOf('h3', { accepts }, { self: true })], RANGES, new Set(), new Set(absent))

  it('is trusted if the VIP is new, and is scheduled for verification', () => {
    expect(view([])).toMatchObject({ addresses: [], unmet: [outsider] })
    expect(view([]).refused).toEqual([expect.stringContaining('the node IP of h2')])
  })
  it('is not trusted if the VIP is already active', () => {
    expect(view([P])).toMatchObject({ addresses: [{ address: P }], refused: [], unmet: [] })
  })
  it('is no longer trusted after verification fails', () => {
    expect(view([], [memberEndpoint(outsider)])).toMatchObject({ addresses: [{ address: P }], refused: [], unmet: [] })
    const moved = { ...outsider, record: { ...outsider.record, gossipPort: 1 } }
    expect(view([], [memberEndpoint(moved)]).unmet, 'another place').toEqual([outsider])
  })
})

describe('the shared L2 segment', () => {
  const on = (segment: string) => ({ segment, address: '10.0.0.1', mac: '02:00:00:00:00:01', mtu: 1_500 })
  it('is the first local segment that the peer also has', () => {
    expect(commonSegment([on('a'), on('b')], [on('b'), on('a')])?.ours.segment).toBe('a')
    expect(commonSegment([on('a')], [on('b')])).toBeUndefined()
    expect(commonSegment([on('a')], [])).toBeUndefined()
  })
})

describe('the segment of a VIP', () => {
  const on = (segment: string, address: string) => ({ segment, address })
  it('is that of the interface with the longest common prefix; ties go to the first', () => {
    const two = [on('office', '10.2.0.1'), on('lan-a', '10.1.0.1')]
    expect(segmentOf(P, two)).toBe('lan-a')
    expect(segmentOf('10.2.3.4', two)).toBe('office')
    expect(segmentOf('192.168.0.1', two)).toBe('office')
    expect(segmentOf(P, [])).toBeUndefined()
    expect(segmentOf('2001:db8::1', two), 'of IPv6 that of the node address').toBe('office')
  })
})

describe('the failover candidates', () => {
  const preferredOwner = memberOf('h1', { homes: [P], accepts: [P] })
  const vip = { address: P, preferredOwners: [preferredOwner] }
  const line = (...members: Member[]): string =>
    successors(vip, new Set(['lan-a']), members, byId)
      .map(({ record }) => record.name)
      .join(' ')
  const other = (name: string, record: Partial<MemberRecord> = {}, status: Member['status'] = 'alive') =>
    memberOf(name, { accepts: [P], ...record }, { status })

  it('are the preferred owners, then the other nodes by rendezvous hash', () => {
    expect(line(other('h2'), preferredOwner, other('h4'), other('h3'))).toBe('h1 h4 h3 h2')
  })
  it.each<[string, Partial<MemberRecord>, Member['status']]>([
    ['a draining node', { draining: true }, 'alive'],
    ['a node that does not accept the VIP yet', { accepts: [] }, 'alive'],
    ['a node on another segment', { attachments: [] }, 'alive'],
    ['a suspect node', {}, 'suspect'],
    ['a dead node', {}, 'dead'],
    ['a node that has left', {}, 'left'],
  ])('exclude %s', (_name, record, status) => {
    expect(line(preferredOwner, other('h3', record, status), other('h2'))).toBe('h1 h2')
  })
  it('include draining nodes last if the VIP has no owner', () => {
    const draining = memberOf('h1', { homes: [P], accepts: [P], draining: true })
    const members = [draining, other('h2'), other('h4', { draining: true }), other('h3')]
    const names = successors({ address: P, preferredOwners: [draining] }, new Set(['lan-a']), members, byId, true)
    expect(names.map(({ record }) => record.name)).toEqual(['h3', 'h2', 'h1', 'h4'])
  })
  it('include unhealthy nodes, which announce the VIP and redirect all flows', () => {
    expect(line(other('h2', { services: [{ protocol: 'tcp', port: 80, health: 'refused' }] }))).toBe('h2')
  })
})

describe('the claim index', () => {
  it('separates the claims of live peers from those of dead or departed peers', () => {
    const board = new ClaimIndex(
      [
        { ...claims('h9', 9), self: true },
        claims('h1', 3, 'dead'),
        claims('h2', 4, 'left'),
        claims('h3', 1),
        claims('h4', 2, 'suspect'),
      ],
      byId,
    )
    const { first, gone } = board.of(P)
    expect([first?.member.record.name, first?.epoch, gone?.member.record.name, gone?.epoch]).toEqual(['h4', 2, 'h2', 4])
    expect(board.of('10.1.0.102')).toEqual({ first: undefined, gone: undefined, unverified: [], epochMax: 0 })
  })
})
