/** Tests both tunnel endpoints: RFC 2003 byte for byte against another implementation, and all of RFC 6040. */
import { describe, expect, it } from 'vitest'
import { DROP } from '../../../datapath/counters.ts'
import { parseMac } from '../../../system/ip/bytes.ts'
import { decrementTtl, ipv4HeaderValid } from '../../../datapath/packet/checksum.ts'
import { writeOuterHeader } from '../../../datapath/packet/ipip.ts'
import { IpView } from '../../../datapath/packet/ip-view.ts'
import { OUTER_HEADER_BYTES } from '../../../datapath/snapshot.ts'
import { type Harness, C } from '../../../lab/harness/core-harness.ts'
import { familyInUse, ipipPacket, ipPacket, pattern, tcpPacket } from '../../../lab/harness/packets.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'

/** @param Kind what decides about packets: the core alone, or behind the programs in the kernel */
export function tunnelRules(Kind: typeof Harness): void {
  const REWRITER = '10.1.0.1'
  const DESTINATION = '10.2.0.1'

  /** Encapsulates a packet as the packet loop does for the verdict `ipip`. */
  function encapsulated(inner: Uint8Array, id: number): Uint8Array {
    const out = new Uint8Array(OUTER_HEADER_BYTES + inner.length)
    out.set(inner, OUTER_HEADER_BYTES)
    const view = new IpView()
    expect(view.parse(out, OUTER_HEADER_BYTES, inner.length)).toBe(0)
    decrementTtl(out, OUTER_HEADER_BYTES)
    const [from, to] = [parseIpv4(REWRITER), parseIpv4(DESTINATION)]
    writeOuterHeader(out, 0, inner.length, view.tos, view.dontFragment, id, from, to, view.isIpv6)
    return out
  }

  const isIpv4 = familyInUse() === 4

  /** TOS or traffic class of the packet in a tunnel. */
  function innerTos(packet: Uint8Array): number {
    const view = new IpView()
    expect(view.parse(packet, OUTER_HEADER_BYTES, packet.length - OUTER_HEADER_BYTES)).toBe(0)
    return view.tos
  }

  const hex = (text: string): Uint8Array => Uint8Array.from(Buffer.from(text.replaceAll(/\s/g, ''), 'hex'))
  const text = (bytes: Uint8Array): string => Buffer.from(bytes).toString('hex')

  /** Packets written by Scapy 2.5.0: one from 10.9.0.9 or a router, and the same one in a tunnel from 10.1.0.1 to 10.2.0.1. */
  const GOLDEN: readonly [name: string, id: number, before: string, after: string][] = [
    [
      'a SYN with options, DF',
      1,
      `4500003c12344000400614110a0900090a010065
     9c400050000003e800000000a002faf0981e0000020405b40402080a000000010000000001030307`,
      `4500005000014000400426a50a0100010a020001 4500003c123440003f0615110a0900090a010065
     9c400050000003e800000000a002faf0981e0000020405b40402080a000000010000000001030307`,
    ],
    [
      'UDP with DF clear, DSCP EF, TTL 2',
      2,
      '45b80024000700000211a3930a0900090a010065 14e9003500101b787175657374696f6e',
      `45b8003800020000400466040a0100010a020001 45b80024000700000111a4930a0900090a010065
     14e9003500101b787175657374696f6e`,
    ],
    [
      'ECT(0) data with IP options',
      0xabcd,
      '4602002dffff4000ff06644f0a0900090a01006501010101 00010050ffffffff000000055018000122fd000078',
      `45020041abcd400040047ae50a0100010a020001 4602002dffff4000fe06654f0a0900090a01006501010101
     00010050ffffffff000000055018000122fd000078`,
    ],
    [
      'ICMP fragmentation needed, DSCP CS6',
      3,
      `45c00044000900003f0165840a0900fe0a010065 030411ca00000578
     450005dc00034000400620a20a0100650a09000900509c40000000010000000250102000d9150000`,
      `45c0005800030000400465db0a0100010a020001 45c00044000900003e0166840a0900fe0a010065 030411ca00000578
     450005dc00034000400620a20a0100650a09000900509c40000000010000000250102000d9150000`,
    ],
    [
      'a first fragment',
      4,
      '4500002c004d2000400646080a0900090a010065 9c400050000003e900000001501000091111000061626364',
      `4500004000040000400466b20a0100010a020001 4500002c004d20003f0647080a0900090a010065
     9c400050000003e900000001501000091111000061626364`,
    ],
  ]

  describe.each(isIpv4 ? ['RFC 2003'] : [])('%s', () => {
    it.each(GOLDEN)('%s is encapsulated byte for byte', (_name, id, before, after) => {
      expect(text(encapsulated(hex(before), id))).toBe(text(hex(after)))
    })

    it.each(GOLDEN)('%s is decapsulated byte for byte', (_name, _id, before, after) => {
      const h = new Kind({}, 1_024, { own: DESTINATION })
      h.change({ self: C })
      const packet = hex(after)
      expect(h.core.decide(packet, 0, packet.length, false, false, h.nowMs)).toBe(1)
      expect(h.core.packet.stripped).toBe(20)
      const oneHopOn = hex(before)
      decrementTtl(oneHopOn, 0)
      expect(text(packet.subarray(20))).toBe(text(oneHopOn))
    })

    it('other encapsulators are accepted: outer options, a low TTL, DF not copied', () => {
      // The packet is also by Scapy: 10.1.0.2 → 10.1.0.1.
      const packet = hex(`46000040beef00000304e1c40a0100020a01000101010101
                        45000028123440003c0618250a0900090a010065 9c400050000003e8000000005002faf000020000`)
      const h = new Kind()
      expect(h.core.decide(packet, 0, packet.length, false, false, h.nowMs)).toBe(1)
      expect([h.core.packet.stripped, h.core.packet.offset, h.core.packet.totalBytes]).toEqual([24, 24, 40])
      expect(text(packet.subarray(24))).toBe(
        '45000028123440003c0618250a0900090a0100659c400050000003e8000000005002faf000020000',
      )
    })
  })

  describe('a tunnel', () => {
    const ttls: [ttl: number, verdict: string][] = [
      [0, 'drop ip-ttl'],
      [1, 'drop ip-ttl'],
      [2, 'ipip c'],
      [255, 'ipip c'],
    ]
    it.each(ttls)('TTL %i before the tunnel: %s', (ttl, verdict) => {
      expect(new Kind({ ring: Uint16Array.of(C) }).send(tcpPacket({ ttl }))).toBe(verdict)
    })

    it('an inner TTL of 1 is enough for local delivery', () => {
      expect(new Kind().send(ipipPacket({ ttl: 1 }, tcpPacket({ ttl: 1 })))).toBe('local')
    })

    it('the outer header has TTL 64, the inner DSCP and DF, and a valid checksum', () => {
      for (const [tos, dontFragment] of [
        [0, true],
        [0xb8, false],
        [0xff, true],
      ] as const) {
        const out = encapsulated(tcpPacket({ tos, dontFragment, ttl: 9 }), 5)
        const isWhole = dontFragment || !isIpv4
        const fields = [out[1], out[6], out[8], out[9], out[isIpv4 ? 28 : 27]]
        expect(fields).toEqual([tos, isWhole ? 0x40 : 0, 64, isIpv4 ? 4 : 41, 8])
        expect(ipv4HeaderValid(out, 0, 20) && (!isIpv4 || ipv4HeaderValid(out, 20, 20))).toBe(true)
      }
    })
  })

  const NOT_ECT = 0
  const ECT1 = 1
  const ECT0 = 2
  const CE = 3
  const ECN_NAMES = ['Not-ECT', 'ECT(1)', 'ECT(0)', 'CE']

  describe('RFC 6040', () => {
    it.each([NOT_ECT, ECT1, ECT0, CE])('normal mode, figure 3: the outer ECN is the inner one (%i)', (ecn) => {
      const out = encapsulated(tcpPacket({ tos: 0xb8 | ecn }), 1)
      expect([out[1], innerTos(out)]).toEqual([0xb8 | ecn, 0xb8 | ecn])
    })

    /** Table of RFC 6040's figure 4: by inner ECN, what leaves for outer Not-ECT, ECT(0), ECT(1), CE. */
    const figure4: [inner: number, out: (number | 'drop')[]][] = [
      [NOT_ECT, [NOT_ECT, NOT_ECT, NOT_ECT, 'drop']],
      [ECT0, [ECT0, ECT0, ECT1, CE]],
      [ECT1, [ECT1, ECT1, ECT1, CE]],
      [CE, [CE, CE, CE, CE]],
    ]
    const rows = figure4.flatMap(([inner, results]) =>
      [NOT_ECT, ECT0, ECT1, CE].map((outer, i) => {
        const after = results[i]!
        const name = after === 'drop' ? after : ECN_NAMES[after]!
        return { inner, outer, after, name: `${ECN_NAMES[inner]} in ${ECN_NAMES[outer]}: ${name}` }
      }),
    )
    it.each(rows)('figure 4, $name', ({ inner, outer, after }) => {
      const h = new Kind()
      const packet = ipipPacket({ tos: 0x48 | outer }, tcpPacket({ tos: 0xb8 | inner }))
      const verdict = h.core.decide(packet, 0, packet.length, false, false, h.nowMs)
      if (after === 'drop') {
        expect([verdict, h.core.packet.dropReason]).toEqual([4, DROP['ipip-ecn']])
        return
      }
      expect([verdict, innerTos(packet)], 'the inner DSCP stays').toEqual([1, 0xb8 | after])
      if (isIpv4) expect(ipv4HeaderValid(packet, 20, 20)).toBe(true)
    })
  })

  describe('tunnel packets of a peer that enables encryption', () => {
    const inner = tcpPacket()
    /** Makes a host whose peers all encrypt from now on. @param wgIngress index of the interface on which WireGuard delivers */
    function encrypting(wgIngress: number): Harness {
      const h = new Kind({ localLimit: 0, ring: Uint16Array.from([C]) })
      h.change({
        members: h.snapshot.members.map((one) => one && { ...one, encrypted: true as const }),
        wireguard: { ifindex: 5, mtu: 1_420, wgIngress: { ifindex: wgIngress, mac: parseMac('02:00:00:00:00:77') } },
      })
      return h
    }

    it('are accepted unencrypted for one minute, while its eBPF programs may lag, and no longer', () => {
      const h = encrypting(6)
      h.nowMs += 59_000
      expect(h.send(ipipPacket({}, inner))).toBe('local')
      h.nowMs += 2_000
      expect(h.send(ipipPacket({}, tcpPacket({ sourcePort: 5 })))).toBe('drop ipip-clear')
    })

    it('are accepted from WireGuard', () => {
      // The inlet has the index of the interface in the kernel's test runs.
      const h = encrypting(1)
      h.core.packet.isDecrypted = true
      h.nowMs += 61_000
      expect(h.send(ipipPacket({}, inner))).toBe('local')
      expect(h.send(ipipPacket({ source: '192.0.2.1' }, inner))).toBe('drop ipip-stranger')
    })

    it('are sent through WireGuard, which needs no neighbor entry', () => {
      expect(encrypting(6).send(tcpPacket())).toBe(Kind.isAlone ? 'ipip c' : 'ipip to 10.2.0.1 by 02:00:00:00:00:00')
    })
  })

  // Engines ask each other by IPv4.
  if (!isIpv4) return

  describe('path probes', () => {
    const probe = (fields = {}): Uint8Array => ipPacket({ source: '10.1.0.2', ...fields, protocol: 253 }, pattern(12))
    const rows: [name: string, packet: Uint8Array, fromMember: boolean, verdict: string][] = [
      ["a member's frame", probe(), true, 'probe'],
      ["a stranger's frame", probe({ source: '10.9.0.9' }), false, 'drop probe-stranger'],
      ['a peer address from an unknown MAC', probe(), false, 'drop probe-stranger'],
      ['tunneled from a peer, to the node IP', ipipPacket({}, probe({ destination: '10.1.0.1' })), false, 'probe'],
      ['tunneled from a peer, to a VIP', ipipPacket({}, probe()), false, 'probe'],
      ['tunneled from an unknown sender', ipipPacket({ source: '192.0.2.1' }, probe()), false, 'drop ipip-stranger'],
      ['to an address that is not a VIP', probe({ destination: '10.1.0.50' }), true, 'local'],
      ['truncated in the tunnel', ipipPacket({}, probe().subarray(0, 25)), false, 'drop ip-total-length'],
      ['a later fragment in a tunnel', ipipPacket({}, probe({ fragmentOffset: 8 })), false, 'drop ipip-inner-protocol'],
    ]
    it.each(rows)('%s', (_name, packet, fromMember, verdict) => {
      const h = new Kind()
      expect(h.send(packet, { fromMember })).toBe(verdict)
      expect(h.count('probesReceived')).toBe(verdict === 'probe' ? 1 : 0)
      if (verdict === 'probe') {
        expect(h.core.packet.protocol).toBe(253)
        expect(h.core.packet.stripped).toBe(packet.length === 52 ? 20 : 0)
      }
    })
  })
}
