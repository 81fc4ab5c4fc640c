/** Tests IP fragment tracking and the queue of out-of-order fragments. */
import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { DROP } from '../../../datapath/counters.ts'
import { IpView } from '../../../datapath/packet/ip-view.ts'
import { type Harness, B, C, P2, SELF } from '../../../lab/harness/core-harness.ts'
import {
  familyInUse,
  icmpError,
  ipipPacket,
  ipPacket,
  pattern,
  tcpPacket,
  udpPacket,
} from '../../../lab/harness/packets.ts'
import { FragmentQueue } from '../../../datapath/rules/fragments.ts'

/** @param Kind what decides about packets: the core alone, or behind the programs in the kernel */
export function fragmentRules(Kind: typeof Harness): void {
  /** Cuts a packet into pieces: the header and `first` bytes of payload, then pieces of `size` bytes. */
  function pieces(packet: Uint8Array, first: number, size: number, id: number): Uint8Array[] {
    const whole = new IpView()
    whole.parse(packet, 0, packet.length)
    const payload = packet.subarray(whole.headerBytes)
    const out: Uint8Array[] = []
    // The last four bytes of an address say which it is.
    const source = [...packet.subarray(whole.isIpv6 ? 20 : 12).subarray(0, 4)].join('.')
    const destination = [...packet.subarray(whole.isIpv6 ? 36 : 16).subarray(0, 4)].join('.')
    for (let at = 0; at < payload.length; at += at === 0 ? first : size) {
      const end = Math.min(payload.length, at + (at === 0 ? first : size))
      const more = end < payload.length
      const fields = { source, destination, protocol: whole.protocol, id, dontFragment: false, fragmentOffset: at }
      out.push(ipPacket({ ...fields, moreFragments: more }, payload.subarray(at, end)))
    }
    return out
  }

  /** The core with what the packet loop does around it: early fragments wait, and are decided again. */
  class Loop extends Kind {
    readonly early = new FragmentQueue(64 * 1024, 64, 2_000)

    /** Sends a frame. @returns each packet that left with its verdict, in order */
    frame(packet: Uint8Array, fromMember = false): [packet: Uint8Array, verdict: string][] {
      const verdict = this.send(packet, { fromMember })
      if (verdict === 'wait') {
        this.early.keep(this.core.packet, packet, 0, packet.length, this.nowMs)
        return []
      }
      const out: [Uint8Array, string][] = [[packet, verdict]]
      if (!this.core.packet.isFirstFragment) return out
      const { source, destination, id, protocol } = this.core.packet
      const slot = new Uint8Array(65_535)
      for (;;) {
        const length = this.early.take({ source, destination, id, protocol }, slot, 0)
        if (length === 0) return out
        out.push(...this.frame(slot.slice(0, length), fromMember))
      }
    }
  }

  /** Sends packets to a new node. @returns the verdicts of those that left */
  function verdictsOf(packets: readonly Uint8Array[], fromMember = false): string[] {
    const h = new Loop()
    const verdicts = packets.flatMap((packet) => h.frame(packet, fromMember)).map(([, verdict]) => verdict)
    h.close()
    return verdicts
  }

  function permutations<T>(items: readonly T[]): T[][] {
    if (items.length < 2) return [[...items]]
    return items.flatMap((item, i) => permutations(items.toSpliced(i, 1)).map((rest) => [item, ...rest]))
  }

  describe('fragments', () => {
    const big = pattern(4_000)
    const routings = [
      ['stateful', {}],
      ['stateless', { stateless: true, ring: Uint16Array.from([SELF, B, C]) }],
    ] as const

    describe.each(routings)('%s', (_name, table) => {
      it("in any order, each goes once to the datagram's backend node, in arrival order after the first", () => {
        const seen = new Set<string>()
        const h = new Loop(table)
        let id = 0
        for (const order of permutations([0, 1, 2, 3])) {
          const whole = udpPacket({ sourcePort: ++id, payload: big })
          const parts = pieces(whole, 1_480, 1_480, id)
          parts.push(parts[2]!.slice()) // a duplicate
          const sent = [...order, 4].filter((i) => i < parts.length).map((i) => parts[i]!)
          const left = sent.flatMap((part) => h.frame(part))
          expect(left.map(([part]) => part)).toHaveLength(sent.length)
          const first = left[0]!
          expect(first[0], 'the first fragment leaves first').toEqual(parts[0])
          expect(new Set(left.map(([, verdict]) => verdict)).size, `${order.join()}: one way`).toBe(1)
          expect(h.send(whole), 'as its flow').toBe(first[1])
          const before = sent.slice(0, sent.indexOf(parts[0]!))
          expect(left.slice(1, 1 + before.length).map(([part]) => part)).toEqual(before)
          seen.add(first[1])
        }
        expect(seen.size).toBeGreaterThan(1)
        expect([h.early.waiting, h.early.dropped]).toEqual([0, 0])
      })

      it('of a TCP segment follow its flow', () => {
        const h = new Loop(table)
        for (const sourcePort of [1, 2, 3, 4, 5, 6]) {
          const verdict = h.send(tcpPacket({ sourcePort }))
          const parts = pieces(
            tcpPacket({ sourcePort, flags: 'A', sequence: 1_001, payload: big }),
            24,
            1_480,
            sourcePort,
          )
          const left = parts.toReversed().flatMap((part) => h.frame(part))
          expect(left.map((it) => it[1])).toEqual(parts.map(() => verdict))
        }
      })
    })

    it('from a peer are delivered locally at once, tunneled or not, in any order', () => {
      const parts = pieces(udpPacket({ sourcePort: 1, payload: big }), 1_480, 1_480, 5)
      for (const order of permutations(parts)) {
        expect(verdictsOf(order, true)).toEqual(order.map(() => 'local'))
        const tunnel = new Loop()
        expect(order.map((part) => tunnel.send(ipipPacket({}, part)))).toEqual(order.map(() => 'local'))
        tunnel.close()
      }
    })

    it('of a large ping are delivered locally, in any order', () => {
      const ping = ipPacket({ protocol: 1 }, Uint8Array.from([8, 0, 0, 0, 0, 1, 0, 1, ...big]))
      for (const order of permutations(pieces(ping, 1_480, 1_480, 6))) {
        expect(order.flatMap((part) => verdictsOf([part])).every((verdict) => verdict === 'local')).toBe(true)
        expect(verdictsOf(order)).toEqual(order.map(() => 'local'))
      }
    })

    it('of an ICMP error follow the quoted flow', () => {
      const h = new Loop()
      expect(h.send(udpPacket({ sourcePort: 1 }))).toBe('mac b')
      const quoted = udpPacket({ source: '10.1.0.101', sourcePort: 53, destination: '10.9.0.9', destinationPort: 1 })
      const parts = pieces(icmpError({}, 3, 3, Uint8Array.from([...quoted, ...pattern(40)])), 64, 64, 7)
      expect(parts.toReversed().flatMap((part) => h.frame(part))).toHaveLength(parts.length)
      expect(parts.flatMap((part) => h.frame(part)).map((it) => it[1])).toEqual(parts.map(() => 'mac b'))
    })

    const later = (id: number, offset = 64): Uint8Array =>
      ipPacket({ id, protocol: 6, fragmentOffset: offset, dontFragment: false }, pattern(40))
    const first = { dontFragment: false, moreFragments: true, payload: pattern(44), flags: 'A', sequence: 1_001 }

    it('follow the first fragment for two seconds', () => {
      const h = new Kind()
      h.send(tcpPacket({ sourcePort: 1 }))
      expect(h.send(tcpPacket({ ...first, sourcePort: 1, id: 77 }))).toBe('mac b')
      expect([h.send(later(77)), h.send(later(78))]).toEqual(['mac b', 'wait'])
      h.nowMs += 2_001
      expect(h.send(later(77))).toBe('wait')
    })

    it('of interleaved datagrams do not evict one another', () => {
      const h = new Kind()
      h.send(tcpPacket({ sourcePort: 1 }))
      for (let round = 0; round < 200; round++) {
        const ids = Array.from({ length: 10 }, (_, i) => 10 * round + i + 1)
        h.nowMs++
        for (const id of ids) h.send(tcpPacket({ ...first, sourcePort: 1, id }))
        expect(ids.filter((id) => h.send(later(id)) !== 'mac b')).toEqual([])
      }
    })

    it('are held or dropped if the first fragment was', () => {
      const h = new Loop()
      expect(h.frame(tcpPacket({ ...first, destination: P2, id: 1 })).map((it) => it[1])).toEqual(['hold'])
      const toP2 = ipPacket({ id: 1, destination: P2, fragmentOffset: 64, dontFragment: false }, pattern(8))
      expect(h.send(toP2)).toBe('hold')
      h.send(tcpPacket({ sourcePort: 1 }))
      h.changeMember(B, { generation: 2 })
      expect(h.frame(later(2))).toEqual([])
      const verdicts = h.frame(tcpPacket({ ...first, sourcePort: 1, id: 2 })).map((it) => it[1])
      expect(verdicts).toEqual(['drop destination-gone', 'drop fragment-refused'])
    })

    it('a newer datagram with the same ID replaces the entry; another source, destination or protocol does not', () => {
      const h = new Kind()
      h.send(tcpPacket({ sourcePort: 1 }))
      h.send(tcpPacket({ sourcePort: 2 }))
      expect(h.send(tcpPacket({ ...first, sourcePort: 1, id: 1 }))).toBe('mac b')
      const fields = { id: 1, fragmentOffset: 64, dontFragment: false }
      expect(h.send(ipPacket({ ...fields, source: '10.9.0.8' }, pattern(8)))).toBe('wait')
      expect(h.send(ipPacket({ ...fields, destination: P2 }, pattern(8)))).toBe('wait')
      // The same id with another protocol is another datagram in IPv4 alone: IPv6 does not use an id for two protocols.
      if (familyInUse() === 4) expect(h.send(ipPacket({ ...fields, protocol: 17 }, pattern(8)))).toBe('wait')
      expect(h.send(tcpPacket({ ...first, sourcePort: 2, id: 1 }))).toBe('ipip c')
      expect(h.send(later(1))).toBe('ipip c')
    })

    it('are never forwarded to a node index that was reassigned', () => {
      const h = new Kind()
      h.send(tcpPacket({ sourcePort: 1 }))
      h.send(tcpPacket({ ...first, sourcePort: 1, id: 1 }))
      h.changeMember(B, { id: 'other', generation: 2 })
      expect(h.send(later(1))).toBe('drop destination-gone')
    })

    const hostile: [name: string, packet: Uint8Array, reason: keyof typeof DROP][] = [
      [
        'a first fragment with 8 bytes of TCP header',
        ipPacket({ moreFragments: true, dontFragment: false }, pattern(8)),
        'fragment-tiny',
      ],
      [
        'a first fragment with 16 bytes of TCP header',
        ipPacket({ moreFragments: true, dontFragment: false }, pattern(16)),
        'fragment-tiny',
      ],
      [
        'a first fragment that ends within the TCP options',
        ipPacket(
          { moreFragments: true, dontFragment: false },
          tcpPacket({ flags: 'A', tcpOptions: pattern(40) }).slice(-60, -36),
        ),
        'fragment-tiny',
      ],
      ['a TCP fragment at offset 8', later(1, 8), 'fragment-overlap'],
      ['a TCP fragment at offset 16', later(1, 16), 'fragment-overlap'],
      ['a fragment that overlaps the first', later(9, 56), 'fragment-overlap'],
      ['a fragment that ends beyond 65,535 bytes', later(1, 65_528), 'fragment-length'],
      ['a fragmented SYN', tcpPacket({ ...first, flags: 'S' }), 'fragment-flags'],
      ['a fragmented RST', tcpPacket({ ...first, flags: 'R' }), 'fragment-flags'],
      [
        'a first fragment without a complete UDP header',
        ipPacket({ protocol: 17, moreFragments: true }, pattern(4)),
        'udp-truncated',
      ],
    ]
    it.each(hostile)('%s: dropped and counted', (_name, packet, reason) => {
      const h = new Kind()
      h.send(tcpPacket({ sourcePort: 1 }))
      expect(h.send(tcpPacket({ ...first, sourcePort: 1, id: 9 }))).toBe('mac b')
      expect(h.send(packet)).toBe(`drop ${reason}`)
      expect(h.shared.values[DROP[reason]]).toBe(1)
    })
  })

  describe('out-of-order fragment queues', () => {
    const view = (id: number, length: number): { view: IpView; packet: Uint8Array } => {
      const packet = ipPacket({ id, fragmentOffset: 64, dontFragment: false }, pattern(length))
      packet.set([id], packet.length - 1)
      const parsed = new IpView()
      expect(parsed.parse(packet, 0, packet.length)).toBe(0)
      return { view: parsed, packet }
    }

    it('never exceed their limits, and return fragments in order', async () => {
      const datagram = fc.record({ id: fc.integer({ min: 1, max: 6 }), length: fc.integer({ min: 1, max: 400 }) })
      const operation = fc.oneof(
        { weight: 6, arbitrary: datagram.map((it) => ({ ...it, kind: 'keep' as const })) },
        { weight: 2, arbitrary: datagram.map((it) => ({ ...it, kind: 'take' as const })) },
        { weight: 1, arbitrary: datagram.map((it) => ({ ...it, kind: 'pass' as const })) },
      )
      await fc.assert(
        fc.property(fc.array(operation, { maxLength: 200 }), (operations) => {
          const early = new FragmentQueue(2_048, 8, 2_000)
          const out = new Uint8Array(1_000)
          let model: { id: number; packet: Uint8Array; sinceMs: number }[] = []
          let kept = 0
          let taken = 0
          let nowMs = 0
          for (const { kind, id, length } of operations) {
            if (kind === 'keep') {
              const { view: parsed, packet } = view(id, length)
              early.keep(parsed, packet, 0, packet.length, nowMs)
              model.push({ id, packet, sinceMs: nowMs })
              kept++
            } else if (kind === 'take') {
              const { view: parsed } = view(id, 1)
              const bytes = early.take(parsed, out, 10)
              // The model's oldest packets, those before the one that came back, may have given way to newer ones.
              const at = model.findIndex(
                (it) => it.id === id && Buffer.compare(it.packet, out.subarray(10, 10 + bytes)) === 0,
              )
              if (bytes > 0) {
                expect(at).toBeGreaterThanOrEqual(0)
                model.splice(at, 1)
                taken++
              }
            } else {
              nowMs += length * 4
              early.expire(nowMs)
              model = model.filter((it) => it.sinceMs + 2_000 > nowMs)
            }
            expect(early.waiting).toBeLessThanOrEqual(Math.min(8, model.length))
            expect(early.waiting + early.dropped + taken).toBe(kept)
          }
        }),
        { numRuns: 300 },
      )
    })

    it('evict the oldest fragment at the packet or byte limit', () => {
      for (const [bytesMax, packetsMax] of [
        [100_000, 4],
        [4 * view(1, 100).packet.length, 100],
      ] as const) {
        const early = new FragmentQueue(bytesMax, packetsMax, 2_000)
        for (let id = 1; id <= 10; id++) {
          const { view: parsed, packet } = view(id, 100)
          early.keep(parsed, packet, 0, packet.length, 0)
        }
        const out = new Uint8Array(200)
        const { length } = view(1, 100).packet
        const left = Array.from({ length: 10 }, (_, i) => early.take(view(i + 1, 1).view, out, 0))
        expect(left).toEqual([0, 0, 0, 0, 0, 0, length, length, length, length])
        expect([early.waiting, early.dropped]).toEqual([0, 6])
      }
    })

    it('reject a fragment larger than the whole buffer', () => {
      const early = new FragmentQueue(100, 4, 2_000)
      const { view: parsed, packet } = view(1, 100)
      early.keep(parsed, packet, 0, packet.length, 0)
      expect([early.waiting, early.dropped]).toEqual([0, 1])
    })

    it('keep fragments for two seconds and no longer', () => {
      const early = new FragmentQueue()
      const { view: parsed, packet } = view(1, 100)
      early.keep(parsed, packet, 0, packet.length, 0)
      early.expire(1_999)
      expect(early.waiting).toBe(1)
      early.expire(2_000)
      expect([early.waiting, early.dropped]).toEqual([0, 1])
    })
  })
}
