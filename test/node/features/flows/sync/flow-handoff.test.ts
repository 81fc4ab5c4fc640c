/** The flow sync of node a, with a real flow table and the scripted peer b. test/world has whole clusters. */
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest'
import { FLOW_STATES, type FlowState } from '../../../../../datapath/flows/flow.ts'
import { flowsOf, pagesOf } from '../../../../../datapath/flows/pages.ts'
import { createHandoffFlows } from '../../../../../datapath/flows/transfer.ts'
import { boottimeMs } from '../../../../../system/linux/libc.ts'
import type { SocketSource } from '../../../../../system/sockets/socket-reader.ts'
import { SocketScope } from '../../../../../system/sockets/local-sockets.ts'
import { formatIpv6, ipNumber } from '../../../../../system/ip/ip-text.ts'
import type { Member } from '../../../../../gossip/types.ts'
import type { RecordedEvent } from '../../../../../node/base/event-log.ts'
import { FlowHandoff } from '../../../../../node/features/flows/sync/flow-handoff.ts'
import { createLogger } from '../../../../../node/base/log.ts'
import { PROTOCOL_TCP } from '../../../../../system/ip/protocols.ts'
import { FakeDatapath } from '../../../../compliance/fake-datapath.ts'
import { member, tableOf } from '../../../../../lab/harness/core-harness.ts'
import { familyInUse, ipv6Of, tcpPacket, udpPacket, useFamily } from '../../../../../lab/harness/packets.ts'
import { socketsOn } from '../../../../system/sockets/socket-lists.ts'
import { untilPasses } from '../../../../patience.ts'
import { FakeAsks, reading } from '../../../fake-asks.ts'
import { memberOf } from '../../../members.ts'
import {
  CannotAnswer,
  decodePage,
  decodePullRequest,
  encodePage,
  encodePullRequest,
  LAST_PAGE,
  PAGE_FLOWS_MAX,
  type HandedFlow,
  type PulledFlows,
  type PullRequest,
} from '../../../../../node/features/flows/sync/flow-messages.ts'
import { PLAIN_VIEW } from './sync-bench.ts'

const P = '10.1.0.101'
const CLIENT = '10.9.0.9'
const NAMES = ['a', 'b'] as const
type Name = (typeof NAMES)[number]

/** Text of an address in configurations, of the family in use (packets.ts). */
function textOf(address: string): string {
  return familyInUse() === 6 ? formatIpv6(ipv6Of(address)) : address
}

function numberOf(address: string): number {
  return ipNumber(textOf(address))
}

const LOG = createLogger({ level: 'silent', format: 'json' }, { write: () => undefined })

class TestNode {
  readonly asks = new FakeAsks('id-a')
  readonly datapath = new FakeDatapath()
  readonly events: RecordedEvent[] = []
  /** Client ports of sockets here. */
  sockets: number[] = []
  nowMs = boottimeMs()
  /** Whether every address is anycast. */
  isAnycast = false
  isAnyUndecided = false
  speaksUdp = true
  readonly handoff: FlowHandoff

  constructor(members: Member[]) {
    const source: SocketSource = {
      list: async () => socketsOn(P, this.sockets.map((port) => ({ client: CLIENT, port, state: 'established' })), this.nowMs), // prettier-ignore
      counters: () => ({ lists: 0, fromText: 0, translated: 0, interrupted: 0, ignored: 0, incomplete: 0 }),
      close: () => undefined,
    }
    const id = 'id-a'
    this.handoff = new FlowHandoff({
      membership: { id, members: () => members, version: () => 1 },
      asking: {
        ask: (to, { name }, request) => this.asks.askOf(to, name, request),
        onAsk: (topic, handler) => this.asks.serve(topic.name, reading(topic, handler)),
      },
      datapath: this.datapath,
      sockets: source,
      reachability: { hostOnLink: () => undefined },
      known: [],
      scope: () => new SocketScope([numberOf(P)], [80]),
      isService: (protocol, port) => port === (protocol === PROTOCOL_TCP ? 80 : 53),
      speaksUdp: () => this.speaksUdp,
      view: () => ({
        ...PLAIN_VIEW,
        self: { id, index: 0 },
        indexOf: (of) => ({ index: NAMES.indexOf(of.slice(3) as Name), generation: 1 }),
        idOf: (index) => `id-${NAMES[index]!}`,
        othersAnnouncing: () => ['id-b'],
        entryNodes: new Map([[textOf(P), '']]),
        isAnycast: () => this.isAnycast,
      }),
      isAnyUndecided: () => this.isAnyUndecided,
      log: LOG,
      record: (event) => this.events.push(event),
      now: () => this.nowMs,
    })
  }

