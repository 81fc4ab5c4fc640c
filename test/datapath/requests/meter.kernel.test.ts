/** Packet-level tests of the request meter and least-requests backend selection, using the real eBPF programs. */
import { execFileSync } from 'node:child_process'
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, it } from 'vitest'
import { Delivery } from '../../../datapath/delivery/delivery.ts'
import { Mapping } from '../../../datapath/kernel/loader/bpf-maps.ts'
import { monotonicMs } from '../../../system/linux/libc.ts'
import { meterTime } from '../../../datapath/requests/clock.ts'
import {
  METER,
  METER_BUCKET,
  METERED,
  SCORE_SET,
  SERVICE_TIMES,
  RULE_CONNECTIONS,
  RULE_REQUESTS,
} from '../../../datapath/requests/layout.generated.ts'
import type { LiveChoice } from '../../../datapath/requests/live-choice.ts'
import { LivePlacement } from '../../../datapath/requests/live-placement.ts'
import { emptyReading } from '../../../datapath/requests/service-counters.ts'
import { runBpfProgram } from '../../../lab/harness/bpf-calls.ts'
import { B, C, Harness, P1, SELF, tableOf } from '../../../lab/harness/core-harness.ts'
import { frameOf, KernelHarness } from '../../../lab/harness/kernel-harness.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'
import { type TcpFields, tcpPacket, udpPacket, useFamily } from '../../../lab/harness/packets.ts'
import { PushedCounts } from './pushed-counts.ts'

const CLIENT = '10.9.0.9'
const LOOPBACK = { name: 'lo', ifindex: 1, mac: '00:00:00:00:00:00', address: '10.1.0.1' }
const SERVICES = [
  { protocol: 'tcp', port: 80 },
  { protocol: 'udp', port: 53 },
] as const

let delivery: Delivery
/** One object for all tests, so that they reuse the loaded programs. */
let deliveryMaps: Delivery['maps']
let memory: Mapping
let live: LiveChoice
let startedMs: number
/** The next sequence number of each side. */
const sequences = { client: 1, server: 1 }

beforeAll(() => {
  enterOwnNetworkNamespace()
  execFileSync('tc', ['qdisc', 'add', 'dev', 'lo', 'clsact'])
  delivery = new Delivery([], 0)
  expect(delivery.slots.assign(SERVICES)).toEqual([1, 2])
  delivery.attach({ device: 'dpr0', interfaces: [LOOPBACK], vips: [], clamps: [] })
  deliveryMaps = delivery.maps
  memory = new Mapping(deliveryMaps.meter, METER.bytes)
  live = delivery.meter.sets[0]!
  delivery.meter.setMembers(SELF, C)
})
beforeEach(() => {
  delivery.meter.configure(new Map())
  delivery.meter.configure(new Map(SERVICES.map(({ protocol }, i) => [protocol, [i + 1]])))
  // The meter times only the first requests of each jiffy, and the previous test may have run in this one.
  memory.words[METER.timings / 4] = 0
  startedMs = monotonicMs()
  read()
})
afterEach(() => KernelHarness.closeAll())
afterAll(() => {
  useFamily(4)
  memory.close()
  delivery.close()
})

/** The daemon's clock stands still unless a test moves it, so that nothing expires on a slow machine. */
function read(laterMs = 0, patienceMs = 60_000) {
  const readings = delivery.meter.read(startedMs + laterMs, () => patienceMs)
  const services = SERVICES.map(({ protocol }) => readings.get(protocol) ?? emptyReading())
  return { services, opening: services[0]!.opening + services[1]!.opening }
}
function pause(ms: number): void {
  const endMs = monotonicMs() + ms
  while (monotonicMs() < endMs);
}
const run = (program: 'dpr_from_tun' | 'dpr_depart' | 'dpr_arrive', packet: Uint8Array) =>
  void runBpfProgram(delivery.program(program), frameOf(packet))
const BACK = { source: P1, destination: CLIENT, sourcePort: 80, destinationPort: 40_000 }
const text = (bytes: number) => new Uint8Array(bytes).fill(0x41)
const joined = (...parts: Uint8Array[]) => new Uint8Array(Buffer.concat(parts))
const record = (type: number, bytes: number, first = 0x55) =>
  joined(Uint8Array.of(type, 3, 3, bytes >> 8, bytes & 0xff), new Uint8Array(bytes).fill(first))
