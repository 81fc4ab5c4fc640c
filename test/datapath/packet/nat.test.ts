/**
 * NAT mode: compares packets in both directions with golden packets from another implementation, checks checksums
 * against a reference sum, and tests packets addressed to the backend node's IP.
 */
import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { put16, u16, u32 } from '../../../system/ip/bytes.ts'
import { decrementTtl } from '../../../datapath/packet/checksum.ts'
import { IpView } from '../../../datapath/packet/ip-view.ts'
import { keepIdentification, replaceDestination, replaceIcmpSource } from '../../../datapath/packet/nat.ts'
import type { Snapshot } from '../../../datapath/snapshot.ts'
import { C, Harness, member, P1, SELF } from '../../../lab/harness/core-harness.ts'
import { icmpError, ipPacket, pattern, tcpPacket, udpPacket, type IpFields } from '../../../lab/harness/packets.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'

const NODE = '10.2.0.1'
const [P, N] = [parseIpv4(P1), parseIpv4(NODE)]
const OFFSET = 34

/** Checksum of RFC 1071 word by word, over what RFC 793 and RFC 768 name; shares nothing with the code under test. */
function slowSum(words: readonly number[]): number {
  return words.reduce((sum, word) => (sum + word > 0xffff ? sum + word - 0xffff : sum + word), 0)
}

function wordsOf(bytes: Uint8Array): number[] {
  return Array.from({ length: Math.ceil(bytes.length / 2) }, (_, i) => bytes[2 * i]! * 256 + (bytes[2 * i + 1] ?? 0))
}

function pseudoWords(packet: Uint8Array): number[] {
  const headerBytes = (packet[0]! & 15) * 4
  return [...wordsOf(packet.subarray(12, 20)), packet[9]!, packet.length - headerBytes]
}

/** Whether header and transport checksum of a whole packet are what a receiver wants. */
function isRight(packet: Uint8Array): boolean {
  const headerBytes = (packet[0]! & 15) * 4
  if (slowSum(wordsOf(packet.subarray(0, headerBytes))) !== 0xffff) return false
  if (packet[9] === 17 && u16(packet, headerBytes + 6) === 0) return true
  return slowSum([...pseudoWords(packet), ...wordsOf(packet.subarray(headerBytes))]) === 0xffff
}

/** Packet with another destination, made in a larger buffer behind other bytes, as in the engine. */
function redirected(packet: Uint8Array, to: number, { partial = false, hop = false } = {}): Uint8Array {
  const buffer = new Uint8Array(packet.length + 64).fill(0xa5)
  buffer.set(packet, OFFSET)
  const view = new IpView()
  expect(view.parse(buffer, OFFSET, packet.length)).toBe(0)
  if (hop) decrementTtl(buffer, OFFSET)
  replaceDestination(buffer, view, to, partial)
  const out = buffer.slice(OFFSET, OFFSET + packet.length)
  buffer.fill(0xa5, OFFSET, OFFSET + packet.length)
  expect(buffer.every((byte) => byte === 0xa5)).toBe(true)
  return out
}

const hex = (text: string): Uint8Array => Uint8Array.from(Buffer.from(text.replaceAll(/\s/g, ''), 'hex'))
const text = (bytes: Uint8Array): string => Buffer.from(bytes).toString('hex')

/** Packets written by Scapy 2.5.0: one of a client, and the same one on its way from the rewriter to 10.2.0.1. */
const GOLDEN: readonly [name: string, before: string, after: string][] = [
  [
    'a SYN with options, DF',
    '4500003c12344000400614110a0900090a010065 9c400050000003e800000000a002faf0981e0000020405b40402080a000000010000000001030307',
    '4500003c123440003f0615740a0900090a020001 9c400050000003e800000000a002faf098810000020405b40402080a000000010000000001030307',
  ],
  [
    'UDP with DF clear, DSCP EF, TTL 2, odd length',
    '45b80023000700000211a3940a0900090a010065 14e90035000f1be87175657374696f',
    '45b80023000700000111a4f70a0900090a020001 14e90035000f1c4b7175657374696f',
  ],
  [
    'UDP without a checksum',
    '45000024000800004011664a0a0900090a010065 14e90035001000007175657374696f6e',
    '45000024000800003f1167ad0a0900090a020001 14e90035001000007175657374696f6e',
  ],
  [
    'ECT(0) data with IP options',
    '4602002dffff4000ff06644f0a0900090a01006501010101 00010050ffffffff000000055018000122fd000078',
    '4602002dffff4000fe0665b20a0900090a02000101010101 00010050ffffffff00000005501800012360000078',
  ],
  [
    'ICMP fragmentation needed, DSCP CS6',
    '45c00044000900003f0165840a0900fe0a010065 030411ca00000578450005dc00034000400620a20a0100650a09000900509c40000000010000000050102000d9170000',
    '45c00044000900003e0166e70a0900fe0a020001 030411ca00000578450005dc00034000400620a20a0100650a09000900509c40000000010000000050102000d9170000',
  ],
]

