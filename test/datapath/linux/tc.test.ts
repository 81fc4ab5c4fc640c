import { describe, expect, it } from 'vitest'
import {
  addLine,
  deleteLine,
  isOurs,
  isSkip,
  mentionsFallback,
  mentionsPreference,
  parseFilters,
  steeredKey,
  type Steered,
  wantedFilters,
  type ListedFilter,
} from '../../../datapath/linux/tc.ts'

/** Filters as iproute2 6.1 lists them: two of ours (one whose device is gone), a tunnel filter, and filters of others. */
const LISTING = `filter protocol ip pref 10 u32 chain 0 
filter protocol ip pref 10 u32 chain 0 fh 800: ht divisor 1 
filter protocol ip pref 10 u32 chain 0 fh 800::800 order 2048 key ht 800 bkt 0 *flowid 1:1 not_in_hw 
  match 0a010065/ffffffff at 16
filter protocol ip pref 48101 u32 chain 0 
filter protocol ip pref 48101 u32 chain 0 fh 801: ht divisor 1 
filter protocol ip pref 48101 u32 chain 0 fh 801::5 order 5 key ht 801 bkt 0 terminal flowid not_in_hw 
  match 0000425a/0000ffff at -16
  match f9974b24/ffffffff at -12
  match 0a010065/ffffffff at 16
	action order 1: mirred (Egress Redirect to device dpr0) stolen
	index 2 ref 1 bind 1

filter protocol ip pref 48101 u32 chain 0 fh 801::800 order 2048 key ht 801 bkt 0 terminal flowid not_in_hw 
  match 0000425a/0000ffff at -16
  match f9974b24/ffffffff at -12
  match 0a010066/ffffffff at 16
	action order 1: mirred (Egress Redirect to device *) stolen
	index 1 ref 1 bind 1

filter protocol ip pref 48102 u32 chain 0 fh 802::800 order 2048 key ht 802 bkt 0 terminal flowid not_in_hw 
  match 0000425a/0000ffff at -16
  match f9974b24/ffffffff at -12
  match 0a010001/ffffffff at 16
  match 00040000/00ff0000 at 8
	action order 1: mirred (Egress Redirect to device dpr0) stolen
	index 3 ref 1 bind 1

filter protocol ip pref 48120 bpf chain 0 
filter protocol ip pref 48120 bpf chain 0 handle 0x1 dpr-decap direct-action not_in_hw id 7 
`

/** Filters of IPv6: solicitations that go on their way, and a VIP. */
const IPV6_LISTING = `filter protocol ipv6 pref 48110 u32 chain 0 
filter protocol ipv6 pref 48110 u32 chain 0 fh 800: ht divisor 1 
filter protocol ipv6 pref 48110 u32 chain 0 fh 800::800 order 2048 key ht 800 bkt 0 *flowid bbee:1 not_in_hw 
  match 0000425a/0000ffff at -16
  match f9974b24/ffffffff at -12
  match 00003a00/0000ff00 at 4
  match 87000000/ff000000 at 40
filter protocol ipv6 pref 48111 u32 chain 0 
filter protocol ipv6 pref 48111 u32 chain 0 fh 801: ht divisor 1 
filter protocol ipv6 pref 48111 u32 chain 0 fh 801::800 order 2048 key ht 801 bkt 0 terminal flowid not_in_hw 
  match 0000425a/0000ffff at -16
  match f9974b24/ffffffff at -12
  match 20010db8/ffffffff at 24
  match 00000000/ffffffff at 28
  match 00000000/ffffffff at 32
  match 00000065/ffffffff at 36
	action order 1: mirred (Egress Redirect to device dpr0) stolen
	index 1 ref 1 bind 1
`

const sameSteered = (a: Steered, b: Steered): boolean => steeredKey(a) === steeredKey(b)

const MAC = '42:5a:f9:97:4b:24'

