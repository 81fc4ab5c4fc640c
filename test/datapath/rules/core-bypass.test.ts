/**
 * Tests that exactly the local flows bypass user space: first named cases for each flow state, then random histories of
 * a small cluster in which every bypassed flow is checked.
 */
import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { B, C, Harness, P1, P2, SELF, tableOf } from '../../../lab/harness/core-harness.ts'
import { tcpPacket, type TcpFields, udpPacket } from '../../../lab/harness/packets.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { socketsOn, type SocketSpec } from '../../system/sockets/socket-lists.ts'
import type { LocalBypass } from '../../../datapath/rules/kernel-flow-table.ts'
import { importFlows } from '../../../datapath/rules/handoff-flows.ts'
import * as flow from '../../../datapath/rules/flow-table.ts'

/** A bypass that remembers in words what it was told; the kernel's part of the rules is left to the caller. */
class FakeBypass implements LocalBypass {
  readonly flows = new Set<string>()
  readonly log: string[] = []
  sequence = 0
  readonly #entries = new Set<number>()

  has(entry: number): boolean {
    return this.#entries.has(entry)
  }

  admit(table: flow.FlowTable, entry: number): void {
    this.#entries.add(entry)
    this.flows.add(keyOf(table, entry))
    this.log.push('admit')
  }

  revoke(table: flow.FlowTable, entry: number): void {
    expect(this.has(entry)).toBe(true)
    this.#entries.delete(entry)
    this.flows.delete(keyOf(table, entry))
    this.log.push('revoke')
  }

  sequenceOf(): number {
    return this.sequence
  }
}

function keyOf(table: flow.FlowTable, entry: number): string {
  return `${table.client[entry]} ${table.vip[entry]} ${table.ports[entry]}`
}

const key = (port: number, vip = P1): string =>
  `${parseIpv4('10.9.0.9')} ${parseIpv4(vip)} ${((port << 16) | 80) >>> 0}`

function harness(table: Parameters<typeof tableOf>[0] = { localLimit: Infinity }, entries = 1_024) {
  const bypass = new FakeBypass()
  const h = new Harness(table, entries, { bypass })
  const send = (fields: TcpFields, options = {}): string => h.send(tcpPacket(fields), options)
  const tick = (afterMs: number): void => {
    h.nowMs += afterMs
    h.core.tick(h.nowMs)
  }
  const open = (sourcePort: number): void => {
    expect(send({ sourcePort, sequence: 1_000 })).toBe('local')
    send({ sourcePort, sequence: 1_001, flags: 'A' })
  }
  return { h, bypass, send, tick, open }
}

