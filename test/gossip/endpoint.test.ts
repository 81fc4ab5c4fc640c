import { describe, expect, it } from 'vitest'
import { endpointOf, endpointText, hostOf, readEndpoint, type AdvertisedAddresses } from '../../gossip/endpoint.ts'

describe('endpoint parsing', () => {
  it.each([
    ['10.1.0.1:7600', { address: '10.1.0.1', port: 7_600 }],
    ['[2001:db8::1]:7600', { address: '2001:db8::1', port: 7_600 }],
  ])('%s', (text, endpoint) => {
    expect(readEndpoint(text)).toEqual(endpoint)
    expect(endpointText(endpoint)).toBe(text)
    expect(hostOf(text)).toBe(endpoint.address)
  })

  it.each([
    '10.1.0.1',
    '10.1.0.1:0',
    '10.1.0.1:65536',
    '10.1.0.256:1',
    '2001:db8::1:7600',
    '[2001:db8::0001]:7600',
    '[10.1.0.1]:7600',
    '[::1%lo]:7600',
    'h1:7600',
    '',
  ])('rejects %s', (text) => {
    expect(readEndpoint(text)).toBeUndefined()
  })
})

describe('choice of dial address', () => {
  const place = (gossipAddress: string, gossipIpv6?: string): AdvertisedAddresses => ({
    gossipAddress,
    gossipPort: 7_600,
    ...(gossipIpv6 !== undefined && { gossipIpv6 }),
  })
  const both = place('10.1.0.1', '2001:db8::1')
  const alone = place('0.1.2.3', '2001:db8::3')
  const ipv4 = place('10.1.0.4')

  it.each<[string, there: AdvertisedAddresses, here: AdvertisedAddresses, address: string | undefined]>([
    ['IPv4 if both nodes have it', both, place('10.1.0.9', '2001:db8::9'), '10.1.0.1'],
    ['IPv6 if this host is IPv6-only', both, alone, '2001:db8::1'],
    ['IPv6 if the peer is IPv6-only', alone, both, '2001:db8::3'],
    ['IPv6 if both are IPv6-only', alone, place('0.7.7.7', '2001:db8::7'), '2001:db8::3'],
    ['none without a common address family', alone, ipv4, undefined],
    ['no IPv4 address from an IPv6-only host', ipv4, alone, undefined],
    ['no address that refers to this host', place('0.1.2.3', '::1'), both, undefined],
    ['no link-local address', place('0.1.2.3', 'fe80::1'), both, undefined],
    ['no loopback address', place('127.0.0.1'), both, undefined],
  ])('%s', (_, there, here, address) => {
    expect(endpointOf(there, here)).toEqual(address === undefined ? undefined : { address, port: 7_600 })
  })
})