const tls13 = (plaintext: number) => record(0x17, plaintext + 17)
const tls12 = (plaintext: number) => record(0x17, plaintext + 24)
const h2 = (type: number, bytes: number) => joined(Uint8Array.of(0, 0, bytes, type, 0, 0, 0, 0, 0), text(bytes))
const CHANGE = record(0x14, 1)
const FINISHED = joined(CHANGE, tls13(52))
const quicLong = (bytes: number) => joined(Uint8Array.of(0xc0, 0, 0, 0, 1), text(bytes))

/** A step: who sends what, and whether the client waits afterwards. Text is TCP flags. */
type Step = readonly [from: 'client' | 'server', sent: Uint8Array | string, waiting: 0 | 1]

const HELLO: Step[] = [
  ['client', 'S', 0],
  ['client', record(0x16, 500, 1), 1],
  ['server', record(0x16, 1_200, 2), 0],
]
const OPEN_H2: Step[] = [
  ...HELLO,
  ['client', joined(FINISHED, tls13(120)), 1],
  ['server', tls13(250), 1],
  ['server', tls13(250), 1],
  ['server', tls13(49), 1],
  ['client', tls13(9), 1],
  ['server', tls13(150), 0],
]

// prettier-ignore
const TCP: [title: string, responses: number, steps: Step[]][] = [
  ['two requests on one connection', 2, [
    ['client', 'S', 0], ['client', text(80), 1], ['server', 'A', 1], ['server', text(5), 0], ['server', text(900), 0],
    ['client', 'A', 0], ['client', text(80), 1], ['client', text(2), 1], ['server', text(200), 0]]],
  ['a connection without an entry', 1, [['client', tls13(9), 0], ['client', tls13(60), 1], ['server', tls13(60), 0]]],
  ['a very short first request', 1, [['client', 'S', 0], ['client', text(6), 1], ['server', text(7), 0]]],
  ['a client that gives up', 0, [['client', text(80), 1], ['client', 'FA', 0], ['server', text(200), 0]]],
  ['a server that closes before the request', 1, [['client', 'S', 0], ['server', 'FA', 0]]],
  ['a TLS alert after the server has closed', 0, [['client', record(0x15, 26), 0], ['server', 'R', 0]]],
  ['a server that resets', 1, [['client', text(80), 1], ['server', 'R', 0]]],
  ['a server that speaks first', 2, [
    ['client', 'S', 0], ['client', 'A', 0], ['server', text(40), 0], ['client', text(20), 1], ['server', text(8), 0],
    ['client', 'S', 0], ['client', 'A', 1], ['server', text(40), 0], ['client', 'A', 0]]],
  ['a server that spoke first only once', 1, [
    ['client', 'S', 0], ['server', text(40), 0], ['client', 'S', 0], ['client', 'A', 1], ['client', text(80), 1],
    ['server', text(40), 0], ['client', 'S', 0], ['client', 'A', 0]]],
  ["an HTTP/2 server's early SETTINGS are no greeting", 0, [
    ['client', 'S', 0], ['server', h2(4, 18), 0], ['client', 'S', 0], ['client', 'A', 0]]],
  ['a TLS connection without a request', 0, [...HELLO, ['client', FINISHED, 0], ['server', joined(tls13(250), tls13(250)), 0]]],
  ['a request between the tickets', 0, [
    ...HELLO, ['client', FINISHED, 0], ['server', tls13(250), 0], ['client', tls13(80), 1], ['server', tls13(250), 1]]],
  ['a response in the segment of the tickets', 1, [
    ...HELLO, ['client', FINISHED, 0], ['client', tls13(80), 1], ['server', joined(tls13(250), tls13(250), tls13(200)), 0]]],
  ["two responses with the same length as the only ticket", 2, [
    ...HELLO, ['client', joined(FINISHED, tls13(80)), 1], ['server', tls13(250), 1], ['server', tls13(300), 0],
    ['client', tls13(80), 1], ['server', tls13(250), 0]]],
  ['TLS 1.2', 1, [
    ...HELLO, ['client', joined(record(0x16, 37, 16), CHANGE, record(0x16, 40)), 0], ['client', tls12(80), 1],
    ['server', joined(record(0x16, 200, 4), CHANGE, record(0x16, 40)), 1], ['server', tls12(40), 1], ['server', tls12(150), 0],
    ['client', tls12(9), 0], ['client', tls12(13), 0]]],
  ['HTTP/2 acknowledgements and window updates', 1, [...OPEN_H2, ['client', tls13(9), 0], ['client', tls13(13), 0]]],
  ["an HTTP/2 PING from the client", 1, [...OPEN_H2, ['client', tls13(17), 1], ['server', tls13(17), 0]]],
  ["an HTTP/2 PING from the server", 1, [...OPEN_H2, ['server', tls13(17), 0], ['client', tls13(17), 0]]],
  ['an HTTP/2 request of the size of a PING', 2, [...OPEN_H2, ['client', tls13(17), 1], ['server', tls13(13), 1], ['server', tls13(30), 0]]],
  ["an HTTP/2 client's GOAWAY before the server closes", 1, [...OPEN_H2, ['client', tls13(17), 1], ['server', 'FA', 0]]],
  ['the same with a TLS alert', 1, [...OPEN_H2, ['client', tls13(17), 1], ['server', tls13(2), 0], ['server', 'FA', 0]]],
  ['an HTTP/2 preface and request on either side of a ticket', 1, [
    ...OPEN_H2, ...HELLO, ['client', joined(FINISHED, tls13(64)), 1], ['server', tls13(250), 1], ['client', tls13(43), 1],
    ['server', tls13(250), 1]]],
  ['HTTP/2 without TLS', 1, [['client', 'S', 0], ['client', text(90), 1], ['server', h2(4, 18), 1], ['server', h2(8, 4), 1], ['server', h2(1, 30), 0]]],
  ['WebSocket pings', 1, [['client', text(200), 1], ['server', text(130), 0], ['server', text(6), 0], ['client', text(10), 0]]],
]

