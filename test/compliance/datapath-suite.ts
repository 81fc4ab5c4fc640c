/** The compliance suite for datapath implementations, run against the real ones and the fake. */
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import { DROP_REASONS } from '../../datapath/counters.ts'
import type { Datapath } from '../../datapath/datapath.ts'
import type { FlowAccess } from '../../datapath/flows/access.ts'
import type { FlowEntry } from '../../datapath/flows/flow.ts'
import { flowsOf, pagesOf, type FlowFilter, type FlowPage } from '../../datapath/flows/pages.ts'
import { parseIpv4 } from '../../system/ip/ip-text.ts'
import { boottimeMs } from '../../system/linux/libc.ts'
import type { Snapshot } from '../../datapath/snapshot.ts'
import type { WorkerDatapath } from '../../datapath/tun/worker-datapath.ts'
import { B, C, member, P1, SELF, tableOf } from '../../lab/harness/core-harness.ts'
import { socketsOn, type SocketSpec } from '../system/sockets/socket-lists.ts'
import { untilPasses } from '../patience.ts'

const DEADLINE = { everyMs: 5 }

export type TestedDatapath = Datapath & FlowAccess & Pick<WorkerDatapath, 'open' | 'close' | 'importFlows'>

export function complianceSnapshot(version: number, changes: Partial<Snapshot> = {}): Snapshot {
  return {
    version,
    self: SELF,
    members: [
      member('a', '10.1.0.1', { mode: 'self' }),
      member('b', '10.1.0.2'),
      member('c', '10.2.0.1', { mode: 'ipip', ifindex: 0 }),
    ],
    addresses: [{ address: parseIpv4(P1), role: 'other', flowMisses: { do: 'local' } }],
    services: [{ protocol: 6, port: 80, table: 0 }],
    tables: [tableOf()],
    leaseUntilMs: boottimeMs() + 60_000,
    ...changes,
  }
}

/** Client of a port: each port has its own, so that an engine which divides clients has to divide them. */
const clientOf = (port: number): string => `10.9.0.${port}`
const socket = (port: number, state: SocketSpec['state'] = 'established'): SocketSpec => ({
  client: clientOf(port),
  port,
  state,
})

export function flowOf(clientPort: number, destination: number, state: FlowEntry['state'] = 'established'): FlowEntry {
  return {
    protocol: 6,
    clientAddress: parseIpv4(clientOf(clientPort)),
    clientPort,
    vip: parseIpv4(P1),
    servicePort: 80,
    destination,
    state,
  }
}

async function pages(source: AsyncIterable<FlowPage>): Promise<FlowPage[]> {
  const all: FlowPage[] = []
  for await (const page of source) all.push(page)
  return all
}

async function exported(datapath: TestedDatapath, filter: FlowFilter = {}): Promise<FlowEntry[]> {
  const flows = (await pages(pagesOf(datapath, filter))).flatMap(flowsOf)
  return flows.sort((a, b) => a.clientPort - b.clientPort)
}