describe('a flow is bypassed', () => {
  it('from its SYN on, and is added only once', () => {
    const { bypass, send } = harness()
    send({})
    expect(bypass.flows).toEqual(new Set([key(40_000)]))
    send({ flags: 'A', sequence: 1_001 })
    send({ flags: 'PA', sequence: 1_001, payload: new Uint8Array(10) })
    expect(bypass.log).toEqual(['admit'])
  })

  it('not if the final ACK takes over a second, but again after that ACK', () => {
    const { bypass, send, tick } = harness()
    send({})
    tick(1_000)
    expect(bypass.flows.size).toBe(0)
    send({ flags: 'A', sequence: 1_001 })
    expect(bypass.flows.size).toBe(1)
  })

  it.each(['FA', 'R'])('until %s; later data restarts the bypass', (flags) => {
    const { bypass, send, tick, open } = harness()
    open(40_000)
    // The sequence number is far from those that were seen: most packets were not.
    send({ flags, sequence: 900_000 })
    expect(bypass.log).toEqual(['admit', 'revoke'])
    send({ flags: 'PA', sequence: 900_000, payload: new Uint8Array(10) })
    expect(bypass.log).toEqual(['admit', 'revoke', 'admit'])
    send({ flags, sequence: 900_010 })
    tick(120_000)
    expect(bypass.log).toEqual(['admit', 'revoke', 'admit', 'revoke'])
    expect(bypass.flows.size).toBe(0)
  })

  it('until its idle timeout, which punted packets refresh', () => {
    const { bypass, send, tick, open } = harness()
    open(40_000)
    for (let minutes = 0; minutes < 300; minutes += 10) {
      tick(600_000)
      send({ flags: 'A', sequence: 5 * minutes })
      expect(bypass.flows.size).toBe(1)
    }
    tick(flow.FLOW_TIMEOUT_MS[flow.ESTABLISHED]!)
    expect(bypass.flows.size).toBe(0)
  })

  it('if a peer sent it, and if its entry was lost and restored', () => {
    const { bypass, send } = harness({ localLimit: 0 })
    send({ sourcePort: 1 }, { fromMember: true })
    send({ sourcePort: 2, flags: 'A' }, { fromMember: true })
    expect(bypass.flows, 'one packet proves nothing').toEqual(new Set([key(1)]))
    send({ sourcePort: 2, flags: 'A' }, { fromMember: true })
    expect(bypass.flows).toEqual(new Set([key(1), key(2)]))
  })

  it.each([
    ['a redirected flow', { localLimit: 0 }, {}],
    ['no service', {}, { destinationPort: 81 }],
    ['an address that is not a VIP', {}, { destination: '10.1.0.1' }],
    ['a flow miss', {}, { flags: 'A' }],
  ])('but not %s', (_name, table, fields: TcpFields) => {
    const { bypass, send } = harness({ localLimit: Infinity, ...table })
    send(fields)
    expect(bypass.log).toEqual([])
  })

  it('for at most about a thousand half-open flows, so a flood evicts nothing', () => {
    const { bypass, send, tick } = harness({ localLimit: Infinity }, 65_536)
    for (let port = 1; port <= 5_000; port++) send({ sourcePort: port })
    expect(bypass.flows.size).toBe(1_024)
    send({ sourcePort: 4_000, flags: 'A', sequence: 1_001 })
    expect(bypass.flows).toContain(key(4_000))
    tick(1_000)
    tick(0)
    tick(0)
    expect(bypass.flows).toEqual(new Set([key(4_000)]))
  })

  it('until its half-open entry is evicted', () => {
    const { bypass, send } = harness({ localLimit: Infinity, hashTable: new Uint16Array(0) }, 16)
    for (let port = 1; port <= 10; port++) send({ sourcePort: port })
    expect(bypass.flows).toEqual(new Set([7, 8, 9, 10].map((port) => key(port))))
  })
})

describe('a UDP flow is never bypassed', () => {
  it.each([false, true])('from a peer: %s', (fromMember) => {
    const { h, bypass, tick } = harness()
    h.change({ services: [{ protocol: 17, port: 53, table: 0 }] })
    for (const afterMs of [0, 1_000, 2_000, 12_000, 300_000]) {
      tick(afterMs)
      expect(h.send(udpPacket({}), { fromMember })).toBe('local')
    }
    expect(h.core.flows.entries).toBe(1)
    expect(bypass.log).toEqual([])
  })
})

describe('socket reconciliation', () => {
  function reconcilable() {
    const all = harness()
    const reconcile = (specs: SocketSpec[]): void => {
      all.tick(5_000)
      all.h.core.reconcileLocal(socketsOn(P1, specs, all.h.nowMs))
      while (all.h.core.reconciling) all.h.core.reconcileStep(all.h.nowMs)
    }
    return { ...all, reconcile }
  }

  it('an established socket without an entry starts a bypass', () => {
    const { bypass, reconcile } = reconcilable()
    reconcile([{ port: 1 }, { port: 2, state: 'handshake' }, { port: 3, state: 'client closed' }])
    expect(bypass.flows).toEqual(new Set([key(1)]))
    reconcile([{ port: 1 }])
    expect(bypass.log).toEqual(['admit'])
  })

  it('an entry without a socket ends the bypass', () => {
    const { bypass, open, reconcile } = reconcilable()
    open(40_000)
    reconcile([{ port: 9 }])
    expect(bypass.flows).toContain(key(40_000))
    reconcile([{ port: 9 }])
    expect(bypass.flows).toEqual(new Set([key(9)]))
  })

  it.each(['FA', 'R'])('%s that did not close the connection restarts the bypass', (flags) => {
    const { bypass, send, open, reconcile } = reconcilable()
    open(40_000)
    send({ flags, sequence: 1_001 })
    reconcile([{ port: 40_000 }])
    expect(bypass.log).toEqual(['admit', 'revoke', 'admit'])
    expect(bypass.flows).toEqual(new Set([key(40_000)]))
  })
})

