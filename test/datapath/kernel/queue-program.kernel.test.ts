/**
 * Tests the eBPF queue selector: first with BPF_PROG_TEST_RUN against the TypeScript hash, then on a real multiqueue
 * device with every kind of packet that can belong to a client.
 */
import { execFileSync } from 'node:child_process'
import { afterAll, beforeAll, describe, expect, it, test } from 'vitest'
import { loadObject } from '../../../datapath/kernel/loader/libbpf.ts'
import { VNET_HEADER_BYTES } from '../../../datapath/linux/vnet-header.ts'
import { ADDRESS_PROBE_SEQUENCE } from '../../../datapath/packet/probes-layout.generated.ts'
import { parseMac } from '../../../system/ip/bytes.ts'
import { openTap, type Tap } from '../../../datapath/tun/tap.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'
import { runBpfProgram } from '../../../lab/harness/bpf-calls.ts'
import {
  icmpError,
  ipPacket,
  ipipPacket,
  ipv6Of,
  pattern,
  tcpPacket,
  udpPacket,
  useFamily,
} from '../../../lab/harness/packets.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { ipv6Number } from '../../../system/ip/ipv6-number.ts'
import { workerOf } from '../../../datapath/kernel/queue.ts'
import * as fc from 'fast-check'
import * as libc from '../../../system/linux/libc.ts'

const CHOICE = { seed: 0xdead_beef, workers: 61 }
/** Number of different frames of noise that are compared. */
const RUNS = 2_000
const CLIENT = '198.51.100.7'
const P1 = '10.1.0.101'
const ROUTER = '203.0.113.1'
const MEMBER = '10.1.0.2'
const OPTIONS = new Uint8Array(8).fill(1)
const IPV4 = [0x08, 0x00]
const IPV6 = [0x86, 0xdd]
const HEADER = [...new Uint8Array(6), 2, 0, 0, 0, 0, 9]
const clientQueue = workerOf(parseIpv4(CLIENT), CHOICE)

const request = (fields = {}) => tcpPacket({ source: CLIENT, flags: 'A', payload: pattern(40), ...fields })
const answer = tcpPacket({ source: P1, sourcePort: 80, destination: CLIENT, destinationPort: 40_000, flags: 'A' })
const errorFrom = (type: number, fields = {}) => icmpError({ source: ROUTER, ...fields }, type, 4, answer.slice(0, 28))
const tunnelled = (inner: Uint8Array, fields = {}) => ipipPacket({ source: MEMBER, ...fields }, inner)
const later = { source: CLIENT, protocol: 17, moreFragments: false, fragmentOffset: 1_480, dontFragment: false }
const reply = { source: '251.0.113.7', destination: CLIENT }
const ownerProbe = (ttl = 254) => tcpPacket({ source: CLIENT, sequence: ADDRESS_PROBE_SEQUENCE, ttl })
const echo = (fields = {}) => icmpError({ source: CLIENT, ...fields }, 8, 0, pattern(56))

const OF_THE_CLIENT: [string, Uint8Array][] = [
  ['a SYN', request({ flags: 'S', payload: new Uint8Array(0) })],
  ['a SYN with the highest TTL', tcpPacket({ source: CLIENT, ttl: 255 })],
  ['an address probe', ownerProbe(253)],
  ['data from another port', request({ sourcePort: 1 })],
  ['IP options', request({ options: OPTIONS })],
  ['UDP', udpPacket({ source: CLIENT })],
  ['a first fragment', udpPacket({ source: CLIENT, moreFragments: true, length: 3_000, payload: pattern(1_472) })],
  ['a later fragment', ipPacket(later, pattern(100))],
  ['an echo request', echo()],
  ['ICMP unreachable for its flow', errorFrom(3)],
  ['source quench', errorFrom(4)],
  ['time exceeded', errorFrom(11)],
  ['parameter problem', errorFrom(12)],
  ['an error with IP options', errorFrom(3, { options: OPTIONS })],
  ['data in a tunnel', tunnelled(request())],
  ['a tunnel packet with inner and outer IP options', tunnelled(request({ options: OPTIONS }), { options: OPTIONS })],
  ['a later fragment in a tunnel', tunnelled(ipPacket(later, pattern(100)))],
  ['an error in a tunnel', tunnelled(errorFrom(3))],
  ['a protocol without a service', ipPacket({ source: CLIENT, protocol: 47 }, pattern(30))],
  ['a tunneled reply to the entry node', tunnelled(udpPacket(reply))],
  ['a tunneled ICMP error from the backend node', tunnelled(icmpError(reply, 3, 3, request()))],
]

