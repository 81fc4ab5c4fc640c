/**
 * A datapath with several workers must behave like one with a single worker. The tests send real frames from many
 * clients into the real device and check the merged counters.
 */
import type { FlowTuple, FlowEntry } from '../../../datapath/flows/flow.ts'
import { flowsOf, pagesOf } from '../../../datapath/flows/pages.ts'
import { BYPASSED, CONNECTION } from '../../../datapath/kernel/filters-layout.generated.ts'
import { execFileSync } from 'node:child_process'
import { afterEach, beforeAll, beforeEach, describe, expect, it } from 'vitest'
import type { DatapathCounters } from '../../../datapath/datapath.ts'
import { parseMac } from '../../../system/ip/bytes.ts'
import type { Snapshot } from '../../../datapath/snapshot.ts'
import { WorkerDatapath } from '../../../datapath/tun/worker-datapath.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { untilPasses } from '../../patience.ts'
import { readFromMap } from '../../../lab/harness/bpf-calls.ts'
import { B, member, P1, SELF, tableOf } from '../../../lab/harness/core-harness.ts'
import { icmpError, ipipPacket, ipPacket, pattern, tcpPacket, udpPacket } from '../../../lab/harness/packets.ts'
import { BypassProgram } from '../../../datapath/kernel/bypass.ts'
import * as libc from '../../../system/linux/libc.ts'

const DEADLINE = { everyMs: 2 }
const CLIENTS = 60
const LIMIT = 20
/** Number of flows that bypass the device: so many that each worker sends the kernel several batches. */
const BYPASSING = 6_000
const NODE = '10.1.0.1'
const ROUTER = '203.0.113.1'
const PEER_MAC = '02:00:00:00:00:0b'

const memory = new libc.NativeMemory(4_096)
let eth0: { ifindex: number; address: string }
let socket = -1

beforeAll(() => {
  enterOwnNetworkNamespace()
  for (const line of [
    'link set lo up',
    'link add eth0 type veth peer name peer0',
    'link set eth0 up',
    'link set peer0 up',
  ]) {
    execFileSync('ip', line.split(' '))
  }
  const links = JSON.parse(execFileSync('ip', ['-j', 'link'], { encoding: 'utf8' })) as {
    ifname: string
    ifindex: number
    address: string
  }[]
  eth0 = links.find(({ ifname }) => ifname === 'eth0')!
  socket = libc.socket(libc.AF_PACKET, libc.SOCK_RAW | libc.SOCK_CLOEXEC, 0)
  memory.view.setUint16(0, libc.AF_PACKET, true)
  memory.view.setInt32(4, links.find(({ ifname }) => ifname === 'peer0')!.ifindex, true)
  expect(libc.bind(socket, memory.address, 20)).toBe(0)
  execFileSync('tc', ['qdisc', 'add', 'dev', 'eth0', 'clsact'])
})

function send(packet: Uint8Array, from = '02:00:00:00:00:09'): void {
  const frame = [...parseMac(eth0.address), ...parseMac(from), 0x08, 0x00, ...packet]
  memory.bytes.set(frame)
  expect(libc.send(socket, memory.address, frame.length, 0)).toBe(frame.length)
}

const clientOf = (i: number): string => `198.51.100.${i + 1}`

/** UDP flow of a client. An engine that answers a question about one flow of each client has taken in what it was told before. */
function flowOfClient(i: number): FlowTuple {
  return {
    protocol: 17,
    clientAddress: parseIpv4(clientOf(i)),
    clientPort: 40_000,
    vip: parseIpv4(P1),
    servicePort: 53,
  }
}

function snapshot(): Snapshot {
  const table = tableOf({ localLimit: LIMIT, ring: Uint16Array.of(B), hashTable: new Uint16Array(0) })
  return {
    version: 1,
    self: SELF,
    members: [
      member('a', NODE, { mode: 'self', macs: [] }),
      member('b', '10.1.0.2', { ifindex: eth0.ifindex, mac: parseMac(PEER_MAC), macs: [parseMac(PEER_MAC)] }),
    ],
    addresses: [{ address: parseIpv4(P1), role: 'other', isRouted: true, flowMisses: { do: 'local' } }],
    services: [
      { protocol: 6, port: 80, table: 0 },
      { protocol: 17, port: 53, table: 1 },
    ],
    tables: [table, tableOf({ localLimit: 0, ring: Uint16Array.of(B), hashTable: new Uint16Array(0) })],
    leaseUntilMs: libc.boottimeMs() + 600_000,
  }
}

