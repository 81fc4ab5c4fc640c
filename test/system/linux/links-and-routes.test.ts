/**
 * Parsing of interfaces, routes and neighbors from handwritten rtnetlink messages and /proc files: checks what is read,
 * what is skipped, and that nothing throws.
 */
import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import {
  readLinkMessages,
  requestAddresses,
  requestLinks,
  type KernelLink,
  parseDeviceDrops,
} from '../../../system/linux/links.ts'
import {
  readIpv6Gateways,
  readRoutes,
  requestRoute,
  type KernelRoute,
  parseNeighbours,
  neighboursOf,
} from '../../../system/linux/routes.ts'
import { dumpProgress } from '../../../system/linux/netlink.ts'

const SEQUENCE = 7
const NEWLINK = 16
const NEWADDR = 20
const NEWROUTE = 24
const UP_RUNNING = 0x41

const u16 = (value: number): number[] => [value & 255, value >> 8]
const u32 = (value: number): number[] => [...u16(value & 0xffff), ...u16((value >>> 16) & 0xffff)]
const padded = (bytes: number[]): number[] => [...bytes, ...Array.from({ length: -bytes.length & 3 }, () => 0)]
const attribute = (type: number, value: number[]): number[] =>
  padded([...u16(4 + value.length), ...u16(type), ...value])
const text = (value: string): number[] => [...Buffer.from(`${value}\0`)]

function message(type: number, body: number[], { flags = 2, sequence = SEQUENCE } = {}): number[] {
  return padded([...u32(16 + body.length), ...u16(type), ...u16(flags), ...u32(sequence), ...u32(0), ...body])
}

function link(ifindex: number, name: string, { flags = UP_RUNNING, hardware = 1, mac = [2, 0, 0, 0, 0, 0xab] } = {}) {
  const head = [0, 0, ...u16(hardware), ...u32(ifindex), ...u32(flags), ...u32(0)]
  return [...head, ...attribute(3, text(name)), ...attribute(4, u32(1_500)), ...attribute(1, mac)]
}

const address = (ifindex: number, prefixLength: number, ...attributes: number[][]): number[] => [
  2,
  prefixLength,
  0,
  0,
  ...u32(ifindex),
  ...attributes.flat(),
]

/** A route: unicast, unless another type is named. */
const route = (attributes: number[][], type = 1): number[] => [
  2,
  0,
  0,
  0,
  254,
  3,
  0,
  type,
  ...u32(0),
  ...attributes.flat(),
]

const done = (errno = 0): number[] => message(3, u32(-errno >>> 0))

function read(...messages: number[][]) {
  const dump = dumpProgress(SEQUENCE)
  const links = new Map<number, KernelLink>()
  const bytes = Uint8Array.from(messages.flat())
  readLinkMessages(new DataView(bytes.buffer), bytes.length, dump, links)
  return { dump, links: [...links.values()] }
}

function readRoutesOf(...messages: number[][]) {
  const dump = dumpProgress(SEQUENCE)
  const routes: KernelRoute[] = []
  const bytes = Uint8Array.from(messages.flat())
  readRoutes(new DataView(bytes.buffer), bytes.length, dump, routes)
  return { dump, routes }
}

const ETH0 = { name: 'eth0', ifindex: 3, mac: '02:00:00:00:00:ab', mtu: 1_500, up: true, addresses: [] }

it('reads the IPv6 gateways of one interface, including multipath routes', () => {
  const router = (last: number) => [0xfe, 0x80, ...Array.from({ length: 13 }, () => 0), last]
  const ipv6 = (...attributes: number[][]) => [10, ...route(attributes).slice(1)]
  const hop = (ifindex: number, last: number) => {
    const gateway = attribute(5, router(last))
    return [...u16(8 + gateway.length), 0, 0, ...u32(ifindex), ...gateway]
  }
  const found = new Map<string, Uint8Array>()
  const bytes = Uint8Array.from([
    ...message(NEWROUTE, ipv6(attribute(5, router(1)), attribute(4, u32(3)))),
    ...message(NEWROUTE, ipv6(attribute(5, router(2)), attribute(4, u32(4)))),
    ...message(NEWROUTE, ipv6(attribute(4, u32(3)))),
    ...message(NEWROUTE, ipv6(attribute(9, [...hop(3, 3), ...hop(4, 4), ...hop(3, 1)]))),
    ...message(NEWROUTE, route([attribute(5, [10, 1, 0, 254]), attribute(4, u32(3))])),
    ...done(),
  ])
  readIpv6Gateways(new DataView(bytes.buffer), bytes.length, dumpProgress(SEQUENCE), 3, found)
  expect([...found.values()].map((address) => address[15])).toEqual([1, 3])
})

