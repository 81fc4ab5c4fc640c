/** The choice of interfaces by the addresses of Kubernetes pools. */
import { expect, it } from 'vitest'
import { attachedNow } from '../../../../node/host/links/attachment-follower.ts'
import { resolveAttachments } from '../../../../node/host/links/host-facts.ts'
import { gossipAttachment } from '../../../../node/host/links/own-links.ts'
import { neighbourAddress } from '../../../../node/host/links/pool-subnets.ts'
import { segmentOf } from '../../../../node/state/claims.ts'
import { configOf } from '../../features/kubernetes/fixtures.ts'
import { link } from './kernel-links.ts'

const ipv6 = (address: string) => ({
  ipv6Addresses: [{ address, prefixLength: 64, isTemporary: false, isDeprecated: false }],
})
const ETH0 = link('eth0', 2, ['10.1.0.1/24'], ipv6('2001:db8:1::1'))
const LINKS = [
  link('twin', 1, ['10.1.0.9/24']),
  ETH0,
  link('eth1', 3, ['192.168.0.1/24', '10.1.1.1/24'], ipv6('2001:db8:2::1')),
  link('eth2', 4, ['10.3.0.1/24']),
  link('kube-ipvs0', 5, ['10.4.0.96/32']),
  link('wg0', 6, ['10.5.0.1/24'], { mac: '00:00:00:00:00:00' }),
]
const configWith = (pools: string) => configOf(`publishedRanges: [${pools}]`)

it.each([
  ['in the subnet of the node IP', '10.1.0.96/28', 'eth0'],
  ['on a second NIC', '10.3.0.96/28', 'eth0 eth2'],
  ['in a second subnet of a NIC', '10.1.1.96/28', 'eth0 eth1'],
  ['of IPv6 addresses', '"2001:db8:2::100/120"', 'eth0 eth1'],
  ['on several NICs', '10.3.0.100/30, 10.3.0.104/32, 192.168.0.96/28', 'eth0 eth1 eth2'],
  ['in no subnet of an Ethernet interface', '10.4.0.96/28, 10.5.0.96/28', 'eth0'],
])('a pool %s', (_name, pools, expected) => {
  const config = configWith(pools)
  const atStart = resolveAttachments(config, LINKS)
  expect(atStart.map((one) => one.interface).join(' ')).toBe(expected)
  expect(attachedNow(config, LINKS, resolveAttachments(config, [ETH0]))).toEqual({ attachments: atStart, problems: [] })
})

it('configured interfaces, and hosts outside Kubernetes, get no further interface', () => {
  const { kubernetes, ...plain } = configWith('10.3.0.96/28')
  expect(resolveAttachments(plain, LINKS)).toHaveLength(1)
  expect(resolveAttachments({ ...plain, kubernetes, attachments: [{ interface: 'eth0' }] }, LINKS)).toHaveLength(1)
})

it("peers find a VIP's segment from the member record", () => {
  const config = configWith('10.1.1.96/28, "2001:db8:1::100/120", "2001:db8:2::100/120"')
  const attachments = resolveAttachments(config, LINKS).map(gossipAttachment)
  const segments = ['10.1.1.97', '2001:db8:2::101', '2001:db8:1::101'].map((vip) => segmentOf(vip, attachments))
  expect(segments).toEqual(['192.168.0.0/24', '192.168.0.0/24', '10.1.0.0/24'])
})

it('an interface without IPv4 is named and probed by its IPv6 address', () => {
  const links = [ETH0, link('eth1', 3, ['0.1.2.3/32'], ipv6('2001:db8:2::1'))]
  const attachments = resolveAttachments(configWith('"2001:db8:2::100/120"'), links).map(gossipAttachment)
  expect(attachments.map(({ segment }) => segment)).toEqual(['10.1.0.0/24', '2001:db8:2::/64'])
  expect(attachments.map(neighbourAddress)).toEqual(['10.1.0.1', '2001:db8:2::1'])
})
