/**
 * Flow handoff between two nodes, with the real code and flow table on both sides and instant request delivery. Node a
 * takes over a VIP, and node b serves its flows.
 */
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
import { reading, type BytesHandler } from '../../../fake-asks.ts'
import { memberOf } from '../../../members.ts'
import {
  encodePage,
  LAST_PAGE,
  TOPIC_LATE,
  type Asking,
} from '../../../../../node/features/flows/sync/flow-messages.ts'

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

/** Wire between the two nodes, with handlers of questions by asked id and topic. */
class Wire {
  readonly handlers = new Map<string, BytesHandler>()
  asked: string[] = []

  of(own: string): Asking {
    return {
      ask: async (id, { name }, question) => {
        this.asked.push(`${own} ${name}`)
        const handler = this.handlers.get(`${id} ${name}`)
        if (handler === undefined) throw new Error('nobody answers')
        return structuredClone(await handler(own, structuredClone(question)))
      },
      onAsk: (topic, handler) => {
        this.handlers.set(`${own} ${topic.name}`, reading(topic, handler))
        return () => this.handlers.delete(`${own} ${topic.name}`)
      },
    }
  }
}

class Side {
  readonly datapath = new FakeDatapath()
  readonly events: RecordedEvent[] = []
  /** Client ports of sockets here. */
  sockets: number[] = []
  nowMs = boottimeMs()
  /** Generation of all members as the control plane sees them; the engine has it once it is published. */
  generation = 1
  /** Whether every address is anycast. */
  isAnycast = false
  isAnyUndecided = false
  speaksUdp = true
  readonly handoff: FlowHandoff

  constructor(name: Name, wire: Wire, members: () => Member[]) {
    const source: SocketSource = {
      list: async () => socketsOn(P, this.sockets.map((port) => ({ client: CLIENT, port, state: 'established' })), this.nowMs), // prettier-ignore
      counters: () => ({ lists: 0, fromText: 0, translated: 0, interrupted: 0, ignored: 0, incomplete: 0 }),
      close: () => undefined,
    }
    const id = `id-${name}`
    this.handoff = new FlowHandoff({
      membership: {
        id,
        members: () => members().map((one) => ({ ...one, self: one.record.id === id })),
        version: () => 1,
      },
      asking: wire.of(id),
      datapath: this.datapath,
      sockets: source,
      neighbours: { ask: async () => undefined },
      askClient: () => undefined,
      known: [],
      scope: () => new SocketScope([numberOf(P)], [80]),
      isService: (protocol, port) => port === (protocol === PROTOCOL_TCP ? 80 : 53),
      speaksUdp: () => this.speaksUdp,
      view: () => ({
        self: { id, index: NAMES.indexOf(name) },
        indexOf: (of) => ({ index: NAMES.indexOf(of.slice(3) as Name), generation: this.generation }),
        idOf: (index) => `id-${NAMES[index]!}`,
        othersAnnouncing: () => NAMES.filter((one) => one !== name).map((one) => `id-${one}`),
        entryNodes: new Map([[textOf(P), '']]),
        isAnycast: () => this.isAnycast,
        isOwn: () => false,
        isOurs: () => false,
        arpQueryTo: () => undefined,
        deadVipOwnerOf: () => undefined,
        publishedIpv6: () => undefined,
      }),
      isAnyUndecided: () => this.isAnyUndecided,
      log: LOG,
      record: (event) => this.events.push(event),
      now: () => this.nowMs,
    })
  }

  async start(name: Name): Promise<void> {
    await this.datapath.open()
    this.publish(name)
    await this.handoff.recover(new SocketScope([numberOf(P)], [80]))
  }

