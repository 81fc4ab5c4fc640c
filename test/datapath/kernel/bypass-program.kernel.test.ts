/**
 * Tests the bypass classifier frame by frame with BPF_PROG_TEST_RUN, without devices or namespaces: first named cases,
 * then random frames against a reference model.
 */
import * as fc from 'fast-check'
import { afterAll, beforeAll, beforeEach, describe, expect, test } from 'vitest'
import { loadObject } from '../../../datapath/kernel/loader/libbpf.ts'
import { putInMap, readFromMap, runBpfProgram } from '../../../lab/harness/bpf-calls.ts'
import { ipPacket, tcpPacket, type TcpFields } from '../../../lab/harness/packets.ts'
import { BYPASSED } from '../../../datapath/kernel/filters-layout.generated.ts'

const ON = 0xffffffff // TC_ACT_UNSPEC: to the next filter
const PASSED = 0 // TC_ACT_OK: to the local stack
const OWN_MAC = [0, 0, 0, 0, 0, 0]
const IPV4 = [0x08, 0x00]
const PORT = 40_000
const SEQUENCE = 5_000
const LATER_MS = 3_600_000
const TIME_SHIFT = 30n

const load = () => loadObject({ path: 'bypass.bpf.o', programs: ['dpr_bypass'], maps: ['flows', '.bss'] })
let object: ReturnType<typeof load>
beforeAll(() => {
  object = load()
})
afterAll(() => object.close())

interface Value {
  shownUntil: number
  sequence: number
  ended: number
}

/** Time `ms` from now on the program's clock, CLOCK_MONOTONIC, in its units. */
const unitsIn = (ms: number): number => Number((process.hrtime.bigint() + BigInt(ms) * 1_000_000n) >> TIME_SHIFT)

function keyOf(sourcePort: number): Buffer {
  const packet = tcpPacket({ sourcePort })
  return Buffer.from(packet.subarray(12, 24))
}

function admit(value: Partial<Value> = {}, sourcePort = PORT): void {
  const bytes = Buffer.alloc(BYPASSED.bytes)
  bytes.writeUInt32LE(value.shownUntil ?? 0, 0)
  bytes.writeUInt32LE(value.sequence ?? 0, 4)
  bytes.writeUInt32LE(value.ended ?? 0, 8)
  putInMap(object.maps.flows, keyOf(sourcePort), bytes)
}

function valueOf(sourcePort = PORT): Value | undefined {
  const bytes = readFromMap(object.maps.flows, keyOf(sourcePort), BYPASSED.bytes)
  if (bytes === undefined) return undefined
  return { shownUntil: bytes.readUInt32LE(0), sequence: bytes.readUInt32LE(4), ended: bytes.readUInt32LE(8) }
}

const counted = (): number => Number(readFromMap(object.maps['.bss'], Buffer.alloc(4), 8)!.readBigUInt64LE())

function frame(packet: Uint8Array, { mac = OWN_MAC, etherType = IPV4 } = {}): Buffer {
  return Buffer.from([...mac, 2, 0, 0, 0, 0, 9, ...etherType, ...packet])
}

/** Verdict on a frame, which must come out as it went in, whatever becomes of it. */
function verdictOn(bytes: Buffer): number {
  const before = counted()
  const { verdict, frame: after } = runBpfProgram(object.programs.dpr_bypass, bytes)
  expect(after).toEqual(bytes)
  expect(counted() - before).toBe(verdict === PASSED ? 1 : 0)
  return verdict
}

const ack = (fields: TcpFields = {}): Uint8Array => tcpPacket({ flags: 'A', sequence: SEQUENCE, ...fields })

