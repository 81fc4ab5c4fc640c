/** Parsing of conntrack dumps from Linux 6.18 and of malformed dumps: checks what is listed and that nothing throws. */
import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { connectionsRequest, CT_NEW, takeConnections } from '../../../system/sockets/conntrack.ts'
import { SocketList, SocketScope } from '../../../system/sockets/local-sockets.ts'
import { ipNumber, parseIpv4, parseIpv6 } from '../../../system/ip/ip-text.ts'
import { socketTexts } from './socket-lists.ts'

const P = '10.1.0.101'
const P6 = '2001:db8::101'
const CONTAINER = '172.17.0.2'
const NESTED = 0x8000
const [ESTABLISHED, FIN_WAIT, CLOSE_WAIT, LAST_ACK] = [3, 4, 5, 6]
const [SEEN_REPLY, ASSURED, CONFIRMED, DYING] = [1 << 1, 1 << 2, 1 << 3, 1 << 9]
const CLOSED_FIRST = 4

function attribute(type: number, value: number[]): number[] {
  const length = 4 + value.length
  return [length & 255, length >> 8, type & 255, type >> 8, ...value, ...Array<number>(-length & 3).fill(0)]
}
const address = (text: string): number[] => (text.includes(':') ? [...parseIpv6(text)!] : text.split('.').map(Number))
const port = (number: number): number[] => [number >> 8, number & 255]

function tuple(
  type: number,
  source: string,
  sourcePort: number,
  destination: string,
  destinationPort: number,
  tcp = 6,
) {
  const first = source.includes(':') ? 3 : 1
  const ends = [...attribute(first, address(source)), ...attribute(first + 1, address(destination))]
  const ports = [...attribute(1, [tcp]), ...attribute(2, port(sourcePort)), ...attribute(3, port(destinationPort))]
  return attribute(type | NESTED, [...attribute(1 | NESTED, ends), ...attribute(2 | NESTED, ports)])
}

interface Entry {
  client?: string
  vip?: string
  servicePort?: number
  server?: string
  serverPort?: number
  protocol?: number
  status?: number
  state?: number
  clientFlags?: number
  serverFlags?: number
  family?: number
}

function entry({
  client = '10.9.0.9',
  vip = P,
  servicePort = 80,
  server = CONTAINER,
  serverPort = 8_080,
  protocol = 6,
  status = SEEN_REPLY | ASSURED | CONFIRMED,
  state = ESTABLISHED,
  clientFlags = 0,
  serverFlags = 0,
  family = 2,
}: Entry = {}): number[] {
  const tcp = [
    ...attribute(1, [state]),
    ...attribute(2, [7]),
    ...attribute(3, [7]),
    ...attribute(4, [0x23 | clientFlags, 0]),
    ...attribute(5, [0x23 | serverFlags, 0]),
  ]
  return [
    family,
    0,
    0,
    0,
    ...tuple(1, client, 40_000, vip, servicePort, protocol),
    ...tuple(2, server, serverPort, client, 40_000, protocol),
    ...attribute(
      3,
      [status >> 24, status >> 16, status >> 8, status].map((byte) => byte & 255),
    ),
    ...attribute(7, [0, 6, 151, 127]),
    ...attribute(4 | NESTED, attribute(1 | NESTED, tcp)),
  ]
}

/** Reads messages of a dump. @returns the connections, and whether every message was of use */
function read(messages: readonly number[][], gone: readonly string[] = [], type = CT_NEW): [string[], boolean] {
  const list = new SocketList(new SocketScope([parseIpv4(P)], [80]), 1)
  const take = takeConnections(list, (server) => gone.map(parseIpv4).includes(server))
  // Each message lies behind other bytes in a larger buffer, as in the shell.
  const used = messages.map((message) => {
    const buffer = new Uint8Array(message.length + 200).fill(0xee)
    buffer.set(message, 100)
    return take(type, buffer, 100, 100 + message.length)
  })
  return [socketTexts(list.finish()), !used.includes(false)]
}

