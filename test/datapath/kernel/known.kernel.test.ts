/** Tests the eBPF flow map with concurrent writers, full buckets and daemon restarts. */
import { afterEach, describe, expect, it, vi } from 'vitest'
import { FLOW_STATES } from '../../../datapath/flows/flow.ts'
import { KnownFlows, wholeGeneration } from '../../../datapath/kernel/state/known.ts'
import { KNOWN, SHARED, TAKEN } from '../../../datapath/kernel/state/layout.ts'
import { OPENED } from '../../../datapath/rules/flow-table.ts'
import { B, C, P1 } from '../../../lab/harness/core-harness.ts'
import { KernelHarness } from '../../../lab/harness/kernel-harness.ts'
import { tcpPacket, udpPacket } from '../../../lab/harness/packets.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { PROTOCOL_TCP, PROTOCOL_UDP } from '../../../system/ip/protocols.ts'

const CLIENT = parseIpv4('10.9.0.9')
const VIP = parseIpv4(P1)
const portsOf = (port: number): number => ((port << 16) | 80) >>> 0
const syn = (port: number) => tcpPacket({ sourcePort: port })
const ack = (port: number) => tcpPacket({ sourcePort: port, sequence: 1_001, acknowledgement: 5_000, flags: 'A' })

afterEach(() => KernelHarness.closeAll())

/** Words of all places that hold their clients; 0: the place is free. */
function clients({ memory }: KernelHarness): number[] {
  const all: number[] = []
  for (let at = 0; at < memory.known.bytes.length; at += KNOWN.bytes) all.push(memory.known.words[at / 4]! >>> 0)
  return all
}

const used = (h: KernelHarness): number[] => clients(h).filter((client) => client !== 0)

/** Takes every free place, as if others were writing there. @returns what frees them again */
function fill({ memory }: KernelHarness): () => void {
  const { words, bytes } = memory.known
  const free: number[] = []
  for (let at = 0; at < bytes.length; at += KNOWN.bytes) if (words[at / 4] === 0) free.push(at / 4)
  for (const word of free) words[word] = TAKEN | 0
  return () => {
    for (const word of free) words[word] = 0
  }
}

function open(h: KernelHarness, port: number): void {
  h.keepUp()
  for (const packet of [syn(port), ack(port)]) expect(h.sendUnread(packet)).toBe('mac b')
  h.keepUp()
}

function forget(h: KernelHarness, port: number): void {
  const { flows } = h.core
  flows.remove(
    flows.find(flows.hashOf(CLIENT, VIP, portsOf(port), PROTOCOL_TCP), CLIENT, VIP, portsOf(port), PROTOCOL_TCP),
  )
  h.kernelFlows.flush()
}

/** Whether the programs know the flow: new ones get another destination. */
function isKnown(h: KernelHarness, port: number): boolean {
  const went = h.sendUnread(ack(port))
  expect(['mac b', 'punted']).toContain(went)
  return went === 'mac b'
}

it("a removed flow's slot is freed after one second, because a program may still write to it", () => {
  const h = new KernelHarness({ ring: Uint16Array.of(B) })
  open(h, 1)
  const place = clients(h).findIndex((client) => client !== 0)
  forget(h, 1)
  expect(isKnown(h, 1)).toBe(false)
  expect(used(h)).toEqual([TAKEN])
  for (let i = 0; i < 3; i++) {
    h.nowMs += 300
    h.keepUp()
  }
  expect(used(h)).toEqual([TAKEN])
  // A program that had found the flow before writes there.
  h.memory.known.view.setUint32(place * KNOWN.bytes + KNOWN.next, 7, true)
  for (let ms = 0; ms < 3_000; ms += 500) {
    h.nowMs += 500
    h.keepUp()
  }
  expect(used(h)).toEqual([])
  expect(h.memory.known.bytes.every((byte) => byte === 0)).toBe(true)
  open(h, 1)
  expect(clients(h).findIndex((client) => client !== 0)).toBe(place)
})

it.each([
  ['by the program', open],
  [
    'by the worker',
    (h: KernelHarness, port: number) => {
      const { flows } = h.core
      const hash = flows.hashOf(CLIENT, VIP, portsOf(port), PROTOCOL_TCP)
      flows.insert(hash, CLIENT, VIP, portsOf(port), PROTOCOL_TCP, OPENED, B, 1, h.nowMs)
      h.kernelFlows.flush()
    },
  ],
])('a flow whose bucket is full is found in the overflow map: %s', (_, add) => {
  const h = new KernelHarness({ ring: Uint16Array.of(B) })
  const release = fill(h)
  add(h, 1)
  release()
  expect(used(h)).toEqual([])
  expect(isKnown(h, 1)).toBe(true)
  forget(h, 1)
  expect(isKnown(h, 1)).toBe(false)
})

