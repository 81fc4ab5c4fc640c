/** Tests the eBPF datapath's startup with maps inherited from a previous daemon, and on older kernels. */
import { afterEach, describe, expect, it } from 'vitest'
import { BUCKET } from '../../../datapath/kernel/state/layout.ts'
import { HalfOpenFlows } from '../../../datapath/kernel/state/half-open.ts'
import { loadWithXdp, type ProgramName } from '../../../datapath/kernel/programs.ts'
import { HostError } from '../../../system/errors.ts'
import { FIN } from '../../../datapath/rules/flow-table.ts'
import { B, C, member, P1, tableOf } from '../../../lab/harness/core-harness.ts'
import { pattern, tcpPacket } from '../../../lab/harness/packets.ts'
import { KernelHarness } from '../../../lab/harness/kernel-harness.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'

afterEach(() => KernelHarness.closeAll())

const flowsOfB = (h: KernelHarness): number => h.shared.flowsByMember[B]!
const ack = (port: number) => tcpPacket({ sourcePort: port, sequence: 1_001, acknowledgement: 5_000, flags: 'A' })
const fin = (port: number) => tcpPacket({ sourcePort: port, sequence: 1_001, acknowledgement: 5_000, flags: 'FA' })

function open(h: KernelHarness, port: number): void {
  expect(h.send(tcpPacket({ sourcePort: port }))).toBe('mac b')
  expect(h.send(ack(port))).toBe('mac b')
}

describe('a daemon that inherits the previous maps', () => {
  it("counts a peer's flows, and never below zero when they close", () => {
    const before = new KernelHarness({ ring: Uint16Array.of(B) })
    for (const port of [1, 2, 3]) open(before, port)
    // No worker reads the events of these packets any more.
    for (const packet of [fin(3), tcpPacket({ sourcePort: 4 }), ack(4)]) expect(before.sendUnread(packet)).toBe('mac b')
    const after = new KernelHarness({ ring: Uint16Array.of(B) }, 1_024, {}, 'tc', before)
    expect(flowsOfB(after)).toBe(3)
    for (const port of [1, 2, 4]) expect(after.send(fin(port))).toBe('mac b')
    expect(flowsOfB(after)).toBe(0)
  })

  it('restores the last-seen times of the flows', () => {
    const before = new KernelHarness({ ring: Uint16Array.of(B) })
    open(before, 1)
    before.nowMs += 60_000
    open(before, 2)
    const { nowMs } = before
    const after = new KernelHarness({ ring: Uint16Array.of(B) }, 1_024, { nowMs }, 'tc', before)
    after.core.noteSeen(true, after.nowMs)
    const { ports, seenMs } = after.core.exportFlows({ filter: {}, from: 0, limit: 9 }, after.nowMs)
    const seen = new Map([...ports].map((pair, i) => [pair >>> 16, seenMs[i]!]))
    expect(Math.round((seen.get(2)! - seen.get(1)!) / 1_000)).toBe(60)
  })

  it('also counts the flows of a peer that it discovers later', () => {
    const before = new KernelHarness({ ring: Uint16Array.of(B) })
    for (const port of [1, 2]) open(before, port)
    const options = { without: B }
    const after = new KernelHarness({ ring: Uint16Array.of(B) }, 1_024, options, 'tc', before)
    expect(flowsOfB(after)).toBe(0)
    after.change({ members: after.snapshot.members.map((one, index) => (index === B ? member('b', '10.1.0.2') : one)) })
    expect(flowsOfB(after)).toBe(2)
    expect(after.send(fin(1))).toBe('mac b')
    expect(after.send(fin(2))).toBe('mac b')
    expect(flowsOfB(after)).toBe(0)
  })
})

it('a flow rewritten by the worker keeps the newer client ACK number', () => {
  const h = new KernelHarness({ ring: Uint16Array.of(B) })
  open(h, 1)
  const [client, vip, ports] = [parseIpv4('10.9.0.9'), parseIpv4(P1), ((1 << 16) | 80) >>> 0]
  expect(h.sendUnread(tcpPacket({ sourcePort: 1, sequence: 1_001, acknowledgement: 9_000, flags: 'A' }))).toBe('mac b')
  const { flows } = h.core
  flows.setState(flows.find(flows.hashOf(client, vip, ports, 6), client, vip, ports, 6), FIN, h.nowMs)
  h.kernelFlows.flush()
  expect(h.kernelFlows.acknowledged(client, vip, ports)).toBe(9_000)
})

it('known flows are still forwarded while no worker reads events', () => {
  const h = new KernelHarness({ ring: Uint16Array.of(B) })
  open(h, 1)
  h.nowMs += 3_600_000
  h.keepUp()
  h.fillEventRing()
  expect(h.sendUnread(tcpPacket({ sourcePort: 1, sequence: 1_001, flags: 'PA', payload: pattern(9) }))).toBe('mac b')
})

it('a SYN finds the existing flow on its port while the presence bits are rebuilt', () => {
  const h = new KernelHarness({ ring: Uint16Array.of(B) })
  const halfOpenFlows = new HalfOpenFlows(h.memory.halfOpenFlows, h.memory.shared)
  const bits = (): number => {
    let count = 0
    for (let at = BUCKET.present; at < h.memory.halfOpenFlows.bytes.length; at += BUCKET.bytes) {
      for (let i = at; i < at - BUCKET.present + BUCKET.records; i++) if (h.memory.halfOpenFlows.bytes[i] !== 0) count++
    }
    return count
  }
  for (const port of [1, 2, 3]) open(h, port)
  expect(bits()).toBe(3)
  h.change({ tables: [tableOf({ ring: Uint16Array.of(C) })] })
  halfOpenFlows.beginRebuild()
  expect(h.send(tcpPacket({ sourcePort: 1 }))).toBe('mac b')
  halfOpenFlows.keepPresent(parseIpv4('10.9.0.9'), parseIpv4(P1), ((1 << 16) | 80) >>> 0, 6)
  halfOpenFlows.endRebuild()
  expect(bits()).toBe(1)
  expect(h.send(tcpPacket({ sourcePort: 1 }))).toBe('mac b')
  expect(h.send(tcpPacket({ sourcePort: 4 }))).toMatch(/^ipip c/)
})

describe('the XDP program', () => {
  const refusing =
    (refused: readonly ProgramName[]) =>
    (programs: readonly ProgramName[]): readonly ProgramName[] => {
      if (programs.some((name) => refused.includes(name))) throw new HostError('E_NO_BPF', 'too old', 'Update.')
      return programs
    }

  it('is skipped with a warning if the kernel is too old', () => {
    const said: object[] = []
    const log = { warn: (fields: object) => void said.push(fields) }
    expect(loadWithXdp(refusing([]), log)).toEqual([
      'dpr_tc',
      'dpr_egress',
      'dpr_loopback',
      'dpr_push',
      'dpr_arp',
      'dpr_xdp',
    ])
    expect(said).toEqual([])
    expect(loadWithXdp(refusing(['dpr_xdp']), log)).toEqual([
      'dpr_tc',
      'dpr_egress',
      'dpr_loopback',
      'dpr_push',
      'dpr_arp',
    ])
    expect(said).toEqual([{ event: 'hook', reason: 'too old' }])
    expect(() => loadWithXdp(refusing(['dpr_tc']), log)).toThrow('too old')
  })
})