describe('a connection', () => {
  const shown = (state: number): string[] => [`10.9.0.9:40000 ${P}:80 ${state}`]
  const rows: { name: string; entry: Entry; texts: string[] }[] = [
    { name: 'to a container', entry: {}, texts: shown(1) },
    { name: 'to another port of the same address', entry: { server: P }, texts: shown(1) },
    { name: 'to the same port of another address', entry: { serverPort: 80 }, texts: shown(1) },
    { name: 'to a local socket, which sock_diag already lists', entry: { server: P, serverPort: 80 }, texts: [] },
    { name: 'that the client has closed', entry: { state: FIN_WAIT, clientFlags: CLOSED_FIRST }, texts: shown(8) },
    {
      name: '… and the server has acknowledged the FIN',
      entry: { state: CLOSE_WAIT, clientFlags: CLOSED_FIRST },
      texts: shown(8),
    },
    { name: '… and the server has closed too', entry: { state: LAST_ACK, clientFlags: CLOSED_FIRST }, texts: shown(9) },
    { name: 'that the server has closed', entry: { state: FIN_WAIT, serverFlags: CLOSED_FIRST }, texts: shown(4) },
    {
      name: '… and the client has acknowledged the FIN',
      entry: { state: CLOSE_WAIT, serverFlags: CLOSED_FIRST },
      texts: shown(5),
    },
    { name: '… and the client has closed too', entry: { state: LAST_ACK, serverFlags: CLOSED_FIRST }, texts: [] },
    { name: 'in TIME_WAIT', entry: { state: 7 }, texts: [] },
    { name: 'that was reset', entry: { state: 8 }, texts: [] },
    { name: 'created by a mid-stream packet', entry: { status: CONFIRMED }, texts: [] },
    { name: 'that is being deleted', entry: { status: ASSURED | DYING }, texts: [] },
    { name: 'to a port that is not a service', entry: { servicePort: 81 }, texts: [] },
    { name: 'to an address that is not a VIP', entry: { vip: '10.1.0.1' }, texts: [] },
    { name: 'of UDP', entry: { protocol: 17 }, texts: [] },
    { name: 'of a non-IP address family', entry: { family: 7 }, texts: [] },
  ]
  it.each(rows)('$name', ({ entry: one, texts }) => {
    expect(read([entry(one)])).toEqual([texts, true])
  })

  it('is skipped if its server is gone', () => {
    expect(read([entry(), entry({ server: '172.17.0.3' })], [CONTAINER])).toEqual([shown(1), true])
  })

  it('over IPv6 is listed by address number, and its server is assumed to exist', () => {
    const ipv6 = { family: 10, client: '2001:db8::9', vip: P6, server: 'fd00::2' }
    const scope = new SocketScope([ipNumber(P6)], [80])
    const list = new SocketList(scope, 1)
    const message = Uint8Array.from(entry(ipv6))
    expect(takeConnections(list, () => true)(CT_NEW, message, 0, message.length)).toBe(true)
    const { client, vip } = list.finish()
    expect([client[0], vip[0]]).toEqual([ipNumber('2001:db8::9'), ipNumber(P6)])
  })

  it('does not affect the next entry', () => {
    const bare = [2, 0, 0, 0, ...tuple(1, '10.9.0.9', 40_001, P, 80)]
    expect(read([entry(), bare])).toEqual([shown(1), true])
  })
})

it('ignores messages of another type and truncated messages', () => {
  expect(read([entry()], [], 0x101)).toEqual([[], false])
  expect(read([[2, 0, 0]])).toEqual([[], false])
})

it('reads at most one connection from a truncated or damaged entry', async () => {
  const whole = entry()
  for (let length = 4; length < whole.length; length++) {
    expect(read([whole.slice(0, length)])[0].length).toBeLessThanOrEqual(1)
  }
  const harmed = fc.tuple(fc.nat(whole.length - 1), fc.nat(255))
  await fc.assert(
    fc.property(fc.array(harmed, { minLength: 1, maxLength: 6 }), (places) => {
      const bytes = [...whole]
      for (const [at, byte] of places) bytes[at] = byte
      expect(read([bytes])[0].length).toBeLessThanOrEqual(1)
    }),
    { numRuns: 5_000 },
  )
})

it('the request selects assured DNAT entries of both families', () => {
  const parts = [
    '24000000 0101 0103 04030201 00000000', // length, type, REQUEST | DUMP, sequence, port id
    '00000000', // AF_UNSPEC
    '0800 0300 00000024', // status: assured, destination translated
    '0800 1a00 00000024', // and the same as the mask
  ]
  const hex = parts.join('').replaceAll(' ', '')
  expect(Buffer.from(connectionsRequest(0x01020304)).toString('hex')).toBe(hex)
})
