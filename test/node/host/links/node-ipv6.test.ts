/** The choice of an IPv6 address that stands for the node IP. */
import { expect, test } from 'vitest'
import { stableIpv6Of } from '../../../../node/host/links/node-ipv6.ts'

const line = (last: number, scope: string, flags: string, name = 'eth0') =>
  `20010db8${'0'.repeat(23)}${last} 02 40 ${scope} ${flags}     ${name}\n`

test('skips VIPs, other interfaces, and link-local, temporary, deprecated and tentative addresses', () => {
  const unusable = [line(1, '20', '80'), line(2, '00', '01'), line(3, '00', 'a0'), line(4, '00', 'c0')].join('')
  const others = line(5, '00', '80', 'eth1') + line(6, '00', '80')
  const choose = (listing: string) => stableIpv6Of(listing, ['eth0'], ['2001:db8::6'])
  expect(choose(unusable + others)).toBeUndefined()
  expect(choose(line(8, '00', '80') + unusable + others + line(7, '00', '00'))).toBe('2001:db8::7')
})