describe('parsing tc filter show', () => {
  const filters = parseFilters(LISTING)

  it('finds the filters, not the hash tables', () => {
    expect(filters.map(({ preference, kind, handle, device }) => [preference, kind, handle, device])).toEqual([
      [10, 'u32', '800::800', undefined],
      [48101, 'u32', '801::5', 'dpr0'],
      [48101, 'u32', '801::800', '*'],
      [48102, 'u32', '802::800', 'dpr0'],
      [48120, 'bpf', '0x1', undefined],
    ])
  })

  it("parses the match conditions of DPR's filters", () => {
    expect(filters.map(({ steered }) => steered)).toEqual([
      undefined,
      { preference: 48101, mac: MAC, address: '10.1.0.101', keys: '' },
      { preference: 48101, mac: MAC, address: '10.1.0.102', keys: '' },
      { preference: 48102, mac: MAC, address: '10.1.0.1', keys: '8:00040000/00ff0000' },
      undefined,
    ])
  })

  it.each([
    ['a filter without action', 0, false],
    ['a redirect to our device', 1, true],
    ['a redirect to a deleted device', 2, true],
    ['a program', 4, false],
  ])('%s: ours is %3$s', (_name, index, ours) => {
    expect(isOurs(filters[index]!, ['dpr0'])).toBe(ours)
  })

  it('a redirect to another device is not ours', () => {
    expect(isOurs(filters[1]!, ['dpr7'])).toBe(false)
  })

  it.each([
    ['a tunnel match at the VIP priority', LISTING.replaceAll('pref 48102', 'pref 48101')],
    ['an additional match', LISTING.replace('  match 0a010001', '  match 00500000/ffff0000 at 20\n  match 0a010001')],
    ['a shorter prefix', LISTING.replace('0a010001/ffffffff', '0a010001/ffffff00')],
  ])('%s is not treated as an installed steering filter', (_name, listing) => {
    const isWanted = (one: ListedFilter) =>
      wantedFilters({ mac: MAC }, ['10.1.0.1'], ['10.1.0.101']).some(
        (wanted) => one.steered !== undefined && sameSteered(one.steered, wanted),
      )
    expect(parseFilters(LISTING).map(isWanted)).toEqual([false, true, false, true, false])
    expect(parseFilters(listing).map(isWanted)).toEqual([false, true, false, false, false])
  })

  it('an empty hash table still occupies its priority', () => {
    const listing =
      'filter protocol ip pref 48101 u32 chain 0 \nfilter protocol ip pref 48101 u32 chain 0 fh 801: ht divisor 1 \n'
    expect(parseFilters(listing)).toEqual([])
    expect(mentionsPreference(listing, 48_101)).toBe(true)
    expect(mentionsPreference(listing, 4_810)).toBe(false)
  })

  it('identifies the fallback decapsulator by priority, kind and name', () => {
    expect(mentionsFallback(LISTING)).toBe(true)
    expect(mentionsFallback(LISTING.replace('dpr-decap', 'other'))).toBe(false)
    expect(mentionsFallback(LISTING.replaceAll('pref 48120', 'pref 48121'))).toBe(false)
  })
})

