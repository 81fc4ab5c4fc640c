/** Tests handshake counters, and retransmitted SYNs that move to another backend node. */
import { describe, expect, it } from 'vitest'
import { importFlows } from '../../../datapath/rules/handoff-flows.ts'
import type { SnapshotTable } from '../../../datapath/snapshot.ts'
import { B, C, type Harness, P1, vip, SELF } from '../../../lab/harness/core-harness.ts'
import { familyInUse, icmpError, ipipPacket, tcpPacket, udpPacket } from '../../../lab/harness/packets.ts'

const [NODE_IP, ALIAS, CLIENT] = ['10.1.0.1', '250.1.0.1', '10.9.0.9']
const NODE_ADDRESSES: Readonly<Record<number, string>> = { [B]: '10.1.0.2', [C]: '10.2.0.1' }
const EVENTS = ['started', 'retransmitted', 'replied', 'refused', 'completed'] as const
const RTO_MS = 1_000

/** The counts since the last call, by node name, without zeros. */
function counts(h: Harness): Record<string, string> {
  return Object.fromEntries(
    h.core.handshakes.takeCounts().map((row) => [
      'abc'[row.member]!,
      EVENTS.filter((name) => row[name] > 0)
        .map((name) => `${row[name]} ${name}`)
        .join(', '),
    ]),
  )
}

function setRefusing(h: Harness, ...members: number[]): void {
  h.change({ tables: [{ ...h.snapshot.tables[0]!, refusing: Uint16Array.from(members) }] })
}

/** The TCP client at one port. Every method returns the verdict on the packet that it sends. */
function client(h: Harness, destination: string, sourcePort = 1) {
  const syn = (sequence = 1_000) => h.send(tcpPacket({ destination, sourcePort, sequence }))
  return {
    syn,
    retransmit() {
      h.nowMs += RTO_MS
      return syn()
    },
    ack: () => h.send(tcpPacket({ destination, sourcePort, flags: 'A', sequence: 1_001 })),
    replyFrom(member: number, flags = 'SA') {
      const reply = tcpPacket({
        source: ALIAS,
        destination: CLIENT,
        sourcePort: 80,
        destinationPort: sourcePort,
        flags,
      })
      return tunnelFrom(h, member, reply)
    },
  }
}

function tunnelFrom(h: Harness, member: number, packet: Uint8Array): string {
  return h.send(ipipPacket({ source: NODE_ADDRESSES[member]! }, packet))
}

function portUnreachable(quoted: Uint8Array): Uint8Array {
  return icmpError({ source: ALIAS, destination: CLIENT }, 3, 3, quoted)
}

