/**
 * Tests how much of the flow table an attacker can occupy with floods of SYNs, SYN and ACK pairs, short connections,
 * and flow misses forwarded by peers. See docs/design/flow-table.md.
 */
import { describe, expect, it } from 'vitest'
import { formatIpv4, parseIpv4 } from '../../../system/ip/ip-text.ts'
import { sipKey } from '../../../system/siphash.ts'
import { type Harness, B, C, P1, vip, SELF } from '../../../lab/harness/core-harness.ts'
import { icmpError, pattern, tcpPacket, type TcpFields } from '../../../lab/harness/packets.ts'
import { socketsOn } from '../../system/sockets/socket-lists.ts'
import { importFlows } from '../../../datapath/rules/handoff-flows.ts'
import * as flow from '../../../datapath/rules/flow-table.ts'

/** @param Kind what decides about packets: the core alone, or behind the programs in the kernel */
export function limitRules(Kind: typeof Harness): void {
  const KEY = sipKey(new Uint8Array(16))
  const forged = (n: number): string => formatIpv4(parseIpv4('198.18.0.0') + n)

  /** Opens a flow of the client 10.9.0.9, and lets it last. */
  function establish(h: Harness, sourcePort: number): string {
    h.send(tcpPacket({ sourcePort }))
    const verdict = h.send(tcpPacket({ sourcePort, flags: 'A', sequence: 1_001 }))
    h.nowMs += flow.ESTABLISHED_AFTER_MS
    h.send(tcpPacket({ sourcePort, flags: 'A', sequence: 1_001 }))
    return verdict
  }

  const again = (h: Harness, sourcePort: number): string =>
    h.send(tcpPacket({ sourcePort, flags: 'A', sequence: 1_001, payload: pattern(10) }))

  describe('a flow placed while the table was full', () => {
    it('gets its ICMP errors although it has no entry', () => {
      const h = new Kind({ ring: Uint16Array.of(C), hashTable: Uint16Array.of(B) }, 16)
      const about = (port: number): string =>
        h.send(
          icmpError(
            { source: '10.9.0.254' },
            3,
            4,
            tcpPacket({ source: P1, sourcePort: 80, destination: '10.9.0.9', destinationPort: port, flags: 'A' }),
          ),
        )
      for (let port = 1; port <= 16; port++) establish(h, port)
      expect(about(1)).toBe('ipip c')
      expect(h.send(tcpPacket({ sourcePort: 500 }))).toBe('mac b')
      expect([again(h, 500), about(500)]).toEqual(['mac b', 'mac b'])
      h.nowMs += 60_000
      h.send(tcpPacket({ sourcePort: 1, flags: 'R', sequence: 1_001 }))
      h.nowMs += 10_000
      h.core.tick(h.nowMs)
      expect(h.core.flows.isFull(h.nowMs)).toBe(false)
      expect([again(h, 500), about(500)]).toEqual(['mac b', 'mac b'])
    })
  })

  describe('a newly opened flow', () => {
    const stateOf = (h: Harness): number => [...h.core.flows.used()].map((entry) => h.core.flows.state[entry]!)[0]!
    function opened(table = {}): Harness {
      const h = new Kind(table)
      h.send(tcpPacket())
      h.send(tcpPacket({ flags: 'A', sequence: 1_001 }))
      expect(stateOf(h)).toBe(flow.OPENED)
      return h
    }
    const rows: [name: string, afterMs: number, packet: TcpFields, state: number][] = [
      ['an immediate request does not establish it', 100, { flags: 'PA', payload: pattern(9) }, flow.OPENED],
      ['an ACK more than two seconds later establishes it', 2_300, { flags: 'A' }, flow.ESTABLISHED],
      ['an immediate FIN closes it as a short connection', 100, { flags: 'FA' }, flow.ENDED],
      ['a later FIN closes it as an established connection', 2_000, { flags: 'FA' }, flow.FIN],
      ['a RST', 2_000, { flags: 'R' }, flow.RST],
    ]
    it.each(rows)('%s', (_name, afterMs, packet, state) => {
      const h = opened()
      h.nowMs += afterMs
      expect(h.send(tcpPacket({ sequence: 1_001, ...packet }))).toBe('mac b')
      expect(stateOf(h)).toBe(state)
    })

    it('counts as load immediately, whether redirected or local', () => {
      expect(opened().shared.flowsByMember[B]).toBe(1)
      expect(opened({ ring: Uint16Array.of(SELF) }).core.activeFlows(Infinity)).toBe(1)
    })

    it('keeps the long timeout while the table has space', () => {
      const h = opened()
      h.nowMs += 8_000_000
      h.core.tick(h.nowMs)
      expect(again(h, 40_000)).toBe('mac b')
    })

    it('half-closed: the ACKs of a download keep it alive', () => {
      const h = opened()
      h.send(tcpPacket({ flags: 'FA', sequence: 1_001 }))
      for (const afterMs of [100, 2_300]) {
        h.nowMs += afterMs
        h.send(tcpPacket({ flags: 'A', sequence: 1_002 }))
      }
      expect(stateOf(h)).toBe(flow.FIN)
    })

    it.each([
      ['its socket establishes it', [{ port: 40_000 }], flow.ESTABLISHED],
      ['two socket lists without it remove it', [], flow.FREE],
    ])('here: %s', (_name, specs, state) => {
      const h = opened({ ring: Uint16Array.of(SELF) })
      const reconcile = (sockets: Parameters<typeof socketsOn>[1]): void => {
        h.nowMs += 1_500
        h.core.reconcileLocal(socketsOn(P1, sockets, h.nowMs))
        while (h.core.reconciling) h.core.reconcileStep(h.nowMs)
      }
      reconcile([{ port: 1 }, ...specs])
      reconcile([{ port: 1 }, ...specs])
      const found = [...h.core.flows.used()].find((entry) => h.core.flows.ports[entry]! >>> 16 === 40_000)
      expect(found === undefined ? flow.FREE : h.core.flows.state[found]).toBe(state)
    })
  })

  describe('a flood', () => {
    it('of spoofed SYN and ACK pairs: established flows stay, and new flows get entries a minute later', () => {
      const h = new Kind({}, 64)
      const verdicts = Array.from({ length: 20 }, (_, port) => establish(h, port + 1))
      for (let n = 0; n < 5_000; n++) {
        h.nowMs += 0.1
        h.send(tcpPacket({ source: forged(n), sourcePort: 7 }))
        h.send(tcpPacket({ source: forged(n), sourcePort: 7, flags: 'A', sequence: 1_001 }))
        expect(h.core.flows.entries).toBeLessThanOrEqual(64)
      }
      expect(verdicts.map((_, port) => again(h, port + 1))).toEqual(verdicts)
      expect(h.core.flows.isFull(h.nowMs)).toBe(true)
      h.nowMs += flow.OPENED_SPARED_MS
      h.core.tick(h.nowMs)
      expect(h.core.flows.isFull(h.nowMs)).toBe(false)
      for (let port = 101; port <= 130; port++) h.send(tcpPacket({ sourcePort: port }))
      h.core.tick(h.nowMs)
      if (Kind.isAlone) expect(h.count('openedEvicted')).toBe(16)
      expect(verdicts.map((_, port) => again(h, port + 1))).toEqual(verdicts)
    })

    it('of SYN and ACK pairs does not evict newly opened flows', () => {
      const h = new Kind({}, 64)
      h.send(tcpPacket({ sourcePort: 1 }))
      const verdict = again(h, 1)
      for (let n = 0; n < 1_000; n++) {
        h.nowMs += 1
        h.send(tcpPacket({ source: forged(n), sourcePort: 7 }))
        h.send(tcpPacket({ source: forged(n), sourcePort: 7, flags: 'A', sequence: 1_001 }))
      }
      expect(again(h, 1)).toBe(verdict)
      expect(h.shared.flowsByMember[B]! + h.shared.flowsByMember[C]!).toBeLessThanOrEqual(64)
    })

    it.each(['FA', 'R'])('of connections that close immediately by %s: closed flows are evicted', (end) => {
      const h = new Kind({ hashTable: new Uint16Array(0) }, 64)
      const verdict = establish(h, 1)
      for (let n = 0; n < 2_000; n++) {
        h.nowMs += 20
        for (const flags of ['S', 'A', end]) {
          h.send(tcpPacket({ source: forged(n), sourcePort: 7, flags, sequence: flags === 'S' ? 1_000 : 1_001 }))
        }
        expect(h.core.flows.isFull(h.nowMs)).toBe(false)
      }
      h.core.tick(h.nowMs)
      expect(h.count('endedEvicted')).toBeGreaterThan(1_000)
      expect(h.count('tablePressure')).toBe(0)
      expect(again(h, 1)).toBe(verdict)
    })

    it('of SYNs resets no handshake that the ring placed before the flood', () => {
      const h = new Kind({ hashTable: Uint16Array.of(0) }, 64)
      const ways = [1, 2, 3].map((port) => h.send(tcpPacket({ sourcePort: port })))
      expect(ways).toEqual(['mac b', 'ipip c', 'mac b'])
      for (let n = 0; n < 200; n++) h.send(tcpPacket({ source: forged(n), sourcePort: 7 }))
      expect([1, 2, 3, 1].map((port) => again(h, port))).toEqual([...ways, 'mac b'])
    })

    it('of SYNs that evicts handshakes: their ACKs still reach the same backend node', () => {
      const h = new Kind({}, 64)
      const verdict = establish(h, 1)
      const flood = (from: number): void => {
        for (let n = 0; n < 200; n++) h.send(tcpPacket({ source: forged(from + n), sourcePort: 7 }))
        h.nowMs += 10
      }
      flood(0)
      const seen = new Set<string>()
      for (let port = 100; port < 140; port++) {
        const way = h.send(tcpPacket({ sourcePort: port }))
        seen.add(way)
        flood(port * 200)
        expect(again(h, port), `port ${port}, the ACK`).toBe(way)
        expect(again(h, port), `port ${port}, the request`).toBe(way)
        flood(port * 200 + 100_000)
        expect(again(h, port), `port ${port}, later`).toBe(way)
      }
      expect(seen).toEqual(new Set(['local', 'mac b', 'ipip c']))
      expect(h.count('tablePressure')).toBeGreaterThan(40)
      expect(again(h, 1)).toBe(verdict)
      // When the flood's entries are old, the ring decides again.
      h.nowMs += flow.EARLY_EVICTION_MS
      const pressure = h.count('tablePressure')
      const ring = [200, 201, 202, 203].map((port) => h.send(tcpPacket({ sourcePort: port })))
      expect(new Set(ring)).toEqual(new Set(['mac b', 'ipip c']))
      expect(h.count('tablePressure')).toBe(pressure)
    })

    it('during a VIP failover: flow misses are still held, because they may belong to the previous owner', () => {
      const h = new Kind({ localLimit: 0 }, 64)
      const address = h.snapshot.addresses[0]!
      h.change({ addresses: [{ ...address, flowMisses: { do: 'hold' } }] })
      for (let n = 0; n < 200; n++) h.send(tcpPacket({ source: forged(n), sourcePort: 7 }))
      expect(h.count('halfOpenEvicted')).toBe(0)
      h.core.tick(h.nowMs)
      if (Kind.isAlone) expect(h.count('halfOpenEvicted')).toBeGreaterThan(100)
      for (let port = 100; port < 120; port++) expect(again(h, port), `port ${port}`).toBe('hold')
    })

    it('of flow misses forwarded by a peer: a single packet does not establish a flow', () => {
      const h = new Kind({ localLimit: 0 }, 1_024)
      for (let n = 0; n < 2_000; n++) {
        const packet = tcpPacket({ source: forged(n), flags: 'A', sequence: n })
        expect(h.send(packet, { fromMember: true })).toBe('local')
      }
      expect([h.core.flows.entries, h.core.activeFlows(Infinity)]).toEqual([256, 0])
    })
  })

  describe('the share of the table', () => {
    it('for half-open and unconfirmed entries is limited to a quarter', () => {
      const flows = new flow.FlowTable(1_000, KEY, { moved: () => undefined })
      for (let n = 0; n < 5_000; n++) {
        flows.insert(flows.hashOf(n, 1, 1, 6), n, 1, 1, 6, n % 2 ? flow.YOUNG : flow.UDP_YOUNG, flow.LOCAL, 0, n)
      }
      expect(flows.entries).toBe(250)
    })
  })

  describe('a reused entry', () => {
    it('does not keep old sequence numbers, so the FIN of a handed-off flow is accepted', () => {
      const h = new Kind({}, 16)
      h.send(tcpPacket({ sourcePort: 1, sequence: 1_000 }))
      h.send(tcpPacket({ sourcePort: 1, sequence: 1_001, flags: 'R' }))
      h.nowMs += 10_000
      h.core.tick(h.nowMs)
      expect(h.core.flows.entries).toBe(0)
      const flows = [2].map((clientPort) => ({
        protocol: 6 as const,
        clientAddress: h.clientNumber('10.9.0.9'),
        clientPort,
        vip: vip(P1).address,
        servicePort: 80,
        destination: B,
        state: 'established' as const,
      }))
      expect(importFlows(h.core.flows, h.core.routing, flows, h.nowMs)).toBe(1)
      h.send(tcpPacket({ sourcePort: 2, sequence: 3_000_000_000, flags: 'FA' }))
      expect(h.core.flows.count(flow.FIN)).toBe(1)
    })

    it.each(['opened', '', 'toString'])('is rejected in the invalid state %j', (state) => {
      const h = new Kind({}, 64)
      const entry = {
        protocol: 6,
        clientAddress: 1,
        clientPort: 2,
        vip: vip(P1).address,
        servicePort: 80,
      }
      const flows = [{ ...entry, destination: B, state }] as unknown as Parameters<typeof importFlows>[2]
      expect([importFlows(h.core.flows, h.core.routing, flows, h.nowMs), h.core.flows.entries]).toEqual([0, 0])
    })

    it('treats a SYN as a retransmission, because its initial sequence number is unknown', () => {
      const h = new Kind({ ring: Uint16Array.of(C) })
      const item = {
        protocol: 6 as const,
        clientAddress: h.clientNumber('10.9.0.9'),
        clientPort: 40_000,
        vip: vip(P1).address,
        servicePort: 80,
        destination: B,
        state: 'half-open' as const,
      }
      importFlows(h.core.flows, h.core.routing, [item], h.nowMs)
      expect([h.send(tcpPacket()), h.send(tcpPacket())]).toEqual(['mac b', 'mac b'])
      expect(h.send(tcpPacket({ sequence: 77 })), 'another connection').toBe('ipip c')
    })
  })
}
