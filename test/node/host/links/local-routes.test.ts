import { expect, test } from 'vitest'
import { localRoutesOf } from '../../../../node/host/links/local-routes.ts'

const link = (name: string, ifindex: number, ...addresses: string[]) => ({
  name,
  ifindex,
  mac: '02:00:00:00:00:01',
  mtu: 1_500,
  up: true,
  address: addresses[0]!,
  addresses: addresses.map((address) => ({ address, prefixLength: 24 })),
})
const interfaces = [link('private', 2, '10.1.0.1', '10.1.0.100'), link('public', 3, '192.0.2.1')]
const facts = {
  links: [link('lo', 1, '10.1.0.101'), ...interfaces],
  ipv6Listing: '20010db8000000000000000000000001 03 40 00 80 public\n',
  uplink: 3,
  ipv6GatewayOf: (name: string) => (name === 'public' ? 'fe80::1' : undefined),
}

test.each([
  ["a VIP in an interface's subnet", '10.1.0.101', '10.1.0.1', { ifindex: 2 }],
  ['a routed VIP', '203.0.113.1', '192.0.2.1', { ifindex: 3 }],
  ['a VIP that keepalived holds on this host', '10.1.0.100', '10.1.0.1', undefined],
  ['an IPv6 VIP on the link', '2001:db8::9', '2001:db8::1', { ifindex: 3, ipv6NextHop: '2001:db8::9' }],
  ['a routed IPv6 VIP', '2001:db8:9::9', '2001:db8::1', { ifindex: 3, ipv6NextHop: 'fe80::1' }],
])('the route to %s', (_, address, linkIp, toOwner) => {
  const nodeIp = address.includes(':') ? '2001:db8::1' : '10.1.0.1'
  const routes = localRoutesOf({ interfaces, vips: [address, '250.1.0.2'] }, { nodeAddress: '10.1.0.1' }, facts)
  expect(routes).toEqual([{ address, nodeIp, linkIp, mtu: 1_500, toOwner }])
})

test("with localClients, a VIP in a second interface's subnet gets that interface's address as its source", () => {
  const plan = { interfaces, vips: ['10.1.0.101', '192.0.2.9', '203.0.113.1'] }
  const sources = (more: object) =>
    localRoutesOf({ ...plan, ...more }, { nodeAddress: '10.1.0.1' }, facts).map(({ nodeIp }) => nodeIp)
  expect(sources({ placesAllLocalClients: true })).toEqual(['10.1.0.1', '192.0.2.1', '10.1.0.1'])
  expect(sources({})).toEqual(['10.1.0.1', '10.1.0.1', '10.1.0.1'])
  const restarted = { ...facts, isInheritedSource: (_vip: string, source: string) => source === '10.1.0.1' }
  const [, kept] = localRoutesOf({ ...plan, placesAllLocalClients: true }, { nodeAddress: '10.1.0.1' }, restarted)
  expect(kept?.nodeIp, 'with open connections from the node IP').toBe('10.1.0.1')
})
