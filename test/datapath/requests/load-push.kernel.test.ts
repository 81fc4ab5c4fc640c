/** The load push in the real eBPF programs. The test plays node B, and a client at the other end of a veth pair. */
import { execFileSync } from 'node:child_process'
import { once } from 'node:events'
import { connect, createServer, type Socket } from 'node:net'
import { buffer } from 'node:stream/consumers'
import { afterAll, beforeAll, beforeEach, describe, expect, it, onTestFinished } from 'vitest'
import { Delivery } from '../../../datapath/delivery/delivery.ts'
import { Mapping } from '../../../datapath/kernel/loader/bpf-maps.ts'
import { pushTrigger } from '../../../datapath/kernel/push-trigger.ts'
import { NeighbourSocket } from '../../../datapath/linux/arp-socket.ts'
import * as at from '../../../datapath/requests/layout.generated.ts'
import type { PushTable } from '../../../datapath/requests/push-table.ts'
import { runBpfProgram } from '../../../lab/harness/bpf-calls.ts'
import { B, C, P1, SELF } from '../../../lab/harness/core-harness.ts'
import { frameOf, KernelHarness, OWN_MAC } from '../../../lab/harness/kernel-harness.ts'
import { ipipPacket, ipPacket, pattern, tcpPacket, withByte } from '../../../lab/harness/packets.ts'
import { namespaceFile } from '../../../lab/processes.ts'
import { parseIpv4, parseIpv6 } from '../../../system/ip/ip-text.ts'
import { ipv6Number } from '../../../system/ip/ipv6-number.ts'
import { sipHashBytes, sipHashHigh, sipKey } from '../../../system/siphash.ts'
import { fuzz } from '../../fuzzing.ts'
import { eventually } from '../../patience.ts'
import { enter } from '../../stock-kernels/guest/traffic.ts'

const [NODE, WIRE] = [`dprpush-${process.pid}-node`, `dprpush-${process.pid}-wire`]
const [OWN, PEER, VIP_IPV6] = ['10.1.0.1', '10.1.0.2', '2001:db8::101']
const [KEY, OLD_KEY, FOREIGN_KEY] = [Buffer.alloc(16, 1), Buffer.alloc(16, 2), Buffer.alloc(16, 3)]
const [NONCE, OTHER_NONCE] = ['0123456789abcdef', 'fedcba9876543210']
const [SET, SERVICE, IFINDEX] = [3, 77, 20]
const EXACT = { isSending: true, openBase: 0, liveSlack: 0, openRest: 0, openSlack: 0 }
const TC_ACT_SHOT = 2
/** This node's frozen clock. */
const NOW_NS = 2_000_000_000n
const AGE_MAX_NS = 250_000_000n

let delivery: Delivery
let memory: Mapping
let table: PushTable
let h: KernelHarness
let wire: NeighbourSocket
/** The peer's clock, which advances with each message. */
let peerNs = 1n << 50n

const sh = (script: string) => execFileSync('sh', ['-ec', script])
const counts = () => delivery.meter.sets[SET]!

function fields() {
  const times = { sent: ++peerNs, echo: NOW_NS }
  return { service: SERVICE, live: 2, open: 5, opened: 0, ...times, key: KEY, from: NONCE, to: table.nonce }
}
type Fields = Partial<ReturnType<typeof fields>>

function message(changes: Fields = {}): Buffer {
  const { service, live, open, opened, sent, echo, key, from, to } = { ...fields(), ...changes }
  const body = Buffer.concat([
    Buffer.from('64500140', 'hex'),
    Buffer.from(Uint32Array.of(service, live, open, opened, 0).buffer),
    Buffer.from(BigUint64Array.of(sent, echo).buffer),
  ])
  const low = sipHashBytes(sipKey(key), Buffer.concat([body, Buffer.from(from + to, 'hex')]))
  return Buffer.concat([body, Buffer.from(Uint32Array.of(low, sipHashHigh()).buffer)])
}

