/** Runs the forwarding rule tests on the eBPF programs, with the core handling punted packets. */
import { afterAll, afterEach, describe, expect, it } from 'vitest'
import { readDatapathState } from '../../../datapath/counters.ts'
import { FLOW_STATES } from '../../../datapath/flows/flow.ts'
import { runBpfProgram } from '../../../lab/harness/bpf-calls.ts'
import { ipipPacket, tcpPacket, udpPacket } from '../../../lab/harness/packets.ts'
import { isInvalidClient } from '../../../system/ip/client-address.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { RULES } from '../rules/all.ts'
import { B, C, P1 } from '../../../lab/harness/core-harness.ts'
import { frameOf, KernelHarness, OWN_MAC } from '../../../lab/harness/kernel-harness.ts'

const TC_ACT_SHOT = 2
const TC_ACT_UNSPEC = 0xffff_ffff
const flowOf = (clientPort: number) => ({
  protocol: 6 as const,
  clientAddress: parseIpv4('10.9.0.9'),
  clientPort,
  vip: parseIpv4(P1),
  servicePort: 80,
})

afterEach(() => KernelHarness.closeAll())
// Enough packets must be decided in the kernel, or all of it would have been the core's work.
afterAll(() => expect(KernelHarness.decidedInAll).toBeGreaterThan(10_000))

it('the programs and the core reject the same client addresses', () => {
  const h = new KernelHarness()
  for (let first = 0; first < 256; first++) {
    for (const rest of ['0.0.1', '255.255.254', '255.255.255']) {
      const source = `${first}.${rest}`
      const isPunted = h.sendUnread(tcpPacket({ source })) === 'punted'
      expect(isPunted, source).toBe(isInvalidClient(parseIpv4(source)))
    }
  }
})

it('a tunnel packet with a congestion mark is not punted, and RFC 6040 holds in the kernel', () => {
  const h = new KernelHarness()
  const from = { sourcePort: 40_001 }
  expect(h.send(ipipPacket({}, tcpPacket({ ...from, flags: 'S' })))).toBe('local')
  const arrive = (outer: number, inner: number) => {
    const packet = ipipPacket({ tos: outer }, tcpPacket({ ...from, flags: 'A', tos: inner }))
    const { verdict, frame } = runBpfProgram(h.programs.fd('dpr_tc')!, frameOf(packet))
    return { isHere: verdict === 0, ecn: frame[15]! & 3 }
  }
  const [none, capable, congested] = [0, 2, 3]
  expect(arrive(capable, capable)).toEqual({ isHere: true, ecn: capable })
  expect(arrive(congested, capable)).toEqual({ isHere: true, ecn: congested })
  expect(arrive(congested, none), 'it is dropped, and the thread counts it').toMatchObject({ isHere: false })
})

it('a UDP request that passes both XDP and tc counts once', () => {
  const XDP_PASS = 2
  const h = new KernelHarness({ localLimit: Infinity }, 1_024, {}, 'xdp')
  const question = udpPacket({ sourcePort: 7, payload: new Uint8Array(30) })
  const frame = frameOf(question)
  frame.set(OWN_MAC)
  expect(runBpfProgram(h.programs.fd('dpr_xdp')!, frame).verdict).toBe(XDP_PASS)
  expect(h.send(question)).toBe('local')
  expect([h.core.activeFlows(100), h.core.flows.entries]).toEqual([1, 0])
})

it('new anycast UDP flows need no worker after a node has joined, so they keep their backend through a restart', () => {
  const h = new KernelHarness({ hashTable: Uint16Array.of(C, C), settled: Uint16Array.of(B, B) })
  h.change({ addresses: h.snapshot.addresses.map((one) => ({ ...one, isAnycast: true })) })
  expect(h.sendUnread(udpPacket({ sourcePort: 7, payload: new Uint8Array(30) }))).toBe('mac b')
})

