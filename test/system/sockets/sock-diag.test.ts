/** Parsing of handwritten sock_diag dumps: checks what is read, what is skipped, and that nothing throws. */
import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import {
  dumpProgress,
  NLM_F_DUMP_INTR,
  NLMSG_DONE,
  NLMSG_ERROR,
  NLMSG_NOOP,
  NLMSG_OVERRUN,
  readResponses,
  type DumpProgress,
} from '../../../system/linux/netlink.ts'
import {
  dumpRequest,
  FILTER_ADDRESSES_MAX,
  FILTER_PORTS_MAX,
  scopeFilter,
  INET_DIAG_MSG_BYTES,
  SOCK_DIAG_BY_FAMILY,
  takeSockets,
} from '../../../system/sockets/sock-diag.ts'
import { AF_INET, AF_INET6 } from '../../../system/linux/libc.ts'
import { SocketList, SocketScope, type LocalSockets } from '../../../system/sockets/local-sockets.ts'
import { socketTexts } from './socket-lists.ts'

const P = parseIpv4('10.1.0.101')
const SCOPE = new SocketScope([P], [80])
const SEQUENCE = 7

/** Makes one netlink message. */
function message(type: number, payload: number[], { flags = 2, sequence = SEQUENCE, length = -1 } = {}): number[] {
  const bytes = new Uint8Array(16 + ((payload.length + 3) & ~3))
  const view = new DataView(bytes.buffer)
  view.setUint32(0, length >= 0 ? length : 16 + payload.length, true)
  view.setUint16(4, type, true)
  view.setUint16(6, flags, true)
  view.setUint32(8, sequence, true)
  bytes.set(payload, 16)
  return [...bytes]
}

const MAPPED = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 255, 255]

/** Makes the struct inet_diag_msg of a socket; addresses have 4 or 16 bytes. */
function socket(family: number, state: number, local: number[], localPort: number, remote: number[], port: number) {
  const bytes = new Uint8Array(INET_DIAG_MSG_BYTES)
  const view = new DataView(bytes.buffer)
  bytes[0] = family
  bytes[1] = state
  view.setUint16(4, localPort)
  view.setUint16(6, port)
  bytes.set(local, 8)
  bytes.set(remote, 24)
  return [...bytes]
}

const LOCAL = [10, 1, 0, 101]
const CLIENT = [10, 9, 0, 9]
const INET = (state = 1, localPort = 80, local = LOCAL): number[] =>
  socket(AF_INET, state, local, localPort, CLIENT, 40_000)
const done = (errno = 0): number[] =>
  message(NLMSG_DONE, [-errno & 255, errno === 0 ? 0 : 255, errno === 0 ? 0 : 255, errno === 0 ? 0 : 255])
const listed = (payload: number[], options = {}): number[] => message(SOCK_DIAG_BY_FAMILY, payload, options)

function read(bytes: number[] | Uint8Array, length = bytes.length): { dump: DumpProgress; sockets: LocalSockets } {
  const dump = dumpProgress(SEQUENCE)
  const list = new SocketList(SCOPE, 1)
  // The answers lie behind other bytes in a larger buffer, as in the shell.
  const buffer = new Uint8Array(bytes.length + 200).fill(0xee)
  buffer.set(bytes, 100)
  readResponses(buffer, 100, length, dump, takeSockets(list))
  return { dump, sockets: list.finish() }
}

describe('sockets', () => {
  const rows: { name: string; payload: number[]; texts: string[] }[] = [
    { name: 'IPv4, established', payload: INET(), texts: ['10.9.0.9:40000 10.1.0.101:80 1'] },
    {
      name: 'IPv4-mapped, of a dual-stack server',
      payload: socket(AF_INET6, 8, [...MAPPED, ...LOCAL], 80, [...MAPPED, ...CLIENT], 40_000),
      texts: ['10.9.0.9:40000 10.1.0.101:80 8'],
    },
    { name: 'a request socket is SYN_RECV', payload: INET(12), texts: ['10.9.0.9:40000 10.1.0.101:80 3'] },
    { name: 'on a port that is not a service', payload: INET(1, 81), texts: [] },
    { name: 'on an address that is not a VIP', payload: INET(1, 80, [10, 1, 0, 1]), texts: [] },
    { name: 'in TIME_WAIT', payload: INET(6), texts: [] },
    { name: 'listening', payload: INET(10), texts: [] },
    { name: 'in an unknown state', payload: INET(33), texts: [] },
    {
      name: 'of IPv6 proper',
      payload: socket(AF_INET6, 1, [32, 1, ...MAPPED.slice(2), ...LOCAL], 80, [...MAPPED, ...CLIENT], 40_000),
      texts: [],
    },
    {
      name: 'mapped at one end only',
      payload: socket(AF_INET6, 1, [...MAPPED, ...LOCAL], 80, [32, 1, ...MAPPED.slice(2), ...CLIENT], 40_000),
      texts: [],
    },
    { name: 'of another family', payload: socket(17, 1, LOCAL, 80, CLIENT, 40_000), texts: [] },
    {
      name: 'followed by attributes',
      payload: [...INET(), 5, 0, 8, 0, 0],
      texts: ['10.9.0.9:40000 10.1.0.101:80 1'],
    },
  ]
  it.each(rows)('$name', ({ payload, texts }) => {
    const { dump, sockets } = read([...listed(payload), ...done()])
    expect(socketTexts(sockets)).toEqual(texts)
    expect(dump).toEqual({ sequence: SEQUENCE, done: true, interrupted: false, errno: 0, ignored: 0 })
  })

  it('are counted when established, and can exceed the initial array size', () => {
    const many = Array.from({ length: 700 }, (_, i) =>
      listed(socket(AF_INET, i < 500 ? 1 : 4, LOCAL, 80, CLIENT, i + 1)),
    )
    const { sockets } = read(many.flat())
    expect([sockets.established, sockets.client.length, sockets.complete]).toEqual([500, 700, true])
    expect([...sockets.ports].map((ports) => ports >>> 16)).toEqual(many.map((_, i) => i + 1))
  })
})

