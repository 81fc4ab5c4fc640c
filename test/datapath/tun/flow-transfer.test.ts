/** A worker's flow handoff tasks run in order, in time slices, and respond when they finish. */
import { describe, expect, it } from 'vitest'
import { FLOW_STATES } from '../../../datapath/flows/flow.ts'
import { createHandoffFlows, type HandoffFlows, type MergeResult } from '../../../datapath/flows/transfer.ts'
import { ENDED, ESTABLISHED, FIN, HALF_OPEN, LOCAL, OPENED, STRAYED } from '../../../datapath/rules/flow-table.ts'
import { B, C, Harness, P1, P2 } from '../../../lab/harness/core-harness.ts'
import { workerOf } from '../../../datapath/kernel/queue.ts'
import { TunFlowTransfer, WorkerFlowTransfer, SLICE_MS } from '../../../datapath/tun/flow-transfer.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'

const CLIENT = parseIpv4('10.9.0.9')

class Bench {
  readonly h = new Harness({}, 16_384)
  /** Clock of the worker's slices: a piece of work takes a quarter of a slice. */
  clockMs = 1_000
  readonly transfer = new WorkerFlowTransfer(this.h.core, this.h.shared.values, () => (this.clockMs += SLICE_MS / 4))

  entry(port: number, destination: number, generation = 1, vip = P1): void {
    const { flows } = this.h.core
    const ports = ((port << 16) | 80) >>> 0
    const address = parseIpv4(vip)
    const hash = flows.hashOf(CLIENT, address, ports, 6)
    flows.insert(hash, CLIENT, address, ports, 6, ESTABLISHED, destination, generation, this.clockMs)
  }

  /** Works until nothing is left. @returns number of slices that it took */
  work(): number {
    let slices = 0
    for (; this.transfer.pending; slices++) this.transfer.step(this.clockMs)
    return slices
  }

  ports(): number[] {
    const { flows } = this.h.core
    return [...flows.used()].map((entry) => flows.ports[entry]! >>> 16).toSorted((a, b) => a - b)
  }
}

function handed(count: number): HandoffFlows {
  const flows = createHandoffFlows(count, 'destination', 0)
  flows.protocol.fill(6)
  flows.client.fill(CLIENT)
  flows.vip.fill(parseIpv4(P1))
  flows.state.fill(FLOW_STATES.indexOf('established'))
  flows.destination.fill(B)
  flows.generation.fill(1)
  for (let i = 0; i < count; i++) flows.ports[i] = (((i + 1) << 16) | 80) >>> 0
  return flows
}

