import { describe, expect, it } from 'vitest'
import { aliasAddressOf } from '../../../system/ip/alias-address.ts'
import type { Member } from '../../../gossip/types.ts'
import { configSchema, type Config } from '../../../node/base/config/keys.ts'
import { hostPlan } from '../../../node/state/host-plan.ts'
import { mtuWarnings, segmentMtus } from '../../../node/state/segment-mtus.ts'
import { ServiceTable } from '../../../node/state/services/table.ts'
import { HOST_ATTACHMENT, memberOf } from '../members.ts'

const P = '10.1.0.101'
const P6 = '2001:db8::101'
const JUMBO = 9_000
const own = (mtu: number) => ({ ...HOST_ATTACHMENT, mtu })
const on = (segment: string, mtu: number) => [{ segment, address: '10.1.0.9', mac: '02:00:00:00:00:09', mtu }]
const { segment: LAN } = HOST_ATTACHMENT

const PLAIN = {
  addressing: 'auto',
  encryption: 'none',
  tunnels: 'ip',
  anycast: [],
  nodeAddress: '10.1.0.1',
  datapath: configSchema.shape.datapath.parse({}),
} as const
const NO_SERVICES = new ServiceTable([])
const NOBODY = { vipOwners: [], gone: undefined, epoch: 0, sinceMs: 0, why: '' }

/** MSS that this host, h1, offers from addresses of h2, or nothing where its kernel's own is right. */
function offered(
  others: Member[],
  { isAnycast, mtus = [JUMBO], ...changes }: Partial<Config> & { isAnycast?: true; mtus?: number[] } = {},
): (number | undefined)[] {
  const members = [memberOf('h1', { attachments: on(LAN, Math.min(...mtus)) }, { self: true }), ...others]
  const preferredOwners = members.filter(({ record }) => record.name === 'h2')
  const addresses = [P, P6].map((address) => ({ address, preferredOwners, ...(isAnycast && { isAnycast }), ...NOBODY }))
  const view = { addresses, mtus: segmentMtus(members) }
  const { clamps } = hostPlan(view, mtus.map(own), { ...PLAIN, ...changes }, NO_SERVICES)
  return [P, P6].map((address) => clamps.find((clamp) => clamp.address === address)?.mss)
}

describe('the MSS of a host with an MTU of 9,000 bytes', () => {
  const h2 = (mtu: number, segment = LAN) => memberOf('h2', { attachments: on(segment, mtu) })
  const h3 = (mtu: number, segment = LAN, more: Partial<Member> = {}) =>
    memberOf('h3', { attachments: on(segment, mtu) }, more)
  const none = [undefined, undefined]

  it.each([
    ['all MTUs are equal: no clamp', [h2(JUMBO), h3(JUMBO)], none],
    ['the preferred owner has a smaller MTU', [h2(1_500)], [1_460, 1_440]],
    ['a failover candidate has a smaller MTU', [h2(JUMBO), h3(4_000)], [3_960, 3_940]],
    [
      'a failover candidate that is down has a smaller MTU',
      [h2(JUMBO), h3(1_500, LAN, { status: 'dead' })],
      [1_460, 1_440],
    ],
    ['a host on another segment has a smaller MTU: no clamp', [h2(JUMBO), h3(1_500, 'lan-b')], none],
    ['the preferred owner is on another segment, behind a tunnel', [h2(1_500, 'lan-b')], [1_440, 1_420]],
    ['a node advertises an impossibly small MTU', [h2(68)], [536, 1_220]],
  ] as const)('%s', (_what, others, mss) => expect(offered([...others])).toEqual(mss))

  it('a second local interface with a smaller MTU limits the traffic on it', () => {
    expect(offered([h2(JUMBO)], { mtus: [JUMBO, 1_500] })).toEqual([1_460, 1_440])
  })

  it('an anycast address depends only on the nodes that configure it, on any segment', () => {
    expect(offered([h2(JUMBO), h3(1_500)], { isAnycast: true })).toEqual(none)
    expect(offered([h2(1_500), h3(JUMBO)], { isAnycast: true })).toEqual([1_460, 1_440])
  })

  it('NAT mode is clamped too', () => {
    expect(offered([h2(1_500, 'lan-b')], { addressing: 'nat' })).toEqual([1_460, 1_440])
  })

  it.each([
    ['all', [1_360, 1_340]],
    ['none', [1_440, 1_420]],
  ] as const)('in node-IP mode fits the internet MTU regardless of the NICs: encryption %s', (encryption, mss) => {
    const preferredOwners = [memberOf('h2', { attachments: on(LAN, 9_001) })]
    const [inner, inner6] = ['240.0.0.2', aliasAddressOf('2001:db8::2')]
    const view = {
      addresses: [
        { address: inner, own: '192.0.2.2', preferredOwners, ...NOBODY },
        { address: inner6, own: '2001:db8::2', preferredOwners, ...NOBODY },
      ],
      mtus: segmentMtus(preferredOwners),
    }
    const clampsOf = (addresses: typeof view.addresses, kept: string[]) =>
      hostPlan({ ...view, addresses }, [own(9_001)], { ...PLAIN, encryption }, NO_SERVICES, undefined, kept).clamps
    const expected = [inner, inner6].map((address, i) => ({ address, isBothWays: true, mss: mss[i] }))
    expect(clampsOf(view.addresses, [])).toEqual(expected)
    expect(clampsOf([], [inner, inner6])).toEqual(expected)
  })

  it('larger MTUs on peers do not affect a host with an MTU of 1,500', () => {
    expect(offered([h2(JUMBO), h3(JUMBO)], { mtus: [1_500] })).toEqual(none)
  })
})

it('warns about a segment on which live nodes have different MTUs', () => {
  const members = [
    memberOf('h1', { attachments: on(LAN, JUMBO) }, { self: true }),
    memberOf('h2', { attachments: on(LAN, 1_500) }),
    memberOf('h3', { attachments: on(LAN, JUMBO) }),
    memberOf('h4', { attachments: on('lan-b', 1_500) }),
  ]
  expect(mtuWarnings(members)).toEqual([
    expect.stringContaining(`the MTUs on segment ${LAN} differ (1500 on h2; 9000 on h1, h3)`),
  ])
  expect(
    mtuWarnings(members.map((member) => (member.record.name === 'h2' ? { ...member, status: 'left' } : member))),
  ).toEqual([])
})
