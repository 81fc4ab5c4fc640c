/** Tests the TCP RSTs for flows whose backend node is dead, stopped or rebooted. */
import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { RESETS_PER_SECOND } from '../../../datapath/flows/limits.ts'
import { HALF_OPEN, RST } from '../../../datapath/rules/flow-table.ts'
import { ipv4HeaderValid, transportValid } from '../../../datapath/packet/checksum.ts'
import { IpView, TCP_ACK, TCP_RST } from '../../../datapath/packet/ip-view.ts'
import { RESET_BYTES, writeReset } from '../../../datapath/packet/reset.ts'
import { type Harness, B, C, member, P1, vip, SELF } from '../../../lab/harness/core-harness.ts'
import { pattern, tcpPacket, udpPacket } from '../../../lab/harness/packets.ts'
import { importFlows } from '../../../datapath/rules/handoff-flows.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { PROTOCOL_TCP } from '../../../system/ip/protocols.ts'

/** @param Kind what decides about packets: the core alone, or behind the programs in the kernel */
export function deadFlowRules(Kind: typeof Harness): void {
  const CLIENT = '10.9.0.9'

  /** Goes through the table until nothing is left to do for `forMs`. @returns what was sent: "PORT SEQUENCE", "PORT ?" */
  function sweep(h: Harness, forMs = 0): string[] {
    const sent: string[] = []
    const untilMs = h.nowMs + forMs
    for (let rounds = 0; rounds < 100_000; rounds++) {
      const waitMs = h.core.dead.waitMs(h.nowMs)
      if (h.nowMs + waitMs > untilMs) break
      h.nowMs += waitMs
      h.core.dead.step(h.nowMs, (client, vip, ports, sequence, isQuestion) => {
        expect([h.addressText(client), h.addressText(vip), ports & 0xffff]).toEqual([CLIENT, P1, 80])
        sent.push(`${ports >>> 16} ${isQuestion ? '?' : sequence}`)
      })
      h.keepUp()
    }
    h.nowMs = untilMs
    return sent
  }

  /** Opens a connection from a client port to B, of which the client has acknowledged so much. */
  function open(h: Harness, port: number, acknowledgement = 5_000): void {
    expect(h.send(tcpPacket({ sourcePort: port }))).toBe('mac b')
    h.send(tcpPacket({ sourcePort: port, sequence: 1_001, acknowledgement, flags: 'A' }))
  }

  const toB = (): Harness => new Kind({ ring: Uint16Array.of(B) })
  const gone = (h: Harness): void => h.changeMember(B, { existing: 'reset', eligible: false })
  const figures = (h: Harness): number[] =>
    (['resetsSent', 'resetsAnswered', 'resetsLimited', 'flowsGivenUp'] as const).map((name) => h.count(name))

  describe('the RST', () => {
    it('matches RFC 9293 byte for byte', () => {
      const TCP = '00509c40fedcba98000000005004000045630000'
      const bytes = new Uint8Array(RESET_BYTES + 2).fill(0xee)
      writeReset(bytes, 1, parseIpv4(CLIENT), parseIpv4(P1), ((40_000 << 16) | 80) >>> 0, 0xfedcba98)
      expect(Buffer.from(bytes.subarray(1, -1)).toString('hex')).toBe(
        // The header is IPv4: 40 bytes, DF, TTL 64, TCP. Then comes 80 → 40000, sequence, no acknowledgement, RST.
        '4500002800004000400626590a0100650a090009' + TCP,
      )
      expect([bytes[0], bytes.at(-1)]).toEqual([0xee, 0xee])
      const view = new IpView()
      expect(view.parse(bytes, 1, RESET_BYTES)).toBe(0)
      expect(ipv4HeaderValid(bytes, 1, 20)).toBe(true)
      expect(transportValid(bytes, 1, 20, PROTOCOL_TCP, 20)).toBe(true)
      expect([view.flags, view.acknowledgement]).toEqual([TCP_RST, 0])
    })
  })

  it('the probe is an empty ACK segment, which every stack answers', () => {
    const bytes = new Uint8Array(RESET_BYTES)
    writeReset(bytes, 0, parseIpv4(CLIENT), parseIpv4(P1), ((40_000 << 16) | 80) >>> 0, 0x5555_5555, 'question', 77)
    const view = new IpView()
    expect(view.parse(bytes, 0, RESET_BYTES)).toBe(0)
    expect(transportValid(bytes, 0, 20, PROTOCOL_TCP, 20)).toBe(true)
    expect([view.flags, view.sequence, view.acknowledgement, view.tcpPayloadBytes]).toEqual([
      TCP_ACK,
      0x5555_5555,
      77,
      0,
    ])
  })

  describe('flows of a dead backend node', () => {
    it("are reset proactively with the client's last ACK number, three times in case of loss, and probed once", () => {
      const h = toB()
      open(h, 1)
      open(h, 2, 7_000)
      h.send(tcpPacket({ sourcePort: 2, sequence: 1_001, acknowledgement: 9_000, flags: 'A' }))
      // This packet was overtaken on the way: the later acknowledgement counts.
      h.send(tcpPacket({ sourcePort: 2, sequence: 1_001, acknowledgement: 8_000, flags: 'A' }))
      expect(h.core.dead.waitMs(h.nowMs)).toBe(Infinity)
      gone(h)
      expect(sweep(h)).toEqual(['1 5000', '2 9000'])
      expect(figures(h)).toEqual([2, 0, 0, 2])
      expect(sweep(h, 999)).toEqual([])
      expect(sweep(h, 1)).toEqual(['1 ?', '1 5000', '2 ?', '2 9000'])
      expect(sweep(h, 2_000)).toEqual(['1 5000', '2 9000'])
      expect(h.core.dead.waitMs(h.nowMs)).toBe(Infinity)
      expect(figures(h)).toEqual([6, 0, 0, 2])
      h.nowMs += 10_000
      h.core.tick(h.nowMs)
      expect(h.core.flows.entries).toBe(0)
    })

    it('are reset with the latest ACK number, which may wrap and is updated while they are held', () => {
      const h = toB()
      open(h, 1, 0xffff_ff00)
      h.changeMember(B, { existing: 'hold', eligible: false })
      expect(h.send(tcpPacket({ sourcePort: 1, sequence: 1_001, acknowledgement: 0x100, flags: 'A' }))).toBe('hold')
      gone(h)
      expect(sweep(h)).toEqual(['1 256'])
    })

    it('get an exact RST for each packet, except for a RST', () => {
      const h = toB()
      open(h, 1)
      gone(h)
      sweep(h)
      const challenge = tcpPacket({ sourcePort: 1, sequence: 1_001, acknowledgement: 6_000, flags: 'A' })
      expect(h.send(challenge)).toBe('reset 6000')
      expect(h.send(tcpPacket({ sourcePort: 1, acknowledgement: 6_100, flags: 'AP', payload: pattern(9) }))).toBe(
        'reset 6100',
      )
      expect(h.send(tcpPacket({ sourcePort: 1, acknowledgement: 6_200, flags: 'FA' }))).toBe('reset 6200')
      expect(h.send(tcpPacket({ sourcePort: 1, sequence: 1_001, flags: 'R' }))).toBe('drop destination-dead')
      expect(h.core.flows.entries).toBe(0)
      expect(figures(h)).toEqual([4, 3, 0, 1])
    })

    it('are probed with the numbers of a TCP keepalive', () => {
      const h = toB()
      open(h, 1)
      h.send(tcpPacket({ sourcePort: 1, sequence: 1_001, acknowledgement: 6_000, flags: 'AP', payload: pattern(9) }))
      gone(h)
      sweep(h, 999)
      const sent: unknown[] = []
      h.core.dead.step(++h.nowMs, (_client, _vip, _ports, ...segment) => sent.push(segment))
      expect(sent).toEqual([
        [5_999, true, 1_010],
        [6_000, false],
      ])
    })

    it('get a RST at an anycast VIP only in response to a packet, because the backend node may be their entry node', () => {
      const h = toB()
      h.change({ addresses: h.snapshot.addresses.map((one) => ({ ...one, isAnycast: true })) })
      open(h, 1)
      gone(h)
      expect(sweep(h, 5_000)).toEqual(['1 ?', '1 ?', '1 ?'])
      expect(h.send(tcpPacket({ sourcePort: 1, sequence: 1_001, acknowledgement: 5_000, flags: 'A' }))).toBe(
        'reset 5000',
      )
    })

    it("are reset with the probe's response by the last scan, if the rate limit dropped that response", () => {
      const ports = Array.from({ length: 400 }, (_, i) => i + 1)
      const h = new Kind({ ring: Uint16Array.of(B) }, 1_024)
      for (const port of ports) open(h, port)
      gone(h)
      sweep(h, 1_000)
      const verdicts = ports.map((sourcePort) =>
        h.send(tcpPacket({ sourcePort, sequence: 1_001, acknowledgement: 6_000, flags: 'A' })),
      )
      expect(new Set(verdicts)).toEqual(new Set(['reset 6000', 'drop destination-dead']))
      expect(sweep(h, 2_000).toSorted()).toEqual(ports.map((port) => `${port} 6000`).toSorted())
    })

    it('get no RST if the client has already sent one', () => {
      const h = toB()
      open(h, 1)
      open(h, 2)
      h.send(tcpPacket({ sourcePort: 2, sequence: 1_001, acknowledgement: 6_000, flags: 'A' }))
      for (const sourcePort of [1, 2]) h.send(tcpPacket({ sourcePort, sequence: 1_001, flags: 'R' }))
      gone(h)
      expect(sweep(h, 5_000)).toEqual([])
    })

    it('ignore the ACK number of a blind FIN', () => {
      const h = toB()
      open(h, 1)
      h.send(tcpPacket({ sourcePort: 1, sequence: 900_000_000, acknowledgement: 66_000, flags: 'FA' }))
      gone(h)
      expect(sweep(h)).toEqual(['1 5000'])
    })

    it('are removed if half-open or UDP, and a SYN is rebalanced', () => {
      const h = toB()
      h.send(tcpPacket({ sourcePort: 1 }))
      open(h, 2)
      // The eBPF programs report a UDP flow with its second packet.
      const datagram = udpPacket({ sourcePort: 3, destinationPort: 53 })
      expect([h.send(datagram), h.send(datagram)]).toEqual(['mac b', 'mac b'])
      h.change({ tables: [{ ...h.snapshot.tables[0]!, ring: Uint16Array.of(C) }] })
      gone(h)
      // The packet comes before the sweep has reached its flow.
      expect(h.send(tcpPacket({ sourcePort: 2, sequence: 77_000 }))).toBe('ipip c')
      expect(sweep(h)).toEqual([])
      expect(h.count('flowsGivenUp')).toBe(Kind.isAlone ? 2 : 1)
      expect(h.core.flows.entries).toBe(1)
      expect(h.send(tcpPacket({ sourcePort: 1 }))).toBe('ipip c')
      expect(h.send(udpPacket({ sourcePort: 3, destinationPort: 53 }))).toBe('ipip c')
    })

    /** Returns a node with one flow to b that it knows only from a handoff. */
    function handedOver(): Harness {
      const h = toB()
      const flow = {
        clientAddress: h.clientNumber(CLIENT),
        clientPort: 1,
        vip: vip(P1).address,
        servicePort: 80,
      }
      importFlows(
        h.core.flows,
        h.core.routing,
        [{ ...flow, protocol: 6, state: 'established', destination: B }],
        h.nowMs,
      )
      return h
    }

    it('are probed for their ACK number after a handoff, and the response gets a RST', () => {
      const h = handedOver()
      gone(h)
      expect(sweep(h)).toEqual(['1 ?'])
      expect(sweep(h, 1_000)).toEqual(['1 ?'])
      expect([h.count('clientsAsked'), ...figures(h)]).toEqual([2, 0, 0, 0, 0])
      expect(h.send(tcpPacket({ sourcePort: 1, acknowledgement: 4_000, flags: 'A' }))).toBe('reset 4000')
      // The reset is sent again, since it may have been lost.
      expect(sweep(h, 2_000)).toEqual(['1 4000'])
      expect([h.count('clientsAsked'), ...figures(h)]).toEqual([2, 2, 1, 0, 1])
    })

    it('expire two minutes after an unanswered probe, however often the scan restarts', () => {
      const h = handedOver()
      for (let minute = 0; minute < 2; minute++) {
        gone(h)
        expect(sweep(h, 59_000)).toEqual(['1 ?', '1 ?', '1 ?'])
        h.changeMember(B, { existing: 'forward' })
        sweep(h, 1_000)
        expect(h.core.flows.entries).toBe(1)
      }
      h.nowMs += 1_000
      h.core.tick(h.nowMs)
      expect(h.core.flows.entries).toBe(0)
    })

    it('are held instead of reset while the lease is expired', () => {
      const h = toB()
      open(h, 1)
      h.core.leaseFresh = false
      gone(h)
      expect(sweep(h, 5_000)).toEqual([])
      expect(h.send(tcpPacket({ sourcePort: 1, flags: 'A' }))).toBe('hold')
      h.core.leaseFresh = true
      expect(sweep(h)).toEqual(['1 5000'])
    })

    it('are unchanged if the node comes back', () => {
      const h = toB()
      open(h, 1)
      gone(h)
      h.changeMember(B, { existing: 'forward', eligible: true })
      expect(sweep(h, 5_000)).toEqual([])
      expect(h.send(tcpPacket({ sourcePort: 1, sequence: 1_001, flags: 'A' }))).toBe('mac b')
    })

    it('do not affect the flows of other nodes', () => {
      const h = new Kind()
      expect(h.send(tcpPacket({ sourcePort: 1 }))).toBe('mac b')
      expect(h.send(tcpPacket({ sourcePort: 2 }))).toBe('ipip c')
      for (const sourcePort of [1, 2])
        h.send(tcpPacket({ sourcePort, sequence: 1_001, acknowledgement: 1, flags: 'A' }))
      gone(h)
      expect(sweep(h, 5_000)).toEqual(['1 1', '1 ?', '1 1', '1 1'])
      expect(h.send(tcpPacket({ sourcePort: 2, sequence: 1_001, flags: 'A' }))).toBe('ipip c')
    })

    it('are all reset, within the rate limit', { tags: 'long' }, () => {
      const flows = 3 * RESETS_PER_SECOND
      const h = new Kind({ ring: Uint16Array.of(B) }, 65_536)
      for (let port = 1; port <= flows; port++) open(h, port)
      gone(h)
      const heard = new Set<string>()
      const startMs = h.nowMs
      while (heard.size < flows && h.nowMs < startMs + 10_000)
        for (const one of sweep(h, 100)) if (!one.endsWith('?')) heard.add(one)
      expect(heard.size).toBe(flows)
      const seconds = (h.nowMs - startMs) / 1_000
      expect(h.count('resetsSent')).toBeLessThanOrEqual(RESETS_PER_SECOND * (seconds + 0.06))
      expect(seconds).toBeLessThan(4)
      expect(h.count('resetsLimited')).toBeGreaterThan(0)
    })
  })

  describe('flows of a stopped backend node', () => {
    const stop = (h: Harness, generation = 1, firstGeneration = 1): void => {
      const members = h.snapshot.members.map((one, index) => (index === B ? undefined : one))
      h.change({ members, stopped: [{ index: B, generation, firstGeneration }] })
    }

    it('are reset, including earlier generations; their packets get a RST, and a SYN is rebalanced', () => {
      const h = toB()
      open(h, 1)
      h.changeMember(B, { generation: 2, firstGeneration: 1 })
      sweep(h, 20_000)
      open(h, 2)
      stop(h, 2)
      expect(sweep(h)).toContain('2 5000')
      expect(sweep(h, 1_000)).toContain('2 5000')
      expect(h.send(tcpPacket({ sourcePort: 2, acknowledgement: 6_000, flags: 'A' }))).toBe('reset 6000')
      expect(h.send(tcpPacket({ sourcePort: 2, sequence: 77_000 }))).toBe('local')
    })

    it('get no proactive RST after a FIN, but further packets get a RST', () => {
      const h = toB()
      for (const port of [1, 2]) {
        open(h, port)
        h.send(tcpPacket({ sourcePort: port, sequence: 1_001, acknowledgement: 5_100, flags: 'FA' }))
      }
      stop(h)
      expect(sweep(h, 5_000)).toEqual([])
      expect(h.send(tcpPacket({ sourcePort: 1, sequence: 1_001, acknowledgement: 5_200, flags: 'FA' }))).toBe(
        'reset 5200',
      )
    })

    it('are unchanged if the node returns before any RST was sent', () => {
      const h = toB()
      const { members } = h.snapshot
      open(h, 1)
      stop(h)
      h.change({ members, stopped: [] })
      expect(sweep(h, 5_000)).toEqual([])
      expect(h.send(tcpPacket({ sourcePort: 1, sequence: 1_001, flags: 'A' }))).toBe('mac b')
    })
  })

  describe("flows from before a backend node's reboot", () => {
    it('are reset immediately, while the node gets new flows', () => {
      const h = toB()
      open(h, 1)
      h.changeMember(B, { generation: 2, firstGeneration: 1 })
      open(h, 2)
      expect(sweep(h)).toEqual(['1 5000'])
      expect(h.send(tcpPacket({ sourcePort: 1, acknowledgement: 5_000, flags: 'A' }))).toBe('reset 5000')
      expect(h.send(tcpPacket({ sourcePort: 2, sequence: 1_001, flags: 'A' }))).toBe('mac b')
      expect(h.send(tcpPacket({ sourcePort: 1, sequence: 90_000 }))).toBe('mac b')
    })

    it('include earlier generations, but not the flows of a previous holder of the index', () => {
      const h = toB()
      open(h, 1)
      h.changeMember(B, { generation: 2 })
      open(h, 2)
      h.changeMember(B, { generation: 3, firstGeneration: 2 })
      open(h, 3)
      h.changeMember(B, { generation: 4, firstGeneration: 2 })
      expect(sweep(h)).toEqual(['2 5000', '3 5000'])
      expect(h.send(tcpPacket({ sourcePort: 1, flags: 'A' }))).toBe('drop destination-gone')
    })
  })

  describe('the table scan', () => {
    // The kernel knows more than the table about flows that it forwards, so the test is for the core alone.
    const itAlone = Kind.isAlone ? it : (): void => undefined
    itAlone('resets the same flows as a full reference scan under random changes', { tags: 'long' }, async () => {
      const step = fc.oneof(
        fc.record({
          do: fc.constant('packet' as const),
          port: fc.integer({ min: 1, max: 12 }),
          flags: fc.constantFrom('S', 'A', 'A', 'A', 'FA', 'R'),
          acknowledgement: fc.integer({ min: 1, max: 100 }),
        }),
        fc.record({
          do: fc.constant('member' as const),
          index: fc.constantFrom(B, C),
          existing: fc.constantFrom('forward' as const, 'hold' as const, 'reset' as const),
        }),
        fc.record({ do: fc.constant('restart' as const), index: fc.constantFrom(B, C) }),
        fc.record({ do: fc.constant('wait' as const), ms: fc.constantFrom(1, 700, 2_500) }),
      )
      await fc.assert(
        fc.property(fc.array(step, { maxLength: 60, size: 'max' }), (steps) => {
          const h = new Kind({ ring: Uint16Array.of(B, C, SELF) }, 64)
          for (const one of steps) {
            if (one.do === 'packet') {
              const { port, flags, acknowledgement } = one
              h.nowMs += 250
              h.send(tcpPacket({ sourcePort: port, sequence: flags === 'S' ? 1_000 : 1_001, acknowledgement, flags }))
            } else if (one.do === 'wait') {
              sweep(h, one.ms)
              h.core.tick(h.nowMs)
            } else if (one.do === 'member') {
              h.changeMember(one.index, { existing: one.existing, eligible: one.existing === 'forward' })
            } else {
              const { generation } = h.snapshot.members[one.index]!
              h.changeMember(one.index, { generation: generation + 1, firstGeneration: 1 })
            }
            const { flows, routing } = h.core
            const wanted: string[] = []
            for (const entry of flows.used()) {
              if (!routing.isGone(flows.destination[entry]!, flows.generation[entry]!)) continue
              if (flows.lastAck[entry] !== 0) wanted.push(`${flows.ports[entry]! >>> 16} ${flows.lastAck[entry]!}`)
              else if (flows.state[entry]! > HALF_OPEN && flows.state[entry] !== RST) {
                wanted.push(`${flows.ports[entry]! >>> 16} ?`)
              }
            }
            if (one.do !== 'member' && one.do !== 'restart') continue
            const isChange = h.core.dead.waitMs(h.nowMs) === 0
            const told = sweep(h)
            // A client that was told and then heard of more is told again; nobody else ever is.
            // The second scan adds a probe to each RST.
            const withProbes = [...new Set([...wanted, ...wanted.map((text) => `${text.split(' ')[0]} ?`)])]
            if (isChange) expect([wanted.toSorted(), withProbes.toSorted()]).toContainEqual(told.toSorted())
            else expect(told).toEqual([])
          }
        }),
        { numRuns: 300 },
      )
    })

    it('does no work while no node is dead', () => {
      const h = toB()
      open(h, 1)
      h.change({ members: [...h.snapshot.members, member('d', '10.1.0.4', { existing: 'hold' })] })
      expect(h.core.dead.waitMs(h.nowMs)).toBe(Infinity)
    })
  })
}