const OF_THE_SENDER: [string, string, Uint8Array][] = [
  ['an echo request', ROUTER, icmpError({ source: ROUTER }, 8, 0, answer.slice(0, 28))],
  ['an error that quotes nothing', ROUTER, icmpError({ source: ROUTER }, 3, 4, new Uint8Array(0))],
  ['an error with a truncated quote', ROUTER, icmpError({ source: ROUTER }, 3, 4, answer.slice(0, 19))],
  ['a first fragment of an error', ROUTER, errorFrom(3, { moreFragments: true, dontFragment: false })],
  ['a later fragment of an error', ROUTER, errorFrom(3, { fragmentOffset: 8, dontFragment: false })],
  ['a first fragment of a tunnel', MEMBER, tunnelled(request(), { moreFragments: true, dontFragment: false })],
  ['a later fragment of a tunnel', MEMBER, tunnelled(request(), { fragmentOffset: 8, dontFragment: false })],
  ['a tunnel in a tunnel', ROUTER, tunnelled(ipipPacket({ source: ROUTER }, request()))],
]

const OF_THE_LEAD: [string, Uint8Array, number[]?][] = [
  ['a path probe', ipPacket({ source: CLIENT, protocol: 253 }, pattern(40))],
  ['a path probe in a tunnel', tunnelled(ipPacket({ source: CLIENT, protocol: 253 }, pattern(40)))],
  ['an IPv6 path probe in a tunnel', ofIpv6(() => tunnelled(ipPacket({ source: CLIENT, protocol: 253 }, pattern(40))))],
  ['a tunnel header without an inner packet', tunnelled(new Uint8Array(19))],
  [
    'a tunnel packet with half an IPv6 header',
    ipPacket({ source: MEMBER, protocol: 41 }, new Uint8Array(30).fill(0x60)),
  ],
  ['an owner probe', ownerProbe()],
  ['an IPv6 owner probe', ofIpv6(ownerProbe), IPV6],
  ['a truncated header', request().slice(0, 19)],
  ['another version', request().fill(0x65, 0, 1)],
  ['ARP', new Uint8Array(28), [0x08, 0x06]],
]

/** Makes the IPv6 source of a packet an inner address. */
function fromInner(packet: Uint8Array): Uint8Array {
  packet[8] = 0xa0
  return packet
}

/** Calls `make` while packets are made as IPv6. */
function ofIpv6<T>(make: () => T): T {
  useFamily(6)
  try {
    return make()
  } finally {
    useFamily(4)
  }
}

const OF_AN_IPV6_CLIENT: [string, Uint8Array][] = ofIpv6(() => {
  const answerToIt = tcpPacket({ source: P1, sourcePort: 80, destination: CLIENT, destinationPort: 40_000, flags: 'A' })
  return [
    ['a SYN', request({ flags: 'S', payload: new Uint8Array(0) })],
    ['UDP', udpPacket({ source: CLIENT })],
    ['a later fragment', ipPacket(later, pattern(100))],
    ['an echo request', echo()],
    ['ICMPv6 packet-too-big for its flow', icmpError({ source: ROUTER }, 3, 4, answerToIt)],
    ['data in a tunnel', tunnelled(request())],
    ['a tunneled reply to the entry node', tunnelled(fromInner(udpPacket({ destination: CLIENT })))],
  ]
})

