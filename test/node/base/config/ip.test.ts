import * as fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import {
  canonicalIp,
  coveringBlocks,
  formatIp,
  formatIpBlock,
  isIn,
  mappedIpv4,
  parseIp,
  parseIpBlock,
  specialIpv6,
} from '../../../../node/base/config/ip.ts'

const SEEDED = { seed: 6, numRuns: 500 }
const ipv4 = fc.integer({ min: 0, max: 0xffff_ffff })
const ipv6 = fc.bigInt({ min: 0n, max: 2n ** 128n - 1n })

describe('addresses', () => {
  test('formatting and parsing round-trip', async () => {
    await fc.assert(
      fc.property(fc.oneof(ipv4, ipv6), (address) => {
        expect(parseIp(formatIp(address))).toBe(address)
      }),
      SEEDED,
    )
  })

  test.each([
    ['10.1.0.1', '10.1.0.1'],
    ['2001:DB8::0001', '2001:db8::1'],
    ['2001:db8:0:0:1:0:0:0/80', '2001:db8:0:0:1::/80'],
    ['::ffff:10.1.0.1', '::ffff:a01:1'],
    ['h1', 'h1'],
  ])('%s is normalized to %s', (text, canonical) => {
    expect(canonicalIp(text)).toBe(canonical)
  })

  test('special-purpose addresses are classified', () => {
    const names = ['::', '::1', '::10.1.0.1', 'febf::1', 'ff02::1', 'fec0::1', '2001:db8::1'].map((text) =>
      specialIpv6(parseIp(text) as bigint),
    )
    expect(names).toEqual([
      'the unspecified address',
      'loopback',
      'reserved',
      'link-local',
      'multicast',
      undefined,
      undefined,
    ])
    expect(mappedIpv4(parseIp('::ffff:10.1.0.1') as bigint)).toBe(0x0a01_0001)
  })
})

describe('blocks', () => {
  test.each([
    ['10.1.0.96/28', '10.1.0.111', true],
    ['10.1.0.96/28', '10.1.0.112', false],
    ['2001:db8:0:1::/64', '2001:db8:0:1:ffff::', true],
    ['2001:db8:0:1::/64', '2001:db8:0:2::', false],
    ['2001:db8::1/128', '2001:db8::1', true],
    ['::/0', '10.1.0.1', false],
    ['0.0.0.0/0', '::1', false],
  ])('%s, %s: %s', (block, address, expected) => {
    expect(isIn(parseIpBlock(block)!, parseIp(address)!)).toBe(expected)
  })

  test.each(['2001:db8::1/64', '2001:db8::/129', '2001:db8::', '10.1.0.0/33', '10.1.0.0/024', '/64'])(
    '%s is invalid',
    (text) => {
      expect(parseIpBlock(text)).toBeUndefined()
    },
  )

  test('one covering block is computed per address family', () => {
    const addresses = ['2001:db8::1', '10.1.0.101', '2001:db8::7', '10.1.0.102'].map((text) => parseIp(text)!)
    expect(coveringBlocks(addresses).map(formatIpBlock)).toEqual(['10.1.0.100/30', '2001:db8::/125'])
    expect(coveringBlocks([])).toEqual([])
  })
})