/** @param Kind the TypeScript rules alone, or behind the eBPF programs */
export function handshakeRules(Kind: typeof Harness): void {
  function nodeIpCluster(table: Partial<SnapshotTable> = {}): Harness {
    const h = new Kind({ ring: Uint16Array.of(B), ...table })
    const alias = { ...vip(ALIAS), own: vip(NODE_IP) }
    h.change({
      addresses: [...h.snapshot.addresses, { ...alias, role: 'other', isRouted: true, flowMisses: { do: 'local' } }],
    })
    return h
  }

  describe.each([
    ['flow table', false],
    ['policy hash', true],
  ])('counts for a VIP, %s', (_name, stateless) => {
    it.each([
      ['a', SELF],
      ['b', B],
    ])('each event once, at node %s', (name, member) => {
      const h = new Kind({ ring: Uint16Array.of(member), stateless })
      const one = client(h, P1)
      one.syn()
      h.nowMs += 300
      one.syn()
      expect(counts(h), 'an early duplicate is no retransmission').toEqual({ [name]: '1 started' })
      one.retransmit()
      one.syn()
      one.ack()
      one.ack()
      expect(counts(h)).toEqual({ [name]: '1 retransmitted, 1 completed' })
      expect(counts(h)).toEqual({})
    })

    it('a new sequence number as a new flow, and no flows redirected by another node', () => {
      const h = new Kind({ ring: Uint16Array.of(B), stateless })
      client(h, P1).syn()
      h.nowMs += RTO_MS
      client(h, P1).syn(5_000)
      for (const flags of ['S', 'A']) h.send(tcpPacket({ sourcePort: 2, flags }), { fromMember: true })
      expect(counts(h)).toEqual({ b: '2 started' })
    })
  })

  it('a row has its service, address family and sample flows', () => {
    const h = nodeIpCluster()
    client(h, NODE_IP, 40_001).syn()
    client(h, NODE_IP, 40_001).replyFrom(B)
    client(h, NODE_IP, 40_001).retransmit()
    client(h, NODE_IP, 40_002).syn()
    const flow = {
      protocol: 6,
      clientAddress: h.clientNumber(CLIENT),
      vip: vip(ALIAS).address,
      servicePort: 80,
    }
    expect(h.core.handshakes.takeCounts()).toMatchObject([
      {
        member: B,
        protocol: 6,
        port: 80,
        isIpv6: familyInUse() === 6,
        lastStarted: { ...flow, clientPort: 40_002 },
        lastRetransmitted: { ...flow, clientPort: 40_001 },
      },
    ])
  })

  it('a row has a bitmap of the clients that started, failed and completed', () => {
    const h = nodeIpCluster()
    const bit = familyInUse() === 4 ? 1 << (0x0a09_0009 % 31) : 1 << (0x2001_0db8 % 31)
    const clients = () => h.core.handshakes.takeCounts().find(({ member }) => member === B)?.clients
    const none = { started: 0, failed: 0, completed: 0 }
    const [served, refused, rejected, waiting] = [1, 2, 3, 4].map((port) => client(h, NODE_IP, port))
    for (const one of [served, refused, rejected, waiting]) one!.syn()
    served!.replyFrom(B)
    expect(clients()).toEqual({ ...none, started: bit })
    served!.ack()
    expect(clients()).toEqual({ ...none, completed: bit })
    refused!.replyFrom(B, 'RA')
    expect(clients(), 'a RST').toEqual({ ...none, failed: bit })
    tunnelFrom(h, B, portUnreachable(tcpPacket({ destination: ALIAS, sourcePort: 3 })))
    expect(clients(), 'an ICMP error').toEqual({ ...none, failed: bit })
    waiting!.retransmit()
    expect(clients(), 'a retransmission').toEqual({ ...none, failed: bit })
  })

  it.each([
    ['TCP', tcpPacket],
    ['UDP', udpPacket],
  ])('a %s client is an IPv4 address or an IPv6 /64', (_name, packetOf) => {
    const h = nodeIpCluster()
    const distinct = (packets: readonly Uint8Array[]): number => {
      for (const packet of packets) h.send(packet)
      return h.core.handshakes.takeCounts()[0]!.clients.started.toString(2).replaceAll('0', '').length
    }
    const packets = [1, 2, 3].map((host) => packetOf({ source: `10.9.0.${host}`, destination: NODE_IP }))
    expect(distinct(packets)).toBe(familyInUse() === 4 ? 3 : 1)
    if (familyInUse() === 4) return
    // Moving the last word of the source address into the prefix keeps the checksum.
    expect(distinct(packets.map((packet) => packet.copyWithin(12, 20, 24).fill(0, 20, 24)))).toBe(3)
  })

  describe('with DSR', () => {
    it('a retransmitted SYN moves only after its backend node is ejected', () => {
      const h = new Kind({ ring: Uint16Array.of(B) })
      const one = client(h, P1)
      expect([one.syn(), one.retransmit()]).toEqual(['mac b', 'mac b'])
      h.change({ tables: [{ ...h.snapshot.tables[0]!, ring: new Uint16Array(), refusing: Uint16Array.of(B) }] })
      expect([one.retransmit(), one.ack()]).toEqual(['local', 'local'])
      expect(counts(h)).toEqual({ a: '1 started, 1 completed', b: '1 started, 2 retransmitted' })
    })

    it('a local SYN moves when this node is ejected, unless all are', () => {
      const h = new Kind({ ring: Uint16Array.of(B, C), localLimit: Infinity })
      const one = client(h, P1)
      expect([one.syn(), one.retransmit()]).toEqual(['local', 'local'])
      setRefusing(h, SELF, B, C)
      expect(one.retransmit()).toBe('local')
      setRefusing(h, SELF, B)
      expect([one.retransmit(), one.ack()]).toEqual(['ipip c', 'ipip c'])
    })

    it('policy hash serves new flows of an ejected slot locally, and leaves established flows alone', () => {
      const h = new Kind({ ring: Uint16Array.of(B), stateless: true })
      const [old, waiting, fresh] = [client(h, P1, 1), client(h, P1, 2), client(h, P1, 3)]
      expect([old.syn(), old.ack(), waiting.syn()]).toEqual(['mac b', 'mac b', 'mac b'])
      setRefusing(h, B)
      expect([old.ack(), waiting.retransmit(), fresh.syn()]).toEqual(['mac b', 'local', 'local'])
      setRefusing(h)
      expect([waiting.ack(), fresh.ack(), client(h, P1, 4).syn()]).toEqual(['local', 'local', 'mac b'])
      expect(counts(h)).toEqual({ a: '2 started, 2 completed', b: '3 started, 1 retransmitted, 1 completed' })
    })

    it("policy hash redirects new flows of this node's slots while this node is ejected", () => {
      const h = new Kind({ ring: Uint16Array.of(SELF, C), stateless: true, refusing: Uint16Array.of(SELF) })
      for (let port = 1; port <= 12; port++) {
        expect([client(h, P1, port).syn(), client(h, P1, port).ack()]).toEqual(['ipip c', 'ipip c'])
      }
    })
  })

  it.each([
    ['stays on a draining node if the flow is recent', RTO_MS, 'ipip b'],
    ['avoids a draining node if the flow is idle', 6_000, 'ipip c'],
  ])('with relayed replies, a SYN on the port of a synced half-open flow %s', (_title, idleMs, then) => {
    const h = nodeIpCluster({ ring: Uint16Array.of(C) })
    const tuple = { clientAddress: h.clientNumber(CLIENT), clientPort: 1, vip: vip(ALIAS).address, servicePort: 80 }
    importFlows(h.core.flows, h.core.routing, [{ ...tuple, protocol: 6, destination: B, state: 'half-open' }], h.nowMs)
    h.nowMs += idleMs
    h.changeMember(B, { eligible: false })
    expect(client(h, NODE_IP).syn()).toBe(then)
  })

  it('in node-IP mode, policy hash serves TCP and UDP flows of an ejected slot locally', () => {
    const h = nodeIpCluster({ stateless: true })
    const datagram = udpPacket({ destination: NODE_IP })
    expect(h.send(datagram)).toBe('ipip b')
    setRefusing(h, B)
    expect([client(h, NODE_IP).syn(), h.send(datagram), h.send(datagram)]).toEqual(['local', 'local', 'local'])
  })

  describe.each([
    ['flow table', false],
    ['policy hash', true],
  ])('in node-IP mode, %s', (_name, stateless) => {
    it('an unanswered SYN moves to this node, and a late SYN-ACK is dropped', () => {
      const h = nodeIpCluster({ stateless })
      const one = client(h, NODE_IP)
      expect([one.syn(), one.syn(), one.retransmit()]).toEqual(['ipip b', 'ipip b', 'local'])
      expect([one.replyFrom(B), one.retransmit(), one.ack()]).toEqual(['drop inner-reply', 'local', 'local'])
      expect(counts(h)).toEqual({ a: '1 started, 1 retransmitted, 1 completed', b: '1 started, 1 retransmitted' })
    })

    it('an answered SYN stays, even if its backend node is ejected or no longer eligible', () => {
      const h = nodeIpCluster({ stateless })
      const one = client(h, NODE_IP)
      expect([one.syn(), one.replyFrom(B), one.retransmit()]).toEqual(['ipip b', 'reply', 'ipip b'])
      setRefusing(h, B)
      h.changeMember(B, { eligible: false })
      expect([one.retransmit(), one.replyFrom(B), one.ack()]).toEqual(['ipip b', 'reply', 'ipip b'])
      expect(counts(h)).toEqual({ b: '1 started, 2 retransmitted, 1 replied, 1 completed' })
    })

    it.each([
      ['is not eligible', (h: Harness) => h.changeMember(SELF, { eligible: false })],
      ['is ejected', (h: Harness) => setRefusing(h, SELF)],
    ])('an unanswered SYN moves to a third node if this node %s', (_why, change) => {
      const h = nodeIpCluster({ stateless })
      const one = client(h, NODE_IP)
      one.syn()
      h.change({ tables: [{ ...h.snapshot.tables[0]!, ring: Uint16Array.of(C, B, B) }] })
      change(h)
      expect([one.retransmit(), one.replyFrom(B), one.replyFrom(C), one.ack()]).toEqual([
        'ipip c',
        'drop inner-reply',
        'reply',
        'ipip c',
      ])
    })

    it.each([
      ['a RST', (h: Harness) => client(h, NODE_IP).replyFrom(B, 'RA')],
      [
        'an ICMP error',
        (h: Harness) => tunnelFrom(h, B, portUnreachable(tcpPacket({ destination: ALIAS, sourcePort: 1 }))),
      ],
    ])('%s is held back for the first SYN, and relayed for a retransmission', (_what, refuse) => {
      const h = nodeIpCluster({ stateless })
      const one = client(h, NODE_IP)
      expect([one.syn(), refuse(h), one.retransmit()]).toEqual(['ipip b', 'drop inner-reply', 'local'])
      expect(counts(h)).toEqual({ a: '1 started', b: '1 started, 1 retransmitted, 1 refused' })

      const alone = nodeIpCluster({ stateless })
      alone.changeMember(SELF, { eligible: false })
      const other = client(alone, NODE_IP)
      expect([other.syn(), refuse(alone), other.retransmit(), refuse(alone)]).toEqual([
        'ipip b',
        'drop inner-reply',
        'ipip b',
        'reply',
      ])
      expect(counts(alone)).toEqual({ b: '1 started, 1 retransmitted, 1 refused' })
    })

    it('a RST after the SYN-ACK is relayed', () => {
      const one = client(nodeIpCluster({ stateless }), NODE_IP)
      expect([one.syn(), one.replyFrom(B), one.replyFrom(B, 'RA')]).toEqual(['ipip b', 'reply', 'reply'])
    })

    it('a UDP flow completes with its first reply, and is refused by an ICMP error, which is relayed', () => {
      const h = nodeIpCluster({ stateless })
      for (const sourcePort of [1, 1, 2, 3]) h.send(udpPacket({ destination: NODE_IP, sourcePort }))
      const reply = udpPacket({ source: ALIAS, destination: CLIENT, sourcePort: 53, destinationPort: 1 })
      const error = portUnreachable(udpPacket({ destination: ALIAS, sourcePort: 2 }))
      expect([reply, reply, error].map((packet) => tunnelFrom(h, B, packet))).toEqual(['reply', 'reply', 'reply'])
      expect(counts(h)).toEqual({ b: '3 started, 1 refused, 1 completed' })
    })

    it('a reply without a flow is dropped, whichever slot its client hashes to', () => {
      const h = nodeIpCluster({ stateless })
      expect(client(h, NODE_IP).replyFrom(B)).toBe('drop inner-reply')
      const reply = udpPacket({ source: ALIAS, destination: CLIENT, sourcePort: 53, destinationPort: 1 })
      expect(tunnelFrom(h, B, reply)).toBe('drop inner-reply')
    })

    it("a node's additional source address is served locally, and its open connections continue", () => {
      const h = nodeIpCluster({ stateless })
      const open = client(h, NODE_IP)
      expect([open.syn(), open.ack()]).toEqual(['ipip b', 'ipip b'])
      h.changeMember(C, { sourceAddresses: [h.clientNumber(CLIENT)] })
      const fresh = client(h, NODE_IP, 2)
      expect([open.ack(), fresh.syn(), fresh.ack()]).toEqual(['ipip b', 'local', 'local'])
      expect(h.send(udpPacket({ destination: NODE_IP }))).toBe('local')
      expect(client(h, P1, 3).syn(), 'a VIP is not affected').toBe('mac b')
    })
  })
}