describe('flow transfer', () => {
  it.each([
    ['established', ESTABLISHED, LOCAL, 1],
    ['opened and waiting for one more packet', OPENED, LOCAL, 1],
    ['closing', FIN, LOCAL, 2],
    ['over', ENDED, LOCAL, 2],
    ['half-open', HALF_OPEN, LOCAL, 2],
    ['established elsewhere', ESTABLISHED, B, 0],
  ])('answers a lookup for a flow that is %s', (_name, state, destination, word) => {
    const bench = new Bench()
    bench.entry(1, destination)
    const [entry] = bench.h.core.flows.used()
    bench.h.core.flows.setState(entry!, state, bench.clockMs)
    const asked = Uint32Array.of(CLIENT, parseIpv4(P1), ((1 << 16) | 80) >>> 0)
    expect([...bench.transfer.endHere(asked)]).toEqual([word])
  })

  it.each([
    ['an anycast address', true, [2]],
    ['a floating VIP', undefined, [1, 2]],
  ])("handles a lookup from the flow's own backend node, for %s", (_name, isAnycast, left) => {
    const bench = new Bench()
    const { addresses } = bench.h.snapshot
    bench.h.change({ addresses: addresses.map((one) => ({ ...one, ...(isAnycast && { isAnycast }) })) })
    bench.entry(1, B)
    bench.entry(2, C)
    const asked = Uint32Array.from([1, 2].flatMap((port) => [CLIENT, parseIpv4(P1), ((port << 16) | 80) >>> 0]))
    expect([...bench.transfer.endHere(asked, { index: B, generation: 1 })]).toEqual([0, 0])
    expect(bench.ports()).toEqual(left)
  })

  it.each([
    ['an anycast address', true, STRAYED],
    ['a floating VIP', undefined, ESTABLISHED],
  ])('infers from a lookup whether a flow has moved to the requesting node, for %s', (_name, isAnycast, state) => {
    const bench = new Bench()
    const { addresses } = bench.h.snapshot
    bench.h.change({ addresses: addresses.map((one) => ({ ...one, ...(isAnycast && { isAnycast }) })) })
    bench.entry(1, B)
    const asked = Uint32Array.of(CLIENT, parseIpv4(P1), ((1 << 16) | 80) >>> 0)
    expect([...bench.transfer.endHere(asked, { index: C, generation: 1 })]).toEqual([0])
    const [entry] = bench.h.core.flows.used()
    expect(bench.h.core.flows.state[entry!]).toBe(state)
  })

  it('keeps an anycast flow that has just started, whichever node looks it up', () => {
    const bench = new Bench()
    const { addresses } = bench.h.snapshot
    bench.h.change({ addresses: addresses.map((one) => ({ ...one, isAnycast: true })) })
    bench.entry(1, B)
    const [entry] = bench.h.core.flows.used()
    bench.h.core.flows.initialSequence[entry!] = 7
    const asked = Uint32Array.of(CLIENT, parseIpv4(P1), ((1 << 16) | 80) >>> 0)
    bench.transfer.endHere(asked, { index: B, generation: 1 })
    expect(bench.ports()).toEqual([1])
    bench.clockMs += 5_100
    bench.transfer.endHere(asked, { index: B, generation: 1 })
    expect(bench.ports()).toEqual([])
  })

  it('imports many flows in several slices, and responds once', () => {
    const bench = new Bench()
    const answers: MergeResult[] = []
    const many = handed(1_000)
    many.generation[7] = 2 // of a member that is not there
    bench.transfer.take(many, (sum) => answers.push(sum))
    bench.transfer.step(bench.clockMs)
    expect([answers.length, bench.ports().length < 1_000]).toEqual([0, true])
    expect(bench.work()).toBeGreaterThan(5)
    expect(answers).toEqual([{ taken: 999, refused: 1 }])
    expect(bench.ports()).toHaveLength(999)
    expect([bench.h.count('flowsTaken'), bench.h.count('flowsRefused')]).toEqual([999, 1])
  })

  it('responds to an empty import', () => {
    const bench = new Bench()
    const answers: MergeResult[] = []
    bench.transfer.take(handed(0), (sum) => answers.push(sum))
    bench.work()
    expect(answers).toEqual([{ taken: 0, refused: 0 }])
  })

  it("removes a VIP's flows to the given nodes and generations", () => {
    const bench = new Bench()
    bench.entry(1, B)
    bench.entry(2, C)
    bench.entry(3, B, 2)
    bench.entry(4, B, 1, P2)
    bench.clockMs += 1_000
    const answers: number[] = []
    bench.transfer.forget({ vip: parseIpv4(P1), destinations: [{ index: B, generation: 1 }] }, (n) => answers.push(n))
    bench.work()
    expect(answers).toEqual([1])
    expect(bench.ports()).toEqual([2, 3, 4])
  })

  it('keeps the flows that a repeated sync has confirmed, or that have had a packet', () => {
    const bench = new Bench()
    const { flows } = bench.h.core
    for (const port of [1, 2, 3]) bench.entry(port, B)
    const [, confirmed, used] = [...flows.used()].toSorted((a, b) => flows.ports[a]! - flows.ports[b]!)
    const sinceMs = (bench.clockMs += 5_000)
    flows.touch(confirmed!, sinceMs)
    flows.nextSequence[used!] = 1
    const destinations = [{ index: B, generation: 1 }]
    bench.transfer.forget({ vip: parseIpv4(P1), destinations, sinceMs, isUnconfirmed: true }, () => undefined)
    bench.work()
    expect(bench.ports()).toEqual([2, 3])
  })

  it('keeps the flows since the start of the sync for a node that returns late', () => {
    const bench = new Bench()
    bench.entry(1, B)
    const sinceMs = bench.clockMs
    bench.clockMs += 1_000
    const forget = (ms: number): number[] => {
      const destinations = [{ index: B, generation: 1 }]
      bench.transfer.forget({ vip: parseIpv4(P1), destinations, sinceMs: ms }, () => undefined)
      bench.work()
      return bench.ports()
    }
    expect([forget(sinceMs - 500), forget(sinceMs + 500)]).toEqual([[1], []])
  })

  it('removes flows to dead hosts, because their clients may reuse the ports elsewhere', () => {
    const bench = new Bench()
    bench.h.changeMember(B, { generation: 3, firstGeneration: 2 })
    for (const generation of [1, 2, 3]) bench.entry(generation, B, generation)
    bench.clockMs += 1_000
    bench.transfer.forget({ vip: parseIpv4(P1), destinations: [] }, () => undefined)
    bench.work()
    expect(bench.ports()).toEqual([1, 3])
  })

  it('keeps flows that were created after the request', () => {
    const bench = new Bench()
    bench.entry(1, B)
    bench.clockMs += 1_000
    bench.transfer.forget({ vip: parseIpv4(P1), destinations: [{ index: B, generation: 1 }] }, () => undefined)
    bench.clockMs += 1_000
    bench.entry(2, B)
    bench.work()
    expect(bench.ports()).toEqual([2])
  })

  it('removes the flows of many VIPs in the time that one takes', () => {
    const run = (vips: string[]) => {
      const bench = new Bench()
      bench.entry(1, B)
      bench.entry(2, B, 1, P2)
      bench.entry(3, C)
      bench.clockMs += 1_000
      const counts: number[] = []
      for (const vip of vips) {
        const stale = { vip: parseIpv4(vip), destinations: [{ index: B, generation: 1 }] }
        bench.transfer.forget(stale, (count) => counts.push(count))
      }
      return { slices: bench.work(), counts, ports: bench.ports() }
    }
    const others = Array.from({ length: 200 }, (_, i) => `10.200.0.${i}`)
    const counts = [1, 1, ...others.map(() => 0)]
    expect(run([P1, P2, ...others])).toEqual({ slices: run([P1]).slices, counts, ports: [3] })
  })

  it('runs tasks in order: flows imported after a removal request are kept', () => {
    const bench = new Bench()
    bench.entry(9, B)
    bench.clockMs += 1_000
    bench.transfer.forget({ vip: parseIpv4(P1), destinations: [{ index: B, generation: 1 }] }, () => undefined)
    bench.transfer.take(handed(3), () => undefined)
    bench.work()
    expect(bench.ports()).toEqual([1, 2, 3])
  })
})

it("a synced flow goes to the worker that receives its client's packets", async () => {
  const choice = { seed: 7, workers: 3 }
  const received = new Map<number, number>()
  const linkOf = (worker: number) => ({
    ask: async (build: (request: number) => { flows: HandoffFlows }) => {
      const { client } = build(0).flows
      for (const one of client) received.set(one, worker)
      return { taken: client.length, refused: 0 }
    },
  })
  const flows = handed(30)
  for (const i of flows.client.keys()) flows.client[i] = CLIENT + i
  await new TunFlowTransfer(linkOf as never, () => choice).take(flows)
  expect(received).toEqual(new Map(Array.from(flows.client, (client) => [client, workerOf(client, choice)])))
})
