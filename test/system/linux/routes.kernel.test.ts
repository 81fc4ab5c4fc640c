/** Route lookups on a host with two uplinks and source-based policy routing. */
import { execFileSync } from 'node:child_process'
import { beforeAll, describe, expect, it } from 'vitest'
import { formatIpv4, parseIpv4 } from '../../../system/ip/ip-text.ts'
import { interfaceIndex } from '../../../system/linux/libc.ts'
import { formatMac, parseMac } from '../../../system/ip/bytes.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'
import { gatewaysOf, NextHops, readIpv6Routes, routeKind, routeTo } from '../../../system/linux/routes.ts'

const ip = (...lines: string[]): void => void execFileSync('ip', ['-batch', '-'], { input: lines.join('\n') })

beforeAll(() => {
  enterOwnNetworkNamespace()
  ip(
    'link set lo up',
    ...[1, 2].flatMap((n) => [
      `link add eth${n} address 02:00:00:00:00:0${n} type veth peer name far${n}`,
      `link set far${n} up`,
      `link set eth${n} up`,
      `address add 10.${n}.0.1/24 dev eth${n}`,
      `neighbour replace 10.${n}.0.254 lladdr 02:00:00:00:0${n}:fe dev eth${n}`,
    ]),
    'route add default via 10.1.0.254',
    'route add 10.1.0.0/24 dev eth1 table 2',
    'route add default via 10.2.0.254 table 2',
    'route add unreachable 192.0.2.0/24 table 2',
    'route add 198.51.100.0/24 via inet6 fe80::1 dev eth2 table 2',
    'rule add from 10.2.0.1 lookup 2',
  )
})

const links = () =>
  [1, 2].map((n) => ({
    name: `eth${n}`,
    ifindex: interfaceIndex(`eth${n}`),
    mac: parseMac(`02:00:00:00:00:0${n}`),
  }))

/** Interface and neighbour by which packets to `to` leave. */
function way(hops: NextHops, to: string): string {
  const hop = hops.to(parseIpv4(to))
  if (hop === undefined) return 'none'
  const { name, mac } = links().find(({ ifindex }) => ifindex === hop.ifindex)!
  expect(hop.ownMac).toEqual(mac)
  return `${name} ${hop.mac === undefined ? 'unknown' : formatMac(hop.mac)}`
}

describe('the next hop to another host', () => {
  it.each([
    ['10.1.0.1', '203.0.113.9', 'eth1 02:00:00:00:01:fe'],
    ['10.2.0.1', '203.0.113.9', 'eth2 02:00:00:00:02:fe'],
    ['10.2.0.1', '10.1.0.254', 'eth1 02:00:00:00:01:fe'],
    ['10.2.0.1', '10.1.0.77', 'eth1 unknown'],
    ['10.1.0.1', '192.0.2.1', 'eth1 02:00:00:00:01:fe'],
    ['10.2.0.1', '192.0.2.1', 'none'],
    ['10.2.0.1', '198.51.100.1', 'none'],
    ['10.9.0.1', '203.0.113.9', 'none'],
  ])('from %s to %s: %s', (from, to, expected) => {
    const hops = new NextHops(parseIpv4(from))
    hops.follow([parseIpv4(to)], links(), 0)
    expect(way(hops, to)).toBe(expected)
  })

  it('picks up rule and route changes within a second, and new peers immediately', () => {
    const hops = new NextHops(parseIpv4('10.1.0.1'))
    const members = Array.from({ length: 100 }, (_, i) => `203.0.113.${i}`)
    const all = links()
    const follow = (nowMs: number, to = members) => hops.follow(to.map(parseIpv4), all, nowMs)
    const by = (name: string): number => members.filter((to) => way(hops, to).startsWith(name)).length
    follow(0)
    expect(by('eth1')).toBe(100)
    ip('rule add from 10.1.0.1 lookup 2')
    follow(500)
    expect(by('eth1')).toBe(100)
    follow(1_100, [...members, '203.0.113.200'])
    expect(by('eth2'), 'a few are asked about, and have all changed').toBe(100)
    expect(way(hops, '203.0.113.200')).toBe('eth2 02:00:00:00:02:fe')
    ip('rule del from 10.1.0.1 lookup 2')
    hops.follow(members.map(parseIpv4), links(), 2_300)
    expect(by('eth1'), 'with other links').toBe(100)
  })

  it("a change to a single host's route is found by the periodic refresh", () => {
    const hops = new NextHops(parseIpv4('10.1.0.1'))
    const members = Array.from({ length: 20 }, (_, i) => `203.0.113.${i}`)
    const all = links()
    const follow = (second: number) => hops.follow(members.map(parseIpv4), all, second * 1_001)
    follow(0)
    ip('route add 203.0.113.19 via 10.2.0.254')
    follow(1)
    expect(way(hops, '203.0.113.19')).toMatch('eth1')
    follow(2)
    follow(3)
    expect(way(hops, '203.0.113.19')).toMatch('eth2')
    ip('route del 203.0.113.19')
  })
})

