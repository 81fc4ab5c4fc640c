/** What the request meter takes for a connection, and how a node in slow start scores, with the real eBPF programs. */
import { execFileSync } from 'node:child_process'
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, it } from 'vitest'
import { Delivery } from '../../../datapath/delivery/delivery.ts'
import { Mapping } from '../../../datapath/kernel/loader/bpf-maps.ts'
import { meterTime } from '../../../datapath/requests/clock.ts'
import {
  METER,
  METER_BUCKET,
  METER_BUCKET_BITS,
  METER_WAYS,
  METERED,
} from '../../../datapath/requests/layout.generated.ts'
import type { LiveChoice } from '../../../datapath/requests/live-choice.ts'
import { LivePlacement } from '../../../datapath/requests/live-placement.ts'
import { runBpfProgram } from '../../../lab/harness/bpf-calls.ts'
import { B, C, Harness, P1, SELF, tableOf } from '../../../lab/harness/core-harness.ts'
import { frameOf, KernelHarness } from '../../../lab/harness/kernel-harness.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'
import { type TcpFields, tcpPacket } from '../../../lab/harness/packets.ts'
import { monotonicMs } from '../../../system/linux/libc.ts'

const LOOPBACK = { name: 'lo', ifindex: 1, mac: '00:00:00:00:00:00', address: '10.1.0.1' }
const COUNT = 300
const COOKIE = 5_000

let delivery: Delivery
let deliveryMaps: Delivery['maps']
let memory: Mapping
let live: LiveChoice

beforeAll(() => {
  enterOwnNetworkNamespace()
  execFileSync('tc', ['qdisc', 'add', 'dev', 'lo', 'clsact'])
  delivery = new Delivery([], 0)
  delivery.slots.assign([{ protocol: 'tcp', port: 80 }])
  delivery.attach({ device: 'dpr0', interfaces: [LOOPBACK], vips: [], clamps: [] })
  deliveryMaps = delivery.maps
  memory = new Mapping(deliveryMaps.meter, METER.bytes)
  live = delivery.meter.sets[0]!
  delivery.meter.setMembers(SELF, C)
})
beforeEach(() => {
  delivery.meter.configure(new Map())
  delivery.meter.configure(new Map([['web', [1]]]))
  memory.words[METER.isFlooded / 4] = 0
  memory.words[METER.forged / 4] = 0
  memory.words[METER.forgedAt / 4] = meterTime(monotonicMs() - 60_000)
})
afterEach(() => KernelHarness.closeAll())
afterAll(() => {
  memory.close()
  delivery.close()
})

const run = (program: 'dpr_from_tun' | 'dpr_depart' | 'dpr_arrive', fields: TcpFields) =>
  void runBpfProgram(delivery.program(program), frameOf(tcpPacket(fields)))
const client = (sourcePort: number, fields: TcpFields) => run('dpr_from_tun', { sourcePort, ...fields })
const server = (destinationPort: number, fields: TcpFields) =>
  run('dpr_depart', { source: P1, destination: '10.9.0.9', sourcePort: 80, destinationPort, ...fields })

function synAndReply(port: number): void {
  client(port, { flags: 'S' })
  server(port, { flags: 'SA', sequence: COOKIE })
}
function complete(port: number): void {
  synAndReply(port)
  client(port, { flags: 'A', acknowledgement: COOKIE + 1 })
}
function forge(port: number, payload = new Uint8Array()): void {
  synAndReply(port)
  client(port, { flags: 'A', acknowledgement: 77, payload })
  server(port, { flags: 'R', sequence: 77 })
}

/** Opens `COUNT` flows, and reads the meter when they have this age, however long the opening took. */
function afterOpening(open: (port: number) => void, ageMs: number) {
  for (let port = 1; port <= COUNT; port++) open(port)
  return delivery.meter.read(setAges(ageMs), () => Infinity).get('web')!
}
function setAges(ageMs: number): number {
  const nowMs = monotonicMs()
  for (let bucket = 0; bucket < 2 ** METER_BUCKET_BITS; bucket++) {
    const flows = METER.buckets + bucket * METER_BUCKET.bytes + METER_BUCKET.flows
    for (let way = 0; way < METER_WAYS; way++)
      memory.words[(flows + way * METERED.bytes + METERED.since) / 4] = meterTime(nowMs - ageMs)
  }
  return nowMs
}
const isFlooded = () => memory.words[METER.isFlooded / 4] === 1