describe('rtnetlink', () => {
  it('requests links without statistics, and IPv4 addresses', () => {
    expect([...requestLinks(SEQUENCE)]).toEqual([
      ...u32(40),
      ...u16(18),
      ...u16(0x301),
      ...u32(7),
      ...u32(0),
      ...Array.from({ length: 16 }, () => 0),
      ...attribute(29, u32(8)),
    ])
    expect([...requestAddresses(SEQUENCE)]).toEqual([
      ...u32(24),
      ...u16(22),
      ...u16(0x301),
      ...u32(7),
      ...u32(0),
      2,
      0,
      0,
      0,
      ...u32(0),
    ])
  })

  it('reads an interface, and whether it is up', () => {
    expect(read(message(NEWLINK, link(3, 'eth0')), done())).toEqual({
      dump: { sequence: SEQUENCE, done: true, errno: 0, interrupted: false, ignored: 0 },
      links: [ETH0],
    })
    expect(read(message(NEWLINK, link(3, 'eth0', { flags: 1 }))).links).toEqual([{ ...ETH0, up: false }])
    expect(read(message(NEWLINK, link(3, 'eth0', { flags: 0x40 }))).links).toEqual([
      { ...ETH0, up: false, isSetDown: true },
    ])
  })

  it('reports no MAC for a non-Ethernet link', () => {
    const tunnel = link(4, 'tun0', { hardware: 0xfffe, mac: [10, 0, 0, 1] })
    expect(read(message(NEWLINK, tunnel)).links).toMatchObject([{ mac: '00:00:00:00:00:00' }])
  })

  it('reads the local address of a point-to-point link, not the remote one', () => {
    const messages = [
      message(NEWLINK, link(3, 'eth0')),
      message(NEWADDR, address(3, 32, attribute(1, [10, 0, 0, 2]), attribute(2, [10, 0, 0, 1]))),
      message(NEWADDR, address(3, 24, attribute(1, [10, 1, 0, 1]))),
      message(NEWADDR, address(9, 24, attribute(1, [10, 9, 0, 1]))),
    ]
    expect(read(...messages).links[0]!.addresses).toEqual([
      { address: '10.0.0.1', prefixLength: 32 },
      { address: '10.1.0.1', prefixLength: 24 },
    ])
  })

  it('requests a route by source and destination', () => {
    expect([...requestRoute(SEQUENCE, 0x0a010203, 0x0a010001)]).toEqual([
      ...u32(44),
      ...u16(26),
      ...u16(1),
      ...u32(7),
      ...u32(0),
      // The word holds family and both prefix lengths.
      ...u32(0x20_20_02),
      ...u32(0),
      ...u32(0),
      ...attribute(1, [10, 1, 2, 3]),
      ...attribute(2, [10, 1, 0, 1]),
    ])
  })

  it('reads unicast routes, with one entry per next hop', () => {
    const hop = (ifindex: number, ...attributes: number[][]): number[] => {
      const rest = attributes.flat()
      return [...u16(8 + rest.length), 0, 0, ...u32(ifindex), ...rest]
    }
    const { routes, dump } = readRoutesOf(
      message(NEWROUTE, route([attribute(4, u32(3)), attribute(5, [10, 1, 0, 254])])),
      message(NEWROUTE, route([attribute(4, u32(4))])),
      message(NEWROUTE, route([attribute(4, u32(4)), attribute(18, [10, 0, 1, 2])])),
      message(NEWROUTE, route([attribute(4, u32(1))], 2)),
      message(NEWROUTE, route([attribute(9, [...hop(3, attribute(5, [10, 1, 0, 253])), ...hop(4)])])),
      done(),
    )
    expect(dump.done).toBe(true)
    expect(routes).toEqual([
      { ifindex: 3, gateway: 0x0a0100fe, isOdd: false },
      { ifindex: 4, gateway: 0, isOdd: false },
      { ifindex: 4, gateway: 0, isOdd: true },
      { ifindex: 3, gateway: 0x0a0100fd, isOdd: false },
      { ifindex: 4, gateway: 0, isOdd: false },
    ])
  })

  const odd: [name: string, messages: number[][], expected: object][] = [
    ['an error', [message(2, u32(-13 >>> 0))], { done: true, errno: 13 }],
    ['an error at the end', [done(12)], { done: true, errno: 12 }],
    ['an interrupted dump', [message(NEWLINK, link(3, 'eth0'), { flags: 0x12 }), done()], { interrupted: true }],
    ['lost messages', [message(4, []), done()], { interrupted: true }],
    ['a response to another request', [message(3, u32(0), { sequence: 6 })], { done: false, interrupted: false }],
    ['an invalid length', [[...u32(3), ...u32(0), ...u32(0), ...u32(0)]], { interrupted: true }],
    ['a truncated message', [message(NEWLINK, link(3, 'eth0')).slice(0, 30)], { interrupted: true }],
  ]
  it.each(odd)('%s', (_name, messages, expected) => {
    expect(read(...messages).dump).toMatchObject(expected)
  })

  it('does not throw on random bytes', async () => {
    const whole = [
      message(NEWLINK, link(3, 'eth0')),
      message(NEWADDR, address(3, 24, attribute(2, [10, 1, 0, 1]))),
      message(NEWROUTE, route([attribute(9, [...u16(16), 0, 0, ...u32(3), ...attribute(5, [10, 1, 0, 253])])])),
    ].flat()
    const mutated = fc
      .array(fc.tuple(fc.nat(whole.length - 1), fc.nat(255)), { maxLength: 8 })
      .map((changes) => changes.reduce((bytes, [at, value]) => bytes.with(at, value), whole))
    await fc.assert(
      fc.property(fc.oneof(mutated, fc.array(fc.nat(255), { maxLength: 200 })), (bytes) => {
        expect(readRoutesOf([...bytes]).routes.length).toBeLessThan(20)
        for (const { ifindex, addresses } of read(bytes).links)
          expect([typeof ifindex, addresses.length < 20]).toEqual(['number', true])
      }),
    )
  })
})

