/** Tests UDP flow tracking: backend selection, timeouts, validation and ICMP errors. */
import { describe, expect, it } from 'vitest'
import { DROP } from '../../../datapath/counters.ts'
import { FLOW_STATES } from '../../../datapath/flows/flow.ts'
import { flowsOf } from '../../../datapath/flows/pages.ts'
import { Harness, B, C, P1, P2, SELF, tableOf } from '../../../lab/harness/core-harness.ts'
import {
  familyInUse,
  icmpError,
  ipipPacket,
  ipPacket,
  pattern,
  tcpPacket,
  type UdpFields,
  udpPacket,
  withByte,
} from '../../../lab/harness/packets.ts'
import { socketsOn } from '../../system/sockets/socket-lists.ts'
import { importFlows, mergeHandoffFlows } from '../../../datapath/rules/handoff-flows.ts'

/** @param Kind what decides about packets: the core alone, or behind the programs in the kernel */
export function udpRules(Kind: typeof Harness): void {
  /** Number of entries for a question of one packet: the programs in the kernel keep those to themselves. */
  const asked = Kind.isAlone ? 1 : 0
  const query = (sourcePort: number, fields: UdpFields = {}): Uint8Array =>
    udpPacket({ sourcePort, payload: pattern(30), ...fields })

  /** Lets virtual time pass as the engine does: with housekeeping every few milliseconds. */
  function pass(h: Harness, ms: number): void {
    const end = h.nowMs + ms
    for (; h.nowMs < end; h.nowMs = Math.min(end, h.nowMs + 500)) h.core.tick(h.nowMs)
    h.core.tick(h.nowMs)
    h.keepUp()
  }

  describe('UDP: backend selection', () => {
    it('redirects a new flow to the next ring slot and keeps later packets there', () => {
      const h = new Kind()
      expect([1, 2, 3, 1, 2, 3].map((port) => h.send(query(port)))).toEqual([
        'mac b',
        'ipip c',
        'mac b',
        'mac b',
        'ipip c',
        'mac b',
      ])
      expect([h.count('flowsRedirected'), h.core.flows.entries]).toEqual([3, 3])
    })

    it('serves new flows locally below the local limit, counting flows from the last second', () => {
      const h = new Kind({ localLimit: 2 })
      expect([1, 2, 3].map((port) => h.send(query(port)))).toEqual(['local', 'local', 'mac b'])
      pass(h, 1_100)
      expect(h.send(query(4)), 'answered long ago').toBe('local')
      expect(h.send(query(3)), 'known').toBe('mac b')
    })

    it('selects the same backend node for anycast flows as every other node, regardless of load', () => {
      const ports = Array.from({ length: 30 }, (_, i) => i + 1)
      const placed = [{ localLimit: Infinity }, { localLimit: 0, ring: Uint16Array.of(C) }].map((table) => {
        const h = new Kind(table)
        h.change({ addresses: h.snapshot.addresses.map((one) => ({ ...one, isAnycast: true })) })
        return ports.map((port) => h.send(query(port)))
      })
      expect(placed[0]).toEqual(placed[1])
      expect(new Set(placed[0])).toEqual(new Set(['local', 'mac b', 'ipip c']))
    })

    it('routes anycast flows by the Maglev table from before a node joined or left', () => {
      const h = new Kind({ settled: Uint16Array.of(B) })
      expect(new Set([1, 2, 3, 4].map((port) => h.send(query(port)))).size).toBeGreaterThan(1)
      h.change({ addresses: h.snapshot.addresses.map((one) => ({ ...one, isAnycast: true })) })
      expect(new Set([5, 6, 7, 8, 9].map((port) => h.send(query(port))))).toEqual(new Set(['mac b']))
      const reply = udpPacket({ source: P1, sourcePort: 53, destination: '10.9.0.9', destinationPort: 99 })
      const error = icmpError({ source: '10.9.0.254', destination: P1 }, 3, 4, reply)
      expect(h.send(error), 'an error about one').toBe('mac b')
    })

    it('distinguishes TCP and UDP flows with the same ports', () => {
      const h = new Kind()
      h.change({ services: [...h.snapshot.services, { protocol: 17, port: 80, table: 0 }] })
      expect(h.send(tcpPacket({ sourcePort: 7 }))).toBe('mac b')
      expect(h.send(udpPacket({ sourcePort: 7, destinationPort: 80 }))).toBe('ipip c')
    })

    const local: [name: string, packet: Uint8Array, fromMember: boolean][] = [
      ['a port without a service', query(1, { destinationPort: 123 }), false],
      ['the port of a TCP service', query(1, { destinationPort: 80 }), false],
      ['port 0', query(1, { destinationPort: 0 }), false],
      ['from a peer', query(1), true],
    ]
    it.each(local)('%s: local', (_name, packet, fromMember) => {
      expect(new Kind().send(packet, { fromMember })).toBe('local')
    })

    it('serves a packet from a peer locally, even if a flow entry says otherwise', () => {
      const h = new Kind()
      expect(h.send(query(1))).toBe('mac b')
      expect(h.send(query(1), { fromMember: true })).toBe('local')
      expect(h.send(query(1)), 'from now on').toBe('local')
      expect(h.send(ipipPacket({}, query(2)))).toBe('local')
      expect(h.count('flowsReceived')).toBe(1)
    })

    it('moves unconfirmed flows off a suspect backend node, and sessions off a replaced one', () => {
      const h = new Kind()
      const confirmed = (port: number): void => {
        h.send(query(port))
        pass(h, 2_000)
        h.send(query(port))
      }
      confirmed(1)
      h.send(query(2))
      expect(h.send(query(3))).toBe('mac b')
      h.changeMember(B, { eligible: false })
      h.change({ tables: [{ ...h.snapshot.tables[0]!, ring: Uint16Array.from([C]) }] })
      expect(h.send(query(1)), 'confirmed, suspect').toBe('mac b')
      expect(h.send(query(3)), 'unconfirmed, suspect').toBe('ipip c')
      h.changeMember(B, { id: 'other', generation: 2 })
      h.change({ tables: [{ ...h.snapshot.tables[0]!, ring: Uint16Array.from([SELF]) }] })
      expect(h.send(query(1)), 'gone').toBe('local')
      expect(h.count('flowsRedirected')).toBe(3)
    })

    it('holds a session while its backend node is unresponsive, and moves it once the host is confirmed down', () => {
      const h = new Kind({ ring: Uint16Array.of(B) })
      h.send(query(1))
      pass(h, 2_000)
      h.send(query(1))
      h.send(query(2))
      h.change({ tables: [{ ...h.snapshot.tables[0]!, ring: Uint16Array.of(C) }] })
      h.changeMember(B, { eligible: false, existing: 'hold' })
      expect([h.send(query(1)), h.send(query(2))], 'unresponsive').toEqual(['hold', 'ipip c'])
      h.changeMember(B, { existing: 'forward' })
      expect(h.send(query(1)), 'responds again').toBe('mac b')
      h.changeMember(B, { existing: 'reset' })
      expect(h.send(query(1)), 'confirmed down').toBe('ipip c')
    })

    it('keeps a stream on a suspect backend node from the packet that confirms it, but moves a late retry', () => {
      const h = new Kind({ ring: Uint16Array.of(B) })
      h.send(query(2))
      for (const ms of [1_000, 700, 500]) {
        h.send(query(1))
        pass(h, ms)
      }
      h.change({ tables: [{ ...h.snapshot.tables[0]!, ring: Uint16Array.of(C) }] })
      h.changeMember(B, { eligible: false })
      expect([h.send(query(1)), h.send(query(2))]).toEqual(['mac b', 'ipip c'])
    })

    it('confirms a stream on a suspect backend node that the ring keeps selecting', () => {
      const h = new Kind({ ring: Uint16Array.of(B) })
      h.changeMember(B, { eligible: false })
      for (let i = 0; i < 5; i++) {
        expect(h.send(query(1))).toBe('mac b')
        pass(h, 600)
      }
      h.change({ tables: [{ ...h.snapshot.tables[0]!, ring: Uint16Array.of(C) }] })
      expect(h.send(query(1))).toBe('mac b')
    })

    it('moves flows off a node whose server is down, including this node, if another node can serve', () => {
      const h = new Kind({ localLimit: 1, ring: Uint16Array.from([B]) })
      expect([h.send(query(1)), h.send(query(2))]).toEqual(['local', 'mac b'])
      const served = (ring: readonly number[], refusing: readonly number[]): void =>
        h.change({
          tables: [{ ...tableOf({ ring: Uint16Array.from(ring) }), refusing: Uint16Array.from(refusing) }],
        })
      served([C], [B])
      expect([h.send(query(1)), h.send(query(2))]).toEqual(['local', 'ipip c'])
      served([C], [SELF, B])
      expect(h.send(query(1))).toBe('ipip c')
      expect(h.send(query(3), { fromMember: true }), 'whoever sent it knows no better').toBe('local')
      expect(h.send(query(3), { fromMember: true })).toBe('local')
      served([], [SELF, B, C])
      expect(h.send(query(1)), 'nobody has a server').toBe('ipip c')
      served([], [B, C])
      expect(h.send(query(1)), 'only this node has a server').toBe('local')
    })

    it('places flows by Maglev hash after a failover, and keeps them there', () => {
      const h = new Kind({ ring: Uint16Array.from([B]) })
      const ports = Array.from({ length: 40 }, (_, i) => i + 1)
      const first = ports.map((port) => h.send(query(port, { destination: P2 })))
      expect(new Set(first)).toEqual(new Set(['local', 'mac b', 'ipip c']))
      const other = new Kind({ ring: Uint16Array.from([C]) })
      expect(
        ports.map((port) => other.send(query(port, { destination: P2 }))),
        'on any host',
      ).toEqual(first)
      h.change({ addresses: h.snapshot.addresses.map((a) => ({ ...a, flowMisses: { do: 'local' as const } })) })
      expect(ports.map((port) => h.send(query(port, { destination: P2 })))).toEqual(first)
      expect(h.send(query(99, { destination: P2 }))).toBe('mac b')
    })

    it('places flows by Maglev hash while the flow table is full and for five minutes after', () => {
      const h = new Kind({ localLimit: 0 }, 16)
      for (let port = 1; port <= 16; port++) {
        h.send(tcpPacket({ sourcePort: port }))
        h.send(tcpPacket({ sourcePort: port, flags: 'A', sequence: 1_001 }))
      }
      const ports = Array.from({ length: 40 }, (_, i) => i + 100)
      const placed = ports.map((port) => h.send(query(port)))
      expect(new Set(placed)).toEqual(new Set(['local', 'mac b', 'ipip c']))
      expect(h.count('flowsLocal') + h.count('flowsRedirected')).toBe(16 + 40)
      h.send(tcpPacket({ sourcePort: 1, flags: 'R', sequence: 1_001 }))
      pass(h, 11_000)
      expect(h.core.flows.isFull(h.nowMs)).toBe(false)
      expect(ports.map((port) => h.send(query(port)))).toEqual(placed)
      pass(h, 300_000)
      h.send(query(999))
      if (Kind.isAlone) expect(h.core.flows.entries).toBe(16)
    })

    it('serves new flows locally while the control plane is dead, and keeps known flows', () => {
      const h = new Kind()
      expect(h.send(query(1))).toBe('mac b')
      h.core.leaseFresh = false
      expect([h.send(query(2)), h.send(query(1))]).toEqual(['local', 'mac b'])
    })

    it('stateless: sends all packets of a client port to the same node, without entries for redirected flows', () => {
      const h = new Kind({ stateless: true, ring: Uint16Array.from([SELF, B, C, SELF, B, C, SELF]) })
      const ports = Array.from({ length: 60 }, (_, i) => i + 1)
      const first = ports.map((port) => h.send(query(port)))
      expect(new Set(first)).toEqual(new Set(['local', 'mac b', 'ipip c']))
      expect(ports.map((port) => h.send(query(port)))).toEqual(first)
      expect(
        ports.map((port) => h.send(tcpPacket({ sourcePort: port }))),
        'as TCP does',
      ).toEqual(first)
      // A flow that begins in the kernel gets no entry before its second packet, and none if it was displaced until then.
      if (Kind.isAlone) expect(h.core.flows.entries).toBe(2 * first.filter((verdict) => verdict === 'local').length)
      expect(h.send(query(1), { fromMember: true })).toBe('local')
      h.changeMember(B, { existing: 'hold' })
      expect(ports.map((port) => h.send(query(port)))).toEqual(first.map((v) => (v === 'mac b' ? 'hold' : v)))
    })
  })

  describe('UDP: timeouts', () => {
    it('expires a single-packet flow after 30 s', () => {
      const h = new Kind()
      h.send(query(1))
      pass(h, 29_500)
      expect(h.core.flows.entries).toBe(asked)
      pass(h, 3_500)
      expect(h.core.flows.entries).toBe(0)
    })

    it('keeps a flow with packets 2 s apart for five idle minutes', () => {
      const h = new Kind()
      h.send(query(1))
      pass(h, 1_900)
      h.send(query(1))
      pass(h, 100)
      expect(h.send(query(1))).toBe('mac b')
      pass(h, 299_000)
      expect(h.send(query(1))).toBe('mac b')
      pass(h, 299_000)
      expect(h.core.flows.entries).toBe(1)
      pass(h, 320_000)
      expect(h.core.flows.entries).toBe(0)
    })

    it('a burst within 2 s does not confirm a flow', () => {
      const h = new Kind()
      for (let i = 0; i < 50; i++, h.nowMs += 39) h.send(query(1))
      pass(h, 33_000)
      expect(h.core.flows.entries).toBe(0)
    })

    it('counts a flow during its first second, and a session while it is active', () => {
      const h = new Kind({ localLimit: Infinity })
      const active = (): number => h.core.activeFlows(100)
      h.send(query(1))
      h.send(query(2))
      expect(active()).toBe(2)
      pass(h, 1_100)
      expect(active()).toBe(0)
      pass(h, 1_000)
      h.send(query(1))
      expect(active(), 'confirmed').toBe(1)
      for (let i = 0; i < 10; i++) {
        pass(h, 9_000)
        h.send(query(1))
        expect(active()).toBe(1)
      }
      pass(h, 20_500)
      expect([active(), h.core.flows.entries], 'pauses').toEqual([0, 1])
      h.send(query(1))
      expect(active(), 'goes on').toBe(1)
    })

    it("the kernel's TCP socket count does not affect UDP flows", () => {
      const h = new Kind({ localLimit: Infinity })
      h.send(query(1))
      h.core.reconcileLocal(socketsOn(P1, [], 0))
      expect(h.core.activeFlows(100)).toBe(1)
      while (h.core.reconciling) h.core.reconcileStep(0)
      const five = [1, 2, 3, 4, 5].map((port) => ({ port }))
      h.core.reconcileLocal(socketsOn(P1, five, 0))
      expect(h.core.activeFlows(100)).toBe(6)
      pass(h, 1_100)
      expect(h.core.activeFlows(100)).toBe(5)
    })

    it('counts redirected flows in the same way', () => {
      const h = new Kind({ ring: Uint16Array.from([B]) })
      for (let port = 1; port <= 5; port++) h.send(query(port))
      expect(h.shared.flowsByMember[B]).toBe(5 * asked)
      pass(h, 1_100)
      expect(h.shared.flowsByMember[B]).toBe(0)
      pass(h, 1_000)
      h.send(query(1))
      expect(h.shared.flowsByMember[B]).toBe(1)
    })

    it(
      'a spoofed flood takes a quarter of the table, shared with half-open flows, and evicts no established flow',
      { tags: 'long' },
      () => {
        const h = new Kind({}, 1_024)
        for (let port = 1; port <= 300; port++) {
          h.send(tcpPacket({ sourcePort: port }))
          h.send(tcpPacket({ sourcePort: port, flags: 'A', sequence: 1_001 }))
        }
        for (let i = 0; i < 20_000; i++) {
          h.nowMs += 0.1
          h.send(query(1 + (i % 60_000)))
          h.send(tcpPacket({ source: '10.9.1.1', sourcePort: 1 + (i % 60_000) }))
        }
        expect(h.core.flows.entries).toBe(300 + 256 * asked)
        for (let port = 1; port <= 300; port++) {
          const verdict = h.send(tcpPacket({ sourcePort: port, flags: 'A', sequence: 1_001 }))
          expect(verdict).toBe(port % 2 === 1 ? 'mac b' : 'ipip c')
        }
      },
    )

    it('hands off flows with their state', () => {
      const h = new Kind()
      h.send(query(1))
      pass(h, 2_000)
      h.send(query(1))
      h.send(query(2))
      h.send(query(2))
      const flows = flowsOf(h.core.exportFlows({ filter: {}, from: 0, limit: 10 }, h.nowMs))
      expect(flows.map(({ protocol, state }) => [protocol, state])).toEqual([
        [17, 'confirmed'],
        [17, 'unconfirmed'],
      ])
      const other = new Kind({ ring: Uint16Array.from([SELF]) })
      expect(importFlows(other.core.flows, other.core.routing, flows, other.nowMs)).toBe(2)
      expect([other.send(query(1)), other.send(query(2))]).toEqual(['mac b', 'ipip c'])
      const wrong = flows.map((item) => ({ ...item, state: 'established' as const }))
      expect(importFlows(other.core.flows, other.core.routing, wrong, other.nowMs)).toBe(0)
    })
  })

  describe('UDP: flow sync', () => {
    /** Sends a packet every second, to a backend node that a new flow must get. */
    function session(h: Harness, backend: number, seconds: number): void {
      h.change({ tables: [{ ...h.snapshot.tables[0]!, ring: Uint16Array.of(backend) }] })
      h.send(query(1))
      for (let i = 0; i < seconds; i++) {
        pass(h, 1_000)
        h.send(query(1))
      }
    }

    /** A peer's session: its backend node, and the seconds since its first and last packet. */
    type Report = [backend: number, first?: number, last?: number]

    function report(h: Harness, [backend, first, last]: Report, port = 1): number {
      const source = new Harness()
      source.send(query(port))
      const { protocol, client, vip, ports, state, destination, generation } = source.core.exportFlows(
        { filter: {}, from: 0, limit: 1 },
        source.nowMs,
      )
      const flows = {
        word: 'destination' as const,
        sinceMs: h.nowMs,
        protocol,
        client,
        vip,
        ports,
        state: state.fill(FLOW_STATES.indexOf('confirmed')),
        destination: destination.fill(backend),
        generation: generation.fill(1),
        ...(first !== undefined && { udpTimes: Float64Array.of(h.nowMs - first * 1_000, h.nowMs - last! * 1_000) }),
      }
      const { taken } = mergeHandoffFlows(h.core.flows, h.core.routing, flows, h.nowMs, 0, 1, h.core.seenAtMs)
      h.keepUp()
      return taken
    }

    const rows: [name: string, seconds: number, idle: number, reports: Report[], then: string][] = [
      ['corrects a guess that lasted until a slow sync ended', 28, 0, [[C, 60, 29]], 'ipip c'],
      ['corrects a guess for a session that was idle', 3, 0, [[C, 200, 100]], 'ipip c'],
      ['corrects a guess for a session that had just started', 4, 0, [[C, 7, 5]], 'ipip c'],
      ['corrects an entry that remains from an earlier guess', 3, 20, [[C, 60, 1]], 'ipip c'],
      ['corrects an entry of a session that has moved since', 3, 40, [[C, 35, 0]], 'ipip c'],
      ["ignores a peer's earlier guess", 8, 0, [[C, 6, 4]], 'mac b'],
      ["ignores a peer's current guess", 8, 3, [[C, 3, 0]], 'mac b'],
      ["ignores a peer's repeated guesses", 40, 1, [[C, 38, 0]], 'mac b'],
      ['ignores a backend node that the session has left', 32, 0, [[C, 60, 33]], 'mac b'],
      [
        "prefers the older of two peers' sessions",
        1,
        0,
        [
          [SELF, 30, 27],
          [C, 60, 1],
        ],
        'ipip c',
      ],
      [
        'prefers it in either order',
        1,
        0,
        [
          [C, 60, 1],
          [SELF, 30, 27],
        ],
        'ipip c',
      ],
      [
        'keeps a correct guess that its backend node has confirmed',
        1,
        0,
        [
          [B, 60, 0],
          [C, 30, 27],
        ],
        'mac b',
      ],
      ['from an older version corrects an unconfirmed flow', 1, 0, [[C]], 'ipip c'],
      ['from an older version keeps a session', 3, 0, [[C]], 'mac b'],
    ]
    it.each(rows)('%s', (_name, seconds, idle, reports, then) => {
      const h = new Kind()
      pass(h, 1_000)
      session(h, B, seconds)
      pass(h, idle * 1_000)
      for (const one of reports) report(h, one)
      expect(h.send(query(1))).toBe(then)
    })

    it('does not date a session from a short flow before the failover', () => {
      const h = new Kind()
      const become = (role: 'other' | 'announcer') =>
        h.change({ addresses: h.snapshot.addresses.map((one) => ({ ...one, role })) })
      become('other')
      for (let i = 0; i < 2; i++) h.send(query(1))
      pass(h, 6_000)
      become('announcer')
      h.send(query(1))
      report(h, [C, 5, 0])
      expect(h.send(query(1))).toBe('ipip c')
    })

    it('does not return a session to a backend node that refuses it', () => {
      const h = new Kind()
      session(h, B, 3)
      h.change({ tables: h.snapshot.tables.map((table) => ({ ...table, refusing: Uint16Array.of(C) })) })
      expect([report(h, [C, 7, 4]), h.send(query(1))]).toEqual([0, 'mac b'])
    })

    it('keeps unknown flows local while they may be untracked sessions, until a peer reports them', () => {
      const h = new Kind()
      expect(h.send(query(4))).toBe('mac b')
      h.change({ untrackedUdp: { first: 53, last: 53 } })
      for (let i = 0; i < 2; i++) {
        expect([1, 2, 4].map((port) => h.send(query(port)))).toEqual(['local', 'local', 'mac b'])
      }
      expect(h.send(tcpPacket({ sourcePort: 5, flags: 'S' }))).toBe('ipip c')
      h.keepUp()
      report(h, [C, 60, 5])
      h.change({ untrackedUdp: { first: 54, last: 54 } })
      expect([1, 2, 3].map((port) => h.send(query(port)))).toEqual(['ipip c', 'local', 'mac b'])
    })

    it.each([
      ['the local server is down', { refusing: Uint16Array.of(SELF) }],
      ['this node is no backend node', { isRemote: true }],
      ['this node is out of service', { sendsLocalClients: true }],
    ] as const)('redirects an untracked flow if %s', (_, change) => {
      const h = new Kind()
      h.change({
        untrackedUdp: { first: 53, last: 53 },
        tables: h.snapshot.tables.map((table) => ({ ...table, ...change })),
      })
      expect(h.send(query(1))).toBe('mac b')
    })

    it.each([
      { first: 1, last: 52 },
      { first: 54, last: 65_535 },
    ])('redirects a flow outside the untracked ports $first to $last', (untrackedUdp) => {
      const h = new Kind()
      h.change({ untrackedUdp })
      expect(h.send(query(1))).toBe('mac b')
    })

    it("reports the times of a session's first and last packet", () => {
      const h = new Kind()
      const startMs = h.nowMs
      session(h, B, 8)
      pass(h, 5_000)
      const [firstMs, lastMs] = h.core.exportFlows({ filter: {}, from: 0, limit: 1 }, h.nowMs).udpTimes!
      // The eBPF maps store the last packet's time with a resolution of about one second.
      expect(Math.abs(firstMs! - startMs)).toBeLessThan(100)
      expect(Math.abs(lastMs! - startMs - 8_000)).toBeLessThan(1_100)
    })

    it('reports and defends a session whose confirmation the worker has missed', () => {
      const h = new Kind()
      h.core.leaseFresh = false
      for (let i = 0; i < 5; i++) {
        expect(h.send(query(1))).toBe('local')
        pass(h, 1_000)
      }
      h.core.leaseFresh = true
      expect(flowsOf(h.core.exportFlows({ filter: {}, from: 0, limit: 1 }, h.nowMs))[0]!.state).toBe('confirmed')
      expect(report(h, [C, 3, 0]), 'a younger session is rejected').toBe(0)
    })

    it("imports peers' anycast sessions as idle, into at most half of the flow table", () => {
      const h = new Kind({}, 16)
      h.change({ addresses: h.snapshot.addresses.map((one) => ({ ...one, isAnycast: true })) })
      const taken = Array.from({ length: 9 }, (_, i) => report(h, [C, 60, 0], i + 1))
      expect(taken).toEqual([1, 1, 1, 1, 1, 1, 1, 1, 0])
      expect(h.shared.flowsByMember[C]).toBe(0)
      expect(h.send(query(1))).toBe('ipip c')
    })
  })

  describe('UDP: packet contents', () => {
    const carried: [name: string, packet: Uint8Array][] = [
      ['no payload', udpPacket({ sourcePort: 1 })],
      ...(familyInUse() === 4 ? [['no checksum', query(1, { checksum: 0 })] as [string, Uint8Array]] : []),
      ['source port 0: no reply expected', query(0)],
      ['a UDP length shorter than the IP payload', query(1, { length: 20 })],
      ['IP options', query(1, { options: Uint8Array.from([1, 1, 1, 0]) })],
      ['65,507 bytes', udpPacket({ sourcePort: 1, payload: pattern(65_507) })],
      ['an odd number of bytes', udpPacket({ sourcePort: 1, payload: pattern(3) })],
    ]
    it.each(carried)('%s: carried', (_name, packet) => {
      expect(new Kind().send(packet)).toBe('mac b')
    })

    const dropped: [name: string, packet: Uint8Array, reason: keyof typeof DROP][] = [
      ['7 bytes', ipPacket({ protocol: 17 }, pattern(7)), 'udp-truncated'],
      ['length 7', query(1, { length: 7 }), 'udp-length'],
      ['length 0', query(1, { length: 0 }), 'udp-length'],
      ['a length beyond the packet', query(1, { length: 39 }), 'udp-length'],
      ['a wrong checksum', query(1, { checksum: 0x1234 }), 'udp-checksum'],
      ['a damaged payload', withByte(query(1), 40, 0xff), 'udp-checksum'],
      ['a wrong checksum in a tunnel', ipipPacket({}, query(1, { checksum: 0x1234 })), 'udp-checksum'],
      [
        'a tunneled packet for a port without a service',
        ipipPacket({}, query(1, { destinationPort: 80 })),
        'ipip-inner-protocol',
      ],
    ]
    it.each(dropped)('%s: dropped and counted', (_name, packet, reason) => {
      const h = new Kind()
      // The programs in the kernel leave the checksum to whoever gets the packet.
      if (reason === 'udp-checksum' && !Kind.isAlone) {
        expect(h.send(packet)).not.toContain('drop')
        return
      }
      expect(h.send(packet)).toBe(`drop ${reason}`)
      expect(h.shared.values[DROP[reason]]).toBe(1)
      expect(h.core.flows.entries).toBe(0)
    })

    it('accepts a partial checksum unchanged', () => {
      expect(new Kind().send(query(1, { checksum: 0x1234 }), { checksumKnown: true })).toBe('mac b')
    })
  })

  describe('UDP: ICMP errors', () => {
    it('follow the quoted flow, with only 8 quoted bytes', () => {
      const h = new Kind()
      h.send(query(1))
      h.send(query(2))
      const from = { source: '10.9.0.9' }
      const quote = (port: number, fields: UdpFields = {}): Uint8Array =>
        udpPacket({ source: P1, sourcePort: 53, destination: '10.9.0.9', destinationPort: port, ...fields })
      expect(h.send(icmpError(from, 3, 3, quote(1))), 'port unreachable').toBe('mac b')
      expect(h.send(icmpError(from, 3, 4, quote(2))), 'too big').toBe('ipip c')
      expect(h.send(icmpError(from, 11, 1, quote(2))), 'reassembly took too long').toBe('ipip c')
      expect(h.send(icmpError(from, 3, 3, quote(9))), 'unknown flow').toBe('local')
      expect(h.send(icmpError(from, 3, 3, quote(1, { sourcePort: 80 }))), 'a TCP service').toBe('local')
      expect(h.send(icmpError(from, 3, 3, quote(1)), { fromMember: true })).toBe('local')
      expect(h.send(ipipPacket({}, icmpError(from, 3, 3, quote(1))))).toBe('local')
    })

    it('follow the ring slot of a stateless service', () => {
      const h = new Kind({ stateless: true, ring: Uint16Array.from([SELF, B, C]) })
      for (let port = 1; port < 30; port++) {
        const quote = udpPacket({ source: P1, sourcePort: 53, destination: '10.9.0.9', destinationPort: port })
        expect(h.send(icmpError({ source: '10.9.0.254' }, 3, 3, quote))).toBe(h.send(query(port)))
      }
    })
  })
}