it("without a daemon, a peer's packet of a redirected flow never reaches the stack, which would reset it", () => {
  const h = new KernelHarness({ ring: Uint16Array.of(B), localLimit: 0 })
  const packet = (flags: string) => tcpPacket({ sourcePort: 40_006, flags })
  expect([h.send(packet('S')), h.send(packet('A'))]).toEqual(['mac b', 'mac b'])
  h.core.leaseFresh = false
  h.keepUp()
  expect([h.sendUnread(packet('A'), true), h.sendUnread(ipipPacket({}, packet('A')))]).toEqual(['drop', 'drop'])
  expect(h.sendUnread(packet('A'))).toBe('mac b')
})

it.each([
  ['a UDP session', 8, 'confirmed'],
  ['a repeated UDP request', 2, 'unconfirmed'],
])('%s that began during a stall keeps the times of its packets', (_what, packets, state) => {
  const h = new KernelHarness({ localLimit: Infinity })
  h.stopWorker()
  const firstMs = h.nowMs
  for (let i = 0; i < packets; i++) {
    expect(h.sendUnread(udpPacket({ sourcePort: 7, payload: new Uint8Array(30) }))).toBe('local')
    h.passUnread(500)
  }
  h.passUnread(3_000)
  h.keepUp()
  const page = h.core.exportFlows({ filter: {}, from: 0, limit: 1 }, h.nowMs)
  expect(page.udpTimes![0]).toBeCloseTo(firstMs, -3)
  expect(page.udpTimes![1]).toBeCloseTo(firstMs + 500 * (packets - 1), -3)
  expect(FLOW_STATES[page.state[0]!]).toBe(state)
})

it('a UDP flow is no session if its second packet arrives on a CPU whose clock lags', () => {
  const h = new KernelHarness({ localLimit: Infinity })
  const query = udpPacket({ sourcePort: 7, payload: new Uint8Array(30) })
  h.send(query)
  h.passUnread(-10)
  h.sendUnread(query)
  h.passUnread(10)
  h.keepUp()
  // A restarted daemon reads the flow from the eBPF map instead of the event.
  for (const { core } of [h, new KernelHarness({}, 1_024, {}, 'tc', h)]) {
    const page = core.exportFlows({ filter: {}, from: 0, limit: 1 }, h.nowMs)
    expect(FLOW_STATES[page.state[0]!]).toBe('unconfirmed')
    expect(page.udpTimes![0]).toBeCloseTo(h.nowMs, -2)
  }
})

it('a closed connection stops counting toward the local limit before the worker has read the event', () => {
  const h = new KernelHarness({ ring: Uint16Array.of(B), localLimit: 1 })
  const send = (sourcePort: number, flags: string, sequence: number) =>
    h.sendUnread(tcpPacket({ sourcePort, flags, sequence }))
  h.keepUp()
  expect([send(40_001, 'S', 1_000), send(40_001, 'A', 1_001)]).toEqual(['local', 'local'])
  expect(send(40_002, 'S', 1_000), 'at the limit').toBe('mac b')
  expect(send(40_001, 'FA', 1_001)).toBe('local')
  expect(send(40_003, 'S', 1_000), 'below the limit again').toBe('local')
})

it('the programs encapsulate a packet only if it then fits the MTU, and punt a larger one', () => {
  const h = new KernelHarness({ ring: Uint16Array.of(C), localLimit: 0 })
  h.changeMember(C, { mtu: 1_400 })
  const ofSize = (bytes: number) => tcpPacket({ flags: 'A', sequence: 1_001, payload: new Uint8Array(bytes - 40) })
  expect([h.send(tcpPacket({ flags: 'S' })), h.send(ofSize(40))]).toEqual(['ipip c', 'ipip c'])
  expect([h.sendUnread(ofSize(1_380)), h.sendUnread(ofSize(1_381))]).toEqual(['ipip c', 'punted'])
})

