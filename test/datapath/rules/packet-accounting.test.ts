/**
 * Tests that every frame read by the packet loop is counted exactly once, under its verdict or under the error that
 * stopped it. The real loop runs on socket pairs in place of the device and the network. The sockets fill up and are
 * sometimes closed:
 *
 *   test ── frames ──▶ tap ─ PacketLoop ─┬─▶ tap (local)    ─┐
 *                                        ├─▶ packet (mac)   ─┼─▶ read by the test now and then, or never
 *                                        └─▶ raw (ipip)     ─┘
 */
import * as fc from 'fast-check'
import { afterEach, expect, test } from 'vitest'
import { COUNTER, readDatapathState } from '../../../datapath/counters.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import * as libc from '../../../system/linux/libc.ts'
import { NEEDS_CSUM, VNET_HEADER_BYTES } from '../../../datapath/linux/vnet-header.ts'
import { parseMac, put16 } from '../../../system/ip/bytes.ts'
import { setIpv4Checksum } from '../../../datapath/packet/checksum.ts'
import type { SnapshotAddress } from '../../../datapath/snapshot.ts'
import { PacketLoop } from '../../../datapath/tun/packet-loop.ts'
import { B, C, Harness, P1 } from '../../../lab/harness/core-harness.ts'
import { icmpError, ipipPacket, ipPacket, pattern, tcpPacket, udpPacket } from '../../../lab/harness/packets.ts'
import { closeEnd, closePairs, isOpen, pair } from '../tun/socket-pairs.ts'

const SO_SNDBUF = 7
/** Size of the sockets' queues: small, so that they fill. */
const QUEUE_BYTES = 4_096
const ETHERNET_BYTES = 14
const MEMBER_MAC = '02:00:00:00:00:0b'
const CLIENT_MAC = '02:00:00:00:00:99'
const FRAME_BYTES_MAX = 66_000

const memory = new libc.NativeMemory(FRAME_BYTES_MAX)
afterEach(closePairs)

class Wire {
  readonly h = new Harness({ localLimit: 3 }, 64)
  readonly loop: PacketLoop
  readonly #device: number
  readonly sinks: number[]
  probes = 0
  sent = 0

  constructor(queueBytes = QUEUE_BYTES) {
    const [tapFd, device] = pair()
    const [packetFd, packetEnd] = pair()
    const [rawFd, rawEnd] = pair()
    for (const fd of [tapFd, packetFd, rawFd]) {
      memory.view.setInt32(0, queueBytes, true)
      libc.setsockopt(fd, libc.SOL_SOCKET, SO_SNDBUF, memory.address, 4)
    }
    this.#device = device
    this.sinks = [device, packetEnd, rawEnd]
    this.loop = new PacketLoop({
      core: this.h.core,
      values: this.h.shared.values,
      tapFd,
      tapMac: parseMac('02:00:00:00:00:01'),
      packetFd,
      rawFd,
      clientFd: rawFd,
      rawIpv6Fd: -1,
      wireguard: { fd: -1 },
      // One of the members that are reached by mac is behind an interface that has gone.
      macOfInterface: new Map([[2, parseMac('02:00:00:00:00:02')]]),
      nodeAddress: parseIpv4('10.1.0.1'),
      tunnelMtu: new Int32Array(1_024).fill(1_500),
      share: 0,
      icmpPerSecond: 100,
      probed: () => this.probes++,
    })
  }

