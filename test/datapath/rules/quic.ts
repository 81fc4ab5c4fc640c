/** Tests QUIC connection ID tracking across port changes, spoofed packets and flow handoff. */
import { describe, expect, it } from 'vitest'
import { FLOW_STATES } from '../../../datapath/flows/flow.ts'
import { handoffFlowsAt } from '../../../datapath/flows/transfer.ts'
import { type Harness, B, C, SELF, tableOf } from '../../../lab/harness/core-harness.ts'
import { mergeHandoffFlows } from '../../../datapath/rules/handoff-flows.ts'
import { pattern, type UdpFields, udpPacket } from '../../../lab/harness/packets.ts'
import {
  idOf,
  longPacket,
  QUIC_VERSION_1,
  QUIC_VERSION_2,
  shortPacket,
  together,
} from '../../../lab/harness/quic-packets.ts'

/** @param Kind what decides about packets: the core alone, or behind the programs in the kernel */
export function quicRules(Kind: typeof Harness): void {
  const from = (sourcePort: number, payload: Uint8Array, fields: UdpFields = {}): Uint8Array =>
    udpPacket({ sourcePort, payload, destinationPort: 443, ...fields })

  /** A cluster that serves HTTP/3; new flows go to b, c, b, … */
  function cluster(table: Parameters<typeof tableOf>[0] = {}, entries?: number): Harness {
    const h = new Kind(table, entries)
    h.change({ services: [...h.snapshot.services, { protocol: 17, port: 443, table: 0 }] })
    return h
  }

  function pass(h: Harness, ms: number): void {
    const end = h.nowMs + ms
    for (; h.nowMs < end; h.nowMs = Math.min(end, h.nowMs + 500)) h.core.tick(h.nowMs)
    h.core.tick(h.nowMs)
    h.keepUp()
  }

  /** Sends a client's side of a handshake. @returns where its packets went */
  function connect(h: Harness, port: number, id: Uint8Array, version = QUIC_VERSION_1): string {
    const chosen = Uint8Array.from({ length: 8 }, () => port & 0xff)
    const verdicts = [
      h.send(from(port, longPacket('initial', chosen, version, 1_100))),
      h.send(from(port, together(longPacket('initial', id, version, 30), longPacket('handshake', id, version, 60)))),
      h.send(from(port, shortPacket(id))),
    ]
    expect(new Set(verdicts).size).toBe(1)
    return verdicts[0]!
  }

  describe('QUIC: a client whose port changes', () => {
    it.each([
      ['version 1', QUIC_VERSION_1],
      ['version 2', QUIC_VERSION_2],
    ])('keeps its backend node, %s', (_name, version) => {
      const h = cluster()
      expect([connect(h, 1, idOf(1), version), connect(h, 2, idOf(2), version)]).toEqual(['mac b', 'ipip c'])
      const moved = [11, 12, 13, 14].map((port) => h.send(from(port, shortPacket(idOf(2 - (port % 2))))))
      expect(moved, 'ids that begin alike').toEqual(['mac b', 'ipip c', 'mac b', 'ipip c'])
      expect(h.send(from(12, shortPacket(idOf(2)))), 'and goes on there').toBe('ipip c')
      expect(h.send(from(1, shortPacket(idOf(1)), { source: '192.0.2.1' })), 'another address').toBe('mac b')
      expect([h.count('flowsFollowed'), h.count('flowsRedirected')]).toEqual([5, 2])
    })

    it('stays local if its connection is local', () => {
      const h = cluster({ localLimit: 1 })
      expect([connect(h, 1, idOf(1)), connect(h, 2, idOf(2))]).toEqual(['local', 'mac b'])
      expect([3, 4, 5].map((port) => h.send(from(port, shortPacket(idOf(1)))))).toEqual(['local', 'local', 'local'])
    })

    it('keeps its backend node during the handshake, and with a handshake packet', () => {
      const h = cluster()
      const first = longPacket('initial', idOf(9, 8), QUIC_VERSION_1, 1_100)
      expect([h.send(from(1, first)), h.send(from(2, first)), h.send(from(3, first))]).toEqual([
        'mac b',
        'mac b',
        'mac b',
      ])
      expect(connect(h, 4, idOf(4))).toBe('ipip c')
      expect(h.send(from(5, longPacket('handshake', idOf(4))))).toBe('ipip c')
    })

    it('keeps its backend node after the server issues a new connection ID', () => {
      const h = cluster()
      connect(h, 1, idOf(1))
      // The programs in the kernel show the worker a packet of the flow only now and then.
      if (!Kind.isAlone) pass(h, 3_000)
      h.send(from(1, shortPacket(idOf(7))))
      expect([3, 4].map((port) => h.send(from(port, shortPacket(idOf(7)))))).toEqual(['mac b', 'mac b'])
      expect(h.send(from(5, shortPacket(idOf(1)))), 'the old one is forgotten').toBe('ipip c')
    })

    it('is a new flow if its connection ID is unknown or missing', () => {
      const h = cluster()
      connect(h, 1, idOf(1))
      expect(h.send(from(2, shortPacket(idOf(2))))).toBe('ipip c')
      expect(h.send(from(3, shortPacket(idOf(3, 8))))).toBe('mac b')
      expect(h.send(from(4, idOf(1).subarray(0, 10)))).toBe('ipip c')
      expect(h.send(from(5, new Uint8Array(0)))).toBe('mac b')
      expect(h.count('flowsFollowed')).toBe(0)
    })

    it('is a new flow if its backend node is gone, but keeps a backend node that is merely ineligible', () => {
      const h = cluster()
      connect(h, 1, idOf(1))
      h.changeMember(B, { eligible: false })
      h.change({ tables: [tableOf({ ring: Uint16Array.of(C) })] })
      expect(h.send(from(1, shortPacket(idOf(1)))), 'a short connection, too').toBe('mac b')
      expect(h.send(from(2, shortPacket(idOf(1))))).toBe('mac b')
      h.changeMember(B, { id: 'other', generation: 2 })
      expect(h.send(from(3, shortPacket(idOf(1))))).toBe('ipip c')
    })

    it('can migrate repeatedly, even after the first flow has expired', () => {
      const h = cluster()
      connect(h, 1, idOf(1))
      for (let port = 2; port < 12; port++) {
        for (let i = 0; i < 50; i++) {
          expect(h.send(from(port, shortPacket(idOf(1))))).toBe('mac b')
          pass(h, 3_000)
        }
        // Other clients come and go meanwhile.
        connect(h, 100 + port, idOf(100 + port))
      }
      expect(h.core.flows.entries).toBeLessThan(10)
    })

    it('is matched only on the service port where its connection ID is known', () => {
      const h = cluster()
      h.change({ services: [...h.snapshot.services, { protocol: 17, port: 8443, table: 0 }] })
      connect(h, 1, idOf(1))
      connect(h, 2, idOf(2))
      connect(h, 3, idOf(3))
      expect(h.send(from(4, shortPacket(idOf(1)), { destinationPort: 8443 }))).toBe('ipip c')
    })

    it('is matched with three ID lengths on one port', () => {
      const h = cluster()
      const lengths = [4, 8, 20]
      const placed = lengths.map((bytes, i) => connect(h, i + 1, idOf(i, bytes)))
      for (const [i, bytes] of lengths.entries()) {
        expect([30, 40, 50].map((port) => h.send(from(port + i, shortPacket(idOf(i, bytes)))))).toEqual(
          Array.from({ length: 3 }, () => placed[i]),
        )
      }
    })

    it('is matched even if the flow table is full', () => {
      const h = cluster({}, 16)
      const ports = Array.from({ length: 16 }, (_, i) => i + 1)
      const placed = ports.map((port) => {
        const verdict = connect(h, port, idOf(port))
        pass(h, 2_000)
        h.send(from(port, shortPacket(idOf(port))))
        return verdict
      })
      expect(h.core.flows.isFull(h.nowMs)).toBe(true)
      expect(ports.map((port) => h.send(from(port + 100, shortPacket(idOf(port)))))).toEqual(placed)
      expect(ports.map((port) => h.send(from(port + 100, shortPacket(idOf(port)))))).toEqual(placed)
    })

    it('is served locally if a peer sends its packet', () => {
      const h = cluster()
      connect(h, 1, idOf(1))
      expect(h.send(from(2, shortPacket(idOf(1))), { fromMember: true })).toBe('local')
    })

    it('a restarted server issues new connection IDs, and its clients are new flows', () => {
      const h = cluster({ ring: Uint16Array.of(SELF, B, C) })
      expect([connect(h, 1, idOf(1)), connect(h, 2, idOf(2))]).toEqual(['local', 'mac b'])
      expect(connect(h, 2, idOf(3)), 'from the same port').toBe('mac b')
      expect(h.send(from(3, shortPacket(idOf(3))))).toBe('mac b')
    })
  })

  describe('QUIC: spoofed and unrelated packets', () => {
    it('spoofed packets neither evict a connection ID nor introduce an ID length', () => {
      const h = cluster({}, 1_024)
      const ports = Array.from({ length: 20 }, (_, i) => i + 1)
      const placed = ports.map((port) => connect(h, port, idOf(port)))
      pass(h, 2_000)
      for (const port of ports) h.send(from(port, shortPacket(idOf(port))))
      for (let i = 0; i < 5_000; i++) {
        h.nowMs += 0.1
        const source = `10.200.${i >> 8}.${i & 255}`
        const guess = pattern(4 + (i % 3))
        h.send(from(1 + i, together(longPacket('handshake', guess)), { source }))
        h.send(from(1 + i, shortPacket(Uint8Array.from([...guess, i >> 8, i & 255]), 10), { source }))
      }
      expect(ports.map((port) => h.send(from(port, shortPacket(idOf(port)))))).toEqual(placed)
      expect(ports.map((port) => h.send(from(port + 1_000, shortPacket(idOf(port)))))).toEqual(placed)
    })

    it('a flow cannot take over the connection ID of a flow on another backend node', () => {
      const h = cluster()
      expect([connect(h, 1, idOf(1)), connect(h, 2, idOf(2))]).toEqual(['mac b', 'ipip c'])
      pass(h, 2_000)
      h.send(from(1, shortPacket(idOf(1))))
      pass(h, 20_000)
      h.send(from(2, longPacket('handshake', idOf(1))))
      expect([3, 4].map((port) => h.send(from(port, shortPacket(idOf(1)))))).toEqual(['mac b', 'mac b'])
    })

    it('non-QUIC UDP is unaffected on a QUIC port', () => {
      const h = cluster()
      connect(h, 1, idOf(1))
      const payloads = [pattern(1), pattern(300), Uint8Array.of(0xc3, 0, 0, 0, 1), new Uint8Array(1_200).fill(0xff)]
      const placed = payloads.map((payload, i) => h.send(from(10 + i, payload)))
      expect(placed).toEqual(['ipip c', 'mac b', 'ipip c', 'mac b'])
      expect(payloads.map((payload, i) => h.send(from(10 + i, payload)))).toEqual(placed)
    })

    it('parses 65,000-byte datagrams and their first fragments', () => {
      const h = cluster()
      connect(h, 1, idOf(1))
      expect(h.send(from(2, shortPacket(idOf(1), 65_000)))).toBe('mac b')
      const fragment = { moreFragments: true, dontFragment: false, length: 65_000 }
      expect(h.send(from(3, shortPacket(idOf(1), 1_203), fragment))).toBe('mac b')
    })
  })

  // The programs in the kernel keep flows that are no QUIC to themselves.
  const describeAlone = Kind.isAlone ? describe : (): void => undefined
  describeAlone('QUIC: when a flow is settled', () => {
    const settled = (h: Harness, port: number, source = '10.9.0.9'): boolean => {
      const client = h.clientNumber(source)
      const { address } = h.snapshot.addresses[0]!
      const ports = ((port << 16) | 443) >>> 0
      const { flows } = h.core
      const entry = flows.find(flows.hashOf(client, address, ports, 17), client, address, ports, 17)
      return flows.ids.isSettled(entry)
    }

    it('immediately if it is not QUIC', () => {
      const h = cluster()
      h.send(from(1, pattern(100)))
      expect(settled(h, 1)).toBe(true)
      connect(h, 2, idOf(2))
      h.send(from(3, pattern(100)))
      expect(settled(h, 3)).toBe(true)
    })

    it("with the first packet that has the server's connection ID", () => {
      const h = cluster()
      h.send(from(1, longPacket('initial', idOf(9, 8), QUIC_VERSION_1, 1_100)))
      expect(settled(h, 1)).toBe(false)
      h.send(from(1, together(longPacket('initial', idOf(1)), longPacket('handshake', idOf(1)))))
      expect(settled(h, 1)).toBe(true)
    })

    it('once it is confirmed, even if the handshake took another path', () => {
      const h = cluster()
      connect(h, 1, idOf(1))
      h.send(from(2, longPacket('initial', idOf(9, 8), QUIC_VERSION_1, 1_100)))
      h.send(from(2, shortPacket(idOf(2))))
      expect(settled(h, 2), 'they may come late').toBe(false)
      pass(h, 2_000)
      expect(h.send(from(2, shortPacket(idOf(2))))).toBe('ipip c')
      expect(settled(h, 2)).toBe(true)
      expect([3, 4].map((port) => h.send(from(port, shortPacket(idOf(2)))))).toEqual(['ipip c', 'ipip c'])
    })

    it('after a port change, once the old flow that holds the connection ID is idle', () => {
      const h = cluster()
      connect(h, 1, idOf(1))
      pass(h, 2_000)
      h.send(from(1, shortPacket(idOf(1))))
      h.send(from(2, shortPacket(idOf(1))))
      expect(settled(h, 2)).toBe(false)
      pass(h, 11_000)
      h.send(from(2, shortPacket(idOf(1))))
      expect(settled(h, 2)).toBe(true)
    })
  })

  describe('QUIC: handed-off flows', () => {
    /** Tells another host the flows that this one knows. @returns how many of them were news */
    function tell(from: Harness, to: Harness): number {
      const page = from.core.exportFlows({ filter: {}, from: 0, limit: 100 }, from.nowMs)
      const { protocol, client, vip, ports, destination, generation, ids } = page
      const state = new Uint8Array(client.length).fill(FLOW_STATES.indexOf('confirmed'))
      const columns = { protocol, client, vip, ports, state, destination, generation, ...(ids && { ids }) }
      const flows = handoffFlowsAt({ word: 'rewriter', sinceMs: to.nowMs, ...columns }, [...client.keys()])
      return mergeHandoffFlows(to.core.flows, to.core.routing, flows, to.nowMs).taken
    }

    it('include their connection IDs and ID lengths', () => {
      const [before, after] = [cluster(), cluster({ ring: Uint16Array.of(SELF) })]
      expect([connect(before, 1, idOf(1)), connect(before, 2, idOf(2))]).toEqual(['mac b', 'ipip c'])
      expect(tell(before, after)).toBe(2)
      expect([3, 4].map((port) => after.send(from(port, shortPacket(idOf(port - 2)))))).toEqual(['mac b', 'ipip c'])
    })

    it('reclaim clients that changed ports and were placed before the handoff', () => {
      const [before, after] = [cluster(), cluster({ ring: Uint16Array.of(SELF) })]
      expect(connect(before, 1, idOf(1))).toBe('mac b')
      expect(after.send(from(2, shortPacket(idOf(1))))).toBe('local')
      expect(connect(after, 3, idOf(3))).toBe('local')
      expect(after.send(from(2, shortPacket(idOf(1)))), 'as any other packet').toBe('local')
      tell(before, after)
      if (!Kind.isAlone) pass(after, 3_000)
      expect([2, 4].map((port) => after.send(from(port, shortPacket(idOf(1)))))).toEqual(['mac b', 'mac b'])
    })

    it('override flows placed before the handoff, but not connections opened since', () => {
      const [before, after] = [cluster(), cluster({ ring: Uint16Array.of(SELF) })]
      expect([connect(before, 1, idOf(1)), connect(before, 2, idOf(2))]).toEqual(['mac b', 'ipip c'])
      expect(after.send(from(1, shortPacket(idOf(1))))).toBe('local')
      expect(connect(after, 2, idOf(3))).toBe('local')
      expect(tell(before, after)).toBe(1)
      expect(after.send(from(1, shortPacket(idOf(1))))).toBe('mac b')
      expect(after.send(from(2, shortPacket(idOf(3))))).toBe('local')
    })
  })
}