export function datapathCompliance(name: string, make: () => TestedDatapath): void {
  describe(`datapath compliance: ${name}`, () => {
    let datapath: TestedDatapath
    const version = (wanted: number): Promise<void> =>
      untilPasses(() => expect(datapath.state().snapshotVersion).toBe(wanted), DEADLINE)

    beforeEach(async () => {
      datapath = make()
      await datapath.open()
    })
    afterEach(async () => {
      await datapath.close()
    })

    it('starts with version 0 and every counter at 0', () => {
      const state = datapath.state()
      expect([state.snapshotVersion, state.activeFlows, state.flowEntries]).toEqual([0, 0, 0])
      expect(Object.keys(state.counters.drops).sort()).toEqual([...DROP_REASONS].sort())
      expect(state.counters.packetsDropped).toBe(0)
    })

    it('reports the version of the active snapshot and ignores an older one', async () => {
      datapath.publish(complianceSnapshot(3))
      await version(3)
      datapath.publish(complianceSnapshot(2))
      datapath.publish(complianceSnapshot(4))
      await version(4)
    })

    it('exports the flows that it imported', async () => {
      datapath.publish(complianceSnapshot(1))
      const flows = [flowOf(1, SELF), flowOf(2, B), flowOf(3, C, 'half-open'), flowOf(4, B, 'fin'), flowOf(5, C, 'rst')]
      expect(await datapath.importFlows(flows)).toBe(5)
      expect(await exported(datapath)).toEqual(flows)
    })

    it('exports consecutive pages, and can count without exporting', async () => {
      datapath.publish(complianceSnapshot(1))
      const ports = Array.from({ length: 10 }, (_, i) => i + 1)
      await datapath.importFlows(ports.map((port) => flowOf(port, B)))
      const few = await pages(pagesOf(datapath, {}, () => 3))
      expect(few.every(({ matched, protocol }) => matched === protocol.length && matched <= 3)).toBe(true)
      expect(few.flatMap((page) => flowsOf(page).map(({ clientPort }) => clientPort)).sort((a, b) => a - b)).toEqual(
        ports,
      )
      const counts = await pages(pagesOf(datapath, {}, () => 0))
      expect(counts.map(({ matched }) => matched).reduce((a, b) => a + b)).toBe(10)
      expect(counts.every(({ protocol }) => protocol.length === 0)).toBe(true)
    })

    it('reports when flows were created and last seen, and the generation of their member index', async () => {
      const before = boottimeMs()
      datapath.publish(complianceSnapshot(1))
      await datapath.importFlows([flowOf(1, B)])
      const all = await pages(pagesOf(datapath, {}, () => 1))
      const { generation, seenMs, createdMs } = all.find(({ matched }) => matched > 0)!
      expect(generation[0]).toBe(1)
      for (const ms of [seenMs[0]!, createdMs[0]!]) {
        expect(ms).toBeGreaterThan(before - 200)
        expect(ms).toBeLessThanOrEqual(boottimeMs())
      }
    })

    const client = (text: string, prefixLength: number) => ({ base: parseIpv4(text), prefixLength })
    it.each<[name: string, filter: FlowFilter, ports: number[]]>([
      ['everything', {}, [1, 2, 3, 4]],
      ['a client', { client: client('10.9.0.3', 32) }, [3]],
      ['another client', { client: client('10.9.0.9', 32) }, []],
      ['the whole internet', { client: client('0.0.0.0', 0) }, [1, 2, 3, 4]],
      ['a block', { client: client('10.9.0.0', 24) }, [1, 2, 3, 4]],
      ['a /31 client prefix', { client: client('10.9.0.2', 31) }, [2, 3]],
      ['an adjacent client prefix', { client: client('10.9.0.6', 31) }, []],
      ['a client port', { clientPort: 3 }, [3]],
      ['a VIP', { vip: parseIpv4(P1) }, [1, 2, 3, 4]],
      ['another VIP', { vip: parseIpv4('10.1.0.102') }, []],
      ['a service port', { servicePort: 80 }, [1, 2, 3, 4]],
      ['another service port', { servicePort: 81 }, []],
      ['a protocol', { protocol: 17 }, []],
      ['states', { states: ['half-open', 'fin'] }, [3, 4]],
      ['here', { destination: { index: SELF, generation: 9 } }, [1]],
      ['a member', { destination: { index: B, generation: 1 } }, [2, 4]],
      ['another generation of that member index', { destination: { index: B, generation: 2 } }, []],
      ['all at once', { protocol: 6, clientPort: 4, states: ['fin'], destination: { index: B, generation: 1 } }, [4]],
    ])('finds flows by %s', async (_name, filter, ports) => {
      datapath.publish(complianceSnapshot(1))
      await datapath.importFlows([flowOf(1, SELF), flowOf(2, B), flowOf(3, C, 'half-open'), flowOf(4, B, 'fin')])
      expect((await exported(datapath, filter)).map(({ clientPort }) => clientPort)).toEqual(ports)
    })

    it('predicts the decision for a packet without side effects', async () => {
      datapath.publish(complianceSnapshot(1))
      await datapath.importFlows([flowOf(1, B)])
      const before = await exported(datapath)
      const known = await datapath.traceFlow(flowOf(1, B))
      expect(known).toMatchObject({ packet: { verdict: 'mac', reason: 'entry', member: B }, entry: { destination: B } })
      const unknown = await datapath.traceFlow(flowOf(2, B))
      expect(unknown).toMatchObject({ entry: undefined, opening: { reason: 'ring' }, table: { ringSlots: 2 } })
      expect(await datapath.traceFlow({ ...flowOf(1, B), servicePort: 81 })).toMatchObject({
        packet: { verdict: 'local', reason: 'no-service' },
      })
      expect(await datapath.traceFlow(flowOf(2, B))).toMatchObject({ opening: unknown.opening })
      expect(await exported(datapath)).toEqual(before)
    })

    it('traces a flow without packets and reports nothing', async () => {
      datapath.publish(complianceSnapshot(1))
      expect(await datapath.followFlow(flowOf(1, B), boottimeMs() + 1_000)).toEqual({ sightings: [], missed: 0 })
    })

    it('reports usage and limits', async () => {
      datapath.publish(complianceSnapshot(1))
      await datapath.importFlows([flowOf(1, B), flowOf(2, B, 'half-open')])
      await untilPasses(() => {
        const { flowEntries, unprovenEntries } = datapath.state().limits
        expect([flowEntries.used, unprovenEntries.used]).toEqual([2, 1])
        // Workers have equal parts of the limits, so a remainder belongs to none.
        expect(1_024 - flowEntries.max).toSatisfy((lost) => lost === 0 || lost === 1)
        expect(256 - unprovenEntries.max).toSatisfy((lost) => lost === 0 || lost === 1)
      }, DEADLINE)
    })

    it('rejects flows of members that are not in the snapshot', async () => {
      datapath.publish(complianceSnapshot(1))
      expect(await datapath.importFlows([flowOf(1, 7), flowOf(2, B)])).toBe(1)
    })

    it('replaces a flow that is imported again', async () => {
      datapath.publish(complianceSnapshot(1))
      await datapath.importFlows([flowOf(1, B)])
      await datapath.importFlows([flowOf(1, C)])
      expect(await exported(datapath)).toEqual([flowOf(1, C)])
    })

    it('counts established flows locally and per member', async () => {
      datapath.publish(complianceSnapshot(1))
      await datapath.importFlows([flowOf(1, SELF), flowOf(2, B), flowOf(3, B), flowOf(4, C), flowOf(5, C, 'fin')])
      await untilPasses(() => {
        const state = datapath.state()
        expect([state.activeFlows, state.flowsByMember[B], state.flowsByMember[C], state.flowEntries]).toEqual([
          1, 2, 1, 5,
        ])
      }, DEADLINE)
    })

    it('corrects the local flow count from the kernel', async () => {
      datapath.publish(complianceSnapshot(1))
      const sockets = Array.from({ length: 42 }, (_, i) => socket(i + 1))
      datapath.reconcileLocal(socketsOn(P1, [...sockets, socket(99, 'handshake')], boottimeMs()))
      await untilPasses(() => expect(datapath.state().activeFlows).toBe(42), DEADLINE)
    })

    it("reconciles local flows with the kernel's sockets: restores missing ones, drops those absent from two lists", async () => {
      datapath.publish(complianceSnapshot(1))
      await datapath.importFlows([flowOf(1, SELF), flowOf(2, B), flowOf(3, SELF), flowOf(4, SELF, 'fin')])
      const ports = async (): Promise<string[]> =>
        (await exported(datapath))
          .map(({ clientPort, destination, state }) => `${clientPort} ${destination} ${state}`)
          .sort()
      // The first list begins when the entries are old enough to be missed.
      const laterMs = boottimeMs() + 10_000
      datapath.reconcileLocal(socketsOn(P1, [socket(1), socket(5, 'client closed')], laterMs))
      const afterOne = ['1 0 established', '2 1 established', '3 0 established', '4 0 fin', '5 0 fin']
      await untilPasses(async () => expect(await ports()).toEqual(afterOne), DEADLINE)
      datapath.reconcileLocal(socketsOn(P1, [socket(1)], laterMs + 1_000))
      const afterTwo = afterOne.filter((text) => !text.startsWith('3'))
      await untilPasses(async () => expect(await ports()).toEqual(afterTwo), DEADLINE)
      await untilPasses(() => {
        const { activeFlows, counters } = datapath.state()
        expect([activeFlows, counters.events['localRemoved'], counters.events['localRestored']]).toEqual([1, 1, 1])
      }, DEADLINE)
    })

    it('reports a heartbeat', async () => {
      const before = datapath.state().heartbeatMs
      await untilPasses(() => expect(datapath.state().heartbeatMs).toBeGreaterThan(before), DEADLINE)
    })

    it('can be closed twice and reopened', async () => {
      await datapath.close()
      await datapath.close()
      await datapath.open()
      datapath.publish(complianceSnapshot(9))
      await version(9)
    })
  })
}
