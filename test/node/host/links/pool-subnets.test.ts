/** The choice of interfaces by VIP ranges and Kubernetes pools. */
import { expect, it } from 'vitest'
import { attachedNow } from '../../../../node/host/links/attachment-follower.ts'
import { resolveAttachments } from '../../../../node/host/links/host-facts.ts'
import { gossipAttachment } from '../../../../node/host/links/own-links.ts'
import { neighbourAddress } from '../../../../node/host/links/pool-subnets.ts'
import { evaluateVipInterfaces } from '../../../../node/interfaces/doctor/vip-interfaces.ts'
import { segmentOf } from '../../../../node/state/vip-segments.ts'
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

function plainWith(pools: string) {
  const { kubernetes: _kubernetes, ...plain } = configWith(pools)
  // Source addresses are not the subject here.
  return { ...plain, localClients: false }
}

it.each([
  ['in the subnet of the node IP', '10.1.0.96/28', 'eth0'],
  ['on a second NIC', '10.3.0.96/28', 'eth0 eth2'],
  ['in a second subnet of a NIC', '10.1.1.96/28', 'eth0 eth1'],
  ['of IPv6 addresses', '"2001:db8:2::100/120"', 'eth0 eth1'],
  ['on several NICs', '10.3.0.100/30, 10.3.0.104/32, 192.168.0.96/28', 'eth0 eth1 eth2'],
  ['in no subnet of an Ethernet interface', '10.4.0.96/28, 10.5.0.96/28', 'eth0'],
])('a pool %s', (_name, pools, expected) => {
  for (const config of [configWith(pools), plainWith(pools)]) {
    const atStart = resolveAttachments(config, LINKS)
    expect(atStart.map((one) => one.interface).join(' ')).toBe(expected)
    expect(attachedNow(config, LINKS, resolveAttachments(config, [ETH0]))).toEqual({
      attachments: atStart,
      problems: [],
    })
  }
})

it('configured interfaces get no further interface, and dpr doctor names the missing one', () => {
  const config = { ...plainWith('10.1.0.96/28, 10.3.0.96/28'), attachments: [{ interface: 'eth0' }] }
  const attachments = resolveAttachments(config, LINKS)
  expect(attachments).toHaveLength(1)
  expect(evaluateVipInterfaces(config, LINKS, attachments).map(({ remedy }) => remedy)).toEqual([
    'add { interface: eth2 } to attachments, or remove that key',
  ])
})

it.each([
  ['a longer prefix on the second NIC', ['10.1.0.1/8', '10.2.0.1/24'], 'eth0 eth1', '10.2.0.0/24'],
  ['a shorter prefix on the second NIC', ['10.1.0.1/14', '10.9.0.1/8'], 'eth0', '10.0.0.0/14'],
  ['a longer prefix on the third NIC', ['10.1.0.1/24', '10.2.9.1/16', '10.2.0.1/24'], 'eth0 eth2', '10.2.0.0/24'],
  ['a subnet that holds half of the range', ['10.1.0.1/8', '10.2.0.105/29'], 'eth0 eth1', '10.0.0.0/8'],
  ['the second subnet of a NIC', ['10.1.0.1/24', '192.168.0.1/24 10.2.0.1/24'], 'eth0 eth1', '10.2.0.0/24'],
])('the interfaces and the segment of a VIP with %s', (_name, addresses, names, segment) => {
  const links = addresses.map((some, i) => link(`eth${i}`, i + 2, some.split(' ')))
  const attachments = resolveAttachments(plainWith('10.2.0.96/28'), links)
  expect(attachments.map((one) => one.interface).join(' ')).toBe(names)
  expect(segmentOf('10.2.0.101', attachments.map(gossipAttachment))).toBe(segment)
})

it("a VIP that keepalived holds is not the interface's own address", () => {
  const links = [ETH0, link('eth1', 3, ['10.2.0.101/24', '10.2.0.1/24'])]
  expect(resolveAttachments(plainWith('10.2.0.96/28'), links)[1]!.address).toBe('10.2.0.1')
})

const KEPT = 'eth1 10.2.0.1 10.2.0.1/24,2001:db8:2::1/64'

it.each([
  ['loses its addresses', [link('eth1', 3, [])], [KEPT]],
  ['loses only its IPv4 address', [link('eth1', 3, ['0.1.2.3/32'], ipv6('2001:db8:2::1'))], [KEPT]],
  ['is renumbered', [link('eth1', 3, ['10.7.0.1/24'], ipv6('2001:db8:7::1'))], []],
  ['is deleted', [], []],
  [
    'joins a bridge',
    [link('eth1', 3, []), link('br1', 4, ['10.2.0.1/24'], ipv6('2001:db8:2::1'))],
    [KEPT.replace('eth1', 'br1')],
  ],
])('a detected interface %s', (_name, links, expected) => {
  const config = plainWith('10.2.0.96/28, "2001:db8:2::100/120"')
  const before = resolveAttachments(config, [ETH0, link('eth1', 3, ['10.2.0.1/24'], ipv6('2001:db8:2::1'))])
  const [, ...others] = attachedNow(config, [ETH0, ...links], before).attachments
  expect(others.map((one) => `${one.interface} ${one.address} ${one.subnets?.join()}`)).toEqual(expected)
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
