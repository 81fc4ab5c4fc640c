/** Tests node-IP mode against each rule in docs/design/node-ip.md. */
import { beforeEach, describe, expect, it } from 'vitest'
import { put16 } from '../../../system/ip/bytes.ts'
import { setIpv4Checksum } from '../../../datapath/packet/checksum.ts'
import type { SnapshotTable } from '../../../datapath/snapshot.ts'
import { B, C, type Harness, P1, vip, SELF } from '../../../lab/harness/core-harness.ts'
import {
  familyInUse,
  icmpError,
  ipipPacket,
  ipPacket,
  pattern,
  tcpPacket,
  udpPacket,
  type IpFields,
} from '../../../lab/harness/packets.ts'

/** @param Kind what decides about packets: the core alone, or behind the programs in the kernel */
export function ownAddressRules(Kind: typeof Harness): void {
  /** Host a's own address and its inner one, and the two of host c, whose node address is another one. */
  const [OWN, INNER, OWN_OF_C, THEIRS] = ['10.1.0.1', '250.1.0.1', '10.3.0.1', '250.3.0.1']
  const CLIENT = '10.9.0.9'
  const [FROM_B, FROM_C] = [{ source: '10.1.0.2' }, { source: '10.2.0.1' }]
  const ECHO = Uint8Array.of(8, 0, 0xf7, 0xff, 0, 0, 0, 0)

  function cluster(table: Partial<SnapshotTable> = {}): Harness {
    const h = new Kind(table)
    const flowMisses = { do: 'local' } as const
    h.change({
      addresses: [
        ...h.snapshot.addresses,
        { ...vip(INNER), role: 'other', isRouted: true, flowMisses, own: vip(OWN) },
        { ...vip(THEIRS), role: 'other', flowMisses, entryNode: C },
      ],
    })
    return h
  }

  /** Answer of a server at an inner address. */
  const answer = (fields: Parameters<typeof tcpPacket>[0] = {}): Uint8Array =>
    tcpPacket({ source: INNER, destination: CLIENT, sourcePort: 80, destinationPort: 1, flags: 'SA', ...fields })
  const said = (fields: Parameters<typeof udpPacket>[0] = {}): Uint8Array =>
    udpPacket({ source: INNER, destination: CLIENT, sourcePort: 53, destinationPort: 2, ...fields })
  const later = (fields: IpFields, bytes = 40): Uint8Array =>
    ipPacket({ protocol: 17, dontFragment: false, fragmentOffset: 64, id: 7, ...fields }, pattern(bytes))
  const first = { dontFragment: false, moreFragments: true, id: 7, payload: pattern(56) }

  describe('on the entry node, packets to the node IP', () => {
    const to = { destination: OWN }

    it('on a service port belong to flows of the alias address, and are forwarded only in tunnels', () => {
      const h = cluster()
      expect(h.send(tcpPacket({ ...to, sourcePort: 1 }))).toBe('ipip b')
      expect(h.send(tcpPacket({ ...to, sourcePort: 2 }))).toBe('ipip c')
      expect(h.send(tcpPacket({ ...to, sourcePort: 1, flags: 'A', sequence: 1_001 }))).toBe('ipip b')
      expect(h.send(tcpPacket({ ...to, sourcePort: 2, flags: 'A', sequence: 1_001 }))).toBe('ipip c')
      expect(h.send(udpPacket({ ...to, sourcePort: 3 }))).toBe('ipip b')
      expect(h.send(tcpPacket({ sourcePort: 4 })), 'of the others as ever').toBe('ipip c')
      expect(h.send(tcpPacket({ sourcePort: 5 }))).toBe('mac b')
      h.keepUp()
      const { flows } = h.core
      const ofInner = [...flows.used()].filter((i) => flows.vip[i] === vip(INNER).address)
      expect(ofInner).toHaveLength(3)
    })

    it('are reset while the node stops, unlike the flows of a VIP', () => {
      const h = cluster({ ring: Uint16Array.of(C) })
      const ack = { flags: 'A', sequence: 1_001, acknowledgement: 5_000 }
      for (const flow of [{ ...to, sourcePort: 1 }, { ...to, sourcePort: 2 }, { sourcePort: 3 }]) {
        h.send(tcpPacket(flow))
        h.send(tcpPacket({ ...flow, ...ack }))
      }
      h.keepUp()
      h.change({ addresses: h.snapshot.addresses.map((one) => (one.own ? { ...one, isClosing: true } : one)) })
      expect(h.send(tcpPacket({ ...to, sourcePort: 1, ...ack }))).toBe('reset 5000')
      expect(h.send(tcpPacket({ sourcePort: 3, ...ack }))).toBe('ipip c')
      const sent = new Set<string>()
      for (let step = 0; step < 500; step++) {
        h.core.dead.step(++h.nowMs, (_client, _alias, ports, sequence) => sent.add(`${ports >>> 16} ${sequence}`))
      }
      expect(sent).toEqual(new Set(['1 5000', '2 5000']))
    })

    it('stay local if they begin while the node stops, unlike the flows of a VIP', () => {
      const h = cluster({ ring: Uint16Array.of(C), localLimit: 0 })
      h.change({ addresses: h.snapshot.addresses.map((one) => (one.own ? { ...one, isClosing: true } : one)) })
      const ack = { flags: 'A', sequence: 1_001, acknowledgement: 5_000 }
      const packets = [tcpPacket(to), tcpPacket({ ...to, ...ack }), udpPacket(to), tcpPacket({ sourcePort: 3 })]
      expect(packets.map((packet) => h.send(packet))).toEqual(['local', 'local', 'local', 'ipip c'])
    })

    it('are delivered locally and unchanged below the local limit', () => {
      const h = cluster({ localLimit: Infinity })
      for (const packet of [tcpPacket(to), tcpPacket({ ...to, flags: 'A', sequence: 1_001 }), udpPacket(to)]) {
        expect(h.send(packet)).toBe('local')
      }
      expect(h.count('packetsRestored')).toBe(0)
    })

    const others: (readonly [what: string, packet: () => Uint8Array])[] = [
      ['another port', () => tcpPacket({ ...to, destinationPort: 22 })],
      ['a mid-stream packet on that port', () => tcpPacket({ ...to, destinationPort: 22, flags: 'A' })],
      ['a service port with the wrong protocol', () => udpPacket({ ...to, destinationPort: 80 })],
      ['an echo request', () => ipPacket({ ...to, protocol: 1 }, ECHO)],
      ['another protocol', () => ipPacket({ ...to, protocol: 47 }, pattern(9))],
      ['a later fragment of another protocol', () => later({ ...to, protocol: 47 })],
      ['a path probe that the kernel punts', () => ipPacket({ ...to, protocol: 253 }, pattern(24))],
      ['a peer as client, which must not be redirected to itself', () => tcpPacket({ ...to, source: OWN_OF_C })],
      ['this node as client', () => tcpPacket({ ...to, source: OWN })],
      ['a VIP as client', () => tcpPacket({ ...to, source: P1 })],
      ['the same with UDP', () => udpPacket({ ...to, source: OWN_OF_C })],
      // This row is of IPv4, as node addresses are.
      ...(familyInUse() === 4 ? [['a peer using its node IP', () => tcpPacket({ ...to, ...FROM_B })] as const] : []),
    ]
    it.each(others)('are left to the host: %s', (_what, packet) => {
      expect(cluster().send(packet())).toBe('local')
    })

    it('of a stateless service are all left to the host if a peer is the client', () => {
      const h = cluster({ stateless: true, ring: Uint16Array.of(B) })
      for (const flags of ['A', 'S', 'A']) expect(h.send(tcpPacket({ ...to, source: OWN_OF_C, flags }))).toBe('local')
    })

    it('that are ICMP errors follow the quoted flow, matched by its on-wire address', () => {
      const h = cluster()
      h.send(tcpPacket({ ...to, sourcePort: 1 }))
      const about = (source: string, sourcePort: number, destinationPort = 1) => {
        const quoted = tcpPacket({ source, destination: CLIENT, sourcePort, destinationPort, flags: 'A' })
        return h.send(icmpError({ ...to, source: '10.9.0.254' }, 3, 4, quoted))
      }
      expect(about(OWN, 80)).toBe('ipip b')
      expect(about(OWN, 80, 9), 'a flow that nobody knows').toBe('local')
      expect(about(OWN, 22)).toBe('local')
      expect(about(INNER, 80), 'nobody outside knows that one').toBe('local')
    })

    it('that are later fragments follow the first fragment or wait for it', () => {
      const h = cluster()
      expect(h.send(later(to))).toBe('wait')
      expect(h.send(udpPacket({ ...to, ...first }))).toBe('ipip b')
      expect(h.send(later(to))).toBe('ipip b')
      expect(h.send(udpPacket({ ...to, ...first, destinationPort: 5_353 }))).toBe('local')
      expect(h.send(later(to))).toBe('local')
    })
  })

  describe('outside a tunnel', () => {
    const rows: [what: string, packet: () => Uint8Array, fromMember: boolean][] = [
      ["to this node's alias address", () => tcpPacket({ destination: INNER }), false],
      ["to a peer's alias address, from a peer's MAC", () => tcpPacket({ destination: THEIRS }), true],
      ['to an alias address, with UDP', () => udpPacket({ destination: THEIRS }), false],
      [
        'to an alias address, as a path probe',
        () => ipPacket({ destination: INNER, protocol: 253 }, pattern(24)),
        true,
      ],
      ['from an alias address to a VIP', () => tcpPacket({ source: THEIRS, destination: P1 }), false],
      ['from an alias address to the node IP', () => tcpPacket({ source: THEIRS, destination: OWN }), false],
      ["from an alias address to another host, with a peer's MAC", () => answer({ source: THEIRS }), true],
      ["from this node's alias address", () => answer(), false],
    ]
    it.each(rows)('packets are dropped %s', (_what, packet, fromMember) => {
      expect(cluster().send(packet(), { fromMember })).toBe('drop inner-outside')
    })

    it("a peer's tunnel may carry packets for another node's alias address", () => {
      const h = cluster()
      expect(h.send(ipipPacket(FROM_C, tcpPacket({ destination: THEIRS })))).toBe('local')
      expect(h.send(ipipPacket(FROM_C, tcpPacket({ destination: THEIRS, flags: 'A' })))).toBe('local')
    })
  })

  describe('on the backend node, a packet from the alias address', () => {
    const from = { source: THEIRS }
    const rows: [what: string, packet: () => Uint8Array][] = [
      ['TCP', () => answer(from)],
      ['UDP', () => said(from)],
      ['a first fragment', () => said({ ...from, ...first })],
      ['a later fragment', () => later({ ...from, destination: CLIENT })],
      ['an ICMP error', () => icmpError({ ...from, destination: CLIENT }, 3, 3, udpPacket({ destination: THEIRS }))],
      ['anything else', () => ipPacket({ ...from, destination: '192.0.2.1', protocol: 47 }, pattern(9))],
    ]
    it.each(rows)('is tunneled to the entry node: %s', (_what, packet) => {
      expect(cluster().send(packet())).toBe('ipip c')
    })

    it('is dropped if its TTL expires or the entry node is gone, but is sent to an unresponsive entry node', () => {
      const h = cluster()
      h.changeMember(C, { existing: 'hold' })
      expect(h.send(answer(from))).toBe('ipip c')
      expect(h.send(answer({ ...from, ttl: 1 }))).toBe('drop ip-ttl')
      h.changeMember(C, { existing: 'reset' })
      expect(h.send(said(from))).toBe('drop destination-gone')
      h.change({ members: h.snapshot.members.with(C, undefined) })
      expect(h.send(answer(from))).toBe('drop destination-gone')
    })

    it.each(['is confirmed down', 'has stopped'])('is answered with a RST if the entry node %s', (what) => {
      const h = cluster()
      const { generation } = h.snapshot.members[C]!
      const stopped = [{ index: C, generation, firstGeneration: generation }]
      if (what === 'has stopped') h.change({ members: h.snapshot.members.with(C, undefined), stopped })
      else h.changeMember(C, { existing: 'reset' })
      expect(h.send(answer({ ...from, flags: 'A', acknowledgement: 1_001 }))).toBe('reset 1001')
      expect(h.send(answer({ ...from, flags: 'RA' })), 'a RST is never answered').toBe('drop destination-gone')
      h.core.leaseFresh = false
      expect(h.send(answer({ ...from, flags: 'A' })), 'without a lease').toBe('drop destination-gone')
    })
  })

  describe('on the entry node, a tunneled reply', () => {
    let h: Harness
    const fromB = (packet: Uint8Array) => h.send(ipipPacket(FROM_B, packet))
    const fromC = (packet: Uint8Array) => h.send(ipipPacket(FROM_C, packet))
    beforeEach(() => {
      h = cluster({ ring: Uint16Array.of(B) })
      expect(h.send(tcpPacket({ destination: OWN, sourcePort: 1 }))).toBe('ipip b')
      expect(h.send(udpPacket({ destination: OWN, sourcePort: 2 }))).toBe('ipip b')
    })

    it("is relayed to the client if its sender is the flow's backend node", () => {
      expect(fromB(answer())).toBe('reply')
      expect(fromB(answer({ flags: 'A', payload: pattern(100) }))).toBe('reply')
      expect(fromB(said())).toBe('reply')
      expect(h.count('packetsDecapsulated')).toBe(3)
      expect(h.count('packetsNat')).toBe(3)
    })

    const others: [what: string, packet: () => Uint8Array][] = [
      ['an unknown client', () => answer({ destination: '10.9.0.8' })],
      ['another client port', () => answer({ destinationPort: 3 })],
      ['another port here', () => answer({ sourcePort: 22 })],
      ['the other protocol', () => said({ destinationPort: 1 })],
      ['an echo reply', () => ipPacket({ source: INNER, destination: CLIENT, protocol: 1 }, new Uint8Array(8))],
      ['another protocol', () => ipPacket({ source: INNER, destination: CLIENT, protocol: 47 }, pattern(9))],
    ]
    it.each(others)('is dropped: %s', (_what, packet) => {
      expect(fromB(packet())).toBe('drop inner-reply')
    })

    it('is relayed without a flow entry only as an empty ACK from a service to a client', () => {
      const ack = { destinationPort: 3, flags: 'A' }
      for (const change of [{ payload: pattern(1) }, { flags: 'RA' }, { flags: 'R' }, { flags: 'FA' }]) {
        expect([fromC(answer({ ...ack, ...change })), h.core.packet.isCutToProbe]).toEqual(['reply', true])
      }
      expect([fromC(answer(ack)), h.core.packet.isCutToProbe]).toEqual(['reply', false])
      const changes = [{ flags: 'SA' }, { sourcePort: 22 }, { sourcePort: 22, payload: pattern(1) }]
      const reserved = familyInUse() === 4 ? ['127.0.0.1', '224.0.0.1'] : []
      const destinations = [...reserved, P1, OWN, THEIRS].map((destination) => ({ destination }))
      for (const change of [...changes, ...destinations]) {
        expect(fromC(answer({ ...ack, ...change })), JSON.stringify(change)).toMatch(/^drop/)
      }
    })

    it('is dropped if another peer sends it or the flow is local', () => {
      expect(fromC(answer())).toBe('drop inner-reply')
      expect(fromC(answer({ flags: 'A' }))).toBe('drop inner-reply')
      expect(fromC(said())).toBe('drop inner-reply')
      h.change({ tables: [{ ...h.snapshot.tables[0]!, localLimit: Infinity }] })
      expect(h.send(tcpPacket({ destination: OWN, sourcePort: 4 }))).toBe('local')
      expect(fromB(answer({ destinationPort: 4 }))).toBe('drop inner-reply')
    })

    it('is dropped once its backend node has left or its index was reassigned', () => {
      h.changeMember(B, { id: 'other', generation: 2 })
      expect(fromB(answer())).toBe('drop inner-reply')
    })

    it("is not treated as a reply if it has another node's alias address", () => {
      expect(fromC(answer({ source: THEIRS }))).toMatch(/^drop ipip-inner/)
      expect(h.send(ipipPacket({ source: '192.0.2.1' }, answer()))).toBe('drop ipip-stranger')
    })

    it("may be an ICMP error about the client's packet", () => {
      const request = { destination: INNER, sourcePort: 2 }
      const error = (fields = {}, quoted = udpPacket({ ...request })) =>
        icmpError({ source: INNER, destination: CLIENT, ...fields }, 3, 3, quoted)
      expect(fromB(error())).toBe('reply')
      expect(fromC(error())).toBe('drop inner-reply')
      expect(fromB(error({ destination: '10.9.0.8' })), 'somebody else is told').toBe('drop inner-reply')
      expect(fromB(error({}, udpPacket({ ...request, sourcePort: 5 })))).toBe('drop inner-reply')
      expect(fromB(error({}, udpPacket({ ...request, destination: P1 })))).toBe('drop inner-reply')
    })

    it('may be fragmented: later fragments follow or wait for the first from the same peer', () => {
      const rest = later({ source: INNER, destination: CLIENT })
      expect(fromB(rest)).toBe('wait')
      expect(fromB(said(first))).toBe('reply')
      expect(h.core.packet.isFirstFragment).toBe(true)
      expect(fromB(rest)).toBe('reply')
      expect(fromC(rest)).toBe('drop inner-reply')
      expect(fromB(said({ ...first, destinationPort: 5 }))).toBe('drop inner-reply')
      expect(fromB(rest)).toBe('drop fragment-refused')
    })

    it('needs a TTL above 1', () => {
      expect(fromB(answer({ ttl: 1 }))).toBe('drop ip-ttl')
    })

    it('is dropped if it is malformed or longer than the outer length', () => {
      expect(fromB(answer({ flags: 'SF' }))).toBe('drop tcp-flags')
      expect(fromB(answer({ payload: pattern(9) }).subarray(0, -1))).toBe('drop ip-total-length')
      const packet = ipipPacket(FROM_B, answer({ payload: pattern(9) }))
      put16(packet, 2, packet.length - 1)
      setIpv4Checksum(packet, 0, 20)
      expect(h.send(packet)).toBe('drop ip-total-length')
    })
  })

  it('a reply of a stateless service must come from the node that its client hashes to', () => {
    const h = cluster({ stateless: true, ring: Uint16Array.of(SELF, B, C) })
    const seen = new Set<string>()
    for (let port = 1; port <= 30; port++) {
      const verdict = h.send(tcpPacket({ destination: OWN, sourcePort: port }))
      seen.add(verdict)
      const reply = answer({ destinationPort: port })
      expect(h.send(ipipPacket(FROM_B, reply))).toBe(verdict === 'ipip b' ? 'reply' : 'drop inner-reply')
      expect(h.send(ipipPacket(FROM_C, reply))).toBe(verdict === 'ipip c' ? 'reply' : 'drop inner-reply')
    }
    expect(seen).toEqual(new Set(['local', 'ipip b', 'ipip c']))
  })

  it('a RST for a dead backend node belongs to the flow of the alias address', () => {
    const h = cluster({ ring: Uint16Array.of(B) })
    const packet = { destination: OWN, sourcePort: 1 }
    h.send(tcpPacket(packet))
    h.send(tcpPacket({ ...packet, flags: 'A', sequence: 1_001, acknowledgement: 77 }))
    h.changeMember(B, { existing: 'reset' })
    const data = tcpPacket({ ...packet, flags: 'A', sequence: 1_001, acknowledgement: 77, payload: pattern(5) })
    expect(h.send(data)).toBe('reset 77')
    expect(h.core.packet.destination).toBe(vip(INNER).address)
  })
}