describe('packets of a flow that the worker has already seen bypass user space', () => {
  beforeEach(() => admit({ shownUntil: unitsIn(LATER_MS), sequence: SEQUENCE }))

  test.each<[string, Uint8Array]>([
    ['an ACK', ack()],
    ['data', ack({ flags: 'PA', payload: new Uint8Array(1_400) })],
    ['TCP options', ack({ tcpOptions: new Uint8Array(12).fill(1) })],
    ['urgent data, ECN echo and CWR', ack({ flags: 'AUEC' })],
    ['DF clear', ack({ dontFragment: false })],
    ['DSCP, ECN and TTL 1', ack({ tos: 0xb9, ttl: 1 })],
    ['a blind RST, far ahead', ack({ flags: 'R', sequence: SEQUENCE + 200_000 })],
    ['a blind RST, far behind', ack({ flags: 'R', sequence: SEQUENCE - 100_000 })],
    ['a blind FIN', ack({ flags: 'FA', sequence: SEQUENCE + 2 ** 31 })],
  ])('%s', (_name, packet) => {
    expect(verdictOn(frame(packet))).toBe(PASSED)
    expect(valueOf()).toMatchObject({ ended: 0 })
  })
})

describe('packets that are punted and leave the flow unchanged', () => {
  const shownUntil = unitsIn(LATER_MS)
  beforeEach(() => admit({ shownUntil, sequence: SEQUENCE }))

  test.each<[string, Uint8Array]>([
    ['a SYN', ack({ flags: 'S' })],
    ['a SYN-ACK', ack({ flags: 'SA' })],
    ['IP options', ack({ options: new Uint8Array(4).fill(1) })],
    ['IP options that look like the ports', ack({ options: Uint8Array.of(PORT >> 8, PORT & 255, 0, 80) })],
    ['a first fragment', ack({ moreFragments: true, dontFragment: false })],
    ['a later fragment', ack({ fragmentOffset: 8, dontFragment: false })],
    ['another client port', ack({ sourcePort: PORT + 1 })],
    ['another client', ack({ source: '10.9.0.10' })],
    ['another VIP', ack({ destination: '10.1.0.102' })],
    ['another service', ack({ destinationPort: 81 })],
    ['UDP with the same ports', ipPacket({ protocol: 17 }, ack().subarray(20))],
    ['IPIP around the same packet', ipPacket({ source: '10.1.0.2', destination: '10.1.0.1', protocol: 4 }, ack())],
  ])('%s', (_name, packet) => {
    expect(verdictOn(frame(packet))).toBe(ON)
    expect(valueOf()).toEqual({ shownUntil, sequence: SEQUENCE, ended: 0 })
  })

  test.each<[string, Parameters<typeof frame>[1]]>([
    ["another host's MAC", { mac: [2, 0, 0, 0, 0, 7] }],
    ['broadcast', { mac: [255, 255, 255, 255, 255, 255] }],
    ['multicast', { mac: [1, 0, 0x5e, 0, 0, 1] }],
    ['a VLAN tag', { etherType: [0x81, 0x00, 0x00, 0x05, ...IPV4] }],
    ['IPv6', { etherType: [0x86, 0xdd] }],
  ])('%s', (_name, around) => {
    expect(verdictOn(frame(ack(), around))).toBe(ON)
  })

  test.each([34, 49])('a frame truncated after %i bytes', (bytes) => {
    expect(verdictOn(frame(ack()).subarray(0, bytes))).toBe(ON)
  })
})

