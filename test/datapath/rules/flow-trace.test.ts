/** Compares trace predictions with the core's actual verdicts, packet by packet, in randomly generated states. */
import * as fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import type { FlowTuple } from '../../../datapath/flows/flow.ts'
import type { TraceReason } from '../../../datapath/flows/reasons.ts'
import type { TracedVerdict } from '../../../datapath/flows/trace.ts'
import type { SnapshotAddress, SnapshotTable } from '../../../datapath/snapshot.ts'
import { B, C, Harness, member, P1, P2, SELF } from '../../../lab/harness/core-harness.ts'
import { tcpPacket, udpPacket } from '../../../lab/harness/packets.ts'
import { importFlows } from '../../../datapath/rules/handoff-flows.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'

const CLIENT = '10.9.0.9'

interface Place {
  protocol: 6 | 17
  client: string
  clientPort: number
  vip: string
  port: number
}

function tuple({ protocol, client, clientPort, vip, port }: Place): FlowTuple {
  return {
    protocol,
    clientAddress: parseIpv4(client),
    clientPort,
    vip: parseIpv4(vip),
    servicePort: port,
  }
}

/** Verdict in the harness's words. */
function worded({ verdict, reason, member: to }: TracedVerdict, flags = 'A'): string {
  // A RST needs no answer; all packets here acknowledge 0.
  if (verdict === 'reset') return flags === 'R' ? 'drop destination-dead' : 'reset 0'
  if (verdict === 'drop') {
    const why = { 'no-client': 'ip-source', loop: 'loop', 'entry-gone': 'destination-gone' }[reason as string]
    return `drop ${why}`
  }
  return verdict === 'mac' || verdict === 'ipip' ? `${verdict} ${'abc'[to!]}` : verdict
}

function oftenest<T>(usual: T, weight: number, ...others: T[]): fc.Arbitrary<T> {
  return fc.oneof({ weight, arbitrary: fc.constant(usual) }, fc.constantFrom(...others))
}

const place: fc.Arbitrary<Place> = fc
  .record({
    protocol: fc.constantFrom(6, 17),
    client: oftenest(CLIENT, 19, '127.0.0.1'),
    clientPort: fc.integer({ min: 40_000, max: 40_003 }),
    vip: oftenest(P1, 8, P2, '10.1.0.77'),
    port: oftenest(80, 10, 81),
  })
  .map((where) => (where.protocol === 17 && where.port === 80 ? { ...where, port: 53 } : where))

type Step =
  | { do: 'packet'; place: Place; flags: string; sequence: number; fromMember: boolean }
  | { do: 'wait'; ms: number }
  | { do: 'member'; index: number; change: Parameters<Harness['changeMember']>[1] }
  | { do: 'replace' }
  | { do: 'table'; change: Partial<SnapshotTable> }
  | { do: 'lease'; fresh: boolean }
  | { do: 'role'; newVipOwner: number | undefined }
  | { do: 'import'; clientPort: number; destination: number }
  | { do: 'misses'; flowMisses: SnapshotAddress['flowMisses'] }
  | { do: 'deny'; clientPort: number }
  | { do: 'guess'; ms: number }