describe('a packet with a rewritten destination and decremented TTL', () => {
  it.each(GOLDEN)('%s', (_name, before, after) => {
    expect(text(redirected(hex(before), N, { hop: true }))).toBe(text(hex(after)))
  })
})

const address = fc.integer({ min: 0, max: 0xffff_ffff })
const dotted = address.map((n) => `${n >>> 24}.${(n >>> 16) & 255}.${(n >>> 8) & 255}.${n & 255}`)
const options = fc.integer({ min: 0, max: 10 }).map((words) => new Uint8Array(4 * words).fill(1))
const anyPacket = fc
  .record({
    source: dotted,
    destination: dotted,
    ttl: fc.integer({ min: 2, max: 255 }),
    tos: fc.integer({ min: 0, max: 255 }),
    id: fc.integer({ min: 0, max: 0xffff }),
    dontFragment: fc.boolean(),
    options,
    payload: fc.uint8Array({ maxLength: 70 }),
    kind: fc.constantFrom('tcp', 'udp', 'udp without checksum'),
  })
  .map(({ kind, ...fields }) =>
    kind === 'tcp'
      ? tcpPacket({ ...fields, flags: 'A' })
      : udpPacket({ ...fields, ...(kind === 'udp' ? {} : { checksum: 0 }) }),
  )

/** Packet with what a kernel leaves in the checksum field for the device: the pseudo-header's sum. */
function asPartial(packet: Uint8Array): Uint8Array {
  const out = packet.slice()
  put16(out, (out[0]! & 15) * 4 + (out[9] === 6 ? 16 : 6), slowSum(pseudoWords(out)))
  return out
}

describe('checksums', () => {
  it('match a reference sum for every packet, destination and TTL', async () => {
    await fc.assert(
      fc.property(anyPacket, address, fc.boolean(), (packet, to, hop) => {
        expect(isRight(packet)).toBe(true)
        const out = redirected(packet, to, { hop })
        expect(u32(out, 16)).toBe(to)
        expect(isRight(out)).toBe(true)
      }),
      { numRuns: 2_000 },
    )
  })

  it('partial checksums hold the sum of the new pseudo-header', async () => {
    await fc.assert(
      fc.property(anyPacket, address, (packet, to) => {
        const out = redirected(asPartial(packet), to, { partial: true })
        expect(text(out)).toBe(text(asPartial(out)))
      }),
      { numRuns: 2_000 },
    )
  })

  it('a redirected and restored packet is unchanged except for its TTL', async () => {
    await fc.assert(
      fc.property(anyPacket, address, fc.boolean(), (packet, node, partial) => {
        const before = partial ? asPartial(packet) : packet
        const there = redirected(before, node, { hop: true, partial })
        const back = redirected(there, u32(before, 16), { partial })
        const aged = before.slice()
        aged[8] = aged[8]! - 1
        put16(aged, 10, 0)
        put16(aged, 10, ~slowSum(wordsOf(aged.subarray(0, (aged[0]! & 15) * 4))) & 0xffff)
        expect(text(back)).toBe(text(aged))
      }),
      { numRuns: 2_000 },
    )
  })

  it('UDP: a missing checksum stays 0, and a computed 0 is written as 0xffff', () => {
    const none = redirected(udpPacket({ checksum: 0, payload: pattern(9) }), N)
    expect(u16(none, 26)).toBe(0)
    // The payload takes every 16-bit value once: with one of them the checksum for the new destination comes out as zero.
    const sums = new Set<number>()
    const view = new IpView()
    for (let word = 0; word <= 0xffff; word++) {
      const packet = udpPacket({ payload: Uint8Array.of(word >> 8, word & 255) })
      view.parse(packet, 0, packet.length)
      replaceDestination(packet, view, N, false)
      sums.add(u16(packet, 26))
    }
    expect(sums.has(0)).toBe(false)
    expect(sums.has(0xffff)).toBe(true)
  })

  it('non-first fragments and ICMP errors are unchanged after the IP header', () => {
    const later = ipPacket({ protocol: 17, fragmentOffset: 1_480, dontFragment: false }, pattern(33))
    const error = icmpError({}, 3, 4, tcpPacket({ source: P1 }))
    for (const packet of [later, error]) {
      const out = redirected(packet, N)
      expect(text(out.subarray(20))).toBe(text(packet.subarray(20)))
      expect(slowSum(wordsOf(out.subarray(0, 20)))).toBe(0xffff)
    }
    const view = new IpView()
    view.parse(error, 0, error.length)
    replaceIcmpSource(error, view, N)
    expect([u32(error, 12), slowSum(wordsOf(error.subarray(0, 20)))]).toEqual([N, 0xffff])
  })
})