// prettier-ignore
const UDP: [title: string, responses: number, steps: Step[]][] = [
  ['datagrams', 2, [['client', text(2), 1], ['server', text(2), 0], ['server', text(90), 0], ['client', text(30), 1], ['server', text(90), 0]]],
  ['QUIC handshakes and acknowledgements', 0, [
    ['client', quicLong(1_200), 0], ['server', quicLong(1_200), 0], ['client', quicLong(100), 0], ['client', text(40), 0],
    ['client', text(100), 1], ['server', quicLong(100), 1], ['server', text(40), 1], ['server', text(400), 1]]],
]

function send(from: Step[0], sent: Step[1], fields: TcpFields = {}): void {
  const content = typeof sent === 'string' ? { flags: sent } : { flags: 'PA', payload: sent }
  const numbers = { sequence: sequences[from], acknowledgement: sequences[from === 'client' ? 'server' : 'client'] }
  if (typeof sent !== 'string' && fields.sequence === undefined) sequences[from] += sent.length
  if (from === 'client') run('dpr_from_tun', tcpPacket({ ...numbers, ...content, ...fields }))
  else run('dpr_depart', tcpPacket({ ...BACK, ...numbers, ...content, ...fields }))
}

function sendDatagram(from: Step[0], sent: Step[1]): void {
  const payload = sent as Uint8Array
  if (from === 'client') run('dpr_from_tun', udpPacket({ payload }))
  else run('dpr_depart', udpPacket({ ...BACK, sourcePort: 53, payload }))
}