  async start(): Promise<void> {
    await this.datapath.open()
    this.publish()
    await this.handoff.recover(new SocketScope([numberOf(P)], [80]))
  }

  publish(): void {
    this.datapath.publish({
      version: 1,
      self: 0,
      members: [
        { ...member('a', '10.1.0.1'), mode: 'self' },
        { ...member('b', '10.1.0.2'), generation: 1 },
      ],
      addresses: [
        {
          address: numberOf(P),
          ...(familyInUse() === 6 && { ipv6: ipv6Of(P) }),
          role: 'announcer',
          flowMisses: { do: 'hold' },
        },
      ],
      services: [
        { protocol: 6, port: 80, table: 0 },
        { protocol: 17, port: 53, table: 0 },
      ],
      tables: [tableOf({ localLimit: 1_000 })],
      leaseUntilMs: boottimeMs() + 60_000,
    })
  }

  /** Entries of the table, as "CLIENT PORT member state", by port. */
  async flows(): Promise<string[]> {
    const flows: string[] = []
    for await (const page of pagesOf(this.datapath, {})) {
      for (const { clientAddress, clientPort, destination, state } of flowsOf(page)) {
        const client = clientAddress === numberOf(CLIENT) ? CLIENT : 'somebody'
        flows.push(`${client} ${clientPort} ${NAMES[destination]!} ${state}`)
      }
    }
    return flows.toSorted()
  }
}

let a: TestNode
afterEach(() => a.handoff.close())

const flowOf = (clientPort: number, state: FlowState = 'established'): HandedFlow => ({
  client: numberOf(CLIENT),
  clientPort,
  servicePort: 80,
  state: FLOW_STATES.indexOf(state),
})
const pageOf = (flows: HandedFlow[], changes: Partial<PulledFlows> = {}): Uint8Array =>
  encodePage({ word: 'ends', address: numberOf(P), list: 0, next: LAST_PAGE, flows, ...changes })
const sent = (topic: string) => a.asks.asked.flatMap((one) => (one.topic === topic ? [one.question] : []))
const push = (...flows: HandedFlow[]) => a.asks.ask('id-b', 'late', pageOf(flows))

/** Starts node a. The arguments are the client ports of each node's connections. */
async function build(aSockets: number[], bSockets: number[], bStatus: Member['status'] = 'alive'): Promise<void> {
  a = new TestNode([memberOf('a', {}, { self: true }), memberOf('b', {}, { status: bStatus })])
  a.sockets = aSockets
  a.asks.prepare('id-b', 'pull', (_, request) => {
    const { page } = decodePullRequest(request)!
    const end = (page + 1) * PAGE_FLOWS_MAX
    const flows = bSockets.slice(end - PAGE_FLOWS_MAX, end).map((port) => flowOf(port))
    return pageOf(flows, { next: end < bSockets.length ? page + 1 : LAST_PAGE })
  })
  await a.start()
}

/** Pulls a page as node b. */
async function pull(changes: Partial<PullRequest> = {}): Promise<PulledFlows> {
  const request = { address: numberOf(P), epoch: 2, rewritten: false, udpSessions: 'none', list: 0, page: 0 } as const
  return decodePage(await a.asks.ask('id-b', 'pull', encodePullRequest({ ...request, ...changes })))!
}

async function pulled(): Promise<void> {
  await untilPasses(() => expect(a.handoff.isPulled(textOf(P))).toBe(true), { everyMs: 1 })
}

const many = (count: number): number[] => Array.from({ length: count }, (_, i) => 1_024 + i)

function receiveDatagrams(...agesMs: number[]): void {
  const packet = udpPacket({ source: CLIENT, sourcePort: 7, destination: P, destinationPort: 53 })
  for (const ageMs of agesMs) a.datapath.core.decide(packet, 0, packet.length, true, true, a.nowMs - ageMs)
}

/** Lets a SYN arrive at an engine, which serves the connection itself. */
function receiveSyn(port: number): void {
  const packet = tcpPacket({ source: CLIENT, sourcePort: port, destination: P, destinationPort: 80, flags: 'S' })
  a.datapath.core.decide(packet, 0, packet.length, false, true, boottimeMs())
  a.datapath.emitEvents()
}