const packet = fc.record({
  do: fc.constant('packet' as const),
  place,
  flags: fc.constantFrom('S', 'S', 'A', 'A', 'FA', 'R'),
  sequence: fc.constantFrom(1_000, 1_000, 7_000_000),
  fromMember: fc.constantFrom(false, false, false, true),
})
const other: fc.Arbitrary<Step> = fc.oneof(
  fc.record({ do: fc.constant('wait' as const), ms: fc.constantFrom(10, 1_100, 5_000, 70_000) }),
  fc.record({
    do: fc.constant('member' as const),
    index: fc.constantFrom(B, C),
    change: fc.oneof(
      fc.record({ eligible: fc.boolean() }),
      fc.record({ eligible: fc.boolean() }),
      fc.record({ existing: fc.constantFrom('forward' as const, 'hold' as const, 'reset' as const) }),
      fc.record({ mode: fc.constantFrom('mac' as const, 'ipip' as const) }),
      fc.record({ generation: fc.constantFrom(1, 2) }),
      fc.record({ generation: fc.constantFrom(1, 2), firstGeneration: fc.constantFrom(1, 2) }),
    ),
  }),
  fc.constant({ do: 'replace' as const }),
  fc.record({
    do: fc.constant('table' as const),
    change: fc.record(
      {
        localLimit: fc.constantFrom(0, 1, 3, 20, Infinity),
        stateless: fc.boolean(),
        ring: fc.constantFrom(...[[], [B], [B, C], [SELF, C], [SELF, B, 9]].map((ring) => Uint16Array.from(ring))),
      },
      { requiredKeys: [] },
    ),
  }),
  fc.record({ do: fc.constant('lease' as const), fresh: fc.boolean() }),
  fc.record({ do: fc.constant('role' as const), newVipOwner: fc.constantFrom(undefined, B, C, SELF, 9) }),
  fc.record({
    do: fc.constant('import' as const),
    clientPort: fc.integer({ min: 40_000, max: 40_005 }),
    destination: fc.constantFrom(SELF, B, C),
  }),
  fc.record({
    do: fc.constant('misses' as const),
    flowMisses: fc.constantFrom<SnapshotAddress['flowMisses'][]>(
      { do: 'local' },
      { do: 'hold' },
      { do: 'ask' },
      { do: 'ask' },
      { do: 'previous', member: B },
      { do: 'previous', member: C },
    ),
  }),
  fc.record({ do: fc.constant('guess' as const), ms: fc.constantFrom(0, 5_000) }),
  fc.record({ do: fc.constant('deny' as const), clientPort: fc.integer({ min: 40_000, max: 40_003 }) }),
)
const steps = fc.array(fc.oneof({ weight: 3, arbitrary: packet }, other), {
  maxLength: 80,
  size: 'max',
})

/** Verdict that a trace foretells for a packet; undefined where it depends on what only the core remembers. */
function foretold(h: Harness, step: Step & { do: 'packet' }): TracedVerdict | undefined {
  const { place: where, flags, sequence, fromMember } = step
  const trace = h.core.trace(tuple(where), h.nowMs)
  if (where.protocol === 17) return fromMember ? trace.packetFromMember : trace.packet
  const isOpening = flags === 'S'
  if (fromMember && isOpening && trace.entry !== undefined) return undefined
  // A SYN from a member is no guess: it stays here.
  const isGuess = trace.packetFromMember?.reason === 'orphan-guessed'
  if (fromMember) return isOpening && isGuess ? { verdict: 'local', reason: 'from-member' } : trace.packetFromMember
  if (!isOpening) return trace.packet
  const opening = trace.opening ?? trace.packet
  if (trace.entry === undefined) return opening
  // The sequence number decides whether a SYN repeats the one before, and only the core remembers that.
  const ports = ((where.clientPort << 16) | where.port) >>> 0
  const { flows } = h.core
  const [client, vip] = [parseIpv4(where.client), parseIpv4(where.vip)]
  const entry = flows.find(flows.hashOf(client, vip, ports, 6), client, vip, ports, 6)
  // A trace of an established flow says what becomes of a new connection, not of the old SYN that comes once more.
  return flows.initialSequence[entry] === sequence ? trace.repeated : opening
}

function run(h: Harness, step: Step): void {
  switch (step.do) {
    case 'wait':
      h.nowMs += step.ms
      h.core.tick(h.nowMs)
      break
    case 'member':
      h.changeMember(step.index, step.change)
      break
    case 'replace': {
      const [a, b] = h.snapshot.members
      h.change({ members: [a, b] })
      break
    }
    case 'table':
      h.change({
        tables: [{ ...h.snapshot.tables[0]!, ...step.change }],
        members: [h.snapshot.members[0], h.snapshot.members[1], h.snapshot.members[2] ?? member('c', '10.2.0.1')],
      })
      break
    case 'misses': {
      const [p1, p2] = h.snapshot.addresses
      h.change({ addresses: [{ ...p1!, flowMisses: step.flowMisses }, p2!] })
      break
    }
    case 'deny': {
      const { flows, flowMisses } = h.core
      const nobodys = Uint32Array.of(parseIpv4(CLIENT), parseIpv4(P1), ((step.clientPort << 16) | 80) >>> 0)
      flowMisses.asked.deny(nobodys, (client, vip, ports) => flows.hashOf(client, vip, ports, 6), h.nowMs)
      break
    }
    case 'guess':
      h.change({ guessesUntilMs: h.nowMs + step.ms })
      break
    case 'lease':
      h.core.leaseFresh = step.fresh
      break
    case 'role': {
      const [first, ...others] = h.snapshot.addresses
      const { newVipOwner } = step
      const role =
        newVipOwner === undefined ? ({ role: 'announcer' } as const) : { role: 'former' as const, newVipOwner }
      h.change({ addresses: [{ address: first!.address, flowMisses: first!.flowMisses, ...role }, ...others] })
      break
    }
    case 'import': {
      const state = 'established' as const
      const flow = { ...tuple({ protocol: 6, client: CLIENT, clientPort: step.clientPort, vip: P1, port: 80 }) }
      importFlows(h.core.flows, h.core.routing, [{ ...flow, state, destination: step.destination }], h.nowMs)
      break
    }
    case 'packet':
  }
}