  publish(name: Name): void {
    this.datapath.publish({
      version: this.generation,
      self: NAMES.indexOf(name),
      members: [member('a', '10.1.0.1'), member('b', '10.1.0.2')].map((one, i) =>
        i === NAMES.indexOf(name) ? { ...one, mode: 'self' as const } : { ...one, generation: this.generation },
      ),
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

let a: Side
let b: Side
let wire: Wire

async function build(aSockets: number[], bSockets: number[], bStatus: Member['status'] = 'alive'): Promise<void> {
  wire = new Wire()
  const members = (): Member[] => [memberOf('a'), memberOf('b', {}, { status: bStatus })]
  a = new Side('a', wire, members)
  b = new Side('b', wire, members)
  a.sockets = aSockets
  b.sockets = bSockets
  await a.start('a')
  await b.start('b')
}

async function pulled(side: Side): Promise<void> {
  await untilPasses(() => expect(side.handoff.isPulled(textOf(P))).toBe(true), { everyMs: 1 })
}

const many = (count: number): number[] => Array.from({ length: count }, (_, i) => 1_024 + i)

/** Lets a SYN arrive at an engine, which serves the connection itself. */
function synAt(side: Side, port: number): void {
  const packet = tcpPacket({ source: CLIENT, sourcePort: port, destination: P, destinationPort: 80, flags: 'S' })
  side.datapath.core.decide(packet, 0, packet.length, false, true, boottimeMs())
  side.datapath.tellNews()
}

describe.each([4, 6] as const)('after the failover of an IPv%i VIP', (family) => {
  beforeEach(() => {
    useFamily(family)
    return build([1], [2, 3])
  })
  afterEach(() => useFamily(4))

  it('local and redirected flows are known, and events are recorded', async () => {
    a.handoff.begin(textOf(P), 2, { id: 'id-b', name: 'b', why: 'drained' })
    await pulled(a)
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
    stale.published[0] = numberOf(P)
    stale.ports[0] = ((9 << 16) | 80) >>> 0
    stale.state[0] = FLOW_STATES.indexOf('established')
    stale.destination[0] = 1
    stale.generation[0] = 1
    await a.datapath.transfer.take(stale)
    expect(await a.flows()).toContain(`${CLIENT} 9 b established`)
    // The clock of the table counts in tenths of a second.
    await untilPasses(() => expect(boottimeMs() - a.nowMs).toBeGreaterThan(200))
    a.handoff.begin(textOf(P), 2)
    await pulled(a)
    expect(await a.flows()).not.toContain(`${CLIENT} 9 b established`)
  })

  it('new flows on the peer are reported as they appear, for ten seconds', async () => {
    a.handoff.begin(textOf(P), 2)
    await pulled(a)
    synAt(b, 7)
    await untilPasses(async () => expect(await a.flows()).toContain(`${CLIENT} 7 b half-open`))
    expect(a.handoff.figures()).toMatchObject({ lateHeard: 1 })
    expect(b.handoff.figures()).toMatchObject({ lateTold: 1, lateMissed: 0 })
    b.nowMs += 11_000
    synAt(b, 8)
    await untilPasses(async () => expect(await b.flows()).toContain(`${CLIENT} 8 b half-open`))
    expect(wire.asked.filter((one) => one === 'b late' || one === 'id-b late')).toHaveLength(1)
    expect(await a.flows()).not.toContain(`${CLIENT} 8 b half-open`)
  })

  it('UDP sessions are pulled again after one and four seconds', async () => {
    a.handoff.begin(textOf(P), 2)
    await pulled(a)
    a.handoff.tick()
    const before = wire.asked.length
    const asked = (): number => wire.asked.slice(before).filter((one) => one === 'id-a pull').length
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
    const datagramsAt = (side: Side, ...agesMs: number[]): void => {
      const packet = udpPacket({ source: CLIENT, sourcePort: 7, destination: P, destinationPort: 53 })
      for (const ageMs of agesMs) side.datapath.core.decide(packet, 0, packet.length, true, true, side.nowMs - ageMs)
    }
    datagramsAt(b, 20_000, 2_600)
    datagramsAt(a, 2_500, 0)
    expect(await a.flows()).toContain(`${CLIENT} 7 a confirmed`)
    a.isAnycast = true
    a.handoff.tick()
    await untilPasses(async () => expect(await a.flows()).toContain(`${CLIENT} 7 b confirmed`))
    synAt(b, 8)
    expect(wire.asked, 'TCP flows are not reported').toEqual(['id-a pull'])
  })

  it('no flow table is scanned for UDP sessions without a UDP service', async () => {
    a.speaksUdp = false
    const exported = vi.spyOn(b.datapath, 'exportFlows')
    a.handoff.begin(textOf(P), 2)
    await pulled(a)
    a.handoff.tick()
    a.nowMs += 5_000
    a.handoff.tick()
    expect(wire.asked.filter((one) => one === 'id-a pull')).toHaveLength(1)
    expect(exported).not.toHaveBeenCalled()
  })

  it('flows that the peer pushes are rejected unless they are new', async () => {
    a.handoff.begin(textOf(P), 2)
    await pulled(a)
    const flows = ['half-open', 'established'].map((state, i) => ({
      client: numberOf(CLIENT),
      clientPort: 7 + i,
      publishedPort: 80,
      state: FLOW_STATES.indexOf(state as FlowState),
    }))
    const page = encodePage({ word: 'ends', address: numberOf(P), list: 0, next: LAST_PAGE, flows })
    await wire.of('id-b').ask('id-a', TOPIC_LATE, page, 1_000)
    expect((await a.flows()).filter((flow) => / [78] /u.test(flow))).toEqual([`${CLIENT} 7 b half-open`])
    expect(a.handoff.figures()).toMatchObject({ lateHeard: 1, flowsRefused: 1 })
  })

  it('flows that the peer pushes after ten seconds are rejected', async () => {
    a.handoff.begin(textOf(P), 2)
    await pulled(a)
    a.nowMs += 10_500
    synAt(b, 7)
    // The last flow that b tells of may have been under way.
    await untilPasses(async () => expect(await a.flows()).toContain(`${CLIENT} 7 b half-open`))
    a.nowMs += 1_000
    synAt(b, 8)
    await untilPasses(() => expect(b.handoff.figures()['lateMissed']).toBe(1))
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
    synAt(b, 7)
    expect(wire.asked).toEqual([])
  })
})

it('a flow lookup also asks a suspect peer', async () => {
  await build([], [2], 'suspect')
  await b.handoff.recover(new SocketScope([numberOf(P)], [80]), true)
  const [client, ports] = [numberOf(CLIENT), (2 << 16) | 80]
  const { flows, flowMisses } = a.datapath.core
  flowMisses.asked.treat(flows.hashOf(client, numberOf(P), ports, PROTOCOL_TCP), client, numberOf(P), ports, 0, false)
  a.datapath.tellNews()
  await untilPasses(() => expect(a.handoff.figures()['orphansFound']! + a.handoff.figures()['orphansDenied']!).toBe(1))
  expect(await a.flows()).toEqual([`${CLIENT} 2 b established`])
})

it('with more flows than a page and the flow table hold, the rest is rejected and the pull ends', async () => {
  await build([], many(15_000))
  a.handoff.begin(textOf(P), 2)
  await pulled(a)
  expect(wire.asked.filter((one) => one === 'id-a pull')).toHaveLength(3)
  // FakeDatapath's table has 1,024 entries.
  expect(await a.flows()).toHaveLength(1_024)
  expect(a.handoff.figures()).toMatchObject({ pullsAnswered: 1, flowsPulled: 1_024, flowsRefused: 15_000 - 1_024 })
})

it('requests a new snapshot when a peer may have unknown flows, even if no address has a flow sync', () => {
  const side = new Side('a', new Wire(), () => [])
  side.handoff.tick()
  const { version } = side.handoff
  side.isAnyUndecided = true
  side.handoff.tick()
  expect(side.handoff.version).toBe(version + 1)
  side.handoff.close()
})