describe.each([4, 6] as const)('after the failover of an IPv%i VIP', (family) => {
  beforeEach(() => {
    useFamily(family)
    return build([1], [2, 3])
  })
  afterEach(() => useFamily(4))

  it('local and redirected flows are known, and events are recorded', async () => {
    a.handoff.begin(textOf(P), 2, { id: 'id-b', name: 'b', why: 'drained' })
    await pulled()
    expect(await a.flows()).toEqual([1, 2, 3].map((port) => `${CLIENT} ${port} ${port === 1 ? 'a' : 'b'} established`))
    expect(a.events.map(({ type, why }) => `${type}: ${why.replace(/\d+ ms/, 'N ms')}`)).toEqual([
      'handoff-begun: flow sync started; previous owner: b (draining)',
      'handoff-ended: synced 3 flows from 2 nodes in N ms',
    ])
  })

  it('old flow entries are removed unless their backend node confirms them', async () => {
    const stale = createHandoffFlows(1, 'destination', 0)
    stale.protocol[0] = PROTOCOL_TCP
    stale.client[0] = numberOf(CLIENT)
    stale.vip[0] = numberOf(P)
    stale.ports[0] = ((9 << 16) | 80) >>> 0
    stale.state[0] = FLOW_STATES.indexOf('established')
    stale.destination[0] = 1
    stale.generation[0] = 1
    await a.datapath.transfer.take(stale)
    expect(await a.flows()).toContain(`${CLIENT} 9 b established`)
    // The clock of the table counts in tenths of a second.
    await untilPasses(() => expect(boottimeMs() - a.nowMs).toBeGreaterThan(200))
    a.handoff.begin(textOf(P), 2)
    await pulled()
    expect(await a.flows()).not.toContain(`${CLIENT} 9 b established`)
  })

  it('a peer that pulls gets the connections, and the new flows of the next ten seconds', async () => {
    a.asks.prepare('id-b', 'late', () => new Uint8Array())
    expect((await pull()).flows).toEqual([flowOf(1)])
    receiveSyn(7)
    await untilPasses(() => expect(a.handoff.figures()).toMatchObject({ lateTold: 1, lateMissed: 0 }))
    a.nowMs += 11_000
    receiveSyn(8)
    expect(await a.flows()).toContain(`${CLIENT} 8 a half-open`)
    expect(sent('late').map((page) => decodePage(page)!.flows)).toEqual([[flowOf(7, 'half-open')]])
  })

  it('new flows that the peer rejects are counted', async () => {
    await pull()
    receiveSyn(7)
    await untilPasses(() => expect(a.handoff.figures()).toMatchObject({ lateMissed: 1 }))
  })

  it('a peer that pulls only UDP sessions gets their ages, and no TCP flows', async () => {
    receiveDatagrams(20_000, 2_600)
    const first = await pull({ udpSessions: 'only', ages: true })
    const ages = { firstMs: expect.closeTo(20_000, -3), lastMs: expect.closeTo(2_600, -3) }
    expect(first.flows).toEqual([{ ...flowOf(7, 'confirmed'), servicePort: 53, ages }])
    receiveSyn(8)
    expect(a.asks.asked).toEqual([])
  })

  it('UDP sessions are pulled again after one and four seconds', async () => {
    a.handoff.begin(textOf(P), 2)
    await pulled()
    a.handoff.tick()
    const before = sent('pull').length
    const asked = (): number => sent('pull').length - before
    for (const [ms, times] of [
      [900, 0],
      [200, 1],
      [1_000, 1],
      [2_000, 2],
      [60_000, 2],
    ] as const) {
      a.nowMs += ms
      a.handoff.tick()
      expect(asked()).toBe(times)
      await new Promise((resolve) => setImmediate(resolve))
    }
  })

  it("a peer's older UDP session corrects a session of an anycast address", async () => {
    const session = {
      ...flowOf(7, 'confirmed'),
      servicePort: 53,
      ages: { firstMs: 20_000, lastMs: 2_600 },
    }
    a.asks.prepare('id-b', 'pull', () => pageOf([session]))
    receiveDatagrams(2_500, 0)
    expect(await a.flows()).toContain(`${CLIENT} 7 a confirmed`)
    a.isAnycast = true
    a.handoff.tick()
    await untilPasses(async () => expect(await a.flows()).toContain(`${CLIENT} 7 b confirmed`))
    expect(sent('pull').map(decodePullRequest)).toMatchObject([{ udpSessions: 'only', ages: true }])
  })

  it('no flow table is scanned for UDP sessions without a UDP service', async () => {
    a.speaksUdp = false
    a.handoff.begin(textOf(P), 2)
    await pulled()
    a.handoff.tick()
    a.nowMs += 5_000
    a.handoff.tick()
    expect(sent('pull').map(decodePullRequest)).toMatchObject([{ udpSessions: 'none' }])
    const exported = vi.spyOn(a.datapath, 'exportFlows')
    await pull()
    expect(exported).not.toHaveBeenCalled()
  })

  it('flows that the peer pushes are rejected unless they are new', async () => {
    a.handoff.begin(textOf(P), 2)
    await pulled()
    await push(flowOf(7, 'half-open'), flowOf(8))
    expect((await a.flows()).filter((flow) => / [78] /u.test(flow))).toEqual([`${CLIENT} 7 b half-open`])
    expect(a.handoff.figures()).toMatchObject({ lateHeard: 1, flowsRefused: 1 })
  })

  it('flows that the peer pushes after ten seconds are rejected', async () => {
    a.handoff.begin(textOf(P), 2)
    await pulled()
    a.nowMs += 10_500
    // The peer's last message may have been under way.
    await push(flowOf(7, 'half-open'))
    expect(await a.flows()).toContain(`${CLIENT} 7 b half-open`)
    a.nowMs += 1_000
    await expect(push(flowOf(8, 'half-open'))).rejects.toThrow(CannotAnswer)
    expect(a.handoff.figures()).toMatchObject({ lateHeard: 1 })
    expect(await a.flows()).not.toContain(`${CLIENT} 8 b half-open`)
  })

  it('flow misses on a VIP that a peer owns are looked up and never reset', async () => {
    expect(a.handoff.flowMissesOf('10.1.0.109')).toEqual({ do: 'wait' })
  })

  it('flow misses on an anycast address are looked up without a time limit', async () => {
    a.isAnycast = true
    expect(a.handoff.flowMissesOf('10.1.0.109')).toEqual({ do: 'wait' })
  })

  it('a peer is not notified of flows that it did not request', async () => {
    receiveSyn(7)
    expect(a.asks.asked).toEqual([])
  })
})

