/** Tests the IPv6-only rules: extension headers, invalid client addresses and malformed packets. */
import { describe, expect, it } from 'vitest'
import { DROP } from '../../../datapath/counters.ts'
import { put16 } from '../../../system/ip/bytes.ts'
import { formatIpv4 } from '../../../system/ip/ip-text.ts'
import { ipv6Number } from '../../../system/ip/ipv6-number.ts'
import { B, C, type Harness, tableOf } from '../../../lab/harness/core-harness.ts'
import {
  icmpError,
  ipipPacket,
  ipPacket,
  ipv6Of,
  pattern,
  tcpPacket,
  udpPacket,
  withByte,
} from '../../../lab/harness/packets.ts'

/** @param Kind what decides about packets */
export function ipv6Rules(Kind: typeof Harness): void {
  const good = tcpPacket({ payload: pattern(8) })

  /** Packet with extension headers between IPv6 and TCP: number and bytes of each. */
  function extended(...headers: [number: number, bytes: number][]): Uint8Array {
    const chain = headers.flatMap(([, bytes], i) => {
      const header = new Uint8Array(bytes)
      header[0] = headers[i + 1]?.[0] ?? 6
      // The length of an authentication header counts words of four bytes, and from another start (RFC 4302, 2.2).
      header[1] = headers[i]![0] === 51 ? bytes / 4 - 2 : bytes / 8 - 1
      if (headers[i]![0] === 44) header.fill(0, 1)
      return [...header]
    })
    const packet = Uint8Array.from([...good.subarray(0, 40), ...chain, ...good.subarray(40)])
    packet[6] = headers[0]![0]
    put16(packet, 4, packet.length - 40)
    return packet
  }

  describe('extension headers', () => {
    const rows: [name: string, packet: Uint8Array][] = [
      ['hop-by-hop options', extended([0, 8])],
      ['a routing header', extended([43, 24])],
      ['destination options', extended([60, 16])],
      ['an authentication header', extended([51, 24])],
      ['a fragment header around a whole packet (RFC 6946)', extended([44, 8])],
      ['all of them', extended([0, 8], [60, 8], [43, 8], [44, 8], [51, 12], [60, 8])],
    ]
    it.each(rows)('%s: the flow is found after it', (_name, packet) => {
      const h = new Kind()
      expect(h.send(packet)).toBe('mac b')
      expect(h.send(tcpPacket({ flags: 'A' }))).toBe('mac b')
      expect(h.core.flows.entries).toBe(1)
    })

    it('a packet with too many of them matches no flow and is delivered locally', () => {
      const h = new Kind()
      expect(h.send(extended(...Array.from({ length: 9 }, (): [number, number] => [60, 8])))).toBe('local')
      expect(h.core.flows.entries).toBe(0)
    })
  })

  describe('malformed packets are dropped and counted', () => {
    const rows: [name: string, packet: Uint8Array, reason: keyof typeof DROP, isTheDestinationsToFind?: true][] = [
      ['39 bytes', good.subarray(0, 39), 'ip-truncated'],
      ['a length beyond the frame', good.subarray(0, -1), 'ip-total-length'],
      ['a length of 0, as in a jumbogram', withByte(withByte(good, 5, 0), 4, 0), 'tcp-truncated'],
      ['an extension header beyond the packet', withByte(extended([60, 8]), 41, 200), 'ip-header-length'],
      ['a wrong TCP checksum on a SYN', withByte(good, 56, good[56]! ^ 1), 'tcp-checksum', true],
      ['UDP without checksum (RFC 8200, 8.1)', udpPacket({ checksum: 0 }), 'udp-checksum', true],
      ['ICMP of 7 bytes', ipPacket({ protocol: 1 }, pattern(7)), 'icmp-truncated'],
      ['IPv6 in an IPIP tunnel', withProtocol(ipipPacket({}, good), 4), 'not-ipv4'],
      ['version 5 in a 6in4 tunnel', withProtocol(ipipPacket({}, withByte(good, 0, 0x50)), 41), 'not-ipv4'],
    ]
    it.each(rows)('%s', (_name, packet, reason, isTheDestinationsToFind) => {
      const h = new Kind()
      // The programs in the kernel add up no checksums: the destination's stack does.
      if (isTheDestinationsToFind === true && !Kind.isAlone) {
        expect(h.send(packet)).toBe('mac b')
        return
      }
      expect(h.send(packet)).toBe(`drop ${reason}`)
      expect(h.shared.values[DROP[reason]]).toBe(1)
      expect(h.core.flows.entries).toBe(0)
    })

    const outsiders: [name: string, bytes: number[]][] = [
      ['unspecified', Array<number>(16).fill(0)],
      ['loopback', [...Array<number>(15).fill(0), 1]],
      ['IPv4 in disguise', [...Array<number>(10).fill(0), 255, 255, 10, 9, 0, 9]],
      ['multicast', [0xff, 2, ...Array<number>(14).fill(1)]],
      ['of the link', [0xfe, 0x80, ...Array<number>(14).fill(1)]],
    ]
    it.each(outsiders)('source %s', (_name, bytes) => {
      const packet = good.slice()
      packet.set(bytes, 8)
      expect(new Kind().send(packet)).toBe('drop ip-source')
    })

    it('but a neighbor may answer from its link-local address', () => {
      const packet = icmpError({}, 0, 0, pattern(24))
      packet.set([0xfe, 0x80], 8)
      expect(new Kind().send(packet)).toBe('local')
    })
  })

  it('IPv6 uses a separate table if not every node can serve it', () => {
    const h = new Kind({ ring: Uint16Array.of(B) })
    h.change({
      tables: [h.snapshot.tables[0]!, tableOf({ ring: Uint16Array.of(C) })],
      services: h.snapshot.services.map((service) => ({ ...service, ipv6Table: 1 })),
    })
    expect([h.send(tcpPacket()), h.send(udpPacket())]).toEqual(['ipip c', 'ipip c'])
    h.change({ services: h.snapshot.services.map(({ protocol, port, table }) => ({ protocol, port, table })) })
    expect(h.send(tcpPacket({ sourcePort: 2 }))).toBe('mac b')
  })

  describe('the 32-bit number of an IPv6 client', () => {
    const established = (h: Harness, source: string): string => {
      h.send(tcpPacket({ source }))
      return h.send(tcpPacket({ source, flags: 'A', sequence: 1_001, acknowledgement: 1 }))
    }

    it('resolves to its address while it has flows, however many other clients appear', () => {
      const h = new Kind({ ring: Uint16Array.of(B) }, 64)
      expect(established(h, '10.9.0.9')).toBe('mac b')
      const forged = (n: number): string => `11.${n >>> 16}.${(n >>> 8) & 255}.${n & 255}`
      for (let n = 0; n < 20_000; n++) h.send(udpPacket({ source: forged(n) }))
      expect(h.addressText(h.clientNumber('10.9.0.9'))).toBe('10.9.0.9')
      expect(h.addressText(ipv6Number(ipv6Of(forged(0)), 0))).toBe('nobody')
    })

    it(
      'may collide: with the same port, both clients share a backend node until the last flow ends',
      { tags: 'long' },
      () => {
        const [one, other] = withOneNumber()
        const h = new Kind({ ring: Uint16Array.of(B, C) })
        const goesOn = (source: string): string =>
          h.send(tcpPacket({ source, flags: 'A', sequence: 1_001, acknowledgement: 1, payload: pattern(9) }))
        expect([established(h, one), established(h, other)]).toEqual(['mac b', 'mac b'])
        expect(h.addressText(ipv6Number(ipv6Of(one), 0))).toBe(one)
        h.send(tcpPacket({ source: one, flags: 'FA', sequence: 1_001 }))
        expect(goesOn(other)).toBe('mac b')
        h.nowMs += 60_000
        h.core.tick(h.nowMs)
        expect(goesOn(other)).toBe('mac b')
      },
    )
  })
}

/** Two addresses that share a number, which are found after some ten thousand. */
function withOneNumber(): [string, string] {
  const seen = new Map<number, string>()
  for (let n = 0; ; n++) {
    const address = formatIpv4(0x0b00_0000 + n)
    const number = ipv6Number(ipv6Of(address), 0)
    const before = seen.get(number)
    if (before !== undefined) return [before, address]
    seen.set(number, address)
  }
}

/** Packet with another protocol in its IPv4 header; the checksum follows. */
function withProtocol(packet: Uint8Array, protocol: number): Uint8Array {
  const before = packet[9]!
  const changed = withByte(packet, 9, protocol)
  const sum = ((changed[10]! << 8) | changed[11]!) + before - protocol
  put16(changed, 10, sum > 0xffff ? sum - 0xffff : sum)
  return changed
}