describe('a dump', () => {
  const good = { done: true, interrupted: false, errno: 0, ignored: 0 }
  const rows: { name: string; bytes: number[]; dump: Partial<DumpProgress>; sockets: number }[] = [
    { name: 'ends with DONE, whatever follows', bytes: [...done(), ...listed(INET())], dump: good, sockets: 0 },
    { name: 'continues in the next datagram', bytes: listed(INET()), dump: { ...good, done: false }, sockets: 1 },
    {
      name: 'ends with a kernel error',
      bytes: message(NLMSG_ERROR, [254, 255, 255, 255]),
      dump: { ...good, errno: 2 },
      sockets: 0,
    },
    { name: 'ends with an error within DONE', bytes: done(22), dump: { ...good, errno: 22 }, sockets: 0 },
    { name: 'ends with a truncated error', bytes: message(NLMSG_ERROR, []), dump: good, sockets: 0 },
    {
      name: 'is flagged as interrupted',
      bytes: [...listed(INET(), { flags: 2 | NLM_F_DUMP_INTR }), ...done()],
      dump: { ...good, interrupted: true },
      sockets: 1,
    },
    {
      name: 'has lost messages',
      bytes: [...message(NLMSG_OVERRUN, []), ...done()],
      dump: { ...good, interrupted: true },
      sockets: 0,
    },
    { name: 'skips NLMSG_NOOP', bytes: [...message(NLMSG_NOOP, []), ...done()], dump: good, sockets: 0 },
    {
      name: 'skips unknown types',
      bytes: [...message(99, [1, 2, 3, 4]), ...done()],
      dump: { ...good, ignored: 1 },
      sockets: 0,
    },
    {
      name: 'skips responses to another request',
      bytes: [...listed(INET(), { sequence: 6 }), ...message(NLMSG_DONE, [], { sequence: 6 })],
      dump: { ...good, done: false, ignored: 2 },
      sockets: 0,
    },
    {
      name: 'skips a truncated socket',
      bytes: [...listed(INET().slice(0, 71)), ...done()],
      dump: { ...good, ignored: 1 },
      sockets: 0,
    },
    {
      name: 'stops at a length of 0',
      bytes: [...listed(INET(), { length: 0 }), ...done()],
      dump: { done: false, interrupted: true, ignored: 1 },
      sockets: 0,
    },
    {
      name: 'stops at a length shorter than a header',
      bytes: [...listed(INET(), { length: 15 }), ...done()],
      dump: { done: false, interrupted: true, ignored: 1 },
      sockets: 0,
    },
    {
      name: 'stops at a length past the end',
      bytes: listed(INET(), { length: 89 }),
      dump: { done: false, interrupted: true, ignored: 1 },
      sockets: 0,
    },
    {
      name: 'stops at a length of 4 GiB',
      bytes: listed(INET(), { length: 0xffff_ffff }),
      dump: { done: false, interrupted: true, ignored: 1 },
      sockets: 0,
    },
    {
      name: 'stops in the middle of a header',
      bytes: [...listed(INET()), 88, 0, 0],
      dump: { done: false, interrupted: true, ignored: 1 },
      sockets: 1,
    },
  ]
  it.each(rows)('$name', ({ bytes, dump, sockets }) => {
    const result = read(bytes)
    expect(result.dump).toMatchObject(dump)
    expect(result.sockets.client).toHaveLength(sockets)
  })

  it('does not throw when truncated anywhere', () => {
    const bytes = [...listed(INET()), ...listed(INET(12)), ...done()]
    for (let length = 0; length <= bytes.length; length++) {
      const { dump, sockets } = read(bytes, length)
      expect(dump.done).toBe(length === bytes.length)
      expect(sockets.client.length).toBe(Math.min(2, Math.floor(length / 88)))
    }
  })

  it('does not throw on an oversized length or random bytes', async () => {
    expect(read(listed(INET()), 1_000_000).sockets.client).toHaveLength(1)
    await fc.assert(
      fc.property(
        fc.array(
          fc.oneof(
            fc.uint8Array({ maxLength: 120 }).map((bytes) => [...bytes]),
            fc
              .tuple(fc.nat(30), fc.uint8Array({ maxLength: 80 }), fc.nat(200))
              .map(([type, payload, length]) => message(type, [...payload], { length })),
            fc.constant(listed(INET())),
          ),
          { maxLength: 8 },
        ),
        (messages) => {
          const { sockets } = read(messages.flat())
          expect(sockets.client.length).toBeLessThanOrEqual(messages.flat().length / 88)
        },
      ),
      { numRuns: 2_000 },
    )
  })
})