function placing(datapath: string, bases: readonly number[], table: Parameters<typeof tableOf>[0] = {}): Harness {
  bases.forEach((base, member) => live.setTerms(member, { base, capacity: 1, penalty: 0 }))
  live.setLimits({ keepUpTo: 1.5 })
  live.setPlacing(true)
  const options = { live: new LivePlacement(memory.words, monotonicMs), deliveryMaps }
  const harness = datapath === 'TUN' ? new Harness({}, 1_024, options) : new KernelHarness({}, 1_024, options)
  const services = [{ protocol: 6 as const, port: 80, slot: 1, table: 0 }]
  harness.change({ services, tables: [tableOf({ localLimit: 1, ...table })] })
  return harness
}

it.each<[string, open: (port: number) => void, ageMs: number, isFlood: boolean]>([
  ['silent connections are no flood', complete, 600, false],
  ['handshakes of distant clients are no flood', synAndReply, 400, false],
  ['overdue handshakes are a flood', synAndReply, 600, true],
  ['forged ACKs are a flood', forge, 600, true],
])('%s', (_title, open, ageMs, isFlood) => {
  afterOpening(open, ageMs)
  expect(isFlooded()).toBe(isFlood)
})

it.each([0, 80])('a forged ACK with %i bytes is no connection and no request, and its RST no response', (bytes) => {
  const reading = afterOpening((port) => forge(port, new Uint8Array(bytes)), 0)
  expect(reading).toMatchObject({ forged: COUNT, opened: 0, brief: 0, opening: 0, waiting: 0, responses: 0 })
  expect([live.live(SELF), live.opened(SELF)]).toEqual([0, 0])
})

it('during a flood, a local connection counts once, from the end of its handshake', () => {
  afterOpening(synAndReply, 600)
  const counts = [synAndReply, forge, complete, (port: number) => client(port, { flags: 'A' })].map((step) => {
    step(COUNT + 1)
    return live.opened(SELF) - COUNT
  })
  expect(counts).toEqual([0, 0, 1, 1])
})

describe.each(['eBPF', 'TUN'])('the %s datapath', (datapath) => {
  it.each([
    ['from its ACK', synAndReply, 1],
    ['not at all if the flood forges ACKs', forge, 0],
  ])('counts a redirected connection during a flood %s', (_title, flood, count) => {
    const harness = placing(datapath, [9, 0, 9])
    afterOpening(flood, 600)
    expect(harness.send(tcpPacket({ sourcePort: 40_000 }))).toBe('mac b')
    expect([live.live(B), live.opened(B)]).toEqual([0, 0])
    run('dpr_arrive', { sourcePort: 40_000, flags: 'A', acknowledgement: 7 })
    expect([live.live(B), live.opened(B)]).toEqual([count, count])
  })

  it.each<[string, ramp: number, bases: number[], ring: number[], verdict: string]>([
    ['redirects from an idle node at a quarter of its capacity', 0.25, [0, 2, 9], [B, C], 'mac b'],
    ['keeps the flow there if the peers have over four times its load', 0.25, [0, 4, 9], [B, C], 'local'],
    ['keeps the flow there in its own ring slot', 0.25, [0, 2, 9], [B, C, SELF], 'local'],
    ['keeps it on an idle node at three quarters of its capacity', 0.75, [0, 0, 0], [B, C], 'local'],
  ])('in slow start %s', (_title, ramp, bases, ring, verdict) => {
    expect(placing(datapath, bases, { ramp, ring: Uint16Array.from(ring) }).send(tcpPacket({}))).toBe(verdict)
  })
})