const ALWAYS: readonly TraceReason[] = [
  'no-client',
  'not-published',
  'no-service',
  'entry',
  'entry-held',
  'entry-reset',
  'entry-gone',
  'lease-expired',
  'ring-empty',
  'below-limit',
  'ring',
  'ring-self',
  'ring-absent',
  'former',
  'slot',
  'slot-held',
  'takeover',
  'orphan-local',
  'orphan-held',
  'orphan-previous',
  'orphan-guessed',
  'orphan-asked',
  'orphan-absent',
  'from-member',
  'loop',
]

describe('a trace predicts the verdict', () => {
  test.each([
    ['with room', 1_024],
    ['in a table that is often full', 16],
  ])('%s', { tags: 'long' }, async (_name, capacity) => {
    const met = new Set<TraceReason>()
    await fc.assert(
      fc.property(steps, (life) => {
        const h = new Harness({ localLimit: 2 }, capacity)
        if (capacity === 16) {
          const filler = Array.from({ length: 13 }, (_, i) => ({
            ...tuple({ protocol: 6, client: '10.9.9.9', clientPort: i + 1, vip: P1, port: 80 }),
            state: 'established' as const,
            destination: C,
          }))
          importFlows(h.core.flows, h.core.routing, filler, h.nowMs)
        }
        let id = 0
        for (const step of life) {
          run(h, step)
          if (step.do !== 'packet') continue
          // The packets are apart in time, so that none looks like one that came back.
          h.nowMs += 250
          const said = foretold(h, step)
          const { place: where, flags, sequence, fromMember } = step
          const fields = {
            source: where.client,
            sourcePort: where.clientPort,
            destination: where.vip,
            destinationPort: where.port,
            id: ++id,
          }
          const bytes = where.protocol === 6 ? tcpPacket({ ...fields, flags, sequence }) : udpPacket(fields)
          const did = h.send(bytes, { fromMember })
          if (said === undefined) continue
          met.add(said.reason)
          expect(worded(said, flags), `${said.reason} ${JSON.stringify(step)}`).toBe(did)
        }
      }),
      // The seed is fixed, since reasons that must have been met are asked for below.
      { numRuns: 1_500, seed: 28 },
    )
    // The lives are worth something only if they see everything.
    const wanted = new Set<TraceReason>(ALWAYS)
    if (capacity === 16) for (const reason of ['table-full', 'after-table-full'] as const) wanted.add(reason)
    expect([...wanted].filter((reason) => !met.has(reason))).toEqual([])
  })
})