describe('two CPUs that add a flow concurrently', () => {
  /**
   * Opens one flow several times, each time without seeing what the others have written.
   * @param rooms whether a place is free for each
   */
  function openAtOnce(h: KernelHarness, rooms: readonly boolean[]): void {
    h.keepUp()
    expect(h.sendUnread(syn(1))).toBe('mac b')
    const { words } = h.memory.known
    const before = h.memory.halfOpenFlows.bytes.slice()
    const written = new Map<number, number>()
    for (const hasRoom of rooms) {
      h.memory.halfOpenFlows.bytes.set(before)
      const release = hasRoom ? () => undefined : fill(h)
      expect(h.sendUnread(ack(1))).toBe('mac b')
      release()
      const place = words.findIndex((word, i) => i % (KNOWN.bytes / 4) === 0 && word !== 0 && word !== (TAKEN | 0))
      if (place < 0) continue
      written.set(place, words[place]!)
      words[place] = TAKEN | 0
    }
    for (const [place, client] of written) words[place] = client
    h.keepUp()
  }

  it.each([
    ['store it in two slots', [true, true], 2],
    ['store it in a slot, then in the overflow map', [true, false], 1],
    ['store it in the overflow map, then in a slot', [false, true], 1],
  ])('%s, and removal deletes both copies', (_, rooms, places) => {
    const h = new KernelHarness({ ring: Uint16Array.of(B) })
    openAtOnce(h, rooms)
    expect(used(h)).toHaveLength(places)
    forget(h, 1)
    expect(new Set(used(h))).toEqual(new Set([TAKEN]))
    expect(isKnown(h, 1)).toBe(false)
  })
})

describe('the next daemon', () => {
  const next = (before: KernelHarness) =>
    new KernelHarness({ ring: Uint16Array.of(C) }, 1_024, { nowMs: before.nowMs }, 'tc', before)

  it("finds the previous daemon's flows in both maps and can remove them", () => {
    const before = new KernelHarness({ ring: Uint16Array.of(B) })
    open(before, 1)
    const release = fill(before)
    open(before, 2)
    release()
    const after = next(before)
    expect(after.core.flows.entries).toBe(2)
    for (const port of [1, 2]) {
      expect(isKnown(after, port)).toBe(true)
      forget(after, port)
      expect(isKnown(after, port)).toBe(false)
    }
  })

  it.each([0, 1, 2, 3, 4, 5])('knows a UDP session and its start if the daemon died after %i packets', (packets) => {
    const before = new KernelHarness({ localLimit: Infinity })
    const startMs = before.nowMs
    for (let i = 0; i < 8; i++) {
      // A dead daemon reads no events, and its lease expires a little later.
      if (i === packets) vi.spyOn(before.link, 'drain').mockReturnValue()
      before.core.leaseFresh = i <= packets
      expect(before.send(udpPacket({ sourcePort: 1, payload: new Uint8Array(30) }))).toBe('local')
      before.nowMs += 1_000
    }
    const after = next(before)
    const { udpTimes, state } = after.core.exportFlows({ filter: {}, from: 0, limit: 1 }, after.nowMs)
    expect(FLOW_STATES[state[0]!]).toBe('confirmed')
    expect(Math.abs(udpTimes![0]! - startMs)).toBeLessThan(500)
  })

  it('frees the slots that the previous daemon had reserved when it was killed', () => {
    const before = new KernelHarness({ ring: Uint16Array.of(B) })
    open(before, 1)
    fill(before)
    const after = next(before)
    for (let i = 0; i < 9; i++) {
      after.nowMs += 1_000
      after.keepUp()
    }
    expect(used(after)).toHaveLength(1)
    expect(isKnown(after, 1)).toBe(true)
  })

  it('gets events for flows that were not reported for hours', () => {
    const before = new KernelHarness({ ring: Uint16Array.of(B) })
    open(before, 1)
    before.nowMs += 3 * 3_600_000
    const after = next(before)
    after.keepUp()
    const updates = (): number => after.memory.shared.words[SHARED.written / 4]!
    const told = updates()
    expect(isKnown(after, 1)).toBe(true)
    expect(updates() - told).toBe(1)
  })
})

it('a UDP flow with the same ports is a separate flow', () => {
  const h = new KernelHarness({ ring: Uint16Array.of(B) })
  const known = new KnownFlows(h.memory.known, h.memory.shared)
  const { flows } = h.core
  const key = [CLIENT, VIP, portsOf(1)] as const
  for (const protocol of [PROTOCOL_TCP, PROTOCOL_UDP]) {
    const entry = flows.insert(flows.hashOf(...key, protocol), ...key, protocol, OPENED, B, 1, h.nowMs)
    expect(known.put(flows, entry, h.nowMs)).toBe(true)
  }
  const [tcp, udp] = [known.find(...key, PROTOCOL_TCP), known.find(...key, PROTOCOL_UDP)]
  expect(tcp).not.toBe(udp)
  expect(known.remove(...key, PROTOCOL_UDP)).toBe(true)
  expect(known.find(...key, PROTOCOL_TCP)).toBe(tcp)
  expect(known.find(...key, PROTOCOL_UDP)).toBeLessThan(0)
})

it.each([
  ['of now', 5, 5, 5],
  ['from before a reboot of the node', 4, 5, 4],
  ['truncated to 13 bits', 1, 8_194, 8_193],
  ['of a node that is not known yet', 3, 0, 3],
])('reconstructs a generation %s', (_, kept, now, whole) => expect(wholeGeneration(kept, now)).toBe(whole))