/** ARP cache as Linux 6.18 prints it. */
const ARP_CACHE = `IP address       HW type     Flags       HW address            Mask     Device
10.1.0.7         0x1         0x2         02:00:00:00:01:07     *        eth0
10.1.0.8         0x1         0x0         00:00:00:00:00:00     *        eth0
10.2.0.1         0x1         0x6         02:00:00:00:02:01     *        eth1
10.1.0.9         0x1         0x2         02:00:00:00:01:09     *        eth0
`

describe('the ARP cache', () => {
  it('lists resolved entries by interface and skips unresolved ones', () => {
    expect(parseNeighbours(ARP_CACHE)).toEqual(
      new Map([
        [
          'eth0',
          new Map([
            ['10.1.0.7', '02:00:00:00:01:07'],
            ['10.1.0.9', '02:00:00:00:01:09'],
          ]),
        ],
        ['eth1', new Map([['10.2.0.1', '02:00:00:00:02:01']])],
      ]),
    )
  })

  it.each([
    ['', 'no lines'],
    ['IP address\n\n 1 2\n', 'lines that are too short'],
  ])('%j: %s, nobody', (text) => {
    expect(parseNeighbours(text)).toEqual(new Map())
  })

  it('a missing interface has no neighbors', () => {
    expect(neighboursOf('no-such-interface', 8)).toEqual([])
  })
})

describe('device drops', () => {
  const text = [
    'Inter-|   Receive                                                |  Transmit',
    ' face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop fifo colls carrier compressed',
    '    lo: 1 2 0 0 0 0 0 0 1 2 0 9 0 0 0 0',
    '  dpr0:4321 43 0 0 0 0 0 0 8642 86 0 17 0 0 0 0',
  ].join('\n')
  it.each([
    ['dpr0', 17],
    ['lo', 9],
    ['dpr', 0],
  ])('%s: %i', (device, drops) => {
    expect(parseDeviceDrops(text, device)).toBe(drops)
  })
})