describe('the IP ID', () => {
  it.each<[what: string, fields: IpFields, id: number]>([
    ['0 in a first fragment', { id: 0, dontFragment: false, moreFragments: true }, 0xffff],
    ['0 in a non-first fragment', { id: 0, dontFragment: false, fragmentOffset: 80 }, 0xffff],
    ['0 without DF', { id: 0, dontFragment: false }, 0xffff],
    ['0 with DF', { id: 0 }, 0],
    ['any other', { id: 7, dontFragment: false }, 7],
  ])('%s', (_what, fields, id) => {
    const packet = ipPacket({ protocol: 17, ...fields }, udpPacket({ payload: pattern(64) }).subarray(20))
    const view = new IpView()
    expect(view.parse(packet, 0, packet.length)).toBe(0)
    keepIdentification(packet, view)
    expect(u16(packet, 4)).toBe(id)
    expect(slowSum(wordsOf(packet.subarray(0, 20)))).toBe(0xffff)
  })
})

/** A cluster in which `a` keeps nothing, and sends all to `c`, which is behind a router. */
function rewriter(): Harness {
  const h = new Harness({ ring: Uint16Array.from([C]) })
  h.changeMember(C, { mode: 'nat' })
  return h
}

describe('the entry node', () => {
  it('forwards a flow to its backend node if the TTL allows it', () => {
    const h = rewriter()
    expect(h.send(tcpPacket())).toBe('nat c')
    expect(h.send(tcpPacket({ flags: 'A', sequence: 1_001 }))).toBe('nat c')
    expect(h.send(tcpPacket({ flags: 'A', sequence: 1_001, ttl: 1 }))).toBe('drop ip-ttl')
    expect(h.send(udpPacket())).toBe('nat c')
    expect(h.count('packetsNat')).toBe(3)
  })

  it('forwards ICMP errors like the quoted flow, and non-first fragments like the first', () => {
    const h = rewriter()
    h.send(tcpPacket({ sourcePort: 4_000 }))
    const quoted = tcpPacket({
      source: P1,
      sourcePort: 80,
      destination: '10.9.0.9',
      destinationPort: 4_000,
      flags: 'A',
    })
    expect(h.send(icmpError({ source: '10.9.0.254' }, 3, 4, quoted))).toBe('nat c')
    const fields = { dontFragment: false, id: 7, moreFragments: true }
    expect(h.send(udpPacket({ ...fields, payload: pattern(64) }))).toBe('nat c')
    expect(h.send(ipPacket({ ...fields, protocol: 17, moreFragments: false, fragmentOffset: 72 }, pattern(9)))).toBe(
      'nat c',
    )
  })
})

/** Host a as destination: 10.1.0.1 is its node address; b shares its segment, c is behind a router. */
function destination(changes: Partial<Snapshot> = {}): Harness {
  const h = new Harness()
  h.change({ restores: P, ...changes })
  return h
}
const HERE = '10.1.0.1'
const to = { destination: HERE }
const quoting = (source: string, port = 80, from = '10.2.0.1') =>
  icmpError(
    { ...to, source: from },
    3,
    4,
    tcpPacket({ source, sourcePort: port, destination: '10.9.0.9', destinationPort: 4_000, flags: 'A' }),
  )
const onSegment: Partial<Snapshot> = {
  members: [member('a', HERE, { mode: 'self' }), member('b', '10.1.0.2', { mode: 'nat' })],
}
const named = member('d', '192.0.2.77', { mode: 'nat', isElsewhere: true })
const fragment = (fields: IpFields) => ipPacket({ ...to, protocol: 17, dontFragment: false, ...fields }, pattern(80))
const first = (port: number) =>
  udpPacket({ ...to, destinationPort: port, dontFragment: false, moreFragments: true, id: 9, payload: pattern(72) })

