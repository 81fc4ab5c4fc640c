import { expect, test } from 'vitest'
import { ipNumber, parseIpv6 } from '../../../system/ip/ip-text.ts'
import { aliasAddressOf, isAliasAddress, NodeIpSet } from '../../../system/ip/alias-address.ts'

test.each([
  ['203.0.113.7', '251.0.113.7'],
  ['10.0.0.1', '250.0.0.1'],
  ['192.168.1.20', '240.168.1.20'],
  ['2001:db8::7', 'a001:db8::7'],
  ['2A01:4F8:0:1::1', 'aa01:4f8:0:1::1'],
  ['fd12:3456::1', 'bd12:3456::1'],
])('%s has the alias address %s', (own, inner) => {
  expect(aliasAddressOf(own)).toBe(inner)
  expect(aliasAddressOf(inner)).toBe(inner)
  expect(isAliasAddress(own)).toBe(false)
  expect(isAliasAddress(inner)).toBe(true)
})

test.each(['', '10.0.0', '10.0.0.256', 'fe80::1%eth0', 'host:80'])('%j is not an address', (text) => {
  expect(() => aliasAddressOf(text)).toThrow(RangeError)
  expect(() => isAliasAddress(text)).toThrow(RangeError)
})

test('node IPs are recognized from their alias addresses', () => {
  const addressOf = (text: string) => {
    const ipv6 = text.includes(':') ? parseIpv6(text)! : undefined
    return { address: ipNumber(text), ...(ipv6 && { ipv6 }) }
  }
  const own = ['203.0.113.7', '2001:db8::7', 'fd12:3456::1']
  const known = new NodeIpSet(own.map((text) => addressOf(aliasAddressOf(text))))
  for (const text of own) expect(known.has(ipNumber(text)), text).toBe(true)
  for (const text of ['203.0.113.8', '2001:db8::8', 'fd12:3456::2']) expect(known.has(ipNumber(text)), text).toBe(false)
})
