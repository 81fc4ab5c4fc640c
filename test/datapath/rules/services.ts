/** Tests the service lookup and the table options: affinity, remote services and fixed shares. */
import { describe, expect, it } from 'vitest'
import { affinityHash, affinitySeeds } from '../../../datapath/packet/affinity-hash.ts'
import { sipKey } from '../../../system/siphash.ts'
import { NOT_FIXED, type SnapshotTable } from '../../../datapath/snapshot.ts'
import { B, C, type Harness, P1, P2, SELF, tableOf, vip } from '../../../lab/harness/core-harness.ts'
import { familyInUse, ipipPacket, pattern, type TcpFields, tcpPacket, udpPacket } from '../../../lab/harness/packets.ts'

const [OWN, ALIAS, ALIAS_OF_B] = ['10.1.0.1', '250.1.0.1', '250.1.0.2']
const CLIENTS = Array.from({ length: 24 }, (_, i) => i + 1)
const slots = (...members: number[]) => Uint16Array.from(members)
const ack = (fields: TcpFields = {}) => tcpPacket({ ...fields, flags: 'A', sequence: 1_001 })
const datagram = (fields: TcpFields = {}) => udpPacket({ payload: new Uint8Array(20), ...fields })

/** Gives a packet the address of a client. IPv6 clients differ in their /64, and `host` changes the rest. */
function from(client: number, build: (fields: TcpFields) => Uint8Array, fields: TcpFields, host = 1): Uint8Array {
  if (familyInUse() === 4) return build({ ...fields, source: `10.9.0.${client}` })
  return build({ ...fields, source: `10.9.${host}.1` }).with(15, client)
}

function withNodeIps(h: Harness): Harness {
  const flowMisses = { do: 'local' } as const
  h.change({
    addresses: [
      ...h.snapshot.addresses,
      { ...vip(ALIAS), role: 'other', isRouted: true, flowMisses, own: vip(OWN) },
      { ...vip(ALIAS_OF_B), role: 'other', flowMisses, entryNode: B },
    ],
  })
  return h
}

function withSuccessor(h: Harness, newVipOwner: number): void {
  h.change({ addresses: h.snapshot.addresses.map((one) => ({ ...one, role: 'former', newVipOwner })) })
}

/** Overflows the half-open flows of a harness with 64 entries. */
function flood(h: Harness): void {
  for (let n = 1; n < 100; n++) h.send(tcpPacket({ source: '10.8.0.1', sourcePort: n }))
}