describe('the backend node: packets to the node IP', () => {
  it.each<[what: string, packet: Uint8Array, fromMember: boolean, verdict: string, changes?: Partial<Snapshot>]>([
    ['a SYN to a service', tcpPacket(to), false, 'local, restored'],
    ['the same from a peer', tcpPacket(to), true, 'local, restored'],
    ['a datagram to a service', udpPacket(to), false, 'local, restored'],
    ['an ACK of an unknown flow', tcpPacket({ ...to, flags: 'A' }), false, 'local, restored'],
    ['options in the header', tcpPacket({ ...to, options: new Uint8Array(8).fill(1) }), false, 'local, restored'],
    ['a port that is not a service', tcpPacket({ ...to, destinationPort: 22 }), false, 'local'],
    ['a service of the other protocol', udpPacket({ ...to, destinationPort: 80 }), false, 'local'],
    ['ICMP about a service flow', quoting(P1), false, 'local, restored'],
    ["ICMP about a service flow, with a router's source address", quoting(P1, 80, '10.9.0.254'), false, 'local'],
    ["ICMP about this host's own traffic", quoting(HERE), false, 'local'],
    ['ICMP about another port', quoting(P1, 22), false, 'local'],
    ['an echo request', ipPacket({ ...to, protocol: 1 }, Uint8Array.of(8, 0, 0, 0, 0, 0, 0, 0)), false, 'local'],
    ['another protocol', ipPacket({ ...to, protocol: 47 }, pattern(8)), false, 'local'],
    ["a peer's own traffic", tcpPacket({ ...to, source: '10.2.0.1' }), true, 'local'],
    [
      'a client whose address is advertised by an unverified peer',
      tcpPacket({ ...to, source: '192.0.2.77' }),
      false,
      'local, restored',
      { members: [...new Harness().snapshot.members, named] },
    ],
    ['this host as source', tcpPacket({ ...to, source: HERE }), false, 'drop nat-source'],
    ['the VIP as source', tcpPacket({ ...to, source: P1 }), true, 'drop nat-source'],
    ['loopback as source', tcpPacket({ ...to, source: '127.0.0.1' }), true, 'drop ip-source'],
    ['a probe from an unknown host', ipPacket({ ...to, protocol: 253 }, pattern(24)), false, 'drop probe-stranger'],
    ['a probe from a peer', ipPacket({ ...to, protocol: 253, source: '10.2.0.1' }, pattern(24)), false, 'probe'],
    [
      "a peer's probe from another MAC, on a single L2 segment",
      ipPacket({ ...to, protocol: 253, source: '10.1.0.2' }, pattern(24)),
      false,
      'drop probe-stranger',
      onSegment,
    ],
    ['an unknown host, on a single L2 segment', tcpPacket(to), false, 'local', onSegment],
    ['a peer, on a single L2 segment', tcpPacket(to), true, 'local, restored', onSegment],
    ['any packet outside NAT mode', tcpPacket(to), true, 'local', { restores: undefined! }],
    ['any packet while the VIP is not accepted', tcpPacket(to), true, 'local', { addresses: [] }],
    ['the TTL is not checked', tcpPacket({ ...to, ttl: 1 }), false, 'local, restored'],
  ])('%s', (_what, packet, fromMember, verdict, changes = {}) => {
    expect(destination(changes).send(packet, { fromMember })).toBe(verdict)
  })

  it('the checksum is verified with the address on the wire', () => {
    const h = destination()
    const broken = tcpPacket(to)
    broken[36] = broken[36]! ^ 1
    expect(h.send(broken)).toBe('drop tcp-checksum')
    expect(h.send(broken, { checksumKnown: true })).toBe('local, restored')
  })

  it('flows are keyed by the VIP, served locally and never redirected again', () => {
    const h = destination()
    expect(h.send(tcpPacket(to))).toBe('local, restored')
    expect([h.count('flowsReceived'), h.count('packetsRestored')]).toEqual([1, 1])
    expect(h.send(tcpPacket({ flags: 'A', sequence: 1_001 })), 'the same flow at the VIP').toBe('local')
    expect(h.core.flows.destination[0]).not.toBe(SELF + 1)
    expect(h.count('orphansLocal')).toBe(0)
  })

  it('non-first fragments follow the first: restored to the VIP, or delivered unchanged', () => {
    const h = destination()
    const later = fragment({ id: 9, fragmentOffset: 80 })
    expect(h.send(first(53))).toBe('local, restored')
    expect(h.core.packet.isFirstFragment).toBe(true)
    expect(h.send(later)).toBe('local, restored')
    expect(h.send(fragment({ id: 9, fragmentOffset: 40 }))).toBe('drop fragment-overlap')
    expect(h.send(first(5_353))).toBe('local')
    expect(h.send(later)).toBe('local')
  })

  it('an out-of-order fragment from any sender is buffered under its wire address', () => {
    const h = destination()
    expect(h.send(fragment({ id: 9, fragmentOffset: 80 }), { fromMember: true })).toBe('wait')
    expect(h.core.packet.destination).toBe(parseIpv4(HERE))
    h.send(first(53))
    expect(h.core.packet.destination, 'by which those that wait are found').toBe(parseIpv4(HERE))
  })
})
