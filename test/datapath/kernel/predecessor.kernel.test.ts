/**
 * Tests flow migration from eBPF maps with a different layout. The maps are real. This version's programs and worker
 * fill them, and the contents are then copied field by field to different offsets.
 */
import { afterEach, describe, expect, it } from 'vitest'
import type { PredecessorMaps } from '../../../datapath/kernel/state/predecessor.ts'
import { parseIpv4 } from '../../../system/ip/bytes.ts'
import { makeArray, makeHashMap, putInMap } from '../../../lab/harness/bpf-calls.ts'
import { B, C, P1, tableOf } from '../../../lab/harness/core-harness.ts'
import { pattern, tcpPacket } from '../../../lab/harness/packets.ts'
import { KernelHarness } from '../../../lab/harness/kernel-harness.ts'
import { Mapping } from '../../../datapath/kernel/loader/bpf-maps.ts'
import { KnownFlows } from '../../../datapath/kernel/state/known.ts'
import { type FlowLayout, LAYOUTS, type Layout } from '../../../datapath/kernel/state/layout.ts'
import { mapsOf, programId } from '../../../datapath/kernel/loader/program-info.ts'
import * as libc from '../../../system/linux/libc.ts'
import * as now from '../../../datapath/kernel/state/layout.ts'
import { PROTOCOL_TCP } from '../../../system/ip/protocols.ts'

/** A layout with all flows in one map, as until layout 2. */
type FlatLayout = Layout & { flow: FlowLayout }

/** A layout in which everything lies elsewhere, and takes more room. */
const LATER: FlatLayout = {
  key: { client: 4, vip: 8, clientPort: 12, bytes: 24 },
  flow: { generation: 8, destination: 12, state: 15, initial: 20, next: 24, acknowledged: 28, seen: 40, bytes: 48 },
  opening: { hash: 8, generation: 20, initial: 16, created: 24, destination: 28, bytes: 32 },
  bucket: { openings: 64, count: 2, bytes: 192 },
  shared: { current: 8, buckets: 12, factors: 64, images: 4_096, bytes: 2_097_152 },
  image: { members: 64, addresses: 65_536, senders: 131_072, bytes: 524_288 },
  member: {
    generation: 4,
    address: 0,
    ifindex: 8,
    size: 12,
    mac: 24,
    ownMac: 32,
    mode: 40,
    flags: 41,
    port: 44,
    bytes: 48,
  },
  address: { address: 4, flags: 8, successor: 10, oursSince: 12, bytes: 16 },
  counts: { members: 1_024, addresses: 4_096, senders: 4_096 },
}
const FLOWS = 64
/** Place where no program is. */
const NOWHERE = { ifindex: 1, priority: 1 }
const CLIENT = parseIpv4('10.9.0.9')
const VIP = parseIpv4(P1)

afterEach(() => KernelHarness.closeAll())

type Places = Readonly<Record<string, number>>

/** Lengths of the members that are copied, by name, bytes. */
const LENGTHS: Places = Object.fromEntries(
  Object.entries({
    1: 'mode',
    2: 'destination flags successor port',
    4: 'generation initial created address ifindex size oursSince current buckets',
    6: 'mac ownMac',
    8: 'hash',
    24: 'factors',
  }).flatMap(([length, names]) => names.split(' ').map((name) => [name, Number(length)])),
)

/** Copies the members of a structure to the places that the later layout has for them. */
function copy(from: Uint8Array, at: number, places: Places, to: Uint8Array, toAt: number, later: Places): void {
  for (const [name, place] of Object.entries(later)) {
    const length = LENGTHS[name]
    if (length === undefined || places[name] === undefined) continue
    to.set(from.subarray(at + places[name], at + places[name] + length), toAt + place)
  }
}