export function serviceRules(Kind: typeof Harness): void {
  const open = (h: Harness, count: number, fields: TcpFields = {}): string[] =>
    Array.from({ length: count }, (_, i) => h.send(tcpPacket({ sourcePort: 1 + i, ...fields })))

  describe('the service lookup', () => {
    function withRanges(): Harness {
      const h = new Kind()
      h.change({
        tables: [tableOf({ ring: slots(B) }), tableOf({ ring: slots(C), hashTable: slots(C) })],
        services: [
          { protocol: 6, port: 100, lastPort: 200, table: 0 },
          { protocol: 6, port: 150, lastPort: 250, address: vip(P1).address, table: 1 },
          { protocol: 17, port: 65_000, lastPort: 65_535, address: vip(P2).address, table: 1 },
        ],
      })
      return h
    }

    it("prefers the address's own services, and includes both ends of a range", () => {
      const h = withRanges()
      const at = (destination: string) =>
        [99, 100, 149, 150, 200, 201, 250, 251].map((port) => h.send(tcpPacket({ destination, destinationPort: port })))
      expect(at(P1)).toEqual(['local', 'mac b', 'mac b', 'ipip c', 'ipip c', 'ipip c', 'ipip c', 'local'])
      expect(at(P2)).toEqual(['local', 'mac b', 'mac b', 'mac b', 'mac b', 'local', 'local', 'local'])
      const udp = (destination: string, destinationPort: number) => h.send(datagram({ destination, destinationPort }))
      expect([udp(P2, 65_535), udp(P1, 65_535), udp(P1, 150)]).toEqual(['ipip c', 'local', 'local'])
    })

    it('counts handshakes per service, not per port', () => {
      const h = withRanges()
      for (const destinationPort of [160, 170, 180]) {
        for (const destination of [P1, P2]) h.send(tcpPacket({ destination, destinationPort }))
      }
      h.send(ack({ destinationPort: 170 }))
      const [shared, scoped, ...rest] = h.core.handshakes.takeCounts().toSorted((a, b) => a.port - b.port)
      expect(scoped).toMatchObject({ member: C, port: 150, address: vip(P1).address, started: 3, completed: 1 })
      expect(scoped!.lastStarted).toMatchObject({ clientPort: 40_000, servicePort: 180 })
      expect([shared!.port, shared!.address, shared!.started, rest]).toEqual([100, undefined, 3, []])
    })

    it('does not send new flows to a new VIP owner that refuses them', () => {
      const h = new Kind({ ring: slots(B), refusing: slots(C) })
      withSuccessor(h, C)
      expect(open(h, 1)).toEqual(['mac b'])
    })
  })

  describe('client affinity', () => {
    const table = { affinity: true, localLimit: Infinity } as const
    const nodesOf = (h: Harness, fields: TcpFields, build = tcpPacket, host = 1): string[] =>
      CLIENTS.map((client) =>
        h
          .send(from(client, build, fields, host), { checksumKnown: true })
          .split(' ')
          .at(-1)!,
      )

    it('selects one node per client for all addresses, ports and protocols', () => {
      const h = withNodeIps(new Kind(table))
      const nodes = nodesOf(h, { sourcePort: 1 })
      expect(new Set(nodes)).toEqual(new Set(['local', 'b', 'c']))
      expect(nodesOf(h, { sourcePort: 2 }, tcpPacket, 2)).toEqual(nodes)
      expect(nodesOf(h, { destination: P2 })).toEqual(nodes)
      expect(nodesOf(h, { destination: OWN })).toEqual(nodes)
      expect(nodesOf(h, {}, datagram)).toEqual(nodes)
      withSuccessor(h, C)
      expect(nodesOf(h, { sourcePort: 3 }), 'after the VIP has moved').toEqual(nodes)
    })

    it('sends pinned clients to their node, unless that node refuses connections', () => {
      const seeds = affinitySeeds(sipKey(new Uint8Array(16).fill(7)))
      const hashOf = (client: number): number => {
        const view = new DataView(from(client, tcpPacket, {}).slice().buffer)
        if (familyInUse() === 4) return affinityHash(seeds, view.getUint32(12), 0)
        return affinityHash(seeds, view.getUint32(8), view.getUint32(12))
      }
      const nodes = [SELF, C, undefined]
      const pins = CLIENTS.flatMap((client, i) => (i % 3 === 2 ? [] : [[hashOf(client), nodes[i % 3]!]]))
      const pinned = Uint32Array.from(pins.toSorted((a, b) => a[0]! - b[0]!).flat())
      const h = new Kind({ ...table, hashTable: slots(B), pinned })
      const expected = CLIENTS.map((_, i) => ['local', 'c', 'b'][i % 3])
      expect([nodesOf(h, { sourcePort: 1 }), nodesOf(h, {}, datagram)]).toEqual([expected, expected])
      h.change({ tables: [tableOf({ ...table, hashTable: slots(B), pinned, refusing: slots(C) })] })
      expect(nodesOf(h, { sourcePort: 2 })).toEqual(expected.map((node) => (node === 'c' ? 'b' : node)))
    })

    it('holds during a flood and with a full flow table', () => {
      const nodes = nodesOf(new Kind(table), {})
      const h = new Kind(table, 64)
      flood(h)
      expect(nodesOf(h, { sourcePort: 1 })).toEqual(nodes)
      expect(nodesOf(h, { sourcePort: 1 }, ack)).toEqual(nodes)
      for (const sourcePort of [2, 3, 4, 5]) {
        for (const client of CLIENTS) {
          for (const build of [tcpPacket, ack]) h.send(from(client, build, { sourcePort }), { checksumKnown: true })
        }
      }
      expect(h.core.flows.isFull(h.nowMs)).toBe(true)
      expect([nodesOf(h, { sourcePort: 9 }), nodesOf(h, { sourcePort: 9 }, ack)]).toEqual([nodes, nodes])
    })

    it("moves only a refusing node's clients, each to one other node", () => {
      const h = new Kind(table)
      const before = nodesOf(h, { sourcePort: 1 })
      h.change({ tables: [tableOf({ ...table, refusing: slots(B) })] })
      const after = before.map((node) => (node === 'b' ? 'c' : node))
      expect(nodesOf(h, { sourcePort: 2 })).toEqual(after)
      h.nowMs += 1_000
      expect(nodesOf(h, { sourcePort: 1 }), 'retransmitted SYNs').toEqual(after)
    })

    it('does not move a retransmitted SYN in node-IP mode', () => {
      const h = withNodeIps(new Kind(table))
      const nodes = nodesOf(h, { destination: OWN })
      h.nowMs += 1_000
      expect(nodesOf(h, { destination: OWN })).toEqual(nodes)
    })

    it('hashes anycast UDP flows into the settled table', () => {
      const nodes = nodesOf(new Kind(table), {})
      const h = new Kind({ ...table, hashTable: slots(C), settled: slots(SELF, B, C) })
      h.change({ addresses: h.snapshot.addresses.map((one) => ({ ...one, isAnycast: true })) })
      expect(nodesOf(h, {}, datagram)).toEqual(nodes)
    })

    it('outlasts the lease by a minute', () => {
      const h = new Kind({ ...table, hashTable: slots(B) })
      h.expireLease()
      h.nowMs += 58_000
      expect(h.send(tcpPacket({ sourcePort: 1 }))).toBe('mac b')
      h.nowMs += 4_000
      expect(h.send(tcpPacket({ sourcePort: 2 }))).toBe('local')
    })

    it('appears in a trace', () => {
      const h = new Kind(table)
      const sent = h.send(tcpPacket({ sourcePort: 1 }))
      const flow = { clientAddress: h.clientNumber('10.9.0.9'), clientPort: 2, vip: vip(P1).address, servicePort: 80 }
      const { verdict, reason } = h.core.trace({ ...flow, protocol: 6 }, h.nowMs).opening!
      expect([verdict, reason]).toEqual([sent.split(' ')[0], 'affinity'])
    })
  })

  it.each([tcpPacket, datagram])('a drained or unhealthy node redirects for a minute after the lease: %#', (build) => {
    const h = new Kind({ sendsLocalClients: true, localLimit: 0, ring: slots(B) })
    h.expireLease()
    h.nowMs += 58_000
    expect(h.send(build({ sourcePort: 1 }))).toBe('mac b')
    h.nowMs += 4_000
    expect(h.send(build({ sourcePort: 2 }))).toBe('local')
  })

  describe('a service that this node does not run', () => {
    const remote = { isRemote: true, ring: slots(B), refusing: slots(SELF) } as const
    const cases: Record<string, [Partial<SnapshotTable>, ((h: Harness) => void)?]> = {
      'below the local limit': [{ localLimit: Infinity }],
      'after the lease has expired': [{}, (h) => h.expireLease()],
      'with an empty ring': [{ ring: slots(), hashTable: slots(SELF, B) }],
      'if the ring has this node': [{ ring: slots(SELF, B), refusing: slots() }],
      'if the ring has an unused index': [{ ring: slots(9, B) }],
      'if the only backend is ineligible': [{}, (h) => h.changeMember(B, { eligible: false })],
      'during a flood': [{ hashTable: slots(SELF) }, flood],
      'with policy hash': [{ stateless: true, ring: slots(SELF, B) }],
      'with affinity': [{ affinity: true, hashTable: slots(SELF, B) }],
      'with a fixed share for this node': [{ fixed: slots(SELF) }],
    }

    it.each(Object.entries(cases))('is redirected %s', (_, [table, prepare]) => {
      const h = new Kind({ ...remote, ...table }, 64)
      prepare?.(h)
      const verdicts = [1, 2, 3, 4].flatMap((sourcePort) =>
        [tcpPacket, ack, datagram, datagram].map((build) => h.send(build({ sourcePort }))),
      )
      expect(new Set(verdicts)).toEqual(new Set(['mac b']))
    })

    it('is redirected with a full flow table', () => {
      const h = new Kind({ ...remote, hashTable: slots(SELF) }, 16)
      const verdicts = CLIENTS.flatMap((sourcePort) => [tcpPacket, ack].map((build) => h.send(build({ sourcePort }))))
      expect(h.core.flows.isFull(h.nowMs)).toBe(true)
      expect(new Set([...verdicts, h.send(datagram())])).toEqual(new Set(['mac b']))
    })

    it('is refused without a backend, and without a RST once the lease has expired', () => {
      const h = new Kind({ ...remote, ring: slots(), hashTable: slots() })
      expect([h.send(tcpPacket()), h.send(datagram())]).toEqual(['refused', 'drop no-backend'])
      h.expireLease()
      expect([h.send(tcpPacket()), h.core.flows.entries]).toEqual(['drop no-backend', 0])
    })

    it('takes no new flow from a peer, but keeps its local connections', () => {
      const h = new Kind({ localLimit: Infinity })
      expect([h.send(tcpPacket()), h.send(ack())]).toEqual(['local', 'local'])
      h.change({ tables: [tableOf(remote)] })
      expect([h.send(ack()), h.send(ack(), { fromMember: true })]).toEqual(['local', 'local'])
      for (const packet of [tcpPacket({ sourcePort: 1 }), datagram()]) {
        expect(h.send(packet, { fromMember: true })).toBe('drop not-backend')
        expect(h.send(ipipPacket({}, packet))).toBe('drop not-backend')
      }
    })

    it('moves a retransmitted SYN to another backend, never to this node', () => {
      const h = withNodeIps(new Kind({ ...remote, ring: slots(B, C) }))
      const syn = tcpPacket({ destination: OWN })
      expect(h.send(syn)).toBe('ipip b')
      h.nowMs += 1_000
      expect(h.send(syn)).toBe('ipip c')
      h.changeMember(B, { existing: 'reset' })
      h.nowMs += 2_000
      expect(h.send(syn)).toBe('ipip c')
    })

    it.each([P1, OWN])('refuses a retransmitted SYN to %s once the last backend has left', (destination) => {
      const h = withNodeIps(new Kind(remote))
      const syn = tcpPacket({ destination })
      expect(h.send(syn)).toMatch(/ b$/u)
      h.change({ tables: [tableOf({ ...remote, refusing: slots(SELF, B) })] })
      h.nowMs += 1_000
      expect(h.send(syn), 'a backend that is still in the ring answers by itself').toMatch(/ b$/u)
      h.change({ tables: [tableOf({ ...remote, ring: slots(), hashTable: slots(), refusing: slots(SELF, B, C) })] })
      h.nowMs += 1_000
      expect(h.send(syn)).toBe('refused')
    })

    it.each([false, true])("redirects a peer's own flow to a third node (same L2 segment: %s)", (fromMember) => {
      const h = withNodeIps(new Kind({ ...remote, ring: slots(B, C) }))
      const verdicts = [1, 2].flatMap((sourcePort) =>
        [tcpPacket, ack, datagram].map((build) =>
          h.send(build({ source: '10.1.0.2', destination: OWN, sourcePort }), { fromMember }),
        ),
      )
      expect(new Set(verdicts)).toEqual(new Set(['ipip c']))
      const fragment = { source: '10.1.0.2', destination: OWN, dontFragment: false, payload: pattern(56) }
      expect(h.send(udpPacket({ ...fragment, moreFragments: true }), { fromMember })).toBe('ipip c')
    })
  })

  it("a backend node accepts a peer as the client of another peer's node IP", () => {
    const h = withNodeIps(new Kind())
    expect(h.send(ipipPacket({}, tcpPacket({ source: '10.2.0.1', destination: ALIAS_OF_B })))).toBe('local')
    expect(h.send(ipipPacket({}, tcpPacket({ source: P1, destination: ALIAS_OF_B })))).toBe('drop ipip-inner-source')
  })

  describe('fixed shares', () => {
    it('are exact, come before the local limit, and leave the ring in turn', () => {
      const fixed = slots(C, NOT_FIXED, NOT_FIXED)
      expect(open(new Kind({ fixed, localLimit: Infinity }), 4)).toEqual(['ipip c', 'local', 'local', 'ipip c'])
      const ways = ['ipip c', 'mac b', 'local', 'ipip c', 'mac b', 'local']
      expect(open(new Kind({ fixed, ring: slots(B, SELF) }), 6)).toEqual(ways)
    })

    it('stay exact if a backend is reachable only through user space', () => {
      const h = new Kind({ fixed: slots(C, NOT_FIXED, NOT_FIXED), ring: slots(B) })
      h.changeMember(B, { mode: 'nat' })
      expect(open(h, 5)).toEqual(['ipip c', 'nat b', 'nat b', 'ipip c', 'nat b'])
    })

    it('skip a node that refuses connections', () => {
      expect(open(new Kind({ fixed: slots(C), ring: slots(B), refusing: slots(C) }), 1)).toEqual(['mac b'])
    })
  })
}