/** Queue of a packet, chosen as the program does it, in plain words. */
function plainly(packet: Uint8Array): number {
  const number32 = (at: number): number => new DataView(packet.buffer, packet.byteOffset + at, 4).getUint32(0)
  const headerAt = (at: number): boolean => at + 20 <= packet.length && packet[at]! >> 4 === 4
  const inPieces = (at: number): boolean => (((packet[at + 6]! << 8) | packet[at + 7]!) & 0x3fff) !== 0
  const lengthOf = (at: number): number => (packet[at]! & 15) * 4
  let at = 0
  if (!headerAt(at)) return 0
  if (packet[at + 9] === 41 && !inPieces(at)) return plainlyIpv6(packet.subarray(lengthOf(at)))
  if (packet[at + 9] === 4 && !inPieces(at)) {
    at += lengthOf(at)
    if (!headerAt(at)) return 0
    if (packet[at + 12]! >> 4 === 15 && packet[at + 9] !== 253) return workerOf(number32(at + 16), CHOICE)
  }
  // A tunnel in pieces shows only the outer header, which is no probe and no ICMP.
  if (packet[at + 9] === 253) return 0
  let client = number32(at + 12)
  const icmp = at + lengthOf(at)
  const mayBeProbe = packet[at + 9] === 6 && packet[at + 8]! >= 254 && !inPieces(at) && icmp + 8 <= packet.length
  if (mayBeProbe && number32(icmp + 4) === ADDRESS_PROBE_SEQUENCE) return 0
  if (packet[at + 9] === 1 && !inPieces(at) && [3, 4, 11, 12].includes(packet[icmp] ?? -1)) {
    if (icmp + 28 <= packet.length) client = number32(icmp + 24)
  }
  return workerOf(client, CHOICE)
}

function plainlyIpv6(packet: Uint8Array): number {
  if (packet.length < 40 || packet[0]! >> 4 !== 6 || packet[6] === 253) return 0
  if (packet[8]! >> 5 === 5) return workerOf(ipv6Number(packet, 24), CHOICE)
  const isError = packet[6] === 58 && packet[40]! >= 1 && packet[40]! <= 4
  const client = isError && packet.length >= 88 ? 72 : 8
  return workerOf(ipv6Number(packet, client), CHOICE)
}

describe('with BPF_PROG_TEST_RUN', () => {
  // The kernel's test run shows programs of this kind no Ethernet header.
  const constants = Uint32Array.of(CHOICE.seed, CHOICE.workers, 0)
  const load = () => loadObject({ path: 'queue.bpf.o', programs: ['dpr_queue'], maps: [], constants })
  let object: ReturnType<typeof load>
  beforeAll(() => {
    object = load()
  })
  afterAll(() => object.close())

  const queueOf = (packet: Uint8Array, etherType = IPV4): number =>
    runBpfProgram(object.programs.dpr_queue, Buffer.from([...HEADER, ...etherType, ...packet])).verdict

  test.each(OF_THE_CLIENT)("selects the client's queue: %s", (_, packet) => expect(queueOf(packet)).toBe(clientQueue))
  test.each(OF_THE_SENDER)("selects the sender's queue: %s", (_, sender, packet) =>
    expect(queueOf(packet)).toBe(workerOf(parseIpv4(sender), CHOICE)),
  )
  // Packets shorter than an IPv4 header are left out: the test run itself refuses them.
  test.each(OF_THE_LEAD.filter(([, packet]) => packet.length >= 20))('selects queue 0: %s', (_, packet, type) =>
    expect(queueOf(packet, type)).toBe(0),
  )

  test.each(OF_AN_IPV6_CLIENT)("selects the IPv6 client's queue: %s", (_, packet) => {
    const type = packet[0] === 0x60 ? IPV6 : IPV4
    expect(queueOf(packet, type)).toBe(workerOf(ipv6Number(ipv6Of(CLIENT), 0), CHOICE))
  })

  it('matches the TypeScript hash for every address', async () => {
    const addresses = fc.integer({ min: 0, max: 0xffff_ffff })
    await fc.assert(
      fc.property(addresses, (address) => {
        const packet = new Uint8Array(20)
        packet[0] = 0x45
        new DataView(packet.buffer).setUint32(12, address)
        expect(queueOf(packet)).toBe(workerOf(address, CHOICE))
      }),
      { numRuns: RUNS },
    )
  })

  it('matches a reference model for corrupted packets of every kind', async () => {
    const packets = [...OF_THE_CLIENT, ...OF_THE_LEAD.slice(0, 4)].map(([, packet]) => packet)
    for (const [, , packet] of OF_THE_SENDER) packets.push(packet)
    const change = fc.tuple(fc.nat({ max: 79 }), fc.constantFrom(0, 1, 3, 4, 5, 11, 0x20, 0x45, 0x46, 0x4f, 253, 255))
    const mutilated = fc
      .tuple(fc.constantFrom(...packets), fc.array(change, { maxLength: 3 }), fc.nat({ max: 120 }))
      .map(([packet, changes, length]) => {
        const bytes = packet.slice(0, Math.max(20, length))
        for (const [at, value] of changes) if (at < bytes.length) bytes[at] = value
        return bytes
      })
    await fc.assert(
      fc.property(mutilated, (packet) => {
        expect(queueOf(packet)).toBe(plainly(packet))
      }),
      { numRuns: RUNS },
    )
  })
})

