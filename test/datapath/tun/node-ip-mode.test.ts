/**
 * The exact IPv4 and IPv6 packets that the worker sends in node-IP mode. The rules for who may send what are tested in
 * rules/node-ip-mode.ts.
 */
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, it } from 'vitest'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import * as libc from '../../../system/linux/libc.ts'
import { GSO_TCPV4, GSO_TCPV6, NEEDS_CSUM, VNET_HEADER_BYTES } from '../../../datapath/linux/vnet-header.ts'
import { parseMac, put16, u32 } from '../../../system/ip/bytes.ts'
import { fold, isIpv6Packet, pseudoHeaderSum } from '../../../datapath/packet/checksum.ts'
import { IpView } from '../../../datapath/packet/ip-view.ts'
import { PacketLoop } from '../../../datapath/tun/packet-loop.ts'
import { C, Harness, vip } from '../../../lab/harness/core-harness.ts'
import { icmpError, ipipPacket, pattern, tcpPacket, udpPacket, useFamily } from '../../../lab/harness/packets.ts'
import { slowParse, slowTransportValid } from '../packet/slow-parser.ts'
import { closePairs, pair } from './socket-pairs.ts'

const ETHERNET_BYTES = 14
const TUNNEL_BYTES = 20
const FRAME_BYTES_MAX = 66_000
const [OWN, INNER, THEIRS, CLIENT] = ['10.1.0.1', '250.1.0.1', '250.2.0.1', '10.9.0.9']
const TAP_MAC = parseMac('02:00:00:00:00:01')
const memory = new libc.NativeMemory(FRAME_BYTES_MAX)

/** Host a, which has an own address and sends all new flows to c, behind a router. */
class Host {
  readonly h = new Harness({ localLimit: 0, ring: Uint16Array.of(C) })
  readonly #loop: PacketLoop
  readonly #device: number
  readonly #raw: number
  readonly #rawIpv6: number

