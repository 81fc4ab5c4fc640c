import { describe, expect, it } from 'vitest'
import { aliasAddressOf } from '../../../../../system/ip/alias-address.ts'
import { confirmedSuccessorsOf, successorsOf } from '../../../../../gossip/replaced.ts'
import type { Member, MemberRecord } from '../../../../../gossip/types.ts'
import { peersOf } from '../../../../../node/features/tunnels/wireguard/peers.ts'
import { clusterStateOf } from '../../../cluster-states.ts'
import { memberOf } from '../../../members.ts'
import { HostsBench } from './hosts-bench.ts'

const IP = '10.1.0.2'
const VIP = '10.1.0.102'
const ALIAS = aliasAddressOf(IP)
const NODE_IP = { homes: [ALIAS], own: [{ address: IP, inner: ALIAS }], accepts: [ALIAS] }
const SELF = memberOf('h1', {}, { self: true })

type Changes = Partial<Omit<Member, 'record' | 'report'>> & { record?: Partial<MemberRecord> }

function old({ record, ...rest }: Changes = {}): Member {
  return memberOf('h2', { id: 'old', ...record }, { status: 'dead', statusSinceMs: 10, metAt: IP, ...rest })
}

function successor({ record, ...rest }: Changes = {}): Member {
  return memberOf('h2', { id: 'new', ...record }, { statusSinceMs: 20, metAt: IP, ...rest })
}

function unmet({ metAt: _metAt, ...member }: Member): Member {
  return member
}

const ids = (members: readonly Member[]): string[] => members.map(({ record }) => record.id)

describe('the old id of a reinstalled host', () => {
  const [v6, otherPort] = [{ gossipIpv6: '2001:db8::2' }, { gossipPort: 7_601 }]

  it.each<[string, Member, Member, 'confirmed' | 'replaced' | 'kept']>([
    ['after a power failure', old(), successor(), 'confirmed'],
    ['after a clean stop', old({ status: 'left' }), successor(), 'confirmed'],
    ['under a new name', old(), successor({ record: { name: 'web' } }), 'confirmed'],
    ['on a node that has restarted since', unmet(old({ statusSinceMs: 30 })), successor(), 'confirmed'],
    ['while the successor restarts', old(), successor({ status: 'dead' }), 'confirmed'],
    ['with the same IPv6 address', old({ record: v6 }), successor({ record: v6 }), 'confirmed'],
    [
      'with another port in node-IP mode',
      old({ record: NODE_IP }),
      successor({ record: { ...NODE_IP, ...otherPort } }),
      'confirmed',
    ],
    ['while it is still suspect', old({ status: 'suspect' }), successor(), 'replaced'],
    ['on the reinstalled host itself', unmet(old()), unmet(successor({ self: true })), 'replaced'],
    ['while it is alive', old({ status: 'alive' }), successor(), 'kept'],
    ['if the address is only advertised', old(), unmet(successor()), 'kept'],
    ['if the advertiser is at another address', old(), successor({ metAt: '10.1.0.9' }), 'kept'],
    ['if the advertiser may have connected from its own IPv6 address', old(), successor({ record: v6 }), 'kept'],
    ['if the other host is behind the same NAT', old(), successor({ record: otherPort }), 'kept'],
    ['if it had the same private address at another site', old({ metAt: '203.0.113.7' }), successor(), 'kept'],
  ])('%s', (_name, former, other, expected) => {
    for (const members of [
      [former, other],
      [other, former],
    ]) {
      expect([...successorsOf(members)]).toEqual(expected === 'kept' ? [] : [['old', other]])
      expect([...confirmedSuccessorsOf(members).keys()]).toEqual(expected === 'confirmed' ? ['old'] : [])
    }
  })

  describe.each(['suspect', 'dead', 'left'] as const)('that is %s', (status) => {
    it.each<[string, Partial<MemberRecord>]>([
      ['node IP', NODE_IP],
      ['floating VIP', { homes: [VIP] }],
      ['anycast VIP', { homes: [VIP], anycast: [{ address: VIP, announced: true }] }],
    ])('leaves its %s to the successor, without a warning', (_name, record) => {
      const { addresses, conditions } = clusterStateOf({
        members: [SELF, old({ status, record }), successor({ record })],
      })
      expect(addresses.map(({ preferredOwners }) => ids(preferredOwners))).toEqual([['new']])
      expect(conditions).toEqual([])
    })
  })

  it('keeps a VIP that the successor does not have', () => {
    const { addresses } = clusterStateOf({ members: [SELF, old({ record: { homes: [VIP] } }), successor()] })
    expect(addresses.map(({ preferredOwners }) => ids(preferredOwners))).toEqual([['old']])
  })

  it('does not become the WireGuard peer again while the successor restarts', () => {
    const key = (publicKey: string) => ({ encryption: { scope: 'all', publicKey, port: 51_820 } }) as const
    const members = [SELF, old({ record: key('old') }), successor({ status: 'dead', record: key('new') })]
    expect([...peersOf(members).keys()]).toEqual(['new'])
  })

  it.each([
    ['are reset, although its host responds and it has a restart lease', old(), false, 'reset'],
    ['are not reset while it is suspect', old({ status: 'suspect' }), false, 'forward'],
    ['are not reset while the cluster state is stale', old(), true, 'forward'],
  ])('its flows %s', (_name, former, isStale, expected) => {
    const bench = new HostsBench(5_000)
    const input = {
      members: [SELF, former, successor()],
      pathReplyMs: () => 100,
      isRestarting: () => true,
      isStale,
      nowMs: 100,
    }
    bench.update(input)
    bench.hosts.found('old', 'answers', 100, 100)
    bench.update(input)
    expect(['old', 'new'].map(bench.deadHosts.existing)).toEqual([expected, 'forward'])
  })
})