describe('reasons', () => {
  const web: Place = { protocol: 6, client: CLIENT, clientPort: 40_000, vip: P1, port: 80 }
  const opened = (h: Harness): Harness => {
    h.send(tcpPacket({ source: CLIENT, sourcePort: 40_000, destination: P1, destinationPort: 80, flags: 'S' }))
    return h
  }
  test.each<[name: string, make: () => Harness, where: Partial<Place>, packet: string, opening?: string]>([
    ['an address that is not a VIP', () => new Harness(), { vip: '10.1.0.7' }, 'not-published'],
    ['no service', () => new Harness(), { port: 81 }, 'no-service'],
    ['no client', () => new Harness(), { client: '224.0.0.1' }, 'no-client'],
    ['below the limit', () => new Harness({ localLimit: 5 }), {}, 'orphan-local', 'below-limit'],
    ['above the limit', () => new Harness(), {}, 'orphan-local', 'ring'],
    ['an empty ring', () => new Harness({ ring: new Uint16Array(0) }), {}, 'orphan-local', 'ring-empty'],
    ['the ring selects this node', () => new Harness({ ring: Uint16Array.of(SELF) }), {}, 'orphan-local', 'ring-self'],
    [
      'the ring selects an absent node',
      () => new Harness({ ring: Uint16Array.of(9) }),
      {},
      'orphan-local',
      'ring-absent',
    ],
    ['a failover', () => new Harness(), { vip: P2 }, 'orphan-held', 'ring'],
    ['a known flow', () => opened(new Harness()), {}, 'entry', 'ring'],
    ['stateless', () => new Harness({ stateless: true }), {}, 'slot', 'slot'],
    ['UDP', () => new Harness(), { protocol: 17, port: 53 }, 'ring'],
    ['UDP during a failover', () => new Harness(), { protocol: 17, port: 53, vip: P2 }, 'takeover'],
  ])('%s', (_name, make, where, packetReason, openingReason) => {
    const h = make()
    const trace = h.core.trace(tuple({ ...web, ...where }), h.nowMs)
    expect([trace.packet.reason, trace.opening?.reason]).toEqual([packetReason, openingReason])
  })

  test('a service is reported as such for any client', () => {
    const h = new Harness()
    const isService = (where: Partial<Place>) => h.core.trace(tuple({ ...web, ...where }), h.nowMs).isService
    expect(isService({})).toBe(true)
    expect(isService({ client: '127.0.0.1' })).toBe(true)
    expect(isService({ port: 81 })).toBe(false)
    expect(isService({ vip: '10.1.0.7' })).toBe(false)
  })

  test('with an expired lease, an unresponsive backend node and a dead backend node', () => {
    const h = opened(new Harness())
    const reasons = () => {
      const { packet: known, opening } = h.core.trace(tuple(web), h.nowMs)
      return [known.reason, opening?.reason]
    }
    h.core.leaseFresh = false
    expect(reasons()).toEqual(['entry', 'lease-expired'])
    h.changeMember(B, { existing: 'hold', eligible: false })
    expect(reasons()).toEqual(['entry-held', 'lease-expired'])
    h.changeMember(B, { generation: 2 })
    expect(reasons()).toEqual(['entry-gone', 'lease-expired'])
  })

  test('the report on the table, the ring and the nodes', () => {
    const h = opened(new Harness({ ring: Uint16Array.of(B, C, B), localLimit: 0 }))
    expect(h.core.trace(tuple(web), h.nowMs)).toMatchObject({
      isVip: true,
      isAnnounced: true,
      leaseFresh: true,
      entry: {
        state: 'half-open',
        destination: B,
        generation: 1,
        seenMs: h.nowMs,
        createdMs: h.nowMs,
        bypasses: false,
      },
      repeated: { verdict: 'mac', member: B },
      table: {
        ringSlots: 3,
        nextSlots: [C, B, B],
        shares: [
          { member: B, slots: 2 },
          { member: C, slots: 1 },
        ],
      },
      members: [
        { index: B, eligible: true, existing: 'forward', mtu: 1_500 },
        { index: C, eligible: true, existing: 'forward', mtu: 1_500 },
      ],
    })
  })
})

describe('following a flow', () => {
  const web: Place = { protocol: 6, client: CLIENT, clientPort: 40_000, vip: P1, port: 80 }
  const fields = { source: CLIENT, sourcePort: 40_000, destination: P1, destinationPort: 80 }

  test('records only the packets of the traced flow, until the trace ends', () => {
    const h = new Harness()
    expect(h.core.watch.on).toBe(false)
    h.core.watch.follow(tuple(web), h.nowMs + 1_000)
    h.send(tcpPacket({ ...fields, flags: 'S' }))
    h.send(tcpPacket({ ...fields, flags: 'S', sourcePort: 40_001 }))
    h.send(tcpPacket({ ...fields, flags: 'A' }).fill(0xff, 10, 12))
    h.send(tcpPacket({ ...fields, flags: 'A', payload: new Uint8Array(8) }), { fromMember: true })
    expect(h.core.watch.follow(tuple(web), h.nowMs + 1_000)).toEqual({
      missed: 0,
      sightings: [
        expect.objectContaining({ verdict: 'mac', member: B, flags: 2, bytes: 40, fromMember: false }),
        expect.objectContaining({ verdict: 'drop', reason: 'loop', flags: 16, bytes: 48, fromMember: true }),
      ],
    })
    expect(h.core.watch.follow(tuple(web), h.nowMs + 1_000).sightings).toEqual([])
    h.nowMs += 1_000
    h.core.tick(h.nowMs)
    expect(h.core.watch.on).toBe(false)
  })

  test('packets that are not fetched in time are counted, not kept', () => {
    const h = new Harness()
    h.core.watch.follow(tuple(web), h.nowMs + 1_000)
    for (let i = 0; i < 300; i++) h.send(tcpPacket({ ...fields, flags: 'A', id: i }))
    const { sightings, missed } = h.core.watch.follow(tuple(web), h.nowMs + 1_000)
    expect([sightings.length, missed]).toEqual([256, 44])
  })
})