function putFlows(
  { memory, nowMs }: KernelHarness,
  { flows, layout }: Pick<PredecessorMaps, 'flows' | 'layout'>,
): void {
  const { key, flow } = layout as FlatLayout
  const known = new KnownFlows(memory.known, memory.shared, LAYOUTS[now.LAYOUT]!)
  known.walk(0, Infinity, nowMs, (found) => {
    const [keyBytes, value] = [Buffer.alloc(key.bytes), Buffer.alloc(flow.bytes)]
    keyBytes.writeUInt32BE(found.client, key.client)
    keyBytes.writeUInt32BE(found.vip, key.vip)
    keyBytes.writeUInt32BE(found.ports, key.clientPort)
    keyBytes.writeUInt32LE(PROTOCOL_TCP, key.clientPort + 4)
    value.writeUInt8(found.state, flow.state)
    value.writeUInt16LE(found.destination, flow.destination)
    value.writeUInt32LE(found.generation, flow.generation)
    value.writeUInt32LE(found.initialSequence, flow.initial)
    value.writeUInt32LE(found.next, flow.next)
    value.writeUInt32LE(found.acknowledged, flow.acknowledged)
    value.writeUInt32LE(found.seen, flow.seen)
    putInMap(flows, keyBytes, value)
  })
}

/** Maps with what a harness has in its own, as the other version would lay it out. */
function laidOutAs(layout: FlatLayout, before: KernelHarness): PredecessorMaps {
  const { key, flow, opening: halfOpen, bucket, shared, image, member, address, counts } = layout
  const { buckets } = before.memory.maps
  const maps = {
    flows: makeHashMap(key.bytes, flow.bytes, FLOWS),
    openings: makeArray(bucket.bytes, buckets),
    shared: makeArray(shared.bytes, 1),
    layout,
  }
  putFlows(before, maps)
  const halfOpenFlows = new Mapping(maps.openings, bucket.bytes * buckets)
  for (let i = 0; i < buckets * now.BUCKET_HALF_OPEN_FLOWS; i++) {
    const [number, place] = [Math.floor(i / now.BUCKET_HALF_OPEN_FLOWS), i % now.BUCKET_HALF_OPEN_FLOWS]
    const at = number * now.BUCKET.bytes + place * now.HALF_OPEN.bytes
    const to = number * bucket.bytes + bucket.openings + place * halfOpen.bytes
    copy(before.memory.halfOpenFlows.bytes, at, now.HALF_OPEN, halfOpenFlows.bytes, to, halfOpen)
  }
  halfOpenFlows.close()
  const common = new Mapping(maps.shared, shared.bytes)
  const { bytes, view } = before.memory.shared
  copy(bytes, 0, now.SHARED, common.bytes, 0, shared)
  const current = view.getUint32(now.SHARED.current, true) & 1
  const [from, to] = [now.SHARED.images + current * now.CONFIG.bytes, shared.images + current * image.bytes]
  for (let i = 0; i < counts.members; i++) {
    const [at, toAt] = [from + now.CONFIG.members + i * now.MEMBER.bytes, to + image.members + i * member.bytes]
    copy(bytes, at, now.MEMBER, common.bytes, toAt, member)
  }
  for (let i = 0; i < counts.addresses; i++) {
    const [at, toAt] = [from + now.CONFIG.addresses + i * now.ADDRESS.bytes, to + image.addresses + i * address.bytes]
    copy(bytes, at, now.ADDRESS, common.bytes, toAt, address)
  }
  const senders = from + now.CONFIG.senders
  common.bytes.set(bytes.subarray(senders, senders + counts.senders * 8), to + image.senders)
  common.close()
  return { ...maps, sizes: { flows: FLOWS, openings: buckets }, places: [NOWHERE], program: 0 }
}

function open(h: KernelHarness, port: number): void {
  h.send(tcpPacket({ sourcePort: port }))
  h.send(ack(port))
}

const ack = (port: number) => tcpPacket({ sourcePort: port, sequence: 1_001, acknowledgement: 5_000, flags: 'A' })
const data = (port: number) => tcpPacket({ sourcePort: port, sequence: 1_001, flags: 'PA', payload: pattern(9) })

it('the current layout is recorded for later versions', () => {
  const { KEY, KNOWN, HALF_OPEN, BUCKET, BUCKET_HALF_OPEN_FLOWS, SHARED, CONFIG, MEMBER, ADDRESS } = now
  expect({
    key: KEY,
    flow: KNOWN,
    places: now.PLACES,
    opening: HALF_OPEN,
    bucket: { ...BUCKET, count: BUCKET_HALF_OPEN_FLOWS },
    shared: SHARED,
    image: CONFIG,
    member: MEMBER,
    address: ADDRESS,
    counts: { members: now.MEMBERS, addresses: now.ADDRESSES, senders: now.SENDERS },
  }).toMatchObject(LAYOUTS[now.LAYOUT]!)
})

