/**
 * Tests the assignment of clients to workers: golden values, even distribution, and splitting and merging per-worker
 * data.
 */
import * as fc from 'fast-check'
import { describe, expect, it, test } from 'vitest'
import { COUNTER, DROP, sharedCounters, sharedCountersBuffer } from '../../../datapath/counters.ts'
import type { FlowEntry } from '../../../datapath/flows/flow.ts'
import { Routing } from '../../../datapath/rules/routing.ts'
import { P1, tableOf } from '../../../lab/harness/core-harness.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { socketsOn, socketTexts, type SocketSpec } from '../../system/sockets/socket-lists.ts'
import { workerOf } from '../../../datapath/kernel/queue.ts'
import { HostLoad } from '../../../datapath/rules/active-flows.ts'
import {
  nextPlace,
  partitionFlows,
  partitionSockets,
  workerPlace,
  WorkerStates,
} from '../../../datapath/tun/workers.ts'

/** Number of workers with which the remainder shows all of the hash's low 16 bits. */
const WIDE = 0x1_0000
const CHOICE = { seed: 0x9e37_79b9, workers: 3 }

describe('worker selection', () => {
  // The hashes are those of MurmurHash3's finalizer, as its reference implementation computes it.
  test.each<[client: number, seed: number, hash: number]>([
    [0, 0, 0],
    [1, 0, 0x514e_28b7],
    [0xffff_ffff, 0, 0x81f1_6f39],
    [0, 1, 0x514e_28b7],
    [0xffff_0000, 0xffff, 0x81f1_6f39],
  ])('for client %i with seed %i', (client, seed, hash) => {
    expect(workerOf(client, { seed, workers: WIDE })).toBe(hash % WIDE)
    expect(workerOf(client, { seed, workers: 7 })).toBe(hash % 7)
  })

  test.each([2, 3, 4, 64])('spreads adjacent addresses evenly over %i workers', (workers) => {
    const counts = new Uint32Array(workers)
    const first = parseIpv4('198.51.0.0')
    const clients = 1_000 * workers
    for (let i = 0; i < clients; i++) counts[workerOf(first + i, { seed: CHOICE.seed, workers })]!++
    // Each count should be 1,000, with a standard deviation of 32 by chance; five of these are no chance.
    for (const count of counts) expect(Math.abs(count - 1_000)).toBeLessThan(160)
  })

  it('distributes differently for each seed', () => {
    const together = (seed: number): boolean => workerOf(1, { seed, workers: 2 }) === workerOf(2, { seed, workers: 2 })
    const share = Array.from({ length: 1_000 }, (_, seed) => together(seed)).filter(Boolean).length / 1_000
    expect(share).toBeGreaterThan(0.4)
    expect(share).toBeLessThan(0.6)
  })
})

const address = fc.integer({ min: 1, max: 254 }).map((last) => `10.9.0.${last}`)
const states = ['established', 'handshake', 'server closed', 'client closed'] as const
const spec: fc.Arbitrary<SocketSpec> = fc.record({
  client: address,
  port: fc.integer({ min: 1, max: 65_535 }),
  state: fc.constantFrom(...states),
})

describe('per-worker parts', () => {
  it("of a socket list cover the whole list, each with its worker's clients", async () => {
    await fc.assert(
      fc.property(fc.array(spec), (specs) => {
        const list = socketsOn(P1, specs, 77)
        const parts = partitionSockets(list, CHOICE)
        expect(parts).toHaveLength(3)
        expect(parts.flatMap(socketTexts).toSorted()).toEqual(socketTexts(list).toSorted())
        expect(parts.reduce((sum, { established }) => sum + established, 0)).toBe(list.established)
        for (const [i, part] of parts.entries()) {
          expect([part.takenMs, part.complete, part.addresses, part.own]).toEqual([77, true, list.addresses, list.own])
          expect([...(part.shownPorts ?? [])]).toEqual(specs.length > 0 ? [80] : [])
          for (const client of part.client) expect(workerOf(client, CHOICE)).toBe(i)
        }
      }),
    )
  })

  it('all show the ports that have only a listening socket', () => {
    const parts = partitionSockets({ ...socketsOn(P1, [], 77), shownPorts: Uint16Array.of(80) }, CHOICE)
    expect(parts.map(({ shownPorts }) => [...shownPorts!])).toEqual([[80], [80], [80]])
  })

  it('are the unchanged input if there is one worker', () => {
    const list = socketsOn(P1, [{ port: 1 }], 1)
    const flows: FlowEntry[] = []
    const one = { seed: 1, workers: 1 }
    expect(partitionSockets(list, one)[0]).toBe(list)
    expect(partitionFlows(flows, one)[0]).toBe(flows)
  })

  it('of a flow list go to the workers of their clients', () => {
    const flows = Array.from({ length: 100 }, (_, clientAddress) => ({ clientAddress }) as FlowEntry)
    const parts = partitionFlows(flows, CHOICE)
    expect(parts.flat()).toHaveLength(100)
    for (const [i, part] of parts.entries()) {
      expect(part.length).toBeGreaterThan(10)
      for (const { clientAddress } of part) expect(workerOf(clientAddress, CHOICE)).toBe(i)
    }
  })
})