describe.each([1, 3])('%i workers', (workers) => {
  let datapath: WorkerDatapath
  const bypass = new BypassProgram(true, { warn: () => undefined })
  let flowsMap = -1
  const counters = (): DatapathCounters => datapath.state().counters
  const exported = async (limit: number): Promise<FlowEntry[]> => {
    const flows: FlowEntry[] = []
    for await (const page of pagesOf(datapath, {}, () => limit)) flows.push(...flowsOf(page))
    return flows
  }
  const reached = (what: (counted: DatapathCounters) => number, count: number): Promise<void> =>
    untilPasses(() => expect(what(counters())).toBe(count), DEADLINE)

  beforeEach(async () => {
    const maps = bypass.open().bypass!
    flowsMap = maps.flows
    datapath = new WorkerDatapath({
      device: 'dpr0',
      links: [{ name: 'eth0', ifindex: eth0.ifindex, mac: parseMac(eth0.address), address: parseIpv4(NODE) }],
      flowTableEntries: 32_768,
      bypass: maps,
      hashKey: new Uint8Array(16).fill(3),
      announce: { scheduleMs: [0], everyMs: 60_000 },
      workers,
    })
    await datapath.open()
    expect(datapath.workers()).toEqual({ count: workers })
    const steer =
      'filter add dev eth0 ingress protocol ip prio 1 u32 match u32 0 0 action mirred egress redirect dev dpr0'
    execFileSync('tc', steer.split(' '))
    datapath.publish(snapshot())
    await untilPasses(() => expect(datapath.state().snapshotVersion).toBe(1), DEADLINE)
    // On a busy machine, the first snapshot can take a worker so long that it sheds the SYNs that are waiting afterwards.
    for (let i = 0; i < CLIENTS; i++) await datapath.traceFlow(flowOfClient(i))
  })
  afterEach(async () => {
    const isEachCountedOnce = (): void => {
      const { packetsIn, packetsLocal, packetsMac, packetsIpip, packetsNat, packetsHeld, ...more } = counters()
      const fates = packetsLocal + packetsMac + packetsIpip + packetsNat + packetsHeld
      const waiting = datapath.state().limits.earlyFragments.used
      expect(fates + more.packetsDropped + more.packetsProbe + more.packetsOther + waiting).toBe(packetsIn)
    }
    await untilPasses(isEachCountedOnce, DEADLINE)
    execFileSync('tc', ['filter', 'del', 'dev', 'eth0', 'ingress', 'prio', '1'])
    await datapath.close()
    bypass.close()
  })

  it('enforces the local flow limit exactly, across all workers', async () => {
    for (let i = 0; i < CLIENTS; i++) {
      const flow = { source: clientOf(i), sourcePort: 40_000 + i }
      send(tcpPacket({ ...flow, flags: 'S', sequence: 1_000 }))
      await reached(({ flowsLocal, flowsRedirected }) => flowsLocal + flowsRedirected, i + 1)
      send(tcpPacket({ ...flow, flags: 'A', sequence: 1_001 }))
      await reached(({ packetsLocal, packetsMac }) => packetsLocal + packetsMac, 2 * i + 2)
    }
    expect([counters().flowsLocal, counters().flowsRedirected]).toEqual([LIMIT, CLIENTS - LIMIT])
    await untilPasses(() => {
      const { activeFlows, flowEntries, flowsByMember } = datapath.state()
      expect([activeFlows, flowEntries, flowsByMember[B]]).toEqual([LIMIT, CLIENTS, CLIENTS - LIMIT])
    }, DEADLINE)
    const ports = (await exported(7)).map(({ clientPort }) => clientPort)
    expect(ports.toSorted((a, b) => a - b)).toEqual(Array.from({ length: CLIENTS }, (_, i) => 40_000 + i))
    expect(counters().packetsDropped).toBe(0)
  })

  it('resets all clients of a dead peer on every worker, and no other clients', async () => {
    for (let i = 0; i < CLIENTS; i++) {
      const flow = { source: clientOf(i), sourcePort: 40_000 + i }
      send(tcpPacket({ ...flow, flags: 'S', sequence: 1_000 }))
      await reached(({ flowsLocal, flowsRedirected }) => flowsLocal + flowsRedirected, i + 1)
      send(tcpPacket({ ...flow, flags: 'A', sequence: 1_001, acknowledgement: 5_000 }))
      await reached(({ packetsLocal, packetsMac }) => packetsLocal + packetsMac, 2 * i + 2)
    }
    const { members, ...plain } = snapshot()
    const dead = { ...members[B]!, existing: 'reset', eligible: false } as const
    datapath.publish({ ...plain, members: [members[SELF]!, dead], version: 2 })
    const there = CLIENTS - LIMIT
    await reached(({ events }) => events['flowsGivenUp']!, there)
    const states = Map.groupBy(await exported(7), ({ state }) => state)
    expect([states.get('rst')?.length, states.get('established')?.length]).toEqual([there, LIMIT])
    // Each client is told three times, by one worker and no other.
    await reached(({ events }) => events['resetsSent']!, 3 * there)
    expect(counters().events['resetsLimited']).toBe(0)
  })

  it('forwards all fragments like the first, in any order, and ICMP errors like their flow', async () => {
    const orders = [
      [0, 1, 2],
      [0, 2, 1],
      [1, 0, 2],
      [1, 2, 0],
      [2, 0, 1],
      [2, 1, 0],
    ]
    for (let i = 0; i < CLIENTS; i++) {
      const ip = { source: clientOf(i), id: 100 + i, dontFragment: false }
      const whole = pattern(1_600)
      const pieces = [
        udpPacket({ ...ip, moreFragments: true, length: 8 + 1_600, payload: whole.subarray(0, 592) }),
        ipPacket({ ...ip, protocol: 17, moreFragments: true, fragmentOffset: 600 }, whole.subarray(592, 1_192)),
        ipPacket({ ...ip, protocol: 17, fragmentOffset: 1_200 }, whole.subarray(1_192)),
      ]
      for (const piece of orders[i % orders.length]!) send(pieces[piece]!)
      await reached(({ packetsMac }) => packetsMac, 4 * i + 3)
      const answer = udpPacket({ source: P1, sourcePort: 53, destination: clientOf(i), destinationPort: 40_000 })
      send(icmpError({ source: ROUTER }, 3, 4, answer.slice(0, 28)))
      await reached(({ packetsMac }) => packetsMac, 4 * i + 4)
    }
    expect(counters()).toMatchObject({ packetsMac: 4 * CLIENTS, packetsLocal: 0, packetsDropped: 0 })
    await untilPasses(() => expect(datapath.state().flowEntries).toBe(CLIENTS), DEADLINE)
  })

  it('accepts packets from tunnels and from peer MACs, and counts each flow once', async () => {
    for (let i = 0; i < CLIENTS; i++) {
      const flow = { source: clientOf(i), flags: 'S' }
      send(ipipPacket({ source: '10.1.0.2', destination: NODE }, tcpPacket({ ...flow, sequence: 1_000 })))
      await reached(({ packetsDecapsulated }) => packetsDecapsulated, i + 1)
      // The next packet of the same flow comes by the other way, as after a change of addressing.
      send(tcpPacket({ ...flow, flags: 'A', sequence: 1_001 }), PEER_MAC)
      await reached(({ packetsLocal }) => packetsLocal, 2 * i + 2)
    }
    expect(counters()).toMatchObject({ flowsReceived: CLIENTS, packetsMac: 0, packetsDropped: 0 })
    await untilPasses(() => expect(datapath.state().flowEntries).toBe(CLIENTS), DEADLINE)
  })

  it('traces the flow of any client: its verdict and its packets', async () => {
    for (let i = 0; i < CLIENTS; i++) {
      const flow: FlowEntry = { ...flowOfClient(i), destination: B, state: 'confirmed' }
      expect((await datapath.traceFlow(flow)).entry).toBeUndefined()
      await datapath.importFlows([flow])
      expect(await datapath.traceFlow(flow)).toMatchObject({ entry: { destination: B }, packet: { reason: 'entry' } })
      const untilMs = libc.boottimeMs() + 60_000
      await datapath.followFlow(flow, untilMs)
      send(udpPacket({ source: clientOf(i), sourcePort: 40_000, destinationPort: 53 }))
      await reached(({ packetsMac }) => packetsMac, i + 1)
      const { sightings } = await datapath.followFlow(flow, untilMs)
      expect(sightings).toMatchObject([{ verdict: 'mac', member: B }])
    }
    expect(await exported(1)).toHaveLength(CLIENTS)
  })

  it('every worker transmits on the current interfaces', async () => {
    const own = { name: 'eth0', ifindex: eth0.ifindex, mac: parseMac(eth0.address), address: parseIpv4(NODE) }
    const round = async (what: (counted: DatapathCounters) => number, count: number): Promise<void> => {
      for (let i = 0; i < CLIENTS; i++)
        send(udpPacket({ source: clientOf(i), sourcePort: 40_000, destinationPort: 53 }))
      await reached(what, count)
    }
    await round(({ packetsMac }) => packetsMac, CLIENTS)
    datapath.setLinks([])
    for (let i = 0; i < CLIENTS; i++) await datapath.traceFlow(flowOfClient(i))
    await round(({ drops }) => drops['destination-gone']!, CLIENTS)
    datapath.setLinks([own])
    for (let i = 0; i < CLIENTS; i++) await datapath.traceFlow(flowOfClient(i))
    await round(({ packetsMac }) => packetsMac, 2 * CLIENTS)
  })

  it('restores packets and ICMP errors redirected to any of its node IPs', async () => {
    const [P, LATER] = [parseIpv4(P1), '10.1.0.77']
    const { members, ...plain } = snapshot()
    const routed = member('c', '10.2.0.1', { mode: 'nat', ifindex: 0, macs: [] })
    datapath.publish({ ...plain, members: [...members, routed], version: 2, restores: P })
    await untilPasses(() => expect(datapath.state().snapshotVersion).toBe(2), DEADLINE)
    const link = { name: 'eth0', ifindex: eth0.ifindex, mac: parseMac(eth0.address) }
    let restored = 0
    for (const address of [NODE, LATER]) {
      datapath.setLinks([{ ...link, address: parseIpv4(address) }])
      for (let i = 0; i < CLIENTS; i++) await datapath.traceFlow(flowOfClient(i))
      for (let i = 0; i < CLIENTS; i++) {
        const flow = { source: clientOf(i), sourcePort: 40_000, destination: address, destinationPort: 53 }
        send(udpPacket(flow))
        const answer = udpPacket({ source: P1, sourcePort: 53, destination: clientOf(i), destinationPort: 40_000 })
        send(icmpError({ source: '10.2.0.1', destination: address }, 3, 4, answer.slice(0, 28)))
        restored += 2
        // A worker increments this counter last, after it has written the packet to the device.
        await reached(({ packetsLocal }) => packetsLocal, restored)
      }
    }
    expect(counters()).toMatchObject({ packetsRestored: restored, packetsDropped: 0 })
    for (let i = 0; i < CLIENTS; i++) {
      expect((await datapath.traceFlow(flowOfClient(i))).entry).toMatchObject({ destination: SELF })
    }
  })

  it('all workers add their flows to the bypass concurrently and remove all of them', async () => {
    const flows = (destination: number): FlowEntry[] =>
      Array.from({ length: BYPASSING }, (_, i) => ({
        protocol: 6,
        clientAddress: parseIpv4(clientOf(i % CLIENTS)),
        clientPort: 1_024 + i,
        vip: parseIpv4(P1),
        servicePort: 80,
        destination,
        state: 'established',
      }))
    const inKernel = (): number =>
      flows(SELF).filter(({ clientAddress, clientPort, vip }) => {
        const key = Buffer.alloc(CONNECTION.bytes)
        key.writeUInt32BE(clientAddress, 0)
        key.writeUInt32BE(vip, 4)
        key.writeUInt16BE(clientPort, 8)
        key.writeUInt16BE(80, 10)
        return readFromMap(flowsMap, key, BYPASSED.bytes) !== undefined
      }).length
    for (let round = 0; round < 3; round++) {
      expect(await datapath.importFlows(flows(SELF))).toBe(BYPASSING)
      await untilPasses(() => expect(inKernel()).toBe(BYPASSING), DEADLINE)
      expect(await datapath.importFlows(flows(B))).toBe(BYPASSING)
      await untilPasses(() => expect(inKernel()).toBe(0), DEADLINE)
    }
  })
})
