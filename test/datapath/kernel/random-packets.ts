/**
 * Generates random packets from clients, peers and attackers: valid packets of every kind, and some with corrupted
 * fields, lengths and truncation. They use few clients and ports, so most match a flow. The same seed gives the same
 * packets.
 */
import { put16, u16 } from '../../../system/ip/bytes.ts'
import { setIpv4Checksum } from '../../../datapath/packet/checksum.ts'
import { P1, P2 } from '../../../lab/harness/core-harness.ts'
import {
  fixTcpChecksum,
  icmpError,
  ipipPacket,
  ipPacket,
  pattern,
  type TcpFields,
  tcpPacket,
  udpPacket,
  useFamily,
} from '../../../lab/harness/packets.ts'
import { PROBE_SEGMENTS } from '../rules/probe-segments.ts'

/** This host's own address, and the inner ones that stand for it and for that of host c. */
export const OWN = '10.1.0.1'
export const INNER = '250.1.0.1'
export const ALIAS_OF_C = '250.3.0.1'
const OWN_OF_C = '10.3.0.1'
export const NODES = ['10.1.0.2', '10.2.0.1'] as const
const OUTSIDER = '192.0.2.1'

const IPV4_BYTES = 20
const IPV6_BYTES = 40
const PAYLOAD = pattern(1_600)
const LEAVING = { ttl: 64, flags: 'PA' }
const TCP_FLAGS = ['S', 'S', 'S', 'S', 'SEC', 'A', 'A', 'A', 'PA', 'PA', 'PA', 'AU', 'FA', 'FA', 'R', 'RA', 'SA']
const ODD_FLAGS = ['', 'F', 'P', 'SF', 'SR', 'SFRPAUEC']

export interface RandomPacket {
  packet: Uint8Array
  /** Whether the frame's source MAC is a member's. */
  fromMember: boolean
  /** Whether this host sends the packet, which then meets the program where packets leave. */
  isLeaving: boolean
}

export class RandomPackets {
  readonly #random: () => number

  /** @param random returns numbers from 0 to 1 */
  constructor(random: () => number) {
    this.#random = random
  }

  below(n: number): number {
    return Math.floor(this.#random() * n)
  }

  chance(p: number): boolean {
    return this.#random() < p
  }

  one<T>(items: readonly T[]): T {
    return items[this.below(items.length)]!
  }

  next(): RandomPacket {
    useFamily(this.chance(0.7) ? 4 : 6)
    try {
      const isLeaving = this.chance(0.05)
      // The host's own stack makes no mistakes, so packets that leave are right.
      if (isLeaving) return { packet: this.#reply(this.one([ALIAS_OF_C, P2]), LEAVING), fromMember: false, isLeaving }
      const right = this.#right()
      return { packet: this.chance(0.75) ? right : this.#changed(right), fromMember: this.chance(0.15), isLeaving }
    } finally {
      useFamily(4)
    }
  }

  #right(): Uint8Array {
    const kind = this.below(20)
    if (kind < 10) return this.#request()
    if (kind < 14) return ipipPacket(this.#outer(), this.#request())
    if (kind < 17) return ipipPacket(this.#outer(), this.#reply(this.one([INNER, INNER, P2])))
    if (kind === 17) return this.#reply(this.one([INNER, ALIAS_OF_C]))
    if (kind === 18) return ipipPacket(this.#outer(), ipipPacket(this.#outer(), this.#request()))
    return ipPacket({ ...this.#ends(), protocol: this.one([0, 2, 4, 41, 47, 253]) }, this.#payload())
  }

  /** Outer header of a tunnel to this host. */
  #outer() {
    return {
      source: this.chance(0.9) ? this.one(NODES) : OUTSIDER,
      destination: this.chance(0.97) ? OWN : P1,
      tos: this.#tos(),
      ttl: this.one([64, 64, 1]),
      dontFragment: this.chance(0.8),
      ...(this.chance(0.03) && { options: new Uint8Array(4).fill(1) }),
      ...(this.chance(0.03) && { moreFragments: true }),
    }
  }

  #client(): string {
    return this.chance(0.95)
      ? `10.9.0.${1 + this.below(3)}`
      : this.one([...NODES, OWN, OWN_OF_C, ALIAS_OF_C, P1, '127.0.0.1', '0.0.0.0', '224.0.0.1', '255.255.255.255'])
  }

  #vip(): string {
    return this.chance(0.97) ? this.one([P1, P1, P2, OWN]) : this.one([INNER, ALIAS_OF_C, ...NODES, OUTSIDER])
  }

  #tos(): number {
    return this.chance(0.6) ? 0 : this.below(256)
  }

  #payload(): Uint8Array {
    return PAYLOAD.subarray(0, this.one([0, 0, 1, 10, this.below(100), 1_300 + this.below(250)]))
  }

  #ends() {
    return {
      source: this.#client(),
      destination: this.#vip(),
      id: this.one([0, 1, this.below(65_536)]),
      tos: this.#tos(),
      ttl: this.one([64, 64, 64, 64, 255, 5, 4, 2, 1, 0]),
      dontFragment: this.chance(0.8),
      ...(this.chance(0.03) && { options: new Uint8Array(4 * (1 + this.below(10))).fill(1) }),
    }
  }

  #tcp(fields: TcpFields): Uint8Array {
    return tcpPacket({
      flags: this.one(this.chance(0.97) ? TCP_FLAGS : ODD_FLAGS),
      sequence: this.one([1_000, 1_000, 1_001, 1_001, 1_011, 90_000, 0xffff_ffff, this.below(2 ** 32)]),
      acknowledgement: this.one([0, 1, 5_000, this.below(2 ** 32)]),
      payload: this.#payload(),
      ...(this.chance(0.2) && { tcpOptions: new Uint8Array(4 * this.below(11)).fill(1) }),
      ...fields,
    })
  }