/** Maps of the harness itself, as if of programs of this version whose table has another size. */
function ownMaps({ programs }: KernelHarness): PredecessorMaps {
  const maps = Object.fromEntries(mapsOf(programId(programs.fd('dpr_tc')!)).map((map) => [map.name, map]))
  const [flows, known, halfOpenFlows, shared] = ['flows', 'known', 'openings', 'dpr.bss'].map((name) => maps[name]!)
  for (const map of Object.values(maps)) if (![flows, known, halfOpenFlows, shared].includes(map)) libc.close(map.fd)
  return {
    flows: flows!.fd,
    known: known!.fd,
    openings: halfOpenFlows!.fd,
    shared: shared!.fd,
    sizes: { flows: flows!.entriesMax, known: known!.entriesMax, openings: halfOpenFlows!.entriesMax },
    layout: LAYOUTS[now.LAYOUT]!,
    places: [NOWHERE],
    program: 0,
  }
}

interface Version {
  name: string
  maps: (before: KernelHarness) => PredecessorMaps
  /** Puts into the maps the flows that the predecessor's programs have opened since. */
  follow: (before: KernelHarness, maps: PredecessorMaps) => void
}
const VERSIONS: readonly Version[] = [
  { name: 'layout 2', maps: (before) => laidOutAs(LAYOUTS[2] as FlatLayout, before), follow: putFlows },
  { name: 'a layout with all fields at other offsets', maps: (before) => laidOutAs(LATER, before), follow: putFlows },
  { name: 'the current layout with different map sizes', maps: ownMaps, follow: () => undefined },
]

describe.each(VERSIONS)('$name', ({ maps, follow }) => {
  it('flows and peers survive, without punting', () => {
    const before = new KernelHarness({ ring: Uint16Array.of(B) })
    open(before, 1)
    before.nowMs += 60_000
    before.change({ tables: [tableOf({ ring: Uint16Array.of(C) })] })
    open(before, 2)
    // The third flow's handshake is not over.
    expect(before.send(tcpPacket({ sourcePort: 3 }))).toBe('ipip c')
    // The daemon that follows has not heard of c yet.
    const after = new KernelHarness(
      { ring: Uint16Array.of(B) },
      FLOWS,
      { without: C, nowMs: before.nowMs },
      'tc',
      maps(before),
    )
    const { ports, seenMs } = after.core.exportFlows({ filter: {}, from: 0, limit: 9 }, after.nowMs)
    const silence = [...ports].map((pair, i) => [pair >>> 16, Math.round((after.nowMs - seenMs[i]!) / 1_000)])
    expect(Object.fromEntries(silence)).toMatchObject({ 1: 60, 2: 0 })
    after.keepUp()
    expect(after.sendUnread(data(1))).toBe('mac b')
    expect(after.sendUnread(data(2))).toMatch(/^ipip/u)
    expect(after.sendUnread(ack(3)), 'known to no program').toBe('punted')
    expect(after.kernelFlows.findHalfOpen(CLIENT, VIP, ((3 << 16) | 80) >>> 0, 6)).toMatchObject({
      destination: C,
    })
  })

  it('flows opened by the old programs are found, and migrated once those programs are detached', () => {
    const before = new KernelHarness({ ring: Uint16Array.of(B) })
    const predecessor = maps(before)
    const after = new KernelHarness({ ring: Uint16Array.of(C) }, FLOWS, {}, 'tc', predecessor)
    for (const port of [1, 2]) open(before, port)
    follow(before, predecessor)
    expect(after.sendUnread(data(1)), 'known to no program').toBe('punted')
    expect(after.send(data(1)), 'by the worker').toBe('mac b')
    for (let i = 0; i < 9; i++) {
      after.nowMs += 100
      after.keepUp()
    }
    expect(after.sendUnread(data(2))).toBe('mac b')
    expect(after.memory.predecessor).toBeUndefined()
  })
})
