/** Tests valid but unusual TCP behavior in virtual time. The entry node sees only the client's packets. */
import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { RST } from '../../../datapath/rules/flow-table.ts'
import { put32 } from '../../../system/ip/bytes.ts'
import { IpView } from '../../../datapath/packet/ip-view.ts'
import { sipKey } from '../../../system/siphash.ts'
import { sharedCounters, sharedCountersBuffer } from '../../../datapath/counters.ts'
import { type Harness, B, C, SELF } from '../../../lab/harness/core-harness.ts'
import { fixTcpChecksum, pattern, tcpPacket, type TcpFields } from '../../../lab/harness/packets.ts'
import * as core from '../../../datapath/rules/core.ts'

/** @param Kind what decides about packets: the core alone, or behind the programs in the kernel */
export function tcpRules(Kind: typeof Harness): void {
  const SECOND = 1_000
  const MINUTE = 60 * SECOND
  const HOUR = 60 * MINUTE

  /** A client with one port, and the clock. */
  class Client extends Kind {
    sequence = 1_000

    /** Sends a segment, and moves on in the sequence space as a client does. */
    tcp(flags: string, fields: TcpFields = {}): string {
      const verdict = this.send(tcpPacket({ sourcePort: 7, flags, sequence: this.sequence, ...fields }))
      const counted = (fields.payload?.length ?? 0) + (/[SF]/.test(flags) ? 1 : 0)
      if (fields.sequence === undefined) this.sequence = (this.sequence + counted) >>> 0
      return verdict
    }

    open(): string {
      const verdict = this.tcp('S')
      expect(this.tcp('A', { acknowledgement: 1 })).toBe(verdict)
      return verdict
    }

    pass(ms: number): void {
      const end = this.nowMs + ms
      while (this.nowMs < end) {
        this.nowMs = Math.min(end, this.nowMs + Math.max(500, ms / 200))
        this.core.tick(this.nowMs)
      }
    }

    get entries(): number {
      return this.core.flows.entries
    }
  }

  const remote = (): Client => new Client({ ring: Uint16Array.from([B, C]) })
  /** Verdict on a packet that is placed anew: a flow must not go there unless it is a new one. */
  const MOVED = 'ipip c'

  describe('TCP: long idle periods', () => {
    it('keepalives every two hours keep a flow for a week', () => {
      const h = remote()
      h.open()
      for (let day = 0; day < 7; day++) {
        for (let probe = 0; probe < 12; probe++) {
          h.pass(2 * HOUR)
          // The probe is one byte before the next, without data (RFC 9293, 3.8.4).
          expect(h.tcp('A', { sequence: h.sequence - 1 }), `day ${day}`).toBe('mac b')
        }
      }
      expect(h.shared.flowsByMember[B]).toBe(1)
    })

    it('keepalives with a garbage byte work too', () => {
      const h = remote()
      h.open()
      for (let i = 0; i < 36; i++) {
        h.pass(2 * HOUR)
        expect(h.tcp('A', { sequence: h.sequence - 1, payload: pattern(1) })).toBe('mac b')
      }
      expect(h.tcp('FA'), 'and its end is still its end').toBe('mac b')
      expect(h.shared.flowsByMember[B]).toBe(0)
    })

    it('a flow that is idle for longer expires, and its packets are flow misses', () => {
      const h = remote()
      h.open()
      h.pass(5 * HOUR)
      expect([h.entries, h.tcp('A')]).toEqual([0, 'local'])
      expect(h.count('orphansLocal')).toBe(1)
    })
  })

  describe('TCP: closing', () => {
    it('half-closed: the server sends for another hour while the client only acknowledges', () => {
      const h = remote()
      h.open()
      expect(h.tcp('FA')).toBe('mac b')
      for (let at = 0; at < HOUR; at += MINUTE) {
        h.pass(MINUTE)
        expect(h.tcp('A', { acknowledgement: at }), `after ${at / MINUTE} min`).toBe('mac b')
      }
      h.pass(5 * MINUTE)
      expect(h.entries).toBe(0)
    })

    it('an idle half-closed flow expires after a few minutes', () => {
      const h = remote()
      h.open()
      h.tcp('FA')
      h.pass(119 * SECOND)
      expect(h.entries).toBe(1)
      h.pass(3 * MINUTE)
      expect(h.entries).toBe(0)
    })

    it('simultaneous close: FIN, the ACK of the other FIN, retransmissions of both', () => {
      const h = remote()
      h.open()
      const fin = h.sequence
      expect([h.tcp('FA'), h.tcp('A', { acknowledgement: 2 })]).toEqual(['mac b', 'mac b'])
      h.pass(300)
      expect(h.tcp('FA', { sequence: fin })).toBe('mac b')
      expect(h.tcp('A', { acknowledgement: 2 })).toBe('mac b')
      expect(h.shared.flowsByMember[B]).toBe(0)
    })

    it('FIN with data, again with more data, and out of order', () => {
      const h = remote()
      h.open()
      const start = h.sequence
      expect(h.tcp('FA', { sequence: start + 500, payload: pattern(100) }), 'overtakes').toBe('mac b')
      expect(h.tcp('A', { sequence: start, payload: pattern(500) })).toBe('mac b')
      expect(h.tcp('FA', { sequence: start + 500, payload: pattern(100) })).toBe('mac b')
      expect([h.shared.flowsByMember[B], h.entries]).toEqual([0, 1])
    })

    it('data retransmitted after the FIN does not reopen the flow, but new data does', () => {
      const h = remote()
      h.open()
      const start = h.sequence
      h.tcp('A', { payload: pattern(500) })
      h.tcp('FA')
      expect(h.tcp('A', { sequence: start, payload: pattern(500) })).toBe('mac b')
      expect(h.tcp('A', { sequence: start + 100, payload: pattern(100) })).toBe('mac b')
      expect(h.shared.flowsByMember[B], 'over').toBe(0)
      expect(h.tcp('A', { sequence: start + 400, payload: pattern(200) }), 'the FIN was blind').toBe('mac b')
      expect(h.shared.flowsByMember[B]).toBe(1)
    })

    it('delayed data of an earlier connection does not reopen a local flow, but new data does', () => {
      const h = remote()
      const fromPeer = (fields: TcpFields) => h.send(tcpPacket({ sourcePort: 7, ...fields }), { fromMember: true })
      fromPeer({ flags: 'S', sequence: 1_000 })
      fromPeer({ flags: 'A', sequence: 1_001 })
      fromPeer({ flags: 'FA', sequence: 1_001 })
      expect(fromPeer({ flags: 'A', sequence: 0x4000_0000, payload: pattern(1) })).toBe('local')
      expect(h.core.activeFlows(Infinity)).toBe(0)
      fromPeer({ flags: 'A', sequence: 1_001, payload: pattern(10) })
      expect(h.core.activeFlows(Infinity)).toBe(1)
    })

    it('a client RST expires the flow in seconds, but data after a spoofed RST reopens it', () => {
      const h = remote()
      h.open()
      expect(h.tcp('R')).toBe('mac b')
      expect(h.shared.flowsByMember[B]).toBe(0)
      expect(h.tcp('A', { payload: pattern(10) }), 'the RST was blind').toBe('mac b')
      expect(h.shared.flowsByMember[B]).toBe(1)
      h.pass(HOUR)
      expect(h.entries).toBe(1)
      h.tcp('RA')
      h.pass(25 * SECOND)
      expect(h.entries).toBe(0)
    })

    it('after an unseen server RST, the port is immediately free for a new connection', () => {
      const h = remote()
      h.open()
      h.sequence = 0x8000_0000
      expect(h.tcp('S'), 'an established flow stays with its destination').toBe('mac b')
      expect(h.tcp('A')).toBe('mac b')
      expect(h.entries).toBe(1)
    })

    it('a blind FIN does not end a handshake', () => {
      const h = remote()
      expect(h.tcp('S', { sequence: 7 })).toBe('mac b')
      expect(h.tcp('FA', { sequence: 900_000_000 })).toBe('mac b')
      expect(h.tcp('S', { sequence: 7 }), 'repeated').toBe('mac b')
    })

    it('a RST for a half-open flow ends it', () => {
      const h = remote()
      h.tcp('S')
      expect(h.tcp('R')).toBe('mac b')
      if (Kind.isAlone) expect(h.core.flows.count(RST)).toBe(1)
      expect(h.tcp('S'), 'and a new one may go elsewhere').toBe('ipip c')
    })
  })

  describe('TCP: port reuse', () => {
    it('after an unseen close and the death of the server, a SYN is rebalanced after a few seconds', () => {
      const h = remote()
      const old = h.sequence
      h.open()
      h.changeMember(B, { eligible: false })
      h.pass(10 * SECOND)
      expect(h.tcp('S', { sequence: old }), 'the old SYN, late').toBe('mac b')
      expect(h.tcp('S', { sequence: 0x7000_0000 }), 'somebody else’s, perhaps').toBe('mac b')
      h.pass(6 * SECOND)
      h.sequence = 0x7000_0000
      expect(h.tcp('S')).toBe(MOVED)
      expect(h.tcp('A')).toBe(MOVED)
      expect(h.entries).toBe(1)
    })

    const ends: [name: string, end: (h: Client) => void][] = [
      ['after a FIN', (h) => h.tcp('FA')],
      ['after FIN and last ACK', (h) => [h.tcp('FA'), h.tcp('A')]],
      ['after a RST', (h) => h.tcp('R')],
    ]
    it.each(ends)('%s, within TIME_WAIT: balanced as a new flow', (_name, end) => {
      const h = remote()
      expect(h.open()).toBe('mac b')
      end(h)
      h.pass(5 * SECOND)
      h.sequence = 0x1234_5678
      expect(h.open()).toBe(MOVED)
      expect(h.tcp('A', { payload: pattern(5) })).toBe(MOVED)
      expect([h.count('flowsRedirected'), h.entries]).toEqual([2, 1])
      h.tcp('FA', { sequence: 1_001 })
      expect(h.shared.flowsByMember[C], "the old connection's FIN does not end the new one").toBe(1)
    })

    it('a SYN retransmitted with backoff keeps its backend node while that node is eligible, and counts once', () => {
      const h = remote()
      for (const waitMs of [0, 1, 2, 4, 8, 16]) {
        h.pass(waitMs * SECOND)
        expect(h.tcp('S', { sequence: 1_000 }), `after ${waitMs} s more`).toBe('mac b')
      }
      expect(h.count('flowsRedirected')).toBe(1)
      h.changeMember(B, { eligible: false })
      h.pass(32 * SECOND)
      expect(h.tcp('S', { sequence: 1_000 })).toBe(MOVED)
      expect(h.count('flowsRedirected')).toBe(1)
    })

    it('a SYN with a new sequence number on a half-open flow is a new flow', () => {
      const h = remote()
      h.tcp('S')
      h.sequence = 77
      expect(h.tcp('S')).toBe(MOVED)
      expect(h.count('flowsRedirected')).toBe(2)
    })

    it('two clients with the same port number are two flows', () => {
      const h = remote()
      h.open()
      expect(h.tcp('S', { source: '10.9.0.10', sequence: 5 })).toBe(MOVED)
      expect(h.tcp('A')).toBe('mac b')
    })
  })

  describe('TCP: SYNs with data or extra flags', () => {
    it('data in the SYN (Fast Open, RFC 7413): one flow, and its close is recognized', () => {
      const h = remote()
      const tcpOptions = Uint8Array.from([34, 10, 1, 2, 3, 4, 5, 6, 7, 8, 1, 1])
      expect(h.tcp('S', { payload: pattern(100), tcpOptions })).toBe('mac b')
      expect(h.tcp('A')).toBe('mac b')
      expect(h.shared.flowsByMember[B]).toBe(1)
      h.tcp('FA')
      expect(h.shared.flowsByMember[B]).toBe(0)
    })

    it('ECN setup (SYN, ECE, CWR) and a SYN with PSH or URG open flows', () => {
      for (const flags of ['SEC', 'SP', 'SU']) expect(remote().tcp(flags), flags).toBe('mac b')
    })

    it('a SYN-ACK, which clients never send, opens no flow', () => {
      const h = remote()
      expect(h.tcp('SA')).toBe('local')
      expect(h.entries).toBe(0)
    })
  })

  describe('TCP: sequence numbers', () => {
    it('may wrap in the middle of a flow, and its FIN is recognized', () => {
      const h = remote()
      h.sequence = 0xffff_ff00
      h.open()
      for (let i = 0; i < 10; i++) expect(h.tcp('A', { payload: pattern(100) })).toBe('mac b')
      h.tcp('FA')
      expect(h.shared.flowsByMember[B]).toBe(0)
    })

    it('are tracked across 10 GB of data', () => {
      const h = remote()
      h.open()
      for (let i = 0; i < 170_000; i++) h.sequence = (h.sequence + 60_000) >>> 0
      expect(h.tcp('A', { payload: pattern(1_000) })).toBe('mac b')
      h.tcp('FA')
      expect(h.shared.flowsByMember[B]).toBe(0)
    })
  })

  describe('TCP: bytes', () => {
    it('urgent data, options, reserved bits and payload are forwarded unchanged', async () => {
      const shared = sharedCounters(sharedCountersBuffer())
      const template = new Kind()
      const fields = fc.record({
        flags: fc.constantFrom('A', 'AP', 'AU', 'APU', 'AEC', 'FA', 'FAU', 'S', 'R', 'RA'),
        optionWords: fc.integer({ min: 0, max: 10 }),
        options: fc.uint8Array({ minLength: 40, maxLength: 40 }),
        ipOptionWords: fc.integer({ min: 0, max: 10 }),
        payload: fc.uint8Array({ maxLength: 300 }),
        urgent: fc.nat(0xffff),
        reserved: fc.nat(15),
        tos: fc.nat(255),
        id: fc.nat(0xffff),
        dontFragment: fc.boolean(),
        sequence: fc.nat(0xffff_ffff),
      })
      const rewriter = new core.ForwardingCore({
        flowTableEntries: 16,
        key: sipKey(new Uint8Array(16)),
        ownAddresses: [],
        shared,
      })
      rewriter.publish(template.snapshot, 0)
      await fc.assert(
        fc.property(fields, ({ optionWords, options, ipOptionWords, urgent, reserved, ...rest }) => {
          const packet = tcpPacket({
            ...rest,
            options: options.slice(0, ipOptionWords * 4),
            tcpOptions: options.slice(0, optionWords * 4),
          })
          const view = new IpView()
          expect(view.parse(packet, 0, packet.length)).toBe(0)
          const at = view.headerBytes
          packet[at + 12]! |= reserved
          put32(packet, at + 16, urgent)
          fixTcpChecksum(packet)
          const before = packet.slice()
          const verdict = rewriter.decide(packet, 0, packet.length, false, false, 1)
          expect(verdict, `a verdict that passes it: reason ${rewriter.packet.dropReason}`).not.toBe(core.VERDICT_DROP)
          expect(packet).toEqual(before)
        }),
        { numRuns: 2_000 },
      )
    })

    it('a local flow is counted and closed by the same rules', () => {
      const h = new Client({ ring: Uint16Array.from([SELF]) })
      h.open()
      expect(h.core.activeFlows(Infinity)).toBe(1)
      h.tcp('AU', { payload: pattern(3) })
      h.tcp('FA')
      expect(h.core.activeFlows(Infinity)).toBe(0)
    })
  })
}
