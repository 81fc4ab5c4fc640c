import { expect, it } from 'vitest'
import { parseConfig } from '../../../../node/base/config/config.ts'
import { resolveAttachments } from '../../../../node/host/links/host-facts.ts'
import { unsupportedInterface } from '../../../../node/host/links/interface-support.ts'
import { withUnderlay, withVpnFacts } from '../../../../node/host/links/vpn.ts'
import { commonSegment } from '../../../../node/state/claims.ts'
import { NO_MAC } from '../../../../system/ip/bytes.ts'
import { link } from './kernel-links.ts'

const ipv6 = (address: string) => ({
  ipv6Addresses: [{ address, prefixLength: 64, isTemporary: false, isDeprecated: false }],
})
const LINKS = [
  link('lo', 1, ['127.0.0.1/8'], { mac: NO_MAC }),
  link('docker0', 2, ['172.17.0.1/16']),
  link('eth0', 3, ['10.1.0.1/24'], ipv6('2001:db8::1')),
  link('wg0', 4, ['100.64.0.1/24'], { mac: NO_MAC, isVpn: true, ...ipv6('fd00::1') }),
  link('ppp0', 5, ['203.0.113.7/32'], { mac: NO_MAC }),
]
const NODE_IP = { publishNodeAddress: true }
const BOTH = { attachments: [{ interface: 'wg0' }, { interface: 'eth0' }] }
const vip = (address: string) => ({
  published: [address],
  publishedRanges: [`${address}/${address.includes(':') ? 128 : 32}`],
})

function configOf(changes: object) {
  const usual = {
    name: 'h1',
    nodeAddress: '100.64.0.1',
    clusterKeyFile: '/key',
    services: [{ protocol: 'tcp', port: 80 }],
  }
  return parseConfig(JSON.stringify({ ...usual, publishedRanges: [], ...changes }), 'test')
}

function attachmentsOf(changes: object) {
  const config = configOf(changes)
  return resolveAttachments(
    config,
    withVpnFacts(LINKS, config, (name) => name === 'eth0'),
  )
}

it.each([
  ['both node IPs on a VPN', { ...NODE_IP, nodeAddressIpv6: 'fd00::1' }],
  ['a node IP that appears later', { ...NODE_IP, nodeAddress: '100.65.0.1' }],
  ['gossip on a VPN, and a VIP on a listed NIC', { ...vip('10.1.0.101'), ...BOTH }],
  ['gossip on a VPN, and a VIP in the subnet of a NIC', vip('10.1.0.101')],
  ['a remote backend node with encryption', { publishedRanges: ['10.2.0.96/28'], encryption: 'all' }],
])('accepts %s', (_, changes) => {
  expect(unsupportedInterface(configOf(changes), LINKS)).toBeUndefined()
})

it.each([
  ['node-IP mode on PPP', { ...NODE_IP, nodeAddress: '203.0.113.7' }, 'not an Ethernet, WireGuard or TUN'],
  ['an IPv6 node IP outside the VPN', { ...NODE_IP, nodeAddressIpv6: '2001:db8::1' }, 'nodeAddressIpv6 on eth0'],
  ['an IPv4 VIP on the VPN', { ...vip('100.64.0.100'), ...BOTH }, 'in the subnet of wg0'],
  ['an IPv6 VIP on the VPN', { ...vip('fd00::100'), nodeAddress: '10.1.0.1' }, 'in the subnet of wg0'],
  ['a VIP without a NIC', vip('10.2.0.101'), 'cannot serve VIPs'],
  ['a remote backend node without encryption', { publishedRanges: ['10.2.0.96/28'] }, 'cannot receive'],
  ['IPIP to a VPN outside node-IP mode', { ...vip('10.1.0.101'), ...BOTH, addressing: 'ipip' }, 'cannot receive'],
])('refuses %s', (_, changes, reason) => {
  expect(unsupportedInterface(configOf(changes), LINKS)?.message).toContain(reason)
})

it('probes the router of the underlay if the VPN is the only attachment', () => {
  expect(withUnderlay(attachmentsOf(NODE_IP))).toMatchObject([{ interface: 'eth0', ifindex: 3, address: '10.1.0.1' }])
  expect(withUnderlay(attachmentsOf({ ...NODE_IP, ...BOTH }))).toMatchObject(BOTH.attachments)
})

it('never rewrites MACs on a VPN', () => {
  const attachments = attachmentsOf({ ...vip('10.1.0.101'), ...BOTH })
  expect(commonSegment(attachments, attachments)?.ours.address).toBe('10.1.0.1')
})