describe('flow pages', () => {
  it("cover each worker's table in turn, whatever its size", () => {
    const tables = [[0, 500], [0], [0, 1, 16_777_215]]
    const walked: [worker: number, place: number][] = []
    for (let from = 0; from >= 0;) {
      const { worker, place } = workerPlace(from)
      walked.push([worker, place])
      from = nextPlace(worker, tables[worker]!.find((next) => next > place) ?? -1, CHOICE)
    }
    expect(walked).toEqual(tables.flatMap((places, worker) => places.map((place) => [worker, place])))
  })

  it("of a single worker use that worker's cursor", () => {
    expect([workerPlace(16_777_215), nextPlace(0, 500, { seed: 0, workers: 1 })]).toEqual([
      { worker: 0, place: 16_777_215 },
      500,
    ])
    expect(nextPlace(0, -1, { seed: 0, workers: 1 })).toBe(-1)
  })
})

describe('counters of several workers', () => {
  const workers = Array.from({ length: 3 }, () => sharedCounters(sharedCountersBuffer()))
  const states = new WorkerStates(workers)

  it('are summed, with the oldest snapshot version and the oldest heartbeat', () => {
    for (const [i, { values, flowsByMember, movedByMember }] of workers.entries()) {
      values[COUNTER.packetsMac] = 10 ** i
      values[DROP.loop] = i
      values[COUNTER.flowEntries] = i
      values[COUNTER.activeFlows] = 42
      values[COUNTER.snapshotVersion] = 7 - i
      values[COUNTER.heartbeatMs] = 1_000 + (i === 1 ? 0 : 500)
      flowsByMember[3] = i
      movedByMember[3] = -i
    }
    const state = states.state()
    expect(state).toMatchObject({ snapshotVersion: 5, heartbeatMs: 1_000, flowEntries: 3, activeFlows: 42 })
    expect([state.flowsByMember[3], state.movedByMember[3]]).toEqual([3, -3])
    expect([state.counters.packetsMac, state.counters.drops['loop']]).toEqual([111, 3])
    workers[1]!.values[COUNTER.packetsMac]!++
    expect(state.counters.packetsMac, 'what was read stays as it was').toBe(111)
    expect(states.state().counters.packetsMac).toBe(112)
  })
})

describe('node load', () => {
  it('is the sum over all workers', () => {
    const cells = new Int32Array(new SharedArrayBuffer(8))
    const [one, two] = [new HostLoad(cells), new HostLoad(cells)]
    one.addActive(5)
    two.addActive(2)
    two.addYoung(3)
    one.addYoung(-1)
    expect([one.count(Infinity), two.count(Infinity), one.count(10), one.young]).toEqual([9, 9, 8, 2])
    expect([one.count(Infinity, 1), one.count(10, 1), one.count(10, 2)]).toEqual([8, 8, 7])
  })
})

describe('rings', () => {
  it('start at a different offset for each worker, and each worker visits all slots', () => {
    const ring = Uint16Array.of(4, 5, 6, 7)
    const picks = [0, 0.25, 0.5, 0.75].map((share) => {
      const routing = new Routing(share)
      routing.load(
        {
          version: 1,
          self: 0,
          members: [],
          addresses: [],
          services: [],
          tables: [tableOf({ ring })],
          leaseUntilMs: 0,
        },
        0,
      )
      const foreseen = Array.from({ length: 5 }, (_, i) => routing.slotAhead(0, ring, i))
      const taken = Array.from({ length: 5 }, () => {
        const slot = routing.slotAhead(0, ring, 0)
        routing.moveOn(0)
        return slot
      })
      expect(foreseen).toEqual(taken)
      return foreseen.join('')
    })
    expect(picks).toEqual(['45674', '56745', '67456', '74567'])
  })
})