describe('a reused client port whose new flow is redirected', () => {
  it.each<[string, TcpFields]>([
    ['after a FIN', { flags: 'FA', sequence: 1_001 }],
    ['after a RST', { flags: 'R', sequence: 1_001 }],
  ])('%s', (_name, end) => {
    const { h, bypass, send, open } = harness()
    open(40_000)
    send(end)
    h.change({ tables: [tableOf({ localLimit: 0, ring: Uint16Array.from([B]) })] })
    expect(send({ sequence: 90_000 })).toBe('mac b')
    expect(bypass.flows.size).toBe(0)
  })

  it('by a flow imported from its backend node', () => {
    const { h, bypass, open } = harness()
    open(40_000)
    const item = {
      protocol: 6 as const,
      clientAddress: parseIpv4('10.9.0.9'),
      clientPort: 40_000,
      vip: parseIpv4(P1),
      servicePort: 80,
      state: 'established' as const,
    }
    importFlows(h.core.flows, h.core.routing, [{ ...item, destination: B }], h.nowMs)
    expect(bypass.flows.size).toBe(0)
    importFlows(h.core.flows, h.core.routing, [{ ...item, destination: SELF }], h.nowMs)
    expect(bypass.flows).toEqual(new Set([key(40_000)]))
  })
})

describe('a stateless service whose ring slots are reassigned', () => {
  const here = { stateless: true, ring: Uint16Array.of(SELF) }
  const elsewhere = { tables: [tableOf({ stateless: true, ring: Uint16Array.of(B) })] }

  it('keeps local flows until they close, and rebalances a reused port', () => {
    const { h, bypass, send, open } = harness(here)
    open(40_000)
    h.change(elsewhere)
    expect(send({ sourcePort: 40_001 })).toBe('mac b')
    expect(send({ flags: 'PA', sequence: 1_001 })).toBe('local')
    expect(bypass.flows.size).toBe(1)
    expect(send({ flags: 'FA', sequence: 1_001 })).toBe('local')
    expect(send({ sequence: 90_000 })).toBe('mac b')
    expect(bypass.flows.size).toBe(0)
    expect(send({ flags: 'A', sequence: 90_001 })).toBe('mac b')
  })
})

