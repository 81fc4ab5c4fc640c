/** Tests the migration of flows from a previous daemon's eBPF maps into new ones. */
import { afterEach, describe, expect, it } from 'vitest'
import type { PredecessorMaps } from '../../../datapath/kernel/state/predecessor.ts'
import { B, C, P1, tableOf } from '../../../lab/harness/core-harness.ts'
import { pattern, tcpPacket } from '../../../lab/harness/packets.ts'
import { KernelHarness } from '../../../lab/harness/kernel-harness.ts'
import { mapsOf, programId } from '../../../datapath/kernel/loader/program-info.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import * as libc from '../../../system/linux/libc.ts'
import * as now from '../../../datapath/kernel/state/layout.ts'

const FLOWS = 64
/** Place where no program is. */
const NOWHERE = { ifindex: 1, priority: 1 }
const CLIENT = parseIpv4('10.9.0.9')
const VIP = parseIpv4(P1)

afterEach(() => KernelHarness.closeAll())

function open(h: KernelHarness, port: number): void {
  h.send(tcpPacket({ sourcePort: port }))
  h.send(ack(port))
}

const ack = (port: number) => tcpPacket({ sourcePort: port, sequence: 1_001, acknowledgement: 5_000, flags: 'A' })
const data = (port: number) => tcpPacket({ sourcePort: port, sequence: 1_001, flags: 'PA', payload: pattern(9) })

it('the layout is that of 0.4.0, whose maps this version reuses', () => {
  expect(now).toMatchObject({
    LAYOUT: 5,
    KEY: { client: 0, vip: 4, clientPort: 8, bytes: 16 },
    KNOWN: { client: 0, clientPort: 4, vip: 8, what: 12, initial: 16, next: 20, acknowledged: 24, seen: 28, bytes: 32 },
    PLACES: 4,
    HALF_OPEN: { hash: 0, generation: 8, initial: 12, created: 16, destination: 20, bytes: 24 },
    BUCKET: { openings: 0, bytes: 128 },
    SHARED: { layout: 0, current: 4, buckets: 24, factors: 48, placesShift: 72, images: 864_480, bytes: 1_634_608 },
    CONFIG: { members: 40, addresses: 32_808, senders: 163_880, bytes: 385_064 },
    MEMBER: { address: 4, ifindex: 8, size: 12, mac: 16, ownMac: 22, mode: 28, flags: 29, port: 30, bytes: 32 },
    ADDRESS: { address: 0, flags: 4, successor: 6, oursSince: 8, bytes: 16 },
  })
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
    places: [NOWHERE],
    program: 0,
  }
}

describe('maps of another size', () => {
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
      ownMaps(before),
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
    const predecessor = ownMaps(before)
    const after = new KernelHarness({ ring: Uint16Array.of(C) }, FLOWS, {}, 'tc', predecessor)
    for (const port of [1, 2]) open(before, port)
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