const packetOf = (payload: Uint8Array, source = PEER) => ipPacket({ source, destination: OWN, protocol: 253 }, payload)

/** @returns whether the program has accepted the push */
function receive(packet: Uint8Array): boolean {
  const before = table.counters
  expect(runBpfProgram(h.programs.fd('dpr_tc')!, frameOf(packet)).verdict).toBe(TC_ACT_SHOT)
  const { received, rejected } = table.counters
  expect(received + rejected).toBe(before.received + before.rejected + 1)
  return received > before.received
}
const push = (changes?: Fields) => receive(packetOf(message(changes)))

function stored() {
  const entry = at.METER.push + at.LOAD_PUSH.counts + (SET * at.PUSH_NODES + 1) * at.FRESH_COUNTS.bytes
  const read = (field: keyof typeof at.FRESH_COUNTS) => memory.view.getInt32(entry + at.FRESH_COUNTS[field], true)
  if (read('arrived') === 0) return undefined
  return { live: read('live'), open: read('open'), underWay: counts().opened(B) - read('openMark') }
}

/** @returns the number of pushes that `action` has caused */
function sentBy(action: () => unknown): number {
  const { sent } = table.counters
  action()
  return table.counters.sent - sent
}

/** Changes this node's counts, and lets its server send an ACK. @returns the number of pushes */
function change(live: number, open: number): number {
  counts().addLive(SELF, live)
  counts().addOpened(SELF, open)
  const ack = frameOf(tcpPacket({ source: P1, destination: PEER, sourcePort: 80, destinationPort: 9, flags: 'A' }))
  return sentBy(() => runBpfProgram(h.programs.fd('dpr_egress')!, ack, 0, IFINDEX))
}

function nextPush(): Uint8Array | undefined {
  for (;;) {
    const frame = wire.receive()
    if (frame?.[23] !== 6) return frame
  }
}