describe.each([4, 6] as const)('IPv%i', (family) => {
  beforeEach(() => useFamily(family))

  describe.each([
    ['TCP', TCP, 0, send],
    ['UDP', UDP, 1, sendDatagram],
  ] as const)('%s', (_protocol, rows, service, sendOne) => {
    it.each(rows)('%s', (_title, responses, steps) => {
      let counted = 0
      const waiting = steps.map(([from, sent]) => {
        sendOne(from, sent)
        const before = live.live(SELF)
        const { services, opening } = read()
        expect(before, 'the live count, before the daemon corrects it').toBe(services[service]!.waiting + opening)
        counted += services[service]!.responses
        return services[service]!.waiting
      })
      expect(waiting).toEqual(steps.map((step) => step[2]))
      expect(counted).toBe(responses)
    })
  })

  it('QUIC path MTU probes are neither requests nor responses', () => {
    const waitingAfter = (from: Step[0], sent: Uint8Array) => {
      sendDatagram(from, sent)
      return read().services[1]!.waiting
    }
    for (const from of ['client', 'server'] as const) sendDatagram(from, quicLong(1_200))
    sendDatagram('server', text(400))
    const greeted = monotonicMs()
    while (monotonicMs() < greeted + 20);
    const steps = [
      ['client', 1_350],
      ['client', 100],
      ['server', 1_350],
      ['client', 40],
      ['server', 1_400],
      ['server', 1_400],
    ] as const
    expect(steps.map(([from, bytes]) => waitingAfter(from, text(bytes)))).toEqual([0, 1, 1, 1, 1, 0])
  })

  it('the response time lies between the times before and after the two packets', () => {
    const before = monotonicMs()
    send('client', text(80))
    const asked = monotonicMs()
    while (monotonicMs() < asked + 7);
    send('server', text(80))
    const [[timeMs, count]] = read().services[0]!.times as [[number, number]]
    expect(count).toBe(1)
    expect(timeMs).toBeGreaterThan(7 * 0.96)
    expect(timeMs).toBeLessThan((monotonicMs() - before) * 1.04)
  })

  it.each<[string, Uint8Array, Uint8Array]>([
    ['a request that ends with 13 bytes', text(80), text(13)],
    ['the same in TLS', tls13(80), tls13(13)],
    ['a ClientHello in two parts', record(0x16, 500, 1), text(500)],
  ])('the pause of a slow client does not count: %s', (_title, first, last) => {
    send('client', first)
    const pausedMs = monotonicMs()
    while (monotonicMs() < pausedMs + 330);
    const lastMs = monotonicMs()
    send('client', last)
    if (first[0] === 0x16) {
      send('server', record(0x16, 1_200, 2))
      send('client', joined(FINISHED, tls13(80)))
    }
    send('server', tls13(1_400))
    expect(read().services[0]!.times[0]![0]).toBeLessThan((monotonicMs() - lastMs) * 1.04 + 10)
  })

  it('a ticket after a slow handshake is not a response', () => {
    for (const [from, sent] of HELLO) send(from, sent)
    read(monotonicMs() - startedMs + 600)
    send('client', joined(FINISHED, tls13(80)))
    send('server', tls13(250))
    expect(read().services[0]).toMatchObject({ waiting: 1, responses: 0 })
  })

  it('a server retransmission is not a response', () => {
    send('client', text(80))
    send('server', text(80))
    send('client', text(80))
    send('server', text(80), { sequence: sequences.server - 80 })
    expect(read().services[0]).toMatchObject({ waiting: 1, responses: 1 })
  })

  it('a request stops counting when a much later one is answered, or after 5 s; its response is still counted', () => {
    send('client', text(80))
    const asked = monotonicMs()
    while (monotonicMs() < asked + 3);
    send('client', text(80), { sourcePort: 40_001 })
    send('client', text(80), { sourcePort: 40_002 })
    expect(read(0, 2).services[0]).toMatchObject({ waiting: 3 })
    send('server', text(80), { destinationPort: 40_001 })
    expect(read(0, 2).services[0]).toMatchObject({ waiting: 1, unanswered: 1, responses: 1 })
    expect(read(monotonicMs() - startedMs + 5_100).services[0]).toMatchObject({ waiting: 0, unanswered: 1 })
    send('server', text(80))
    expect([read().services[0]!.responses, live.live(SELF)]).toEqual([1, 0])
  })

  it('a TLS client that gives up does not make its request look fast', () => {
    send('client', tls13(80))
    pause(20)
    send('client', tls13(2))
    send('server', tls13(2))
    expect(read().services[0]!.times[0]![0]).toBeGreaterThan(19)
  })

  it('counts connections that open, last and close, each once', () => {
    for (const sourcePort of [1, 1, 2, 3]) send('client', 'S', { sourcePort })
    send('client', 'FA', { sourcePort: 2 })
    send('server', 'FA', { destinationPort: 2 })
    send('client', 'R', { sourcePort: 4 })
    expect([read().services[0], live.opened(SELF)]).toMatchObject([{ opened: 4, closed: 2, brief: 2 }, 2])
    expect(read(monotonicMs() - startedMs + 1_100).services[0]).toMatchObject({ longLived: 2 })
    send('server', 'FA', { destinationPort: 3 })
    expect([read().services[0], live.opened(SELF)]).toMatchObject([{ closed: 1, brief: 0 }, 1])
  })

  describe('multiplexing', () => {
    type Sent = readonly [from: Step[0], sent: Uint8Array, fields?: () => TcpFields]
    const [REQUEST, RESPONSE] = [
      ['client', tls13(80)],
      ['server', tls13(300)],
    ] as const
    const early = () => ({ acknowledgement: sequences.server - 1 })
    const HTTP1 = joined(Buffer.from('HTTP/1.1 200 OK'), text(200))

    /** The pauses are long enough for the meter to read its clock. */
    function play(opening: readonly Step[], steps: readonly Sent[]) {
      for (const [from, sent] of opening) send(from, sent)
      read()
      for (const [from, sent, fields] of steps) {
        pause(11)
        send(from, sent, fields?.())
      }
      read()
      pause(11)
      for (const [from, sent] of [REQUEST, RESPONSE]) send(from, sent)
      const { overlapped, times, waiting } = read().services[0]!
      expect([waiting, times.length], 'a multiplexed flow stays busy, and is not timed').toEqual([
        overlapped,
        1 - overlapped,
      ])
      return overlapped > 0 ? 'multiplexed' : 'serial'
    }

    it.each<[title: string, opening: Step[], steps: Sent[], expected: string]>([
      ['one request after the other', OPEN_H2, [REQUEST, RESPONSE, REQUEST, RESPONSE], 'serial'],
      ['overlapping requests', OPEN_H2, [REQUEST, REQUEST, RESPONSE, RESPONSE], 'multiplexed'],
      [
        'large overlapping requests',
        OPEN_H2,
        [['client', tls13(1_200)], ['client', tls13(1_200)], RESPONSE, RESPONSE],
        'multiplexed',
      ],
      ['a request that crosses a response', OPEN_H2, [['client', tls13(80), early], RESPONSE], 'multiplexed'],
      [
        'a retransmitted request',
        OPEN_H2,
        [REQUEST, RESPONSE, ['client', tls13(80), () => ({ ...early(), sequence: sequences.client - 102 })], RESPONSE],
        'serial',
      ],
      ['a slow upload', OPEN_H2, [REQUEST, REQUEST, REQUEST, RESPONSE], 'serial'],
      [
        'a response that waits for the congestion window',
        OPEN_H2,
        [REQUEST, REQUEST, RESPONSE, ['server', text(900)]],
        'serial',
      ],
      [
        'HTTP/1 over TLS with headers and bodies apart',
        [...OPEN_H2, ...HELLO, ['client', joined(FINISHED, tls13(80)), 1], ['server', tls13(1_500), 0]],
        [REQUEST, REQUEST, RESPONSE, RESPONSE],
        'serial',
      ],
      ['a streamed response that is not HTTP/2', [], [REQUEST, RESPONSE, RESPONSE], 'serial'],
      [
        'HTTP/1 with headers and bodies apart',
        [],
        [
          ['client', text(80)],
          ['client', text(80)],
          ['server', HTTP1],
          ['server', text(200)],
        ],
        'serial',
      ],
      [
        'pipelined commands',
        [],
        [
          ['client', text(30)],
          ['client', text(30)],
          ['server', text(9)],
          ['server', text(9)],
        ],
        'multiplexed',
      ],
    ])('%s', (_title, opening, steps, expected) => {
      expect(play(opening, steps)).toBe(expected)
    })

    it('the wait for a second HTTP/2 response is measured once', () => {
      for (const [from, sent] of OPEN_H2) send(from, sent)
      read()
      pause(11)
      const askedMs = monotonicMs()
      for (const [from, sent] of [REQUEST, RESPONSE]) send(from, sent)
      for (let i = 0; i < 2; i++) {
        pause(monotonicMs() - askedMs + 20)
        send(...RESPONSE)
      }
      const { late, lateMs, framed } = read().services[0]!
      expect([late, framed, lateMs > 19]).toEqual([1, 1, true])
    })

    const SEGMENT = ['client', tls13(1_200)] as const
    const PREFACE: Step[] = [
      ...HELLO,
      ['client', joined(FINISHED, tls13(70)), 1],
      ['server', joined(tls13(250), tls13(250), tls13(49)), 1],
    ]

    it.each<[title: string, opening: Step[], steps: Sent[], pauses: number]>([
      ['three requests', OPEN_H2, [REQUEST, REQUEST, REQUEST], 2],
      ['two requests after the preface', [...OPEN_H2, ...PREFACE], [REQUEST, REQUEST], 1],
      ['one request after the preface', [...OPEN_H2, ...PREFACE], [REQUEST], 0],
      ['a request after a WINDOW_UPDATE with a PING', OPEN_H2, [['client', tls13(30)], REQUEST], 0],
      [
        'a request after a PING has ended a wait',
        OPEN_H2,
        [REQUEST, ['client', tls13(17)], ['server', tls13(17)], REQUEST],
        0,
      ],
      ['an upload in chunks', OPEN_H2, [REQUEST, REQUEST, SEGMENT, REQUEST], 0],
      [
        'messages of another protocol',
        [],
        [
          ['client', text(80)],
          ['client', text(80)],
        ],
        0,
      ],
    ])('the head start of the oldest request counts for balancing: %s', (_title, opening, steps, pauses) => {
      const openedMs = monotonicMs()
      for (const [from, sent] of opening) send(from, sent)
      // A first request's wait includes that for the ServerHello.
      const handshakeMs = monotonicMs() - openedMs
      read()
      const stepsMs = steps.map(([from, sent]) => {
        pause(11)
        const beforeMs = monotonicMs()
        send(from, sent)
        return [beforeMs, monotonicMs()] as const
      })
      send(...RESPONSE)
      const [answeredMs, { lateMs, late, times }] = [monotonicMs(), read().services[0]!]
      const [oldest, latest] = [stepsMs.at(-1 - pauses)!, stepsMs.at(-1)!]
      expect(lateMs).toBeGreaterThanOrEqual(10 * pauses)
      expect(lateMs).toBeLessThanOrEqual(pauses && latest[1] - oldest[0] + handshakeMs + 1)
      expect([late, times.length]).toEqual([0, 1])
      if (opening === OPEN_H2)
        expect(times[0]![0], 'the displayed time').toBeLessThan(1.1 * (answeredMs - latest[0]) + 1)
    })

    it('beside a multiplexed flow, the next ones are not timed after their first overlap', () => {
      const overlap = [REQUEST, REQUEST, RESPONSE]
      expect(play(OPEN_H2, overlap)).toBe('serial')
      expect(play(OPEN_H2, [...overlap, RESPONSE])).toBe('multiplexed')
      const next = Array.from({ length: 5 }, () => play(OPEN_H2, overlap))
      expect(next, 'slow uploads do not keep that up').toEqual([...Array(4).fill('multiplexed'), 'serial'])
    })

    it('a flow that has been quiet for a second, and for longer than requests take, is timed again', () => {
      play(OPEN_H2, [REQUEST, REQUEST, RESPONSE, RESPONSE])
      const laterMs = monotonicMs() - startedMs + 1_100
      expect(read(laterMs, 60_000).services[0]).toMatchObject({ waiting: 1 })
      expect(read(laterMs, 500).services[0]).toMatchObject({ waiting: 0 })
      for (const [from, sent] of [REQUEST, RESPONSE]) send(from, sent)
      expect(read().services[0]).toMatchObject({ responses: 1, overlapped: 0 })
    })
  })

  it('a large response counts while it makes progress', () => {
    const sendKb = (kb: number) => Array.from({ length: kb }, () => send('server', text(1_000)))
    const transfersAt = (ms: number) => read(ms).services[0]!.transfers
    sendKb(100)
    expect(transfersAt(0)).toBe(0)
    sendKb(40)
    expect([transfersAt(100), transfersAt(200)]).toEqual([1, 0])
    sendKb(40)
    expect([transfersAt(1_100), transfersAt(2_000), transfersAt(2_700)]).toEqual([1, 1, 0])
  })

  describe.each(['eBPF', 'TUN'])('backend selection in the %s datapath', (datapath) => {
    function placing(bases: readonly number[], keepUpTo: number, refuseAbove = Infinity, localLimit = 1): Harness {
      bases.forEach((base, member) => live.setTerms(member, { base, capacity: 1, penalty: 0 }))
      live.setLimits({ keepUpTo }, refuseAbove)
      live.setPlacing(true)
      const options = { live: new LivePlacement(memory.words, monotonicMs), deliveryMaps }
      const harness = datapath === 'TUN' ? new Harness({}, 1_024, options) : new KernelHarness({}, 1_024, options)
      const services = SERVICES.map(({ protocol, port }, i) => ({
        protocol: protocol === 'tcp' ? (6 as const) : (17 as const),
        port,
        slot: i + 1,
        table: 0,
      }))
      harness.change({ services, tables: [tableOf({ localLimit })] })
      return harness
    }
    function connect(harness: Harness, count: number): string[] {
      return Array.from({ length: count }, (_, i) => {
        const packet = tcpPacket({ sourcePort: 40_000 + i })
        const verdict = harness.send(packet)
        if (verdict === 'local' && datapath === 'TUN') run('dpr_from_tun', packet)
        return verdict
      })
    }

    it('serves connections locally up to the average, then picks the lowest score', () => {
      expect(connect(placing([0, 1.5, 0.2], 2), 6)).toEqual(['local', 'local', 'ipip c', 'ipip c', 'mac b', 'local'])
      expect([SELF, B, C].map((member) => live.live(member))).toEqual([3, 1, 2])
    })

    it('spreads a burst of idle connections evenly, long before the next update', () => {
      const harness = placing([0, 0, 0], 1.5)
      for (const member of [SELF, B, C]) live.setTerms(member, { base: -99, capacity: 1, penalty: 0, openCost: 0.3 })
      live.setLimits({ keepUpTo: 2, fullKeepUpTo: 1, openMax: 0.9 })
      const verdicts = connect(harness, 30)
      expect(['local', 'mac b', 'ipip c'].map((one) => verdicts.filter((verdict) => verdict === one).length)).toEqual([
        10, 10, 10,
      ])
    })

    describe('with load pushes', () => {
      function pushing(rule: number, ring = [B, C]) {
        const harness = placing([0, 0, 0], 9)
        harness.change({ tables: [tableOf({ localLimit: 1, ring: Uint16Array.from(ring) })] })
        const choice = delivery.meter.sets[1]!
        delivery.meter.assignSets([undefined, 'tcp'])
        for (const member of [SELF, B, C]) {
          choice.setTerms(member, { base: 0, capacity: 1, penalty: 0 })
          choice.setFreshTerms(member, { openBase: 0, weight: 1, padding: 0 })
        }
        choice.setLimits({ keepUpTo: 9 })
        choice.setRule(rule)
        const pushes = new PushedCounts(memory.words, 1, [B, C])
        return { harness, choice, pushes }
      }

      it('picks the fewest connections in the whole ring, but only above the average', () => {
        const { harness, pushes } = pushing(RULE_CONNECTIONS, [B, B, B, B, B, B, B, C])
        pushes.store(B, { open: 2 })
        expect(connect(harness, 5)).toEqual(['local', 'local', 'ipip c', 'ipip c', 'local'])
      })

      it.each([
        ['a hung peer', 'mac b', [4, 1, 4]],
        ['a hung local server', 'local', [1, 4, 4]],
        ['no node if all respond', 'none', [3, 3, 3]],
      ])('a pool avoids %s', (_title, hung, expected) => {
        const { harness, choice } = pushing(RULE_CONNECTIONS)
        const { words } = memory
        for (let sourcePort = 1; sourcePort <= 9; sourcePort++) {
          const verdict = harness.send(tcpPacket({ sourcePort }))
          const client = (fields: TcpFields) =>
            run(verdict === 'local' ? 'dpr_from_tun' : 'dpr_arrive', tcpPacket({ sourcePort, ...fields }))
          if (verdict === 'local' && datapath === 'TUN') client({})
          client({ flags: 'PA', acknowledgement: 7, payload: text(80) })
          if (verdict === hung) continue
          if (verdict === 'local') send('server', text(200), { destinationPort: sourcePort })
          else client({ flags: 'A', acknowledgement: 207 })
          // Any earlier wait is overdue, however slow this machine is.
          words[(METER.sets + SCORE_SET.bytes + SCORE_SET.overdueBefore) / 4] = words[METER.now / 4]! | 1
        }
        expect([SELF, B, C].map((member) => choice.opened(member))).toEqual(expected)
      })

      it('ignores a superseded push and another region', () => {
        const { harness, choice, pushes } = pushing(RULE_CONNECTIONS)
        pushes.store(B, { open: 9 })
        choice.fresh.supersede(B, choice.fresh.stamp(B))
        choice.setFreshTerms(B, { openBase: 1, weight: 2, padding: 0 })
        choice.setFreshTerms(C, { openBase: 0, weight: 0, padding: 0 })
        expect(connect(harness, 6)).toEqual(['local', 'mac b', 'local', 'mac b', 'mac b', 'local'])
      })

      it('picks the fewest requests, including the padding', () => {
        const { harness, choice, pushes } = pushing(RULE_REQUESTS)
        pushes.store(B, { live: 2 })
        pushes.store(C, { live: 0 })
        choice.setFreshTerms(C, { openBase: 0, weight: 1, padding: 1.2 })
        expect(connect(harness, 5)).toEqual(['local', 'local', 'ipip c', 'local', 'mac b'])
      })
    })

    it('a waiting client outweighs any number of idle connections', () => {
      const harness = placing([0, 0, 0], 1.5)
      live.setTerms(SELF, { base: 0, capacity: 1, penalty: 0, openExcess: 500, openCost: 0.3 })
      live.setTerms(B, { base: 0, capacity: 1, penalty: 0, openExcess: -1_000, openCost: 0.3 })
      live.setTerms(C, { base: 9, capacity: 1, penalty: 0 })
      live.setLimits({ keepUpTo: 2, fullKeepUpTo: 1, openMax: 0.9 })
      expect(connect(harness, 4)).toEqual(['mac b', 'local', 'mac b', 'local'])
    })

    it('a service with its own score set is placed by that set alone', () => {
      const harness = placing([0, 9, 9], 9)
      const own = delivery.meter.sets[3]!
      for (const [member, base] of [5, 9, 0].entries()) own.setTerms(member, { base, capacity: 1, penalty: 0 })
      delivery.meter.assignSets([undefined, undefined, undefined, 'tcp'])
      expect([...connect(harness, 1), harness.send(udpPacket({ payload: text(30) }))]).toEqual(['ipip c', 'local'])
      read()
      expect([own.live(C), own.opened(C), live.live(C)]).toEqual([1, 1, 0])
      run('dpr_arrive', tcpPacket({ flags: 'FA' }))
      expect([own.live(C), own.opened(C)]).toEqual([0, 0])
    })

    it('weighs capacity and distance', () => {
      const harness = placing([9, 0, 0], 0)
      live.setTerms(B, { base: 0, capacity: 0.4, penalty: 0 })
      live.setTerms(C, { base: 0, capacity: 1, penalty: 3.2 })
      expect(connect(harness, 4)).toEqual(['mac b', 'ipip c', 'mac b', 'ipip c'])
    })

    it('a node that is not a candidate serves nothing locally', () => {
      expect(connect(placing([0, 5, 5.5], 9, Infinity, 0), 2)).toEqual(['mac b', 'ipip c'])
    })

    it('a table that ignores load uses its ring in turn, and a remote table never selects this node', () => {
      const harness = placing([0, 5, 0.5], 9)
      harness.change({ tables: [tableOf({ ignoresLoad: true })] })
      expect(connect(harness, 3)).toEqual(['mac b', 'ipip c', 'mac b'])
      harness.change({ tables: [tableOf({ isRemote: true, localLimit: 1 })] })
      expect([1, 2].map((sourcePort) => harness.send(tcpPacket({ sourcePort })))).toEqual(['ipip c', 'ipip c'])
    })

    it('rejects a SYN, but not a datagram, if every candidate is above the admission limit', () => {
      const harness = placing([2, 1, 2], 9, 2)
      expect(connect(harness, 2)).toEqual(['mac b', 'refused'])
      expect(harness.send(udpPacket({ payload: text(30) }))).toBe('local')
      expect(harness.core.flows.entries).toBeLessThanOrEqual(2)
    })

    it.each<[string, TcpFields[]]>([
      [
        'acknowledges a response',
        [{ acknowledgement: 7 }, { acknowledgement: 7, payload: text(80) }, { acknowledgement: 9 }],
      ],
      ['closes', [{ acknowledgement: 7 }, { acknowledgement: 7, flags: 'FA' }]],
      [
        'acknowledges more than the TLS handshake and tickets',
        [
          { acknowledgement: 7, payload: record(0x16, 500, 1) },
          { acknowledgement: 3_000, payload: FINISHED },
          { acknowledgement: 3_060 },
          { acknowledgement: 6_000 },
        ],
      ],
    ])('a redirected connection counts until its client %s', (_title, packets) => {
      expect(connect(placing([9, 0, 9], 0), 1)).toEqual(['mac b'])
      const counts = packets.map((fields) => {
        run('dpr_arrive', tcpPacket({ flags: 'A', ...fields }))
        return live.live(B)
      })
      expect(counts).toEqual(packets.map((_, i) => (i < packets.length - 1 ? 1 : 0)))
    })

    it('a redirected connection with an idle client counts for one second', () => {
      connect(placing([9, 0, 9], 0), 1)
      read()
      expect(live.live(B)).toBe(1)
      read(monotonicMs() - startedMs + 1_100)
      expect(live.live(B)).toBe(0)
    })
  })
})

it('the time of a request that later ones have overtaken by 3 s is kept apart', () => {
  useFamily(4)
  send('client', text(80))
  const tag = 4 * memory.words.subarray(METER.buckets / 4).findIndex((word) => word !== 0)
  const inBucket = tag % METER_BUCKET.bytes
  const entry = METER.buckets + tag - inBucket + METER_BUCKET.flows + (inBucket / 4) * METERED.bytes
  memory.words[(entry + METERED.since) / 4] = meterTime(monotonicMs() - 4_000)
  memory.words[(METER.services + SERVICE_TIMES.bytes + SERVICE_TIMES.answered) / 4] = meterTime(monotonicMs())
  send('server', text(80))
  const { responses, times, overtakenTimes } = read().services[0]!
  expect([responses, times, overtakenTimes.map(([timeMs]) => timeMs > 3_800)]).toEqual([1, [], [true]])
})

it('a SYN flood evicts no waiting request', () => {
  useFamily(4)
  send('client', text(80))
  for (let port = 1; port < 40_000; port++) send('client', 'S', { sourcePort: port })
  const before = live.live(SELF)
  const { services, opening } = read()
  expect([services[0]!.waiting, before]).toEqual([1, opening + 1])
})