it('a flow lookup also asks a suspect peer', async () => {
  await build([], [], 'suspect')
  // The response's header, and then that the flow is there.
  a.asks.prepare('id-b', 'who', () => Uint8Array.of(1, 0, 0, 0, 1))
  const [client, ports] = [numberOf(CLIENT), (2 << 16) | 80]
  const { flows, flowMisses } = a.datapath.core
  flowMisses.asked.treat(flows.hashOf(client, numberOf(P), ports, PROTOCOL_TCP), client, numberOf(P), ports, 0, false)
  a.datapath.emitEvents()
  await untilPasses(() => expect(a.handoff.figures()['orphansFound']! + a.handoff.figures()['orphansDenied']!).toBe(1))
  expect(await a.flows()).toEqual([`${CLIENT} 2 b established`])
})

it('with more flows than a page and the flow table hold, the rest is rejected and the pull ends', async () => {
  await build([], many(15_000))
  a.handoff.begin(textOf(P), 2)
  await pulled()
  expect(sent('pull')).toHaveLength(3)
  // FakeDatapath's table has 1,024 entries.
  expect(await a.flows()).toHaveLength(1_024)
  expect(a.handoff.figures()).toMatchObject({ pullsAnswered: 1, flowsPulled: 1_024, flowsRefused: 15_000 - 1_024 })
})

it('a peer gets many connections in pages', async () => {
  await build(many(15_000), [])
  const pages = [await pull()]
  while (pages.at(-1)!.next !== LAST_PAGE) pages.push(await pull({ list: pages[0]!.list, page: pages.length }))
  expect(pages.map(({ flows }) => flows.length)).toEqual([6_000, 6_000, 3_000])
})

it('requests a new snapshot when a peer may have unknown flows, even if no address has a flow sync', () => {
  a = new TestNode([])
  a.handoff.tick()
  const { version } = a.handoff
  a.isAnyUndecided = true
  a.handoff.tick()
  expect(a.handoff.version).toBe(version + 1)
})
