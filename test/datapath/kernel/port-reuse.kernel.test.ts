/** A client reuses its port during a turn of the worker, whose flow table then still has the previous connection. */
import { afterEach, describe, expect, it } from 'vitest'
import { FIN, HALF_OPEN } from '../../../datapath/rules/flow-table.ts'
import { B, C } from '../../../lab/harness/core-harness.ts'
import { KernelHarness } from '../../../lab/harness/kernel-harness.ts'
import { tcpPacket, useFamily } from '../../../lab/harness/packets.ts'

const OLD = { initial: 1_000, ack: 5_000 }
const NEW = { initial: 900_000, ack: 70_000 }

const segment = (flags: string, { initial, ack }: typeof OLD, sourcePort = 1) =>
  tcpPacket({ sourcePort, flags, sequence: initial + Number(flags !== 'S'), acknowledgement: flags === 'S' ? 0 : ack })

/** Port 1 has a closed flow to B, and port 2 an open one. `entry` is that of port 1. */
function withFlowsToB() {
  const h = new KernelHarness({ ring: Uint16Array.of(B) })
  h.nowMs += 1_000
  for (const flags of ['S', 'A', 'FA']) expect(h.send(segment(flags, OLD))).toBe('mac b')
  const [entry] = h.core.flows.used()
  for (const flags of ['S', 'A']) expect(h.send(segment(flags, OLD, 2))).toBe('mac b')
  return { h, entry: entry! }
}

function replaceB(h: KernelHarness, existing: 'forward' | 'hold' | 'reset'): void {
  h.change({ tables: h.snapshot.tables.map((table) => ({ ...table, ring: Uint16Array.of(C) })) })
  h.changeMember(B, { existing, eligible: false })
}

function expectAtC(h: KernelHarness, ...steps: string[]): void {
  for (const flags of steps) expect(h.sendUnread(segment(flags, NEW))).toBe('ipip c')
}

afterEach(() => {
  KernelHarness.closeAll()
  useFamily(4)
})

describe('a connection whose SYN event is unread', () => {
  it.each([4, 6] as const)('is not reset with the flows of a dead node: IPv%i', (family) => {
    useFamily(family)
    const { h } = withFlowsToB()
    replaceB(h, 'reset')
    expectAtC(h, 'S', 'A')
    const sent: number[][] = []
    h.core.dead.step(h.nowMs, (_client, _vip, ports, sequence) => sent.push([ports >>> 16, sequence]))
    expect(sent).toEqual([[2, OLD.ack]])
    h.keepUp()
    expectAtC(h, 'A')
  })

  it('does not lend its sequence numbers to a listing of the previous connection', () => {
    const { h, entry } = withFlowsToB()
    replaceB(h, 'hold')
    expectAtC(h, 'S', 'A')
    expect(h.core.dead.sequencesOf(entry)).toEqual([OLD.ack, OLD.initial + 1])
  })

  it('keeps its backend node if the previous connection changes its state', () => {
    const { h, entry } = withFlowsToB()
    replaceB(h, 'forward')
    h.core.flows.setState(entry, FIN, h.nowMs)
    expectAtC(h, 'S')
    h.keepUp()
    expectAtC(h, 'A')
  })

  it('keeps the backend node to which its retransmitted SYN has moved', () => {
    const { h } = withFlowsToB()
    expect(h.send(segment('S', NEW))).toBe('mac b')
    replaceB(h, 'forward')
    expectAtC(h, 'S')
    const { flows } = h.core
    const entry = [...flows.used()].find((one) => flows.initialSequence[one] === NEW.initial)!
    flows.setState(entry, HALF_OPEN, h.nowMs)
    h.keepUp()
    expectAtC(h, 'A')
  })
})
