import * as fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import { formatIpv6, ipNumber, isCanonicalIpv6, parseIpv4, parseIpv6 } from '../../../system/ip/ip-text.ts'
import { ipv6Number } from '../../../system/ip/ipv6-number.ts'

function bytes(hex: string): Uint8Array {
  return new Uint8Array(Buffer.from(hex, 'hex'))
}

describe('IPv6 as text', () => {
  test.each([
    ['20010db8000000000000000000000001', '2001:db8::1'],
    ['00000000000000000000000000000000', '::'],
    ['00000000000000000000000000000001', '::1'],
    ['20010db8000000000000000000000000', '2001:db8::'],
    // Zeros are shortened by RFC 5952: not one group alone (4.2.2); the longest run, and the first of two (4.2.3).
    ['20010db8000000010001000100010001', '2001:db8:0:1:1:1:1:1'],
    ['20010000000000010000000000000001', '2001:0:0:1::1'],
    ['20010db8000000000001000000000001', '2001:db8::1:0:0:1'],
  ])('%s is %s', (hex, text) => {
    expect(formatIpv6(bytes(hex))).toBe(text)
    expect(parseIpv6(text)).toEqual(bytes(hex))
  })

  test.each(['fe80::1%eth0', '[::1]', '2001:db8::1/64', '10.1.0.1', '1::2::3', '1:2:3:4:5:6:7:8:9', ''])(
    '%j is invalid',
    (text) => {
      expect(parseIpv6(text)).toBeUndefined()
    },
  )

  test.each(['2001:DB8::1', '2001:db8:0::1', '::ffff:1.2.3.4', '1::2::3', '10.1.0.1', 1])(
    '%j is not canonical',
    (value) => {
      expect(isCanonicalIpv6(value)).toBe(false)
    },
  )

  test('round-trips any address', async () => {
    await fc.assert(
      fc.property(fc.uint8Array({ minLength: 16, maxLength: 16 }), (address) => {
        expect(parseIpv6(formatIpv6(address))).toEqual(address)
      }),
      { seed: 6, numRuns: 500 },
    )
  })
})

test.each(['010.1.0.1', '10.1', '0x0a.1.0.1', '167837697', '10.1.0.256'])('%j is not an IPv4 address', (text) => {
  expect(() => parseIpv4(text)).toThrow(RangeError)
})

test('addresses of both families have numbers', () => {
  expect(ipNumber('10.1.0.101')).toBe(0x0a01_0065)
  expect(ipNumber('2001:DB8::1')).toBe(ipv6Number(bytes('20010db8000000000000000000000001'), 0))
  expect(() => ipNumber('2001:db8::1%eth0')).toThrow(RangeError)
})