  send(frame: Uint8Array): void {
    memory.bytes.set(frame)
    if (libc.write(this.#device, memory.address, frame.length) === frame.length) this.sent++
  }

  run(): void {
    while (this.loop.run(this.h.nowMs) > 0) {
      // The loop runs until nothing is left.
    }
    this.h.core.tick(this.h.nowMs)
    this.loop.replay(this.h.nowMs)
    this.loop.tick(this.h.nowMs)
  }

  treatFlowMisses(what: SnapshotAddress['flowMisses']['do']): void {
    const flowMisses: SnapshotAddress['flowMisses'] = what === 'previous' ? { do: what, member: B } : { do: what }
    this.h.change({ addresses: this.h.snapshot.addresses.map((address) => ({ ...address, flowMisses })) })
  }

  drain(end: number): void {
    if (!isOpen(end)) return
    while (libc.read(end, memory.address, FRAME_BYTES_MAX) > 0) {
      // The messages are thrown away.
    }
  }

  check(): void {
    const { counters, limits } = readDatapathState(this.h.shared)
    const { packetsIn, packetsLocal, packetsMac, packetsIpip, packetsNat, packetsHeld, packetsDropped } = counters
    expect(packetsIn).toBe(this.sent)
    expect(counters.packetsProbe).toBe(this.probes)
    const met = packetsLocal + packetsMac + packetsIpip + packetsNat + packetsHeld + packetsDropped
    const waiting = limits.earlyFragments.used + limits.heldPackets.used
    expect(met + counters.packetsProbe + counters.packetsOther + waiting).toBe(packetsIn)
  }
}

interface Frame {
  packet: Uint8Array
  fromMember: boolean
  etherType: number
  gso: number
  cut: number
  damage: [at: number, value: number][]
  repair: boolean
}

function frameOf({ packet, fromMember, etherType, gso, cut, damage, repair }: Frame): Uint8Array {
  const bytes = packet.slice()
  for (const [at, value] of damage) bytes[at % bytes.length] = value
  if (repair && bytes.length >= 20) setIpv4Checksum(bytes, 0, 20)
  const frame = new Uint8Array(VNET_HEADER_BYTES + ETHERNET_BYTES + bytes.length)
  if (gso > 0) {
    frame[0] = NEEDS_CSUM
    frame[1] = gso > 60_000 ? 3 : 1
    new DataView(frame.buffer).setUint16(4, gso, true)
    new DataView(frame.buffer).setUint16(6, ETHERNET_BYTES + 20, true)
    new DataView(frame.buffer).setUint16(8, 16, true)
  }
  frame.set(parseMac('02:00:00:00:00:01'), VNET_HEADER_BYTES)
  frame.set(parseMac(fromMember ? MEMBER_MAC : CLIENT_MAC), VNET_HEADER_BYTES + 6)
  put16(frame, VNET_HEADER_BYTES + 12, etherType)
  frame.set(bytes, VNET_HEADER_BYTES + ETHERNET_BYTES)
  return frame.subarray(0, Math.max(VNET_HEADER_BYTES + 1, frame.length - cut))
}

const port = fc.integer({ min: 40_000, max: 40_030 })
const length = fc.constantFrom(0, 8, 1_400, 1_460, 1_500, 9_000)
const packet: fc.Arbitrary<Uint8Array> = fc.oneof(
  fc
    .record({
      sourcePort: port,
      destinationPort: fc.constantFrom(80, 80, 80, 81),
      destination: fc.constantFrom(P1, P1, '10.1.0.102', '10.1.0.7'),
      flags: fc.constantFrom('S', 'S', 'A', 'A', 'FA', 'R', 'SF'),
      ttl: fc.constantFrom(64, 1),
      id: fc.integer({ min: 0, max: 65_535 }),
      dontFragment: fc.boolean(),
      payload: length.map(pattern),
    })
    .map(tcpPacket),
  fc.record({ sourcePort: port, payload: length.map(pattern), dontFragment: fc.boolean() }).map(udpPacket),
  fc.record({ sourcePort: port }).map((fields) => icmpError({ destination: P1 }, 3, 4, tcpPacket(fields))),
  // Some packets are pieces of datagrams, in any order; many wait for ever.
  fc
    .record({
      destination: fc.constant(P1),
      protocol: fc.constant(17),
      id: fc.integer({ min: 0, max: 9 }),
      moreFragments: fc.boolean(),
      fragmentOffset: fc.constantFrom(0, 0, 32, 64),
      dontFragment: fc.constant(false),
    })
    .map((fields) =>
      fields.fragmentOffset === 0 ? udpPacket({ ...fields, payload: pattern(24) }) : ipPacket(fields, pattern(32)),
    ),
  fc.record({ sourcePort: port }).map((fields) => ipipPacket({}, tcpPacket({ ...fields, flags: 'A' }))),
  fc.constantFrom(ipPacket({ protocol: 253, destination: P1 }, pattern(24)), ipPacket({ protocol: 47 }, pattern(9))),
  fc.uint8Array({ maxLength: 80 }),
)
const frame: fc.Arbitrary<Frame> = fc.record({
  packet,
  fromMember: fc.constantFrom(false, false, false, true),
  etherType: fc.constantFrom(0x0800, 0x0800, 0x0800, 0x0800, 0x0806, 0x86dd, 0x8100),
  gso: fc.constantFrom(0, 0, 0, 0, 1_448, 1, 65_000),
  cut: fc.constantFrom(0, 0, 0, 0, 0, 1, 60),
  damage: fc.oneof(
    { weight: 4, arbitrary: fc.constant<Frame['damage']>([]) },
    fc.array(fc.tuple(fc.nat(99), fc.nat(255)), { maxLength: 3 }),
  ),
  repair: fc.boolean(),
})
type Step =
  | Frame
  | { flowMisses: SnapshotAddress['flowMisses']['do'] }
  | { wait: number }
  | { drain: number }
  | { close: number }
  | { gone: boolean }
  | { run: true }
const step: fc.Arbitrary<Step> = fc.oneof(
  { weight: 30, arbitrary: frame },
  { weight: 3, arbitrary: fc.constant({ run: true as const }) },
  { weight: 2, arbitrary: fc.record({ drain: fc.nat(2) }) },
  { weight: 1, arbitrary: fc.record({ wait: fc.constantFrom(5, 2_500, 20_000) }) },
  { weight: 1, arbitrary: fc.record({ gone: fc.boolean() }) },
  { weight: 2, arbitrary: fc.record({ flowMisses: fc.constantFrom('local', 'hold', 'ask', 'previous') }) },
  { weight: 1, arbitrary: fc.record({ close: fc.constantFrom(1, 2) }) },
)

test('frames in = verdicts + drops + queued, for any input and any output failure', { tags: 'long' }, async () => {
  const seen = new Map<string, number>()
  await fc.assert(
    fc.property(fc.boolean(), fc.array(step, { minLength: 40, maxLength: 400, size: 'max' }), (closes, steps) => {
      const wire = new Wire()
      for (const each of steps) {
        if ('packet' in each) wire.send(frameOf(each))
        else if ('drain' in each) wire.drain(wire.sinks[each.drain]!)
        else if ('wait' in each) wire.h.nowMs += each.wait
        else if ('close' in each && closes && isOpen(wire.sinks[each.close]!)) closeEnd(wire.sinks[each.close]!)
        else if ('flowMisses' in each) wire.treatFlowMisses(each.flowMisses)
        else if ('gone' in each) wire.h.changeMember(B, { ifindex: each.gone ? 9 : 2 })
        if (!('packet' in each)) {
          wire.run()
          wire.check()
        }
      }
      wire.run()
      wire.check()
      const { counters, limits } = readDatapathState(wire.h.shared)
      const all = {
        ...counters.drops,
        local: counters.packetsLocal,
        mac: counters.packetsMac,
        ipip: counters.packetsIpip,
        held: counters.packetsHeld,
        probe: counters.packetsProbe,
        other: counters.packetsOther,
        waiting: limits.earlyFragments.used,
        kept: limits.heldPackets.used,
        replayed: counters.events['packetsReplayed']!,
        previous: counters.events['orphansPrevious']!,
        asked: counters.events['orphansAsked']!,
        sendsLost: counters.events['sendsLost']!,
      }
      for (const [name, count] of Object.entries(all)) seen.set(name, (seen.get(name) ?? 0) + count)
      closePairs()
    }),
    // The seed is fixed, since what must have been met is asked for below.
    { numRuns: 250, seed: 2 },
  )
  const wanted = ['local', 'mac', 'ipip', 'probe', 'other', 'waiting', 'mtu-exceeded', 'vnet-header', 'send-queue-full']
  wanted.push('send-failed', 'local-write-failed', 'frame-short', 'fragment-early', 'destination-gone', 'sendsLost')
  wanted.push('held', 'kept', 'replayed', 'previous', 'asked')
  for (const name of wanted) expect(seen.get(name), name).toBeGreaterThan(0)
})

test('bypassed packets and device queue drops also count as received', () => {
  const wire = new Wire()
  wire.h.shared.values[COUNTER.packetsBypassed] = 5
  wire.h.shared.values[COUNTER.packetsLocal] = 5
  wire.sent = 5
  wire.check()
})

test('a segmented GSO packet counts once, and its lost segments are counted separately', () => {
  const wire = new Wire(262_144)
  wire.h.change({ tables: [{ ...wire.h.snapshot.tables[0]!, localLimit: 0, ring: Uint16Array.of(C) }] })
  wire.send(
    frameOf({ packet: tcpPacket(), fromMember: false, etherType: 0x0800, gso: 0, cut: 0, damage: [], repair: false }),
  )
  wire.run()
  const bulk = tcpPacket({ flags: 'A', payload: pattern(14_000), dontFragment: false })
  const before = wire.h.count('packetsIpip')
  wire.send(
    frameOf({ packet: bulk, fromMember: false, etherType: 0x0800, gso: 1_400, cut: 0, damage: [], repair: false }),
  )
  wire.run()
  expect([before, wire.h.count('packetsIpip'), wire.h.count('sendsLost')]).toEqual([1, 2, 0])
  closeEnd(wire.sinks[2]!)
  wire.send(
    frameOf({ packet: bulk, fromMember: false, etherType: 0x0800, gso: 1_400, cut: 0, damage: [], repair: false }),
  )
  wire.run()
  expect([wire.h.count('packetsIpip'), wire.h.count('sendsLost')]).toEqual([2, 9])
  wire.check()
})

test.each([
  ['an earlier connection is dropped', 0x4000_0000, [1, 1]],
  ['the same connection is delivered', 1_001, [2, 0]],
])('after a SYN, a buffered packet of %s', (_, sequence, expected) => {
  const wire = new Wire()
  wire.treatFlowMisses('hold')
  for (const one of [tcpPacket({ flags: 'A', sequence }), tcpPacket({ flags: 'S', sequence: 1_000 })]) {
    wire.send(frameOf({ packet: one, fromMember: false, etherType: 0x0800, gso: 0, cut: 0, damage: [], repair: false }))
    wire.run()
  }
  expect([wire.h.count('packetsLocal'), wire.h.count('packetsHeld')]).toEqual(expected)
  wire.check()
})