it('a packet that the kernel cannot resize is dropped and counted', () => {
  const h = new KernelHarness({ ring: Uint16Array.of(C), localLimit: 0 })
  const packet = tcpPacket({ sourcePort: 40_003, flags: 'S' })
  h.keepUp()
  expect(runBpfProgram(h.programs.fd('dpr_tc')!, frameOf(packet), 1_000).verdict).toBe(TC_ACT_SHOT)
  h.keepUp()
  const { drops, packetsDropped, packetsIn, packetsIpip } = readDatapathState(h.shared).counters
  expect([drops['change-failed'], packetsDropped, packetsIn, packetsIpip]).toEqual([1, 1, 1, 0])
})

// The test run builds GSO packets that the kernel refuses to resize, like a kernel without BPF_F_ADJ_ROOM_DECAP_IPXIP4.
it.each([
  ['is punted unchanged if the interface offloads tunnels', true, TC_ACT_UNSPEC],
  ['is decapsulated normally otherwise', false, TC_ACT_SHOT],
])('a GRO reply whose tunnel mark cannot be cleared %s', (_what, offloadsTunnels, expected) => {
  const h = new KernelHarness({ ring: Uint16Array.of(C) }, 1_024, { offloadsTunnels })
  const [nodeIp, alias] = ['10.1.0.1', '250.1.0.1']
  const own = { address: parseIpv4(alias), own: { address: parseIpv4(nodeIp) } }
  h.change({ addresses: [{ ...own, role: 'other', isRouted: true, flowMisses: { do: 'local' } }] })
  expect(h.send(tcpPacket({ destination: nodeIp, sourcePort: 1 }))).toBe('ipip c')
  const reply = tcpPacket({ source: alias, destination: '10.9.0.9', sourcePort: 80, destinationPort: 1, flags: 'A' })
  const sent = frameOf(ipipPacket({ source: '10.2.0.1' }, reply))
  const { verdict, frame } = runBpfProgram(h.programs.fd('dpr_tc')!, sent, 1_000)
  expect([verdict, frame.equals(sent)]).toEqual([expected, true])
})

it('a flow of a moved VIP keeps generating events while its packets arrive, so that it is counted', () => {
  const h = new KernelHarness({ ring: Uint16Array.of(B), localLimit: 0 })
  const say = (flags = 'A') => h.send(tcpPacket({ sourcePort: 40_004, flags }))
  expect([say('S'), say()]).toEqual(['mac b', 'mac b'])
  // From now on the kernel tells of this flow only every nine minutes.
  h.nowMs += 3_000
  expect(say()).toBe('mac b')
  const [announced, ...others] = h.snapshot.addresses
  h.change({ addresses: [{ ...announced!, role: 'former', newVipOwner: C }, ...others] })
  for (let i = 0; i < 10; i++) {
    h.nowMs += 500
    expect(say()).toBe('mac b')
    h.core.tick(h.nowMs)
    expect(h.shared.flowsByMember[B]).toBe(1)
  }
  for (let i = 0; i < 10; i++) h.core.tick((h.nowMs += 500))
  expect(h.shared.flowsByMember[B]).toBe(0)
})

it('flow lists and traces show the last packet time from the eBPF map', () => {
  const h = new KernelHarness({ ring: Uint16Array.of(B), localLimit: 0 })
  const say = (flags = 'A') => h.send(tcpPacket({ sourcePort: 40_005, flags }))
  /** Time for which nothing has come, s: by a list, and by a trace. */
  const silence = () => {
    h.core.noteSeen(true, h.nowMs)
    const { seenMs } = h.core.exportFlows({ filter: {}, from: 0, limit: 9 }, h.nowMs)
    const { entry } = h.core.trace(flowOf(40_005), h.nowMs)
    return [seenMs[0]!, entry!.seenMs].map((ms) => Math.round((h.nowMs - ms) / 1_000))
  }
  expect([say('S'), say()]).toEqual(['mac b', 'mac b'])
  for (let i = 0; i < 4; i++) {
    h.nowMs += 60_000
    expect(say()).toBe('mac b')
  }
  expect(silence()).toEqual([0, 0])
  h.nowMs += 20_000
  expect(silence()).toEqual([20, 20])
})

for (const [name, rules] of Object.entries(RULES)) describe(name, () => rules(KernelHarness))