  /** Packet that a client sends, or somebody on the way to it. */
  #request(): Uint8Array {
    const ends = this.#ends()
    const fields = {
      ...ends,
      sourcePort: 1 + this.below(2),
      destinationPort: this.chance(0.95) ? 80 : this.one([22, 443]),
    }
    const fragment = { dontFragment: false, moreFragments: this.chance(0.6), id: this.below(3) }
    switch (this.below(16)) {
      case 0:
        return udpPacket({ ...fields, destinationPort: 53, payload: this.#payload() })
      case 1:
        return udpPacket({ ...fields, ...fragment, destinationPort: 53, payload: this.#payload() })
      case 2:
        return this.#tcp({ ...fields, ...fragment })
      case 3:
        return ipPacket(
          { ...ends, ...fragment, protocol: this.one([6, 17]), fragmentOffset: 8 * this.below(200) },
          this.#payload(),
        )
      case 4: {
        const quoted = { source: ends.destination, destination: this.#client(), destinationPort: fields.sourcePort }
        const packet = this.chance(0.7)
          ? tcpPacket({ ...quoted, sourcePort: 80, flags: 'A' })
          : udpPacket({ ...quoted, sourcePort: 53 })
        return icmpError(ends, this.one([3, 3, 11, 12, 8]), this.below(6), packet.subarray(0, 60 - this.below(40)))
      }
      case 5:
        return this.#tcp({ ...fields, ...this.one(PROBE_SEGMENTS) })
      default:
        return this.#tcp(fields)
    }
  }

  /** Packet that a server sends from an inner address. */
  #reply(source: string, more: TcpFields = {}): Uint8Array {
    const destination = `10.9.0.${1 + this.below(3)}`
    const port = 1 + this.below(2)
    const fields = { ...this.#ends(), source, destination, sourcePort: 80, destinationPort: port, ...more }
    switch (this.below(10)) {
      case 0:
        return udpPacket({ ...fields, sourcePort: 53, payload: this.#payload() })
      case 1:
        return this.#tcp({ ...fields, flags: 'A', dontFragment: false, moreFragments: true })
      case 2:
        return icmpError(fields, 3, 3, tcpPacket({ source: destination, destination: source, sourcePort: port }))
      default:
        return this.#tcp(fields)
    }
  }

  /** Copy of a right packet with one to three changes; the checksums follow, or not. */
  #changed(right: Uint8Array): Uint8Array {
    let packet = right.slice()
    for (let changes = 1 + this.below(3); changes > 0; changes--) {
      // Packets lie about themselves in lengths and at the headers' ends: outside, or in the tunnel.
      const header = this.chance(0.5) ? 0 : innerOffset(packet)
      const isIpv6 = packet[header]! >> 4 === 6
      const lengthAt = header + (isIpv6 ? 4 : 2)
      switch (this.below(8)) {
        case 0:
          packet[this.below(Math.min(packet.length, 100))] = this.below(256)
          break
        case 1: {
          const at = this.below(Math.min(packet.length, 100))
          packet[at] = packet[at]! ^ (1 << this.below(8))
          break
        }
        case 2:
        case 3: {
          if (lengthAt + 2 > packet.length) break
          const by = this.one([-41, -40, -21, -20, -8, -1, 1, 8, 20, 40, this.below(200) - 100])
          const length = this.chance(0.9) ? u16(packet, lengthAt) + by : this.one([0, 19, 20, 40, 65_535])
          put16(packet, lengthAt, Math.max(0, length) & 0xffff)
          break
        }
        case 4:
          packet = packet.slice(0, Math.max(1, packet.length - 1 - this.below(this.chance(0.7) ? 30 : packet.length)))
          break
        case 5:
          packet = Uint8Array.from([...packet, ...PAYLOAD.subarray(0, 1 + this.below(40))])
          break
        case 6: {
          // The byte holds the header length of TCP.
          const at = header + (isIpv6 ? IPV6_BYTES : IPV4_BYTES) + 12
          if (at < packet.length) packet[at] = this.below(256)
          break
        }
        default:
          if (header < packet.length) packet[header] = this.one([0x44, 0x45, 0x46, 0x4f, 0x55, 0x60, 0x05])
      }
    }
    return this.chance(0.8) ? this.#summedUp(packet) : packet
  }

  #summedUp(packet: Uint8Array): Uint8Array {
    for (const at of new Set([innerOffset(packet), 0])) {
      const ip = packet.subarray(at)
      const headerBytes = (ip[0]! & 15) * 4
      if (ip.length < IPV4_BYTES || ip[0]! >> 4 !== 4 || headerBytes < IPV4_BYTES || headerBytes > ip.length) continue
      setIpv4Checksum(ip, 0, headerBytes)
      if (ip[9] === 6 && ip.length >= headerBytes + 20 && this.chance(0.5)) fixTcpChecksum(ip)
    }
    return packet
  }
}

/** Offset of the packet in a tunnel, or of the packet itself. */
export function innerOffset(packet: Uint8Array): number {
  const isTunnel = packet[0] === 0x45 && (packet[9] === 4 || packet[9] === 41) && packet.length > IPV4_BYTES
  return isTunnel ? IPV4_BYTES : 0
}