it('the kernel can also choose the source address', () => {
  const [, second] = links()
  expect(routeTo(parseIpv4('10.2.0.9'))).toEqual({ ifindex: second!.ifindex, gateway: 0, isOdd: false })
  expect(routeTo(parseIpv4('127.0.0.1')), 'this host').toBeUndefined()
  ip('route add unreachable 198.18.0.0/15')
  expect(routeTo(parseIpv4('198.18.0.1'))).toBeUndefined()
})

it('lists the gateways of all tables without duplicates', () => {
  const routers = (name: string): string[] => gatewaysOf(name).map(formatIpv4).toSorted()
  expect(routers('eth1')).toEqual(['10.1.0.254'])
  expect(routers('eth2')).toEqual(['10.2.0.254'])
  ip('route add 192.0.2.0/24 nexthop via 10.1.0.253 nexthop via 10.2.0.253', 'route add 198.51.100.0/24 via 10.1.0.254')
  expect(routers('eth1')).toEqual(['10.1.0.253', '10.1.0.254'])
  expect(routers('eth2')).toEqual(['10.2.0.253', '10.2.0.254'])
  expect(routers('eth7')).toEqual([])
  expect(routers('lo')).toEqual([])
})

describe('IPv6 clients are reachable', () => {
  const NONE = { toClients: false, gateways: [] }
  it.each([
    ['not with only VIPs', 'address add 2001:db8::1/128 dev lo', NONE],
    ['not by a reject route', 'route add unreachable 2001:db8:9::/48', NONE],
    ['on a connected network', 'address add 2001:db8:1::1/64 dev eth1 nodad', { ...NONE, toClients: true }],
    ['not on a container network', 'address add 2001:db8:2::1/64 dev eth2 nodad', NONE],
    ['by a router', 'route add default via fe80::1 dev eth1', { ...NONE, toClients: true }],
    [
      'through a gateway with a global address',
      'route add default via 2001:db8:1::fe dev eth1 table 2',
      { toClients: true, gateways: ['2001:db8:1::fe'] },
    ],
    [
      'by several routers',
      'route add default nexthop via fe80::1 dev eth1 nexthop via fe80::2 dev eth2',
      { ...NONE, toClients: true },
    ],
  ])('%s', (_name, line, routes) => {
    expect(readIpv6Routes([interfaceIndex('eth1')])).toEqual(NONE)
    const hasNetwork = line.includes('2001:db8:1::fe')
    if (hasNetwork) ip('address add 2001:db8:1::1/64 dev eth1 nodad')
    ip(line)
    expect(readIpv6Routes([interfaceIndex('eth1')])).toEqual(routes)
    ip(line.replace(' add ', ' del ').replace(' nodad', ''))
    if (hasNetwork) ip('address del 2001:db8:1::1/64 dev eth1')
  })
})

it('tells default, specific and unusable routes apart', async () => {
  ip(
    'link add eth9 up type veth peer name far9',
    'link set far9 up',
    'address add 10.9.0.1/24 dev eth9',
    'address add fd09::1/64 dev eth9 nodad',
    'rule add from 10.9.0.1 to 192.0.2.0/24 lookup 9',
    'route add default via 10.9.0.254 table 9',
    'route add unreachable 192.0.2.2 table 9',
  )
  const onLink = () => [routeKind('10.9.0.2', '10.9.0.1'), routeKind('fd09::2', 'fd09::1')]
  await expect.poll(onLink, { timeout: 5_000 }).toEqual(['specific', 'specific'])
  expect([routeKind('192.0.2.1', '10.9.0.1'), routeKind('192.0.2.2', '10.9.0.1')]).toEqual(['default', 'none'])
  ip('link set far9 down')
  await expect.poll(onLink, { timeout: 5_000 }).toEqual(['none', 'none'])
})