  constructor() {
    const [tapFd, device] = pair()
    const [rawFd, raw] = pair()
    const [rawIpv6Fd, rawIpv6] = pair()
    this.#device = device
    this.#raw = raw
    this.#rawIpv6 = rawIpv6
    this.h.change({
      addresses: [
        {
          ...vip(INNER),
          role: 'other',
          isRouted: true,
          flowMisses: { do: 'local' },
          own: vip(OWN),
        },
        { ...vip(THEIRS), role: 'other', flowMisses: { do: 'local' }, entryNode: C },
      ],
    })
    this.#loop = new PacketLoop({
      core: this.h.core,
      values: this.h.shared.values,
      tapFd,
      tapMac: TAP_MAC,
      packetFd: -1,
      rawFd,
      clientFd: rawFd,
      rawIpv6Fd,
      wireguard: { fd: -1 },
      macOfInterface: new Map(),
      nodeAddress: parseIpv4(OWN),
      tunnelMtu: new Int32Array(1_024).fill(1_500),
      share: 0,
      icmpPerSecond: 100,
      probed: () => undefined,
    })
  }

  /** Packets that leave after one that the device shows. @param vnet its description, as the kernel gives it */
  send(packet: Uint8Array, vnet: Uint8Array = new Uint8Array(VNET_HEADER_BYTES)): Uint8Array[] {
    const frame = new Uint8Array(VNET_HEADER_BYTES + ETHERNET_BYTES + packet.length)
    frame.set(vnet)
    frame.set(parseMac('02:00:00:00:00:99'), VNET_HEADER_BYTES + 6)
    put16(frame, VNET_HEADER_BYTES + 12, isIpv6Packet(packet, 0) ? 0x86dd : 0x0800)
    frame.set(packet, VNET_HEADER_BYTES + ETHERNET_BYTES)
    memory.bytes.set(frame)
    expect(libc.write(this.#device, memory.address, frame.length)).toBe(frame.length)
    this.#loop.run(this.h.nowMs)
    return [...received(this.#raw), ...received(this.#rawIpv6)]
  }

  /** Packets that the host's own stack got. */
  get kept(): Uint8Array[] {
    return received(this.#device).map((frame) => frame.subarray(VNET_HEADER_BYTES + ETHERNET_BYTES))
  }
}

function received(fd: number): Uint8Array[] {
  const packets: Uint8Array[] = []
  for (;;) {
    const length = libc.read(fd, memory.address, FRAME_BYTES_MAX)
    if (length <= 0) return packets
    packets.push(memory.bytes.slice(0, length))
  }
}

/** Packet as a server's kernel hands it over for the card to complete its checksum. @param gsoBytes 0: one segment */
function unfinished(packet: Uint8Array, gsoBytes = 0): [packet: Uint8Array, vnet: Uint8Array] {
  const view = new IpView()
  view.parse(packet, 0, packet.length)
  const out = packet.slice()
  const transportBytes = view.totalBytes - view.headerBytes
  put16(out, view.headerBytes + 16, fold(pseudoHeaderSum(out, 0, 6, transportBytes)))
  const vnet = new Uint8Array(VNET_HEADER_BYTES)
  const fields = new DataView(vnet.buffer)
  vnet[0] = NEEDS_CSUM
  vnet[1] = gsoBytes === 0 ? 0 : view.isIpv6 ? GSO_TCPV6 : GSO_TCPV4
  fields.setUint16(4, gsoBytes, true)
  fields.setUint16(6, ETHERNET_BYTES + view.headerBytes, true)
  fields.setUint16(8, 16, true)
  return [out, vnet]
}

const hex = (packets: Uint8Array[]): string[] => packets.map((packet) => Buffer.from(packet).toString('hex'))

afterEach(closePairs)

describe.each([4, 6] as const)('IPv%i', (family) => {
  beforeAll(() => useFamily(family))
  afterAll(() => useFamily(4))
  let host: Host
  beforeEach(() => {
    host = new Host()
  })

  const ipHeaderBytes = family === 4 ? 20 : 40
  /** Packets inside tunnels, which all go to c. */
  const inTunnels = (packets: Uint8Array[]): Uint8Array[] =>
    packets.map((packet) => {
      expect([packet[9], u32(packet, 12), u32(packet, 16)]).toEqual([
        family === 4 ? 4 : 41,
        parseIpv4(OWN),
        parseIpv4('10.2.0.1'),
      ])
      return packet.subarray(TUNNEL_BYTES)
    })
  const fromC = (packet: Uint8Array): Uint8Array => ipipPacket({ source: '10.2.0.1' }, packet)
  const request = { sourcePort: 7, destination: OWN }
  const reply = { source: INNER, destination: CLIENT, sourcePort: 80, destinationPort: 7, flags: 'A' }

  it("a request's destination is rewritten to the alias address, with valid checksums and no other change", () => {
    const packets: [came: Uint8Array, leaves: Uint8Array][] = [
      [tcpPacket(request), tcpPacket({ ...request, destination: INNER, ttl: 63 })],
      [
        udpPacket({ ...request, payload: pattern(9) }),
        udpPacket({ ...request, destination: INNER, ttl: 63, payload: pattern(9) }),
      ],
    ]
    for (const [came, leaves] of packets) expect(hex(inTunnels(host.send(came)))).toEqual(hex([leaves]))
    const data = tcpPacket({ ...request, flags: 'A', sequence: 1_001, payload: pattern(30) })
    const wanted = tcpPacket({
      ...request,
      destination: INNER,
      ttl: 63,
      flags: 'A',
      sequence: 1_001,
      payload: pattern(30),
    })
    expect(hex(inTunnels(host.send(...unfinished(data))))).toEqual(hex([wanted]))
  })

  it('a locally served packet is unchanged', () => {
    host.h.change({ tables: [{ ...host.h.snapshot.tables[0]!, localLimit: Infinity }] })
    const packet = tcpPacket(request)
    expect(host.send(packet)).toEqual([])
    expect(hex(host.kept)).toEqual(hex([packet]))
  })

  it('an ICMP error about a reply gets the alias address in both headers', () => {
    host.send(tcpPacket(request))
    const about = (address: string) => tcpPacket({ ...reply, source: address }).subarray(0, ipHeaderBytes + 8)
    const error = (address: string, ttl: number) =>
      icmpError({ source: '10.9.0.254', destination: address, ttl }, 3, 4, about(address))
    expect(hex(inTunnels(host.send(error(OWN, 64))))).toEqual(hex([error(INNER, 63)]))
  })

  it("a reply's source is rewritten to the node IP", () => {
    host.send(tcpPacket(request))
    host.send(udpPacket(request))
    const ofUdp = { ...reply, sourcePort: 53, payload: pattern(11) }
    expect(hex(host.send(fromC(tcpPacket(reply))))).toEqual(hex([tcpPacket({ ...reply, source: OWN, ttl: 63 })]))
    expect(hex(host.send(fromC(udpPacket(ofUdp))))).toEqual(hex([udpPacket({ ...ofUdp, source: OWN, ttl: 63 })]))
    expect(host.h.count('packetsNat')).toBe(2)
  })

  it('an ICMP error to a client gets the node IP in both headers', () => {
    host.send(udpPacket(request))
    const error = (address: string, ttl: number) =>
      icmpError(
        { source: address, destination: CLIENT, ttl },
        3,
        3,
        udpPacket({ ...request, destination: address })
          .subarray(0, ipHeaderBytes + 8)
          .with(ipHeaderBytes + 6, 0)
          .with(ipHeaderBytes + 7, 0),
      )
    expect(hex(host.send(fromC(error(INNER, 64))))).toEqual(hex([error(OWN, 63)]))
  })

  it("a server's GSO packet is segmented to fit the tunnel to the entry node", () => {
    const packet = tcpPacket({ ...reply, source: THEIRS, payload: pattern(4_000) })
    const pieces = inTunnels(host.send(...unfinished(packet, 1_400)))
    expect(pieces.map((piece) => piece.length - ipHeaderBytes - 20)).toEqual([1_400, 1_400, 1_200])
    for (const piece of pieces) expect(slowTransportValid(piece)).toBe(true)
    expect(host.h.count('packetsIpip')).toBe(1)
  })

  it('a server gets an ICMP error if its DF packet exceeds the MTU of the tunnel to the entry node', () => {
    expect(host.send(tcpPacket({ ...reply, source: THEIRS, payload: pattern(1_460) }))).toEqual([])
    const [told, ...more] = host.kept
    expect(more).toEqual([])
    expect(mtuOf(told!)).toBe(1_480)
    const destinationBytes = family === 4 ? 4 : 16
    const wanted = endsOf(tcpPacket({ destination: THEIRS })).subarray(destinationBytes)
    expect(hex([endsOf(told!).subarray(destinationBytes)])).toEqual(hex([wanted]))
  })

  it('a client gets the ICMP error from the node IP', () => {
    host.send(tcpPacket(request))
    const large = tcpPacket({ ...request, flags: 'A', sequence: 1_001, payload: pattern(1_460) })
    const [told] = host.send(large)
    expect(mtuOf(told!)).toBe(1_480)
    expect(slowTransportValid(told!)).toBe(true)
    const wanted = tcpPacket({ source: OWN, destination: CLIENT })
    expect(hex([endsOf(told!)])).toEqual(hex([endsOf(wanted)]))
  })

  it("an oversized reply causes a tunneled ICMP error to its server, from the client's address", () => {
    host.send(tcpPacket(request))
    host.h.changeMember(0, { mtu: 1_300 })
    const [told] = inTunnels(host.send(fromC(tcpPacket({ ...reply, payload: pattern(1_400) }))))
    expect(mtuOf(told!)).toBe(1_300)
    expect(slowTransportValid(told!)).toBe(true)
    expect(hex([endsOf(told!)])).toEqual(hex([endsOf(tcpPacket({ source: CLIENT, destination: INNER }))]))
    // The server's host takes it for a client's error about what it has sent.
    const there = new Harness({}, 1_024, { own: '10.2.0.1' })
    there.change({
      self: C,
      addresses: [{ ...vip(INNER), role: 'other', flowMisses: { do: 'local' }, entryNode: 0 }],
    })
    expect(there.send(ipipPacket({ source: OWN, destination: '10.2.0.1' }, told!))).toBe('local')
  })

  it('a client whose server is gone gets a RST from the node IP', () => {
    host.send(tcpPacket(request))
    const data = { ...request, flags: 'A', sequence: 1_001, acknowledgement: 77, payload: pattern(5) }
    host.send(tcpPacket(data))
    host.h.changeMember(C, { existing: 'reset' })
    const [reset] = host.send(tcpPacket(data))
    expect(hex([endsOf(reset!)])).toEqual(hex([endsOf(tcpPacket({ source: OWN, destination: CLIENT }))]))
    expect(slowTransportValid(reset!)).toBe(true)
    expect(slowParse(reset!)).toMatchObject({ sourcePort: 80, destinationPort: 7, flags: 4, sequence: 77 })
  })

  /** Both addresses of a packet. */
  function endsOf(packet: Uint8Array): Uint8Array {
    return family === 4 ? packet.subarray(12, 20) : packet.subarray(8, 40)
  }

  /** MTU that "fragmentation needed", or "packet too big", tells. */
  function mtuOf(packet: Uint8Array): number {
    return (packet[ipHeaderBytes + 6]! << 8) | packet[ipHeaderBytes + 7]!
  }
})