describe('load push', { tags: ['long'] }, () => {
  beforeAll(() => {
    sh(`ip netns add ${NODE}; ip netns add ${WIRE}`)
    enter(namespaceFile(WIRE))
    sh(`ip -n ${NODE} link add eth0 index ${IFINDEX} type veth peer name eth0 index ${IFINDEX + 1} netns ${WIRE}
      ip link set eth0 address 02:00:00:00:00:0b up
      ip address add ${PEER}/24 dev eth0; ip address add 2001:db8::2/64 dev eth0 nodad`)
    wire = new NeighbourSocket(IFINDEX + 1, { name: 'IPv4', etherType: 0x0800 })
    enter(namespaceFile(NODE))
    // Without transmit offload, the kernel completes checksums after the egress hook, as a NIC would.
    sh(`ip link set eth0 address 02:00:00:00:00:0a up; ethtool -K eth0 tx off
      ip address add ${P1}/24 dev eth0; ip address add ${VIP_IPV6}/64 dev eth0 nodad
      tc qdisc add dev eth0 clsact; tc qdisc add dev lo clsact`)
    delivery = new Delivery([], 0)
    const loopback = { name: 'lo', ifindex: 1, mac: '00:00:00:00:00:00', address: OWN }
    delivery.slots.assign([{ protocol: 'tcp', port: 80 }])
    delivery.attach({ device: 'dpr0', interfaces: [loopback], vips: [], clamps: [] })
    memory = new Mapping(delivery.maps.meter, at.METER.bytes)
    const link = { name: 'eth0', ifindex: IFINDEX, mac: OWN_MAC, address: parseIpv4(OWN) }
    h = new KernelHarness({}, 1_024, { link, deliveryMaps: delivery.maps, preciseNs: Number(NOW_NS) })
    const [vip, ipv6] = [h.snapshot.addresses[0]!, parseIpv6(VIP_IPV6)!]
    const addresses = [vip, { ...vip, address: ipv6Number(ipv6, 0), ipv6 }]
    h.change({ addresses, services: [{ protocol: 6, port: 80, table: 0, slot: 1 }] })
    h.changeMember(B, { ifindex: IFINDEX })
    h.programs.attachEgress(link)
    table = delivery.pushTable(pushTrigger(h.programs.fd('dpr_push')!))
    table.setKeys([KEY, OLD_KEY])
  })
  beforeEach(() => {
    h.keepUp()
    delivery.meter.configure(new Map())
    delivery.meter.configure(new Map([['web', [1]]]))
    delivery.meter.assignSets([undefined, undefined, undefined, 'web'])
    delivery.meter.setMembers(SELF, C)
    table.setPeers([])
    table.setPeers([{ member: B, nonce: NONCE }])
    table.setService(SET, SERVICE)
    table.configure(SET, EXACT)
    while (nextPush());
  })
  afterAll(() => {
    sh(`ip netns delete ${NODE}; ip netns delete ${WIRE}`)
    wire.close()
    h.close()
    memory.close()
    delivery.close()
  })

  it.for<[string, () => boolean]>([
    ['by MAC', () => push()],
    ['in a tunnel', () => receive(ipipPacket({ source: PEER, destination: OWN }, packetOf(message())))],
    ['with the other key of a rotation', () => push({ key: OLD_KEY })],
    ['with the longest allowed delay', () => push({ echo: NOW_NS - AGE_MAX_NS })],
    ['with the largest allowed clock drift', () => push({ echo: NOW_NS + AGE_MAX_NS })],
  ])('stores a push %s', ([, send]) => {
    expect([send(), stored()]).toEqual([true, { live: 2, open: 5, underWay: 0 }])
  })

  it.for<[string, () => boolean]>([
    ["with another cluster's key", () => push({ key: FOREIGN_KEY })],
    ['with the zeros of an unused key', () => push({ key: Buffer.alloc(16) })],
    ["from the sender's previous daemon", () => push({ from: OTHER_NONCE })],
    ["to another node, or this node's previous daemon", () => push({ to: OTHER_NONCE })],
    ['that is reflected', () => push({ from: table.nonce, to: NONCE })],
    ['from a node that advertises none', () => receive(packetOf(message({ from: '0'.repeat(16) }), '10.2.0.1'))],
    ['from a client', () => receive(packetOf(message(), '10.9.0.9'))],
    ['that was delayed', () => push({ echo: NOW_NS - AGE_MAX_NS - 1n })],
    ['from the future', () => push({ echo: NOW_NS + AGE_MAX_NS + 1n })],
    ['whose echo matches only in 32 bits', () => push({ echo: NOW_NS + (1n << 32n) })],
    ['with a negative count', () => push({ live: -1 })],
    ['with too large a count', () => push({ open: at.PUSH_COUNT_MAX + 1 })],
  ])('rejects a push %s', ([, send]) => {
    expect([send(), stored()]).toEqual([false, undefined])
  })

  it('rejects every truncation and every changed byte', () => {
    for (let i = 4; i < message().length; i++) {
      const valid = message()
      expect(receive(packetOf(valid.subarray(0, i)))).toBe(false)
      expect(receive(packetOf(withByte(Uint8Array.from(valid), i, valid[i]! ^ 1)))).toBe(false)
    }
    expect(stored()).toBeUndefined()
  })

  it('stores only valid counts from damaged pushes with a correct tag', () =>
    fuzz({
      valid: [message().subarray(4, 20)],
      parse: (bytes) => {
        const [service = 0, live = 0, open = 0, opened = 0] = new Uint32Array(
          Uint8Array.from(Buffer.concat([bytes], 16)).buffer,
        )
        const before = stored()
        const isAccepted = push({ service, live, open, opened })
        if (isAccepted) expect(Math.max(live, open)).toBeLessThanOrEqual(at.PUSH_COUNT_MAX)
        expect(stored()).toEqual(isAccepted && service === SERVICE ? { live, open, underWay: 0 } : before)
        return isAccepted
      },
    }))

  it('keeps the latest counts despite replays, reordering and other services', () => {
    const sequence = [{ sent: 5n }, { sent: 5n }, { sent: 4n, open: 0 }, { sent: 6n, open: 0, service: SERVICE + 1 }]
    expect([sequence.map((one) => push(one)), stored()?.open]).toEqual([[true, false, false, true], 5])
  })

  it('forgets the counts of a restarted peer, whose clock may start again', () => {
    push({ sent: 5n })
    table.setPeers([{ member: B, nonce: OTHER_NONCE }])
    expect([stored(), push({ sent: 6n }), push({ sent: 1n, from: OTHER_NONCE })]).toEqual([undefined, false, true])
  })

  it('counts a redirected connection until a push includes it', () => {
    counts().addOpened(B, 3)
    expect([1, 2, 9].map((opened) => push({ opened }) && stored()?.underWay)).toEqual([2, 1, 0])
  })

  it("sends no counts before it knows the peer's clock, and repeats clock messages only while one is missing", () => {
    const clockMessages = (...timesMs: number[]) => timesMs.map((ms) => sentBy(() => table.exchangeClocks(ms)))
    expect([change(0, 1), clockMessages(0, 100, 500, 1_000)]).toEqual([0, [1, 0, 1, 0]])
    push({ service: 0, echo: 0n })
    expect([clockMessages(2_000, 59_000, 60_000), change(0, 1)]).toEqual([[1, 0, 1], 1])
  })

  it.for([P1, VIP_IPV6])('makes a clean push from a GSO packet of %s, which arrives intact', async (host) => {
    const server = createServer().listen(80)
    onTestFinished(() => void server.close())
    enter(namespaceFile(WIRE))
    const client = connect({ host, port: 80 })
    const [socket] = (await once(server, 'connection')) as [Socket]
    enter(namespaceFile(NODE))
    push({ service: 0 })
    counts().addOpened(SELF, 7)
    expect(sentBy(() => socket.end(pattern(10_000)))).toBe(1)
    expect(await buffer(client)).toEqual(Buffer.from(pattern(10_000)))
    const frame = Buffer.from((await eventually('a push', nextPush, Boolean))!)
    const times = { sent: NOW_NS, echo: peerNs }
    const payload = Buffer.concat([message({ ...times, live: 0, open: 7, from: table.nonce, to: NONCE })], 76)
    const header = { source: OWN, destination: PEER, protocol: 253, id: 0, ttl: 64, dontFragment: true }
    expect(frame.subarray(14)).toEqual(Buffer.from(ipPacket(header, payload)))
    expect(String(sh(`ip netns exec ${WIRE} nstat -as TcpInCsumErrors`))).not.toMatch(/Csum/u)
  })

  it('is silent within the slack, and exact beyond it', () => {
    push({ service: 0 })
    table.configure(SET, { ...EXACT, liveSlack: 2, openSlack: 1 })
    expect([0, 1, -1, 1, 1, 1, -1, -1, -1].map((open) => change(0, open))).toEqual([0, 0, 0, 0, 1, 1, 1, 1, 0])
    expect([2, 1, -1, -2].map((live) => change(live, 0))).toEqual([0, 1, 0, 1])
    table.configure(SET, { ...EXACT, liveSlack: Infinity })
    expect([change(9, 0), change(0, 1), change(-9, 0)]).toEqual([0, 1, 0])
  })

  it('limits the rate, and lets the daemon send what was suppressed', () => {
    push({ service: 0 })
    const sent = sentBy(() => Array.from({ length: 1_000 }, () => change(0, 1)))
    expect(sent).toBe(64)
    counts().addOpened(SELF, 1)
    h.passUnread(10)
    expect(sentBy(() => table.send(SET))).toBe(1)
    expect(table.pushed(SET).open).toBe(1_001)
  })

  it('is silent during a SYN flood and after the lease has expired', () => {
    push({ service: 0 })
    memory.words[at.METER.isFlooded / 4] = 1
    expect(change(0, 1)).toBe(0)
    memory.words[at.METER.isFlooded / 4] = 0
    expect(change(0, 0)).toBe(1)
    h.stopWorker()
    h.keepUp()
    expect(change(0, 1)).toBe(0)
  })
})