describe('the filters of an interface', () => {
  it("each filter matches the interface's MAC, and duplicate addresses count once", () => {
    const wanted = wantedFilters({ mac: MAC.toUpperCase() }, ['10.1.0.1'], ['10.1.0.101', '10.1.0.101'])
    expect(wanted.map((steered) => addLine('eth0', steered, 'dpr0'))).toEqual([
      `filter add dev eth0 ingress protocol ip pref 48101 u32 match ip dst 10.1.0.101/32 match ether dst ${MAC} ` +
        'action mirred egress redirect dev dpr0',
      'filter add dev eth0 ingress protocol ip pref 48102 u32 match u32 0x00040000 0x00ff0000 at 8 ' +
        `match ip dst 10.1.0.1/32 match ether dst ${MAC} action mirred egress redirect dev dpr0`,
    ])
    expect(sameSteered(wanted[0]!, parseFilters(LISTING)[1]!.steered!)).toBe(true)
    expect(sameSteered(wanted[1]!, parseFilters(LISTING)[3]!.steered!)).toBe(true)
    expect(sameSteered(wanted[0]!, parseFilters(LISTING)[2]!.steered!)).toBe(false)
  })

  it('IPv6 VIPs add their own filters and one for IPv6 in IPv4', () => {
    const wanted = wantedFilters({ mac: MAC }, ['10.1.0.1'], ['2001:db8::65'])
    expect(wanted.map((steered) => addLine('eth0', steered, 'dpr0'))).toEqual([
      'filter add dev eth0 ingress protocol ipv6 pref 48110 u32 match u32 0x00003a00 0x0000ff00 at 4 ' +
        `match u32 0x87000000 0xff000000 at 40 match ether dst ${MAC} classid bbee:1`,
      `filter add dev eth0 ingress protocol ipv6 pref 48111 u32 match ip6 dst 2001:db8::65/128 match ether dst ${MAC} ` +
        'action mirred egress redirect dev dpr0',
      ...['0x00040000', '0x00290000'].map(
        (protocol) =>
          `filter add dev eth0 ingress protocol ip pref 48102 u32 match u32 ${protocol} 0x00ff0000 at 8 ` +
          `match ip dst 10.1.0.1/32 match ether dst ${MAC} action mirred egress redirect dev dpr0`,
      ),
    ])
    const listed = parseFilters(IPV6_LISTING)
    expect(listed.map(({ steered }) => steered)).toEqual(wanted.slice(0, 2))
    expect(listed.map((filter) => isOurs(filter, ['dpr0']))).toEqual([true, true])
    const foreign = parseFilters(IPV6_LISTING.replace('bbee:1', '1:1').replace('device dpr0', 'device tap7'))
    expect(foreign.map((filter) => isOurs(filter, ['dpr0']))).toEqual([false, false])
    expect(listed.map((filter) => deleteLine('eth0', filter))).toEqual([
      'filter del dev eth0 ingress protocol ipv6 pref 48110 handle 800::800 u32',
      'filter del dev eth0 ingress protocol ipv6 pref 48111 handle 801::800 u32',
    ])
  })

  it("NAT mode adds the node IP's service ports and packets without visible ports", () => {
    const ports = [
      { protocol: 'tcp', port: 80 },
      { protocol: 'udp', port: 53 },
    ] as const
    const wanted = wantedFilters({ mac: MAC }, ['10.1.0.1'], ['10.1.0.101'], ports)
    const keysAt = (at: number) => wanted.filter((one) => one.preference === at && !isSkip(one)).map(({ keys }) => keys)
    expect(keysAt(48_101)).toEqual([''])
    expect(keysAt(48_102), 'all that is known by the header').toEqual([
      '8:00040000/00ff0000',
      '8:00fd0000/00ff0000',
      ...Array.from({ length: 14 }, (_, bit) => {
        const word = (1 << bit).toString(16).padStart(8, '0')
        return `4:${word}/${word}`
      }),
      '0:06000000/0e000000',
      '0:08000000/08000000',
    ])
    expect(keysAt(48_103)).toEqual([
      '8:00060000/00ff0000 20:00000050/0000ffff',
      '8:00110000/00ff0000 20:00000035/0000ffff',
      '8:00010000/00ff0000 20:03000000/f7000000',
      '8:00010000/00ff0000 20:04000000/f7000000',
    ])
    expect(
      addLine(
        'eth0',
        wanted.find(({ preference }) => preference === 48_103)!,
        'dpr0',
      ),
    ).toBe(
      'filter add dev eth0 ingress protocol ip pref 48103 u32 match u32 0x00060000 0x00ff0000 at 8 ' +
        'match u32 0x00000050 0x0000ffff at 20 ' +
        `match ip dst 10.1.0.1/32 match ether dst ${MAC} action mirred egress redirect dev dpr0`,
    )
  })

  it('an IPv6 node IP gets filters for service ports, ICMP errors and extension headers', () => {
    const ports = [{ protocol: 'tcp', port: 80 }] as const
    const wanted = wantedFilters({ mac: MAC }, ['10.1.0.1'], ['a001:db8::7'], ports, ['2001:db8::7'])
    const own = wanted.filter((one) => one.address === '2001:db8::7' && !isSkip(one))
    expect(own.map(({ preference, keys }) => `${preference} ${keys}`)).toEqual([
      '48111 4:00000000/0000ff00',
      '48111 4:00003c00/0000ff00',
      '48111 4:00002b00/0000ff00',
      '48111 4:00002c00/0000ff00',
      '48112 4:00000600/0000ff00 40:00000050/0000ffff',
      '48112 4:00003a00/0000ff00 40:01000000/ff000000',
      '48112 4:00003a00/0000ff00 40:02000000/fe000000',
      '48112 4:00003a00/0000ff00 40:04000000/ff000000',
    ])
  })

  it.each([0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15])(
    'a header of %i words is steered if it has options (more than 5)',
    (words) => {
      const nat = wantedFilters({ mac: MAC }, ['10.1.0.1'], [], [{ protocol: 'tcp', port: 80 }])
      const first = (0x40 | words) * 2 ** 24
      const taken = nat.some(({ keys }) => {
        const [, value = '', mask = ''] = /^0:(\w+)\/(\w+)$/.exec(keys) ?? []
        return value !== '' && (first & Number.parseInt(mask, 16)) >>> 0 === Number.parseInt(value, 16)
      })
      expect(taken).toBe(words > 5)
    },
  )
})
