/** Test suites for the forwarding core: flows, stateless services, IPIP, ICMP and malformed packets. */
import { describe, expect, it } from 'vitest'
import { DROP, DROP_REASONS } from '../../../datapath/counters.ts'
import { LOOKUP_TIMEOUT_MS } from '../../../datapath/flows/limits.ts'
import { put16 } from '../../../system/ip/bytes.ts'
import { setIpv4Checksum } from '../../../datapath/packet/checksum.ts'
import { importFlows } from '../../../datapath/rules/handoff-flows.ts'
import { type Harness, B, C, member, P1, P2, vip, SELF } from '../../../lab/harness/core-harness.ts'
import {
  familyInUse,
  fixTcpChecksum,
  icmpError,
  ipipPacket,
  ipPacket,
  pattern,
  tcpPacket,
  udpPacket,
  withByte,
} from '../../../lab/harness/packets.ts'

/** @param Kind what decides about packets: the core alone, or behind the programs in the kernel */
export function coreRules(Kind: typeof Harness): void {
  const isIpv4 = familyInUse() === 4

  describe('forwarding core: flows', () => {
    it('redirects new flows to the next ring slot and keeps known flows on their backend node', () => {
      const h = new Kind()
      expect(h.send(tcpPacket({ sourcePort: 1 }))).toBe('mac b')
      expect(h.send(tcpPacket({ sourcePort: 2 }))).toBe('ipip c')
      expect(h.send(tcpPacket({ sourcePort: 3 }))).toBe('mac b')
      expect(h.send(tcpPacket({ sourcePort: 2, flags: 'A' }))).toBe('ipip c')
      expect(h.send(tcpPacket({ sourcePort: 1, flags: 'AP', payload: pattern(100) }))).toBe('mac b')
      expect(h.send(tcpPacket({ sourcePort: 3, flags: 'A' }))).toBe('mac b')
      expect(h.count('flowsRedirected')).toBe(3)
      expect(h.core.flows.entries).toBe(3)
    })

    it('gives each node its turn in the ring, whether the kernel or the worker places the flow', () => {
      const h = new Kind()
      // The daemon of c is silent: the programs in the kernel leave its turn to the core.
      h.changeMember(C, { existing: 'hold' })
      const verdicts = [1, 2, 3, 4].map((sourcePort) => h.send(tcpPacket({ sourcePort })))
      expect(verdicts).toEqual(['mac b', 'ipip c', 'mac b', 'ipip c'])
    })

    it('serves new flows locally below the local limit', () => {
      const h = new Kind({ localLimit: 3 })
      const open = (port: number): string => {
        const verdict = h.send(tcpPacket({ sourcePort: port }))
        h.send(tcpPacket({ sourcePort: port, flags: 'A' }))
        return verdict
      }
      expect([1, 2, 3, 4, 5].map(open)).toEqual(['local', 'local', 'local', 'mac b', 'ipip c'])
      // One of our flows ends: the next one may stay.
      h.send(tcpPacket({ sourcePort: 2, flags: 'FA' }))
      expect(open(6)).toBe('local')
      expect(h.count('flowsLocal')).toBe(4)
    })

    it('counts half-open flows only up to a tenth of the limit, so that a SYN flood is not load', () => {
      const h = new Kind({ localLimit: 20 }, 16_384)
      for (let port = 1; port <= 500; port++) expect(h.send(tcpPacket({ sourcePort: port }))).toBe('local')
      expect(h.core.activeFlows(20)).toBe(2)
    })

    it('starts a flow lookup if a peer wrongly forwards an anycast connection here', () => {
      const h = new Kind()
      const { addresses } = h.snapshot
      h.change({ addresses: addresses.map((one) => ({ ...one, isAnycast: true, flowMisses: { do: 'wait' } })) })
      expect(h.send(tcpPacket({ sourcePort: 1, flags: 'A' }), { fromMember: true })).toBe('hold')
      expect(h.core.flowMisses.asked.drain()).toHaveLength(3)
      // A connection that begins here stays.
      expect(h.send(tcpPacket({ sourcePort: 2 }), { fromMember: true })).toBe('local')
      expect(h.send(tcpPacket({ sourcePort: 2, flags: 'A' }), { fromMember: true })).toBe('local')
    })

    describe('an anycast client that reuses a port for a connection through other entry nodes', () => {
      const anycast = (): Harness => {
        const h = new Kind()
        const { addresses } = h.snapshot
        h.change({ addresses: addresses.map((one) => ({ ...one, isAnycast: true, flowMisses: { do: 'wait' } })) })
        return h
      }

      // An old socket answers a new SYN with the numbers that it awaits (RFC 9293, 3.5.1).
      it('resets the old socket on the backend node and then reconnects', () => {
        const h = anycast()
        expect(h.send(tcpPacket({ sourcePort: 1, sequence: 7 }))).toBe('mac b')
        expect(h.send(tcpPacket({ sourcePort: 1, flags: 'R', sequence: 3_000_000_000 }))).toBe('mac b')
        expect(h.send(tcpPacket({ sourcePort: 1, sequence: 7 }))).toBe('mac b')
        expect(h.core.flowMisses.asked.drain()).toBeUndefined()
      })

      it('triggers a flow lookup after resetting a socket that predates the daemon', () => {
        const h = anycast()
        const socket = {
          clientAddress: h.clientNumber('10.9.0.9'),
          clientPort: 1,
          vip: vip(P1).address,
          servicePort: 80,
        }
        importFlows(
          h.core.flows,
          h.core.routing,
          [{ ...socket, protocol: 6, state: 'established', destination: SELF }],
          h.nowMs,
        )
        expect(h.send(tcpPacket({ sourcePort: 1, flags: 'R', sequence: 3_000_000_000 }))).toBe('local')
        expect(h.send(tcpPacket({ sourcePort: 1, flags: 'AP', sequence: 7 }))).toBe('hold')
        expect(h.core.flowMisses.asked.drain()).toHaveLength(3)
      })

      it('triggers a flow lookup after a bare handshake, or if the answered SYN was not its own', () => {
        const h = anycast()
        expect(h.send(tcpPacket({ sourcePort: 1, sequence: 7 }))).toBe('mac b')
        const answer = { sourcePort: 1, flags: 'A', sequence: 8 }
        expect(h.send(tcpPacket({ ...answer, acknowledgement: 5_000 }))).toBe('mac b')
        expect(h.send(tcpPacket({ ...answer, acknowledgement: 3_000_000_000 }))).toBe('hold')
        expect(h.send(tcpPacket({ sourcePort: 2, sequence: 7 }))).toBe('ipip c')
        expect(h.send(tcpPacket({ sourcePort: 2, flags: 'SA', sequence: 400_000_000 }))).toBe('hold')
      })

      it('triggers no further lookup once it connects through this node', () => {
        const h = anycast()
        expect(h.send(tcpPacket({ sourcePort: 1, flags: 'A', sequence: 9 }))).toBe('hold')
        expect(h.send(tcpPacket({ sourcePort: 1, sequence: 7 }))).toBe('mac b')
        expect(h.send(tcpPacket({ sourcePort: 1, flags: 'A', sequence: 8 }))).toBe('mac b')
        expect(h.core.flowMisses.asked.drain()).toBeUndefined()
      })

      const used = (last: string): Harness => {
        const h = anycast()
        expect(h.send(tcpPacket({ sourcePort: 1, sequence: 7 }))).toBe('mac b')
        const flags = ['A', 'AP', last]
        for (const each of flags) {
          expect(h.send(tcpPacket({ sourcePort: 1, flags: each, sequence: 8, acknowledgement: 5_000 }))).toBe('mac b')
        }
        return h
      }
      const numbers: [what: string, sequence: number, acknowledgement: number][] = [
        ["the client's sequence numbers differ", 400_000_000, 5_000],
        ["the server's sequence numbers differ", 65_545, 3_000_000_000],
      ]
      it.each(numbers)('triggers a flow lookup: %s', (_what, sequence, acknowledgement) => {
        for (const last of ['A', 'FA']) {
          const h = used(last)
          const packet = { sourcePort: 1, flags: 'AP', sequence, acknowledgement }
          expect(h.send(tcpPacket(packet))).toBe('hold')
          expect(h.core.flowMisses.asked.drain()).toHaveLength(3)
          expect(h.core.flows.entries).toBe(0)
        }
      })

      it('is rebalanced when it connects through this node, and stays on the new backend node', () => {
        const h = used('A')
        expect(h.send(tcpPacket({ sourcePort: 1, sequence: 65_545 }))).toBe('ipip c')
        expect(h.send(tcpPacket({ sourcePort: 1, flags: 'A', sequence: 65_546, acknowledgement: 9 }))).toBe('ipip c')
      })

      it('is not detected if a client merely sends and retransmits much data', () => {
        const h = used('A')
        for (const sequence of [4_000_000, 8, 7_000_000]) {
          const packet = { sourcePort: 1, flags: 'AP', sequence, acknowledgement: 5_000 }
          expect(h.send(tcpPacket(packet))).toBe('mac b')
        }
      })
    })

    it('never redirects a packet from a peer', () => {
      const h = new Kind({ localLimit: 0 })
      expect(h.send(tcpPacket({ sourcePort: 1 }), { fromMember: true })).toBe('local')
      expect(h.send(tcpPacket({ sourcePort: 1, flags: 'A' }), { fromMember: true })).toBe('local')
      for (let i = 0; i < 2; i++) {
        expect(h.send(tcpPacket({ sourcePort: 9, flags: 'A' }), { fromMember: true })).toBe('local')
      }
      expect(h.count('flowsReceived')).toBe(1)
      expect(h.core.activeFlows(Infinity)).toBe(2)
    })

    it('sends a retransmitted SYN to the same backend node and counts the flow once', () => {
      const h = new Kind()
      for (let i = 0; i < 3; i++) expect(h.send(tcpPacket({ sourcePort: 1, sequence: 5 }))).toBe('mac b')
      expect(h.count('flowsRedirected')).toBe(1)
    })

    it('rebalances a retransmitted SYN once its backend node is ineligible', () => {
      const h = new Kind()
      expect(h.send(tcpPacket({ sourcePort: 1 }))).toBe('mac b')
      h.change({ tables: [{ ...h.snapshot.tables[0]!, ring: Uint16Array.from([C]) }] })
      h.changeMember(B, { eligible: false })
      expect(h.send(tcpPacket({ sourcePort: 1 }))).toBe('ipip c')
    })

    it('keeps established flows on a suspect node, holds those of an unresponsive node, and forwards to a dead daemon', () => {
      const h = new Kind()
      h.send(tcpPacket({ sourcePort: 1 }))
      h.send(tcpPacket({ sourcePort: 1, flags: 'A' }))
      h.changeMember(B, { eligible: false })
      expect(h.send(tcpPacket({ sourcePort: 1, flags: 'A' }))).toBe('mac b')
      h.changeMember(B, { existing: 'hold' })
      expect(h.send(tcpPacket({ sourcePort: 1, flags: 'A' }))).toBe('hold')
      h.changeMember(B, { existing: 'forward' })
      expect(h.send(tcpPacket({ sourcePort: 1, flags: 'A' }))).toBe('mac b')
    })

    it('never forwards to a node index that was reassigned', () => {
      const h = new Kind()
      h.send(tcpPacket({ sourcePort: 1 }))
      h.send(tcpPacket({ sourcePort: 1, flags: 'A' }))
      h.changeMember(B, { id: 'other', generation: 2 })
      expect(h.send(tcpPacket({ sourcePort: 1, flags: 'A' }))).toBe('drop destination-gone')
      expect(h.shared.flowsByMember[B], 'its new holder has no flows of ours').toBe(0)
      expect(h.send(tcpPacket({ sourcePort: 1, sequence: 77 }))).toBe('ipip c')
      expect(h.shared.flowsByMember[B]).toBe(0)
    })

    it('keeps the flow count of a node that was temporarily absent', () => {
      const h = new Kind()
      h.send(tcpPacket({ sourcePort: 1 }))
      h.send(tcpPacket({ sourcePort: 1, flags: 'A', sequence: 1_001 }))
      const members = [...h.snapshot.members]
      h.change({ members: [members[0], undefined, members[2]] })
      h.nowMs += 3 * 3_600_000
      h.core.tick(h.nowMs)
      h.change({ members })
      expect(h.shared.flowsByMember[B]).toBe(0)
    })

    it('never forwards a packet from a peer, even if a flow entry says so', () => {
      const h = new Kind()
      expect(h.send(tcpPacket({ sourcePort: 1 }))).toBe('mac b')
      h.send(tcpPacket({ sourcePort: 1, flags: 'A', sequence: 1_001 }))
      expect(h.send(tcpPacket({ sourcePort: 1, flags: 'A', sequence: 1_001 }), { fromMember: true })).toBe('drop loop')
      expect(h.send(tcpPacket({ sourcePort: 1, sequence: 5_000 }), { fromMember: true }), 'a new flow').toBe('local')
      expect(h.send(tcpPacket({ sourcePort: 1, flags: 'A', sequence: 5_001 }), { fromMember: true })).toBe('local')
      expect(h.send(tcpPacket({ sourcePort: 2 }))).toBe('ipip c')
      const first = { id: 9, moreFragments: true, dontFragment: false, payload: pattern(44), sourcePort: 2, flags: 'A' }
      expect(h.send(tcpPacket(first))).toBe('ipip c')
      const later = ipPacket({ id: 9, fragmentOffset: 64, dontFragment: false }, pattern(40))
      expect(h.send(later, { fromMember: true })).toBe('drop loop')
    })

    it('counts a SYN once, even if its first backend node disappears', () => {
      const h = new Kind()
      expect(h.send(tcpPacket({ sourcePort: 1 }))).toBe('mac b')
      h.changeMember(B, { eligible: false })
      expect(h.send(tcpPacket({ sourcePort: 1 }))).toBe('ipip c')
      expect(h.count('flowsRedirected')).toBe(1)
    })

    it('ignores a FIN or RST with an out-of-window sequence number', () => {
      for (const end of ['FA', 'R']) {
        const h = new Kind({ localLimit: Infinity })
        h.send(tcpPacket({ sourcePort: 1, sequence: 1_000 }))
        h.send(tcpPacket({ sourcePort: 1, flags: 'A', sequence: 1_001, payload: pattern(500) }))
        for (const sequence of [0x7000_0000, 900_000, 0xf000_0000]) {
          expect(h.send(tcpPacket({ sourcePort: 1, flags: end, sequence }))).toBe('local')
          expect(h.core.activeFlows(Infinity), `${end} at ${sequence}`).toBe(1)
        }
        h.send(tcpPacket({ sourcePort: 1, flags: end, sequence: 1_501 }))
        expect(h.core.activeFlows(Infinity), end).toBe(0)
      }
    })

    it('opens a new flow for a SYN on a closed or reset flow', () => {
      for (const end of ['FA', 'R']) {
        const h = new Kind()
        h.send(tcpPacket({ sourcePort: 1 }))
        h.send(tcpPacket({ sourcePort: 1, flags: 'A' }))
        h.send(tcpPacket({ sourcePort: 1, flags: end }))
        expect(h.send(tcpPacket({ sourcePort: 1, sequence: 9_999 })), end).toBe('ipip c')
        expect(h.count('flowsRedirected'), end).toBe(2)
      }
    })

    it('does not evict a flow after a blind RST or a half-close', () => {
      const h = new Kind({ localLimit: Infinity })
      h.send(tcpPacket({ sourcePort: 1 }))
      h.send(tcpPacket({ sourcePort: 1, flags: 'A' }))
      expect(h.core.activeFlows(Infinity)).toBe(1)
      h.send(tcpPacket({ sourcePort: 1, flags: 'R' }))
      expect(h.core.activeFlows(Infinity)).toBe(0)
      h.send(tcpPacket({ sourcePort: 1, flags: 'A' }))
      expect(h.core.activeFlows(Infinity)).toBe(1)
      h.send(tcpPacket({ sourcePort: 1, flags: 'FA' }))
      h.send(tcpPacket({ sourcePort: 1, flags: 'A' }))
      expect(h.core.activeFlows(Infinity), 'only acknowledges').toBe(0)
      h.send(tcpPacket({ sourcePort: 1, flags: 'A', payload: pattern(1) }))
      expect(h.core.activeFlows(Infinity), 'sends data').toBe(1)
    })

    it("applies the VIP's flow miss policy and creates no entry", () => {
      const h = new Kind()
      expect(h.send(tcpPacket({ flags: 'A', destination: P1 }))).toBe('local')
      expect(h.send(tcpPacket({ flags: 'A', destination: P2 }))).toBe('hold')
      expect(h.core.flows.entries).toBe(0)
      expect([h.count('orphansLocal'), h.count('orphansHeld')]).toEqual([1, 1])
    })

    it('holds packets that a peer may have forwarded on a guess, unless their entry may be missing', () => {
      const fromMember = { fromMember: true }
      const [h, full] = [new Kind(), new Kind({}, 16)]
      for (const each of [h, full]) each.change({ guessesUntilMs: each.nowMs + 10 })
      expect(h.send(tcpPacket({ sourcePort: 1, flags: 'S' }), fromMember)).toBe('local')
      expect(h.send(tcpPacket({ sourcePort: 1, flags: 'A' }), fromMember)).toBe('local')
      expect(h.send(tcpPacket({ sourcePort: 2, flags: 'A' }), fromMember)).toBe('hold')
      expect(h.send(tcpPacket({ sourcePort: 2, flags: 'A' }))).toBe('local')
      expect([h.core.flows.entries, h.count('orphansGuessed')]).toEqual([1, 1])
      h.nowMs += 10
      expect(h.send(tcpPacket({ sourcePort: 2, flags: 'A' }), fromMember)).toBe('local')
      for (let port = 1; !full.core.flows.isFull(full.nowMs); port++) {
        full.send(tcpPacket({ sourcePort: port, flags: 'S' }), fromMember)
        full.send(tcpPacket({ sourcePort: port, flags: 'A' }), fromMember)
      }
      expect(full.send(tcpPacket({ sourcePort: 999, flags: 'A' }), fromMember)).toBe('local')
    })

    it.each([
      ['a floating VIP', {}, 16_000, 'local'],
      ['an anycast VIP', { isAnycast: true }, 16_000, 'local'],
      ['a node with a stale cluster state', {}, Infinity, 'hold'],
    ] as const)('decides a possible guess once no peer has the flow: %s', (_name, kind, forMs, verdict) => {
      const h = new Kind()
      const vip = { ...h.snapshot.addresses[0]!, ...kind, flowMisses: { do: 'wait' } } as const
      h.change({ addresses: [vip], guessesUntilMs: h.nowMs + forMs })
      const send = () => h.send(tcpPacket({ flags: 'A' }), { fromMember: true })
      const { flows, flowMisses } = h.core
      expect([send(), send()]).toEqual(['hold', 'hold'])
      flowMisses.asked.deny(flowMisses.asked.drain() ?? Uint32Array.of(), (...key) => flows.hashOf(...key, 6), h.nowMs)
      expect(send()).toBe(verdict)
    })

    it('delivers packets locally that are not for a service, not TCP or not for a VIP', () => {
      const h = new Kind()
      expect(h.send(tcpPacket({ destinationPort: 22 }))).toBe('local')
      expect(h.send(tcpPacket({ destination: '10.1.0.50' }))).toBe('local')
      expect(h.send(udpPacket({ destinationPort: 123 }))).toBe('local')
      expect(h.send(ipPacket({ protocol: 1 }, Uint8Array.from([8, 0, 0, 0, 0, 1, 0, 1])))).toBe('local')
    })

    it('serves new flows locally while the control plane is dead, and keeps known flows', () => {
      const h = new Kind()
      expect(h.send(tcpPacket({ sourcePort: 1 }))).toBe('mac b')
      h.core.leaseFresh = false
      expect(h.send(tcpPacket({ sourcePort: 2 }))).toBe('local')
      expect(h.send(tcpPacket({ sourcePort: 1, flags: 'A' }))).toBe('mac b')
    })

    it('serves locally if the ring is empty or the slot is this node', () => {
      expect(new Kind({ ring: new Uint16Array(0) }).send(tcpPacket())).toBe('local')
      expect(new Kind({ ring: Uint16Array.from([SELF]) }).send(tcpPacket())).toBe('local')
    })

    it('keeps the ring cursor when a new table is loaded', () => {
      const h = new Kind()
      expect(h.send(tcpPacket({ sourcePort: 1 }))).toBe('mac b')
      h.change({ tables: [{ ...h.snapshot.tables[0]!, ring: Uint16Array.from([B, C]) }] })
      expect(h.send(tcpPacket({ sourcePort: 2 }))).toBe('ipip c')
    })

    it('ignores a snapshot that is not newer', () => {
      const h = new Kind()
      h.core.publish({ ...h.snapshot, tables: [{ ...h.snapshot.tables[0]!, ring: new Uint16Array(0) }] }, 0)
      expect(h.send(tcpPacket())).toBe('mac b')
    })

    it('places new flows by Maglev hash when the flow table is full, and finds them again', () => {
      for (const localLimit of [0, Infinity]) {
        const h = new Kind({ localLimit }, 16)
        for (let port = 1; port <= 16; port++) {
          h.send(tcpPacket({ sourcePort: port }))
          h.send(tcpPacket({ sourcePort: port, flags: 'A', sequence: 1_001 }))
        }
        expect(h.core.flows.isFull(h.nowMs)).toBe(true)
        const placed = new Map<number, string>()
        for (let port = 100; port < 160; port++) placed.set(port, h.send(tcpPacket({ sourcePort: port })))
        expect(new Set(placed.values())).toEqual(new Set(['local', 'mac b', 'ipip c']))
        // The flows stay where they are when there is room again, or the control plane is gone.
        h.send(tcpPacket({ sourcePort: 1, flags: 'R', sequence: 1_001 }))
        h.nowMs += 11_000
        h.core.tick(h.nowMs)
        expect(h.core.flows.isFull(h.nowMs)).toBe(false)
        for (const leaseFresh of [true, false]) {
          h.core.leaseFresh = leaseFresh
          for (const [port, verdict] of placed) {
            expect(h.send(tcpPacket({ sourcePort: port, flags: 'A', sequence: 1_001 })), `port ${port}`).toBe(verdict)
          }
        }
      }
    })
  })

  describe('forwarding core: stateless', () => {
    const stateless = { stateless: true, ring: Uint16Array.from([SELF, B, C, SELF, B, C, SELF]) }

    it('sends all packets of a client port to the same node, without entries for redirected flows', () => {
      const h = new Kind(stateless)
      const seen = new Set<string>()
      for (let port = 1; port < 60; port++) {
        const first = h.send(tcpPacket({ sourcePort: port }))
        seen.add(first)
        expect(h.send(tcpPacket({ sourcePort: port, flags: 'A' }))).toBe(first)
        expect(h.send(tcpPacket({ sourcePort: port, flags: 'FA' }))).toBe(first)
      }
      expect(seen).toEqual(new Set(['local', 'mac b', 'ipip c']))
      expect(h.count('flowsLocal') + h.count('flowsRedirected')).toBe(59)
      expect(h.core.flows.entries).toBe(h.count('flowsLocal'))
    })

    it('keeps routing by hash while the control plane is dead, because flows have no entries', () => {
      const h = new Kind(stateless)
      const ports = [1, 2, 3, 4, 5, 6, 7, 8]
      const before = ports.map((port) => h.send(tcpPacket({ sourcePort: port, flags: 'A' })))
      h.core.leaseFresh = false
      expect(ports.map((port) => h.send(tcpPacket({ sourcePort: port, flags: 'A' })))).toEqual(before)
      expect(new Set(before).size).toBeGreaterThan(1)
    })

    it('counts a retransmitted SYN once', () => {
      const h = new Kind(stateless)
      for (let i = 0; i < 5; i++) h.send(tcpPacket({ sourcePort: 7 }))
      expect(h.count('flowsLocal') + h.count('flowsRedirected')).toBe(1)
    })

    it('routes a new connection by hash, even if the previous one on that port was local', () => {
      const h = new Kind({ ...stateless, ring: Uint16Array.of(B) })
      for (const isOpen of [false, true]) {
        const sourcePort = isOpen ? 2 : 1
        expect(h.send(tcpPacket({ sourcePort }), { fromMember: true })).toBe('local')
        if (isOpen) h.send(tcpPacket({ sourcePort, flags: 'A', sequence: 1_001 }), { fromMember: true })
        if (isOpen) h.send(tcpPacket({ sourcePort, flags: 'FA', sequence: 1_001 }), { fromMember: true })
        expect(h.send(tcpPacket({ sourcePort, sequence: 70_000 }))).toBe('mac b')
        expect(h.send(tcpPacket({ sourcePort, flags: 'A', sequence: 70_001 }))).toBe('mac b')
      }
    })

    it('never forwards packets from an invalid client address', () => {
      const h = new Kind({ ...stateless, ring: Uint16Array.of(B) })
      for (const flags of ['S', 'A'])
        expect(h.send(tcpPacket({ source: '127.0.0.1', flags }))).toBe(isIpv4 ? 'drop ip-source' : 'mac b')
    })

    it('never redirects a packet from a peer', () => {
      const h = new Kind({ ...stateless, ring: Uint16Array.from([B]) })
      expect(h.send(tcpPacket(), { fromMember: true })).toBe('local')
    })
  })

  describe('forwarding core: IPIP', () => {
    const inner = tcpPacket()
    /** A tunnel whose outer header says that `bytes` bytes are inside. */
    const tunnelOf = (bytes: number): Uint8Array => {
      const packet = ipipPacket({}, inner)
      put16(packet, 2, 20 + bytes)
      setIpv4Checksum(packet, 0, 20)
      return packet
    }
    const rows: [name: string, packet: Uint8Array, verdict: string][] = [
      ['from a peer, for a VIP', ipipPacket({}, inner), 'local'],
      ['from an unknown sender', ipipPacket({ source: '192.0.2.1' }, inner), 'drop ipip-stranger'],
      ['an outer fragment', ipipPacket({ moreFragments: true, dontFragment: false }, inner), 'drop ipip-fragment'],
      [
        'for an address that is not a VIP',
        ipipPacket({}, tcpPacket({ destination: '10.1.0.1' })),
        'drop ipip-inner-destination',
      ],
      ['inner source is a VIP', ipipPacket({}, tcpPacket({ source: P2 })), 'drop ipip-inner-source'],
      ['a port without a service', ipipPacket({}, tcpPacket({ destinationPort: 22 })), 'drop ipip-inner-protocol'],
      [
        'ICMP echo',
        ipipPacket({}, ipPacket({ protocol: 1 }, Uint8Array.from([8, 0, 0, 0, 0, 0, 0, 0]))),
        'drop ipip-inner-protocol',
      ],
      ['truncated inside', ipipPacket({}, inner.subarray(0, -10)), 'drop ip-total-length'],
      ['an empty inside', ipipPacket({}, new Uint8Array(0)), 'drop ip-truncated'],
      ['longer than the outer length', tunnelOf(inner.length - 1), 'drop ip-total-length'],
      ['shorter than the outer length, in a truncated frame', tunnelOf(inner.length + 1), 'drop ip-total-length'],
      ['a wrong outer checksum', withByte(ipipPacket({}, inner), 10, 0), 'drop ip-checksum'],
      ['CE outside, not ECN-capable inside', ipipPacket({ tos: 3 }, inner), 'drop ipip-ecn'],
      ['CE outside, ECN-capable inside', ipipPacket({ tos: 3 }, tcpPacket({ tos: 2 })), 'local'],
    ]
    // These rows are of IPv4 alone: no member, and no host, has an IPv6 address that counts here.
    const ofIpv4: typeof rows = [
      ['inner source loopback', ipipPacket({}, tcpPacket({ source: '127.0.0.1' })), 'drop ipip-inner-source'],
      ['inner source multicast', ipipPacket({}, tcpPacket({ source: '224.0.0.1' })), 'drop ipip-inner-source'],
      ['inner source broadcast', ipipPacket({}, tcpPacket({ source: '255.255.255.255' })), 'drop ipip-inner-source'],
      ['inner source in 240/4', ipipPacket({}, tcpPacket({ source: '250.1.2.3' })), 'local'],
      ['inner source is this node', ipipPacket({}, tcpPacket({ source: '10.1.0.1' })), 'drop ipip-inner-source'],
      ['inner source is a peer', ipipPacket({}, tcpPacket({ source: '10.2.0.1' })), 'local'],
      [
        'IPIP in IPIP',
        ipipPacket({}, ipipPacket({ source: '10.9.0.9', destination: P1 }, inner)),
        'drop ipip-inner-protocol',
      ],
      ['version 5 inside', ipipPacket({}, withByte(inner, 0, 0x55)), 'drop not-ipv4'],
    ]
    it.each(isIpv4 ? [...rows, ...ofIpv4] : rows)('%s', (_name, packet, verdict) => {
      const h = new Kind()
      expect(h.send(packet)).toBe(verdict)
      if (verdict !== 'local') return
      expect([h.count('packetsDecapsulated'), h.count('flowsReceived')]).toEqual([1, 1])
      if (Kind.isAlone) expect(h.core.packet.stripped).toBe(20)
    })

    it('accepts a client whose address is only an unverified claim of a peer', () => {
      const h = new Kind()
      const names = member('d', '192.0.2.77', { isElsewhere: true })
      h.change({ members: [...h.snapshot.members, names] })
      expect(h.send(ipipPacket({}, tcpPacket({ source: '192.0.2.77' })))).toBe('local')
      expect(h.send(ipipPacket({ source: '192.0.2.77' }, inner)), 'its tunnels end here').toBe('local')
    })

    it('accepts a departed peer for one minute and no longer', () => {
      const h = new Kind()
      h.change({ members: h.snapshot.members.slice(0, 2) })
      const packet = ipipPacket({ source: '10.2.0.1' }, inner)
      h.nowMs += 59_000
      expect(h.send(packet)).toBe('local')
      h.nowMs += 2_000
      expect(h.send(packet)).toBe('drop ipip-stranger')
    })

    it('drops a packet with TTL 1 instead of forwarding it', () => {
      for (const peer of [B, C]) {
        const h = new Kind({ ring: Uint16Array.from([peer]) })
        expect(h.send(tcpPacket({ ttl: 1 }))).toBe('drop ip-ttl')
      }
    })
  })

  describe('forwarding core: ICMP', () => {
    /** Returns a node that holds an ICMP error for an unknown anycast flow. */
    function heldAnycastError() {
      const h = new Kind()
      const { addresses } = h.snapshot
      h.change({ addresses: addresses.map((one) => ({ ...one, isAnycast: true, flowMisses: { do: 'wait' } })) })
      const quoted = tcpPacket({ source: P1, destination: '200.0.0.9', sourcePort: 80, destinationPort: 7 })
      const error = icmpError({ source: '10.9.0.254', destination: P1 }, 3, 4, quoted)
      expect(h.send(error)).toBe('hold')
      return { h, error }
    }

    it('starts a flow lookup for an ICMP error that quotes an unknown anycast flow', () => {
      const { h, error } = heldAnycastError()
      const asked = h.core.flowMisses.asked.drain()!
      expect([asked[0], asked[2]! >>> 16]).toEqual([h.clientNumber('200.0.0.9'), 7])
      h.core.flowMisses.asked.deny(asked, (...flow) => h.core.flows.hashOf(...flow, 6), h.nowMs)
      expect(h.send(error)).toBe('local')
    })

    it('does not reset an anycast flow because the lookup for its ICMP error has timed out', () => {
      const { h, error } = heldAnycastError()
      h.core.flowMisses.asked.drain()
      h.nowMs += LOOKUP_TIMEOUT_MS
      expect(h.send(error)).toBe('local')
      expect(h.send(tcpPacket({ source: '200.0.0.9', sourcePort: 7, flags: 'A' }))).toBe('hold')
      expect(h.core.flowMisses.asked.wanted).toBe(1)
    })

    it('forwards an ICMP error to the backend node of the quoted flow', () => {
      const h = new Kind()
      h.send(tcpPacket({ sourcePort: 1 }))
      h.send(tcpPacket({ sourcePort: 2 }))
      // Eight bytes behind the quoted header are enough.
      const quote = (port: number): Uint8Array =>
        tcpPacket({ source: P1, sourcePort: 80, destination: '10.9.0.9', destinationPort: port, flags: 'A' }).subarray(
          0,
          -12,
        )
      const [protocolAt, lastOfSourceAt] = isIpv4 ? [9, 15] : [6, 23]
      const from = { source: '10.9.0.254' }
      expect(h.send(icmpError(from, 3, 4, quote(1)))).toBe('mac b')
      expect(h.send(icmpError(from, 3, 4, quote(2)))).toBe('ipip c')
      expect(h.send(icmpError(from, 11, 0, quote(9))), 'unknown flow').toBe('local')
      expect(h.send(icmpError(from, 3, 4, quote(1).subarray(0, -4))), 'quote too short').toBe('local')
      expect(h.send(icmpError(from, 3, 4, withByte(quote(1), protocolAt, 17))), 'quotes UDP of no service').toBe(
        'local',
      )
      if (isIpv4) {
        expect(h.send(icmpError(from, 3, 4, withByte(quote(1), 7, 5))), 'quotes a later fragment').toBe('local')
      }
      expect(
        h.send(icmpError(from, 3, 4, withByte(quote(1), lastOfSourceAt, 102))),
        'quotes another address of ours',
      ).toBe('local')
      expect(h.send(icmpError(from, 0, 0, quote(1))), 'quotes nothing: an echo reply').toBe('local')
      expect(h.send(icmpError(from, 3, 4, quote(1)), { fromMember: true })).toBe('local')
    })
  })

  if (!isIpv4) return

  describe('forwarding core: malformed packets are dropped and counted', () => {
    const good = tcpPacket({ payload: pattern(8) })
    const reheader = (change: (packet: Uint8Array) => void): Uint8Array => {
      const packet = good.slice()
      change(packet)
      setIpv4Checksum(packet, 0, 20)
      return packet
    }
    const retcp = (change: (packet: Uint8Array) => void): Uint8Array => {
      const packet = good.slice()
      change(packet)
      fixTcpChecksum(packet)
      return packet
    }
    const rows: [name: string, packet: Uint8Array, reason: string, isTheDestinationsToFind?: true][] = [
      ['an empty packet', new Uint8Array(0), 'ip-truncated'],
      ['19 bytes', good.subarray(0, 19), 'ip-truncated'],
      ['version 5', withByte(good, 0, 0x55), 'not-ipv4'],
      ['version 0', withByte(good, 0, 0x05), 'not-ipv4'],
      ['header length 16', reheader((p) => (p[0] = 0x44)), 'ip-header-length'],
      ['header longer than the packet', withByte(good.subarray(0, 40), 0, 0x4f), 'ip-header-length'],
      ['total length 0', reheader((p) => put16(p, 2, 0)), 'ip-total-length'],
      ['total length below the header length', reheader((p) => put16(p, 2, 19)), 'ip-total-length'],
      ['total length beyond the frame', reheader((p) => put16(p, 2, 49)), 'ip-total-length'],
      ['wrong header checksum', withByte(good, 10, good[10]! ^ 1), 'ip-checksum', true],
      ['truncated TCP', reheader((p) => put16(p, 2, 39)), 'tcp-truncated'],
      ['TCP header length 16', retcp((p) => (p[32] = 0x40)), 'tcp-header-length'],
      ['TCP header longer than the packet', retcp((p) => (p[32] = 0xf0)), 'tcp-header-length'],
      ['no flags', retcp((p) => (p[33] = 0)), 'tcp-flags'],
      ['SYN and FIN', retcp((p) => (p[33] = 3)), 'tcp-flags'],
      ['SYN and RST', retcp((p) => (p[33] = 6)), 'tcp-flags'],
      ['FIN without ACK', retcp((p) => (p[33] = 1)), 'tcp-flags'],
      ['all flags', retcp((p) => (p[33] = 0xff)), 'tcp-flags'],
      ['wrong TCP checksum on a SYN', withByte(good, 36, good[36]! ^ 1), 'tcp-checksum', true],
      [
        'a fragment that overlaps the TCP header',
        ipPacket({ fragmentOffset: 8, dontFragment: false }, pattern(40)),
        'fragment-overlap',
      ],
      ['source 0.0.0.0', tcpPacket({ source: '0.0.0.0' }), 'ip-source'],
      ['source loopback', tcpPacket({ source: '127.1.2.3' }), 'ip-source'],
      ['source multicast', tcpPacket({ source: '239.1.1.1' }), 'ip-source'],
      ['source broadcast', tcpPacket({ source: '255.255.255.255' }), 'ip-source'],
      ['ICMP of 7 bytes', ipPacket({ protocol: 1 }, pattern(7)), 'icmp-truncated'],
    ]
    it.each(rows)('%s', (_name, packet, reason, isTheDestinationsToFind) => {
      const h = new Kind()
      // The programs in the kernel add up no checksums: the destination's stack does.
      if (isTheDestinationsToFind === true && !Kind.isAlone) {
        expect(h.send(packet)).toBe('mac b')
        return
      }
      expect(h.send(packet)).toBe(`drop ${reason}`)
      expect(h.shared.values[DROP[reason as keyof typeof DROP]]).toBe(1)
      expect(h.core.flows.entries).toBe(0)
    })

    it.each(['1.0.0.1', '126.0.0.1', '128.0.0.1', '223.255.255.255', '240.0.0.1', '255.255.255.254'])(
      '%s is a valid client address',
      (source) => {
        expect(new Kind().send(tcpPacket({ source }))).toBe('mac b')
      },
    )

    it('accepts IP options, TCP options, trailing padding and partial checksums', () => {
      const h = new Kind()
      const options = Uint8Array.from([1, 1, 1, 1, 1, 1, 1, 0])
      expect(h.send(tcpPacket({ sourcePort: 1, options }))).toBe('mac b')
      expect(h.send(tcpPacket({ sourcePort: 1, flags: 'A', options }))).toBe('mac b')
      expect(h.send(tcpPacket({ sourcePort: 2, tcpOptions: Uint8Array.from([2, 4, 5, 180]) }))).toBe('ipip c')
      const padded = new Uint8Array(60)
      padded.set(tcpPacket({ sourcePort: 3 }))
      expect(h.send(padded)).toBe('mac b')
      expect(h.send(withByte(tcpPacket({ sourcePort: 4 }), 36, 0), { checksumKnown: true })).toBe('ipip c')
    })

    it('survives 20,000 randomly corrupted packets and counts each once', () => {
      const h = new Kind({ localLimit: 2 })
      let state = 42
      const random = (below: number): number => {
        state = (Math.imul(state, 1_103_515_245) + 12_345) >>> 0
        return Math.floor((state / 4_294_967_296) * below)
      }
      const seeds = [good, ipipPacket({}, good), icmpError({}, 3, 4, good), ipPacket({ fragmentOffset: 80 }, good)]
      const udp = udpPacket({ payload: pattern(20) })
      seeds.push(
        udp,
        ipipPacket({}, udp),
        icmpError({}, 3, 3, udp),
        udpPacket({ moreFragments: true, dontFragment: false }),
      )
      seeds.push(ipipPacket({}, ipPacket({ protocol: 253 }, pattern(8))))
      const total = 20_000
      for (let i = 0; i < total; i++) {
        const packet = seeds[random(seeds.length)]!.slice()
        for (let k = random(4); k > 0; k--) packet[random(packet.length)] = random(256)
        if (random(2) === 0) setIpv4Checksum(packet, 0, 20)
        h.send(packet.subarray(0, packet.length - random(3)), { fromMember: random(5) === 0 })
      }
      const drops = DROP_REASONS.reduce((sum, reason) => sum + h.shared.values[DROP[reason]]!, 0)
      const passed = h.count('packetsLocal') + h.count('packetsMac') + h.count('packetsIpip') + h.count('packetsHeld')
      expect(drops + passed + h.count('fragmentsWaited') + h.count('probesReceived')).toBe(total)
      expect(drops).toBeGreaterThan(total / 10)
      expect(passed).toBeGreaterThan(total / 10)
      expect(h.core.flows.entries).toBeLessThanOrEqual(h.core.flows.capacity)
    })
  })
}