describe('packets punted to the worker', () => {
  test("the handshake's final ACK, and no later packet", () => {
    admit()
    expect(verdictOn(frame(ack()))).toBe(ON)
    expect(verdictOn(frame(ack({ sequence: SEQUENCE + 1 })))).toBe(PASSED)
    expect(verdictOn(frame(ack({ sequence: SEQUENCE + 2 })))).toBe(PASSED)
    expect(valueOf()).toMatchObject({ sequence: SEQUENCE + 2, ended: 0 })
  })

  test('one packet after nine minutes, to refresh the flow entry', () => {
    admit({ shownUntil: unitsIn(-1_100), sequence: SEQUENCE })
    expect(verdictOn(frame(ack()))).toBe(ON)
    expect(verdictOn(frame(ack()))).toBe(PASSED)
    const ahead = valueOf()!.shownUntil - unitsIn(0)
    expect(ahead * 1.0737).toBeGreaterThan(540)
    expect(ahead * 1.0737).toBeLessThan(560)
  })

  test.each([
    ['the next sequence', 0],
    ['after a GRO packet', 65_000],
    ['behind two', 131_000],
    ['retransmitted', -60_000],
  ])('a FIN or RST: %s', (_name, ahead) => {
    for (const flags of ['FA', 'R', 'RA']) {
      admit({ shownUntil: unitsIn(LATER_MS), sequence: SEQUENCE })
      expect(verdictOn(frame(ack({ flags, sequence: (SEQUENCE + ahead) >>> 0 })))).toBe(ON)
      // The packets that follow decide whether it was the end.
      expect(verdictOn(frame(ack()))).toBe(ON)
      expect(valueOf()).toMatchObject({ ended: 1 })
    }
  })

  test('sequences wrap around', () => {
    admit({ shownUntil: unitsIn(LATER_MS), sequence: 0xffff_ff00 })
    expect(verdictOn(frame(ack({ flags: 'R', sequence: 0x8000_0000 })))).toBe(PASSED)
    expect(verdictOn(frame(ack({ flags: 'R', sequence: 0x0000_0100 })))).toBe(ON)
  })

  test('a FIN or RST before the first punt, and the final ACK after it', () => {
    admit()
    expect(verdictOn(frame(ack({ flags: 'R', sequence: 77 })))).toBe(ON)
    expect(valueOf()).toEqual({ shownUntil: 0, sequence: 0, ended: 0 })
    expect(verdictOn(frame(ack()))).toBe(ON)
    expect(verdictOn(frame(ack()))).toBe(PASSED)
  })
})

describe('random frames against a reference model', () => {
  const field = <T>(good: T, ...others: T[]) =>
    fc.oneof({ weight: 12, arbitrary: fc.constant(good) }, { weight: 1, arbitrary: fc.constantFrom(good, ...others) })
  const inputs = fc.record({
    value: fc.oneof(
      fc.constant(undefined),
      fc.record({ shown: fc.constantFrom('never', 'long ago', 'lately'), ended: field(0, 1) }),
    ),
    ahead: fc.constantFrom(0, 1, -65_536, -65_537, 131_072, 131_073, 2 ** 31),
    sequence: fc.nat(2 ** 32 - 1),
    flags: fc.constantFrom('A', 'PA', 'A', 'U', 'FA', 'R', 'RA', 'S', 'SA', 'FPA'),
    options: field(0, 4, 40),
    fragment: field('none', 'first', 'later'),
    protocol: field(6, 17, 1),
    mac: field(OWN_MAC, [2, 0, 0, 0, 0, 7]),
  })
  type Inputs = typeof inputs extends fc.Arbitrary<infer T> ? T : never

  function expected({ value, ahead, flags, options, fragment, protocol, mac }: Inputs): number {
    if (mac !== OWN_MAC || options > 0 || fragment !== 'none' || protocol !== 6) return ON
    if (flags.includes('S') || value === undefined || value.ended !== 0) return ON
    if (!flags.includes('F') && !flags.includes('R')) return value.shown === 'lately' ? PASSED : ON
    return value.shown !== 'never' && (ahead < -65_536 || ahead > 131_072) ? PASSED : ON
  }

  test('agree', async () => {
    const seen = new Map<number, number>()
    const shown = { never: 0, 'long ago': 1, lately: unitsIn(LATER_MS) }
    await fc.assert(
      fc.property(inputs, (input) => {
        const { value, ahead, sequence, flags, options, fragment, protocol, mac } = input
        if (value !== undefined) admit({ ...value, shownUntil: shown[value.shown], sequence }, 1)
        const packet = tcpPacket({
          sourcePort: value === undefined ? 2 : 1,
          sequence: (sequence + ahead) >>> 0,
          flags,
          options: new Uint8Array(options).fill(1),
          ...(fragment === 'none' ? {} : { dontFragment: false }),
          moreFragments: fragment === 'first',
          fragmentOffset: fragment === 'later' ? 16 : 0,
        })
        packet[9] = protocol
        const verdict = verdictOn(frame(packet, { mac }))
        seen.set(verdict, (seen.get(verdict) ?? 0) + 1)
        expect(verdict).toBe(expected(input))
      }),
      { seed: 9293, numRuns: 3_000 },
    )
    expect(Math.min(seen.get(ON)!, seen.get(PASSED)!)).toBeGreaterThan(300)
  })
})