/**
 * The kernel's interpreter, inet_diag_bc_run in net/ipv4/inet_diag.c, for the three operations that we use; and its
 * audit: a jump goes forward, in words, and not farther than one word past the end.
 */
function runsThrough(program: Uint8Array, address: number, port: number): boolean {
  const view = new DataView(program.buffer)
  let at = 0
  for (let steps = 0; at < program.length; steps++) {
    expect(steps).toBeLessThan(200)
    const [code, yes, no] = [view.getUint8(at), view.getUint8(at + 1), view.getUint16(at + 2, true)]
    const left = program.length - at
    for (const jump of [yes, no]) {
      expect(jump % 4).toBe(0)
      expect(jump).toBeGreaterThanOrEqual(4)
      expect(jump).toBeLessThanOrEqual(left + 4)
    }
    let holds = false
    if (code === 11) holds = view.getUint16(at + 6, true) === port
    else if (code === 7) {
      expect([view.getUint8(at + 4), view.getUint8(at + 5), view.getInt32(at + 8, true)]).toEqual([AF_INET, 32, -1])
      holds = view.getUint32(at + 12) === address
    } else expect(code).toBe(1)
    at += holds ? yes : no
  }
  return at === program.length
}

describe('the filter', () => {
  const rows = [
    { name: 'one port, one address', ports: [80], addresses: [P] },
    { name: 'three ports, two addresses', ports: [80, 443, 65_535], addresses: [P, P + 1] },
    { name: 'the maximum number of values', ports: range(FILTER_PORTS_MAX), addresses: range(FILTER_ADDRESSES_MAX) },
  ]
  it.each(rows)('matches only sockets in scope: $name', { tags: 'long' }, ({ ports, addresses }) => {
    const program = scopeFilter(new SocketScope(addresses, ports))
    for (const port of [...ports, 79, 81, 22, 0]) {
      for (const address of [...addresses, P - 1, 0, 0xffff_ffff]) {
        const inScope = ports.includes(port) && addresses.includes(address)
        expect(runsThrough(program, address, port), `${address}:${port}`).toBe(inScope)
      }
    }
  })

  it('matches sockets on the node IP and lists them under its alias address', () => {
    const own = P + 1
    const scope = new SocketScope([P, P + 2], [80], new Map([[own, P + 2]]))
    const program = scopeFilter(scope)
    expect([own, P + 2, P + 3].map((address) => runsThrough(program, address, 80))).toEqual([true, true, false])
    const list = new SocketList(scope, 1)
    for (const vip of [P, own, P + 3]) list.add(parseIpv4('10.9.0.9'), 40_000, vip, 80, 1)
    const found = list.finish()
    expect([...found.vip]).toEqual([P, P + 2])
    expect([...found.addresses], 'of whose flows it speaks').toEqual([P, P + 2])
  })

  it('omits a test with too many values', () => {
    const manyPorts = scopeFilter(new SocketScope([P], range(FILTER_PORTS_MAX + 1)))
    expect(manyPorts).toHaveLength(16)
    expect([runsThrough(manyPorts, P, 7), runsThrough(manyPorts, P + 1, 7)]).toEqual([true, false])
    const manyBoth = new SocketScope(range(FILTER_ADDRESSES_MAX + 1), range(FILTER_PORTS_MAX + 1))
    expect(scopeFilter(manyBoth)).toHaveLength(0)
    expect(dumpRequest(AF_INET, manyBoth, 1)).toHaveLength(72)
  })

  it('is included in the request as an attribute', () => {
    const request = dumpRequest(AF_INET6, SCOPE, 0x01020304)
    expect(Buffer.from(request).toString('hex')).toBe(
      '64000000' +
        '1400' +
        '0103' +
        '04030201' +
        '00000000' + // length, type, REQUEST | DUMP, sequence, port id
        '0a060000' +
        '3a0b0000' +
        '00'.repeat(48) + // AF_INET6, TCP; states 1 3 4 5 8 9 11; any socket
        '1c00' +
        '0100' + // attribute INET_DIAG_REQ_BYTECODE
        '0b08' +
        '1c00' +
        '00005000' + // port = 80, else reject
        '0710' +
        '1400' +
        '02200000' +
        'ffffffff' +
        '0a010065', // address = 10.1.0.101/32, any port, else reject
    )
  })
})

function range(count: number): number[] {
  return Array.from({ length: count }, (_, i) => i + 1)
}