describe('random histories', () => {
  const PORTS = 6
  const port = fc.integer({ min: 1, max: PORTS })
  const member = fc.constantFrom(SELF, B, C)
  const ring = fc.array(member, { maxLength: 4 })
  const step = fc.oneof(
    {
      weight: 12,
      arbitrary: fc.record({
        do: fc.constant('packet' as const),
        port,
        vip: fc.constantFrom(P1, P2),
        flags: fc.constantFrom('S', 'S', 'A', 'A', 'PA', 'FA', 'R', 'SA'),
        sequence: fc.constantFrom(1_000, 1_001, 90_000, 2 ** 31),
        fromMember: fc.boolean(),
      }),
    },
    {
      weight: 3,
      arbitrary: fc.record({
        do: fc.constant('table' as const),
        localLimit: fc.constantFrom(0, 1, Infinity),
        ring,
        stateless: fc.boolean(),
      }),
    },
    {
      weight: 2,
      arbitrary: fc.record({
        do: fc.constant('member' as const),
        index: fc.constantFrom(B, C),
        existing: fc.constantFrom('forward' as const, 'hold' as const),
        again: fc.boolean(),
      }),
    },
    { weight: 1, arbitrary: fc.record({ do: fc.constant('service' as const), there: fc.boolean() }) },
    { weight: 1, arbitrary: fc.record({ do: fc.constant('addresses' as const), there: fc.boolean() }) },
    { weight: 2, arbitrary: fc.record({ do: fc.constant('import' as const), port, destination: member }) },
    { weight: 1, arbitrary: fc.record({ do: fc.constant('lease' as const), fresh: fc.boolean() }) },
    {
      weight: 2,
      arbitrary: fc.record({ do: fc.constant('wait' as const), ms: fc.constantFrom(10, 1_000, 10_000, 60_000, 1e7) }),
    },
  )
  type Step = typeof step extends fc.Arbitrary<infer T> ? T : never

  function take(h: Harness, now: Step): void {
    if (now.do === 'packet') {
      const { port: sourcePort, vip: destination, flags, sequence, fromMember } = now
      h.send(tcpPacket({ sourcePort, destination, flags, sequence }), { fromMember })
    } else if (now.do === 'table') {
      h.change({ tables: [tableOf({ ...now, ring: Uint16Array.from(now.ring) })] })
    } else if (now.do === 'member') {
      const generation = h.snapshot.members[now.index]!.generation + (now.again ? 1 : 0)
      h.changeMember(now.index, { existing: now.existing, generation })
    } else if (now.do === 'service') {
      h.change({ services: now.there ? [{ protocol: 6, port: 80, table: 0 }] : [] })
    } else if (now.do === 'addresses') {
      const addresses = [P1, P2].map((address) => ({
        address: parseIpv4(address),
        role: 'announcer' as const,
        flowMisses: { do: 'hold' as const },
      }))
      h.change({ addresses: now.there ? addresses : addresses.slice(1) })
    } else if (now.do === 'import') {
      const clientAddress = parseIpv4('10.9.0.9')
      const item = {
        protocol: 6,
        clientAddress,
        clientPort: now.port,
        servicePort: 80,
        state: 'established',
      } as const
      const flows = [{ ...item, vip: parseIpv4(P1), destination: now.destination }]
      importFlows(h.core.flows, h.core.routing, flows, h.nowMs)
    } else if (now.do === 'lease') {
      h.core.leaseFresh = now.fresh
    } else {
      h.nowMs += now.ms
      h.core.tick(h.nowMs)
    }
  }

  it('every bypassed packet would have been delivered locally', { tags: 'long' }, async () => {
    let tried = 0
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 60 }), (steps) => {
        const { h, bypass, send } = harness({ localLimit: 1, ring: Uint16Array.from([B, SELF]) }, 16)
        for (const now of steps) {
          take(h, now)
          for (const sourcePort of Array.from({ length: PORTS }, (_, i) => i + 1)) {
            for (const destination of [P1, P2]) {
              if (!bypass.flows.has(key(sourcePort, destination))) continue
              tried++
              const packet = { sourcePort, destination, flags: 'PA', sequence: 5, payload: new Uint8Array(1) }
              expect(send(packet)).toBe('local')
            }
          }
        }
      }),
      { seed: 26, numRuns: 1_500 },
    )
    expect(tried).toBeGreaterThan(3_000)
  })
})

it("the next sequence number of a bypassed flow is the bypass's until the FIN, and then the flow table's", () => {
  const { h, bypass, send, open } = harness()
  open(1)
  const [entry] = h.core.flows.used()
  bypass.sequence = 500_000
  expect(h.core.nextSequenceOf(entry!)).toBe(500_000)
  send({ sourcePort: 1, flags: 'FA', sequence: 565_000, payload: new Uint8Array(1_000) })
  expect(h.core.nextSequenceOf(entry!)).toBe(566_000)
})