describe('on a real device', () => {
  const choice = { seed: 0x1234_5678, workers: 3 }
  const memory = new libc.NativeMemory(4_096)
  let tap: Tap
  let socket = -1
  let eth0Mac: Uint8Array

  beforeAll(() => {
    enterOwnNetworkNamespace()
    tap = openTap('dpr0', choice)
    execFileSync('ip', ['link', 'add', 'eth0', 'type', 'veth', 'peer', 'name', 'peer0'])
    for (const name of ['eth0', 'peer0']) execFileSync('ip', ['link', 'set', name, 'up'])
    execFileSync('tc', ['qdisc', 'add', 'dev', 'eth0', 'clsact'])
    const steer =
      'filter add dev eth0 ingress protocol ip prio 1 u32 match u32 0 0 action mirred egress redirect dev dpr0'
    execFileSync('tc', steer.split(' '))
    const links = JSON.parse(execFileSync('ip', ['-j', 'link'], { encoding: 'utf8' })) as {
      ifname: string
      ifindex: number
      address: string
    }[]
    const linkOf = (name: string) => links.find(({ ifname }) => ifname === name)!
    eth0Mac = parseMac(linkOf('eth0').address)
    socket = libc.socket(libc.AF_PACKET, libc.SOCK_RAW | libc.SOCK_CLOEXEC, 0)
    memory.view.setUint16(0, libc.AF_PACKET, true)
    memory.view.setInt32(4, linkOf('peer0').ifindex, true)
    expect(libc.bind(socket, memory.address, 20)).toBe(0)
  })
  afterAll(() => {
    libc.close(socket)
    for (const fd of tap.fds) libc.close(fd)
  })

  /** Queue on which the packet comes out, whole. */
  function queueOf(packet: Uint8Array): number {
    const frame = [...eth0Mac, 2, 0, 0, 0, 0, 9, ...IPV4, ...packet]
    memory.bytes.set(frame)
    expect(libc.send(socket, memory.address, frame.length, 0)).toBe(frame.length)
    const found: number[] = []
    for (const [queue, fd] of tap.fds.entries()) {
      const bytes = libc.read(fd, memory.address, 4_096)
      if (bytes <= 0) continue
      expect([...memory.bytes.subarray(VNET_HEADER_BYTES, bytes)]).toEqual(frame)
      found.push(queue)
    }
    expect(found).toHaveLength(1)
    return found[0]!
  }

  const wanted = (address: string): number => workerOf(parseIpv4(address), choice)

  test.each(OF_THE_CLIENT)("selects the client's queue: %s", (_, packet) =>
    expect(queueOf(packet)).toBe(wanted(CLIENT)),
  )
  test.each(OF_THE_SENDER)("selects the sender's queue: %s", (_, from, packet) =>
    expect(queueOf(packet)).toBe(wanted(from)),
  )
  test.each(OF_THE_LEAD.filter(([, , type]) => type === undefined))('selects queue 0: %s', (_, packet) =>
    expect(queueOf(packet)).toBe(0),
  )

  it('spreads clients over all queues and keeps each client in one queue', () => {
    const counts = [0, 0, 0]
    for (let i = 0; i < 90; i++) {
      const source = `198.51.100.${i + 1}`
      const datagram = { source, protocol: 17, dontFragment: false, id: i }
      const forms = [
        ipPacket({ ...datagram, fragmentOffset: 1_480 }, pattern(100)),
        tunnelled(request({ source })),
        udpPacket({ source, id: i, moreFragments: true, dontFragment: false, length: 1_588, payload: pattern(1_472) }),
        icmpError({ source: ROUTER }, 3, 1, tcpPacket({ source: P1, destination: source }).slice(0, 28)),
        request({ source, sourcePort: 1_024 + i }),
      ]
      expect(forms.map(queueOf)).toEqual(forms.map(() => wanted(source)))
      counts[wanted(source)]!++
    }
    for (const count of counts) expect(count).toBeGreaterThan(15)
  })
})
