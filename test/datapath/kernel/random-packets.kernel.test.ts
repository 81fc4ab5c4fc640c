/**
 * Fuzzes the eBPF programs with random packets. `FUZZ_SEED=N` repeats a failed run, and `FUZZ_COUNT=1000000` sets the
 * number of packets.
 */
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { AddressMap } from '../../../datapath/kernel/loader/address-map.ts'
import { ScreeningMap } from '../../../datapath/kernel/fallback-screening.ts'
import { loadObject } from '../../../datapath/kernel/loader/libbpf.ts'
import { put16, put32, u16, u32 } from '../../../system/ip/bytes.ts'
import { ipv4HeaderValid, setIpv4Checksum } from '../../../datapath/packet/checksum.ts'
import { runBpfProgram } from '../../../lab/harness/bpf-calls.ts'
import { Harness, P1, P2 } from '../../../lab/harness/core-harness.ts'
import { frameOf, KernelHarness } from '../../../lab/harness/kernel-harness.ts'
import { mulberry32 } from '../../../lab/load/load.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { BothDeciders } from './both-deciders.ts'
import { restrict } from '../rules/client-filters.ts'
import { NODES, OWN, RandomPackets } from './random-packets.ts'

const PACKETS_EACH = 10_000
const COUNT = Number(process.env['FUZZ_COUNT'] ?? 60_000)
const FIRST_SEED = Number(process.env['FUZZ_SEED'] ?? 1)
const SEEDS = process.env['FUZZ_SEED'] === undefined ? Math.ceil(COUNT / PACKETS_EACH) : 1
const ETHERNET_BYTES = 14
const OUTER_BYTES = 20
const TC_ACT_OK = 0
const TC_ACT_SHOT = 2
const TC_ACT_REDIRECT = 7
const TC_ACT_UNSPEC = 0xffff_ffff

it('the program and the core agree on verdict, reason, output bytes and flow state', () => {
  const reached = new Map<string, number>()
  for (let seed = FIRST_SEED; seed < FIRST_SEED + SEEDS; seed++) {
    const both = new BothDeciders(seed)
    try {
      both.run(PACKETS_EACH)
    } finally {
      KernelHarness.closeAll()
    }
    for (const [verdict, count] of both.reached) reached.set(verdict, (reached.get(verdict) ?? 0) + count)
  }
  // A program that leaves everything to the worker would agree, too.
  for (const verdict of [
    'local',
    'sent',
    'drop inner-outside',
    'drop inner-reply',
    'drop denied',
    'drop banned',
    'drop not-backend',
  ]) {
    expect(reached.get(verdict), verdict).toBeGreaterThan(20 * SEEDS)
  }
})

it('both count a handshake that completes after a stateless ring has become empty', () => {
  try {
    expect(() => new BothDeciders(58).run(1_500)).not.toThrow()
  } finally {
    KernelHarness.closeAll()
  }
})

/** Yields the IPv4 packets that a test run takes, with what a failure has to name. */
function* packets(): Generator<[packet: Uint8Array, name: string]> {
  const random = new RandomPackets(mulberry32(FIRST_SEED))
  for (let i = 1; i <= PACKETS_EACH; i++) {
    const { packet } = random.next()
    if (packet.length < OUTER_BYTES || packet[0]! >> 4 === 6) continue
    yield [packet, `seed ${FIRST_SEED}, packet ${i}: ${Buffer.from(packet).toString('hex')}`]
  }
}

/** Whether a packet is a tunnel by its outer header, which has no options and is no fragment. */
function isTunnel(packet: Uint8Array): boolean {
  return packet[0] === 0x45 && (packet[9] === 4 || packet[9] === 41) && (u16(packet, 6) & 0x3fff) === 0
}

describe('UDP-encapsulated packets', () => {
  const PORT = 7_600
  const constants = new Uint8Array(12)
  put32(constants, 0, parseIpv4(OWN))
  put32(constants, 4, parseIpv4(OWN))
  put16(constants, 8, PORT)
  const load = () =>
    loadObject({ path: 'udp.bpf.o', programs: ['dpr_wrap', 'dpr_unwrap'], maps: ['members'], constants })
  let object: ReturnType<typeof load>
  beforeAll(() => {
    object = load()
    const members = new AddressMap('members')
    // This host is among the members, so packets that leave for it come back.
    members.replace(new Map([[OWN, PORT]]))
    members.fill(object.maps.members)
  })
  afterAll(() => object.close())

  it('are restored exactly on arrival, and other packets are unchanged', () => {
    const counts = { wrapped: 0, others: 0 }
    for (const [packet, name] of packets()) {
      // Half of all tunnels get this host as their source.
      if (isTunnel(packet) && ipv4HeaderValid(packet, 0, OUTER_BYTES) && packet.length % 2 === 0) {
        put32(packet, 12, parseIpv4(OWN))
        setIpv4Checksum(packet, 0, OUTER_BYTES)
      }
      const before = Buffer.from(frameOf(packet))
      const wrapped = runBpfProgram(object.programs.dpr_wrap, before)
      expect(wrapped.verdict, name).toBe(TC_ACT_UNSPEC)
      const isOurs = isTunnel(packet) && u32(packet, 12) === parseIpv4(OWN) && u32(packet, 16) === parseIpv4(OWN)
      if (!isOurs) {
        counts.others++
        expect(wrapped.frame.equals(before), name).toBe(true)
        expect(runBpfProgram(object.programs.dpr_unwrap, before).frame.equals(before), name).toBe(true)
        continue
      }
      expect(wrapped.frame.length, name).toBe(before.length + 8)
      // The program unwraps only tunnels that are right inside, as the host's own stack does: the version inside says which
      // protocol it is, and the outer header how long.
      const isRight = packet[OUTER_BYTES]! >> 4 === (packet[9] === 4 ? 4 : 6) && u16(packet, 2) === packet.length
      if (!isRight || !ipv4HeaderValid(packet, 0, OUTER_BYTES)) continue
      counts.wrapped++
      expect(runBpfProgram(object.programs.dpr_unwrap, wrapped.frame).frame.equals(before), name).toBe(true)
    }
    expect(counts.wrapped).toBeGreaterThan(500)
    expect(counts.others).toBeGreaterThan(500)
  })
})

describe('without a daemon', () => {
  const SETS = { own: [OWN], members: NODES, clear: NODES, published: [P1, P2] } as const
  const NAMES = ['own', 'members', 'clear', 'published'] as const
  const load = () =>
    loadObject({
      path: 'fallback.bpf.o',
      programs: ['dpr_decap'],
      maps: [...NAMES, 'prefixes'],
      entries: Object.fromEntries(NAMES.map((name) => [name, 16])),
    })
  let object: ReturnType<typeof load>
  beforeAll(() => {
    object = load()
    for (const name of NAMES) {
      const addresses = new AddressMap(name)
      addresses.replace(SETS[name])
      addresses.fill(object.maps[name])
    }
  })
  afterAll(() => object.close())

  /** Verdicts of the core on tunnels that no member would send, whatever they carry. */
  const REFUSED = /^drop (ipip-(stranger|fragment|ecn|inner-(source|destination|protocol))|ip-checksum|denied|banned)/

  it('decapsulates the same packets as the core and leaves all others unchanged', () => {
    const h = restrict(new Harness({ localLimit: Infinity }), { deny: ['10.9.0.2/31'] }, ['10.9.0.5/32'])
    const screening = new ScreeningMap()
    screening.replace(h.snapshot)
    screening.fill(object.maps.prefixes)
    let [delivered, excluded] = [0, 0]
    for (const [packet, name] of packets()) {
      const before = Buffer.from(frameOf(packet))
      const { verdict, frame } = runBpfProgram(object.programs.dpr_decap, before)
      if (verdict === TC_ACT_SHOT) {
        excluded++
        expect(h.send(packet.slice(), { checksumKnown: true }), name).toMatch(/^drop /u)
      }
      if (verdict !== TC_ACT_OK) {
        expect(frame.equals(before), name).toBe(true)
        continue
      }
      delivered++
      expect(isTunnel(packet), name).toBe(true)
      // The host's stack checks the inner header itself, so its checksum is made right for the core.
      const inner = packet.slice()
      if (inner[OUTER_BYTES]! >> 4 === 4) setIpv4Checksum(inner, OUTER_BYTES, 4 * (inner[OUTER_BYTES]! & 15))
      expect(h.send(inner, { checksumKnown: true }), name).not.toMatch(REFUSED)
      const innerBytes = packet[9] === 4 ? u16(packet, OUTER_BYTES + 2) : 40 + u16(packet, OUTER_BYTES + 4)
      expect(innerBytes, name).toBeLessThanOrEqual(u16(packet, 2) - OUTER_BYTES)
      const left = frame.subarray(ETHERNET_BYTES)
      // The packet is the one in the tunnel, but for a congestion mark.
      const changed = [...left].filter((byte, at) => byte !== packet[OUTER_BYTES + at])
      expect([left.length, changed.length <= 3], name).toEqual([packet.length - OUTER_BYTES, true])
    }
    expect(delivered).toBeGreaterThan(400)
    expect(excluded).toBeGreaterThan(20)
  })
})

describe('on the WireGuard device', () => {
  const load = () =>
    loadObject({
      path: 'wg-ingress.bpf.o',
      programs: ['dpr_inlet'],
      maps: [],
      constants: Uint8Array.of(1, 0, 0, 0, 2, 0, 0, 0, 0, 1, 0, 0),
    })
  let object: ReturnType<typeof load>
  beforeAll(() => {
    object = load()
  })
  afterAll(() => object.close())

  it('tunnel packets get an Ethernet header, and all others are dropped', () => {
    for (const [packet, name] of packets()) {
      const before = Buffer.from(frameOf(packet))
      const { verdict, frame } = runBpfProgram(object.programs.dpr_inlet, before)
      const isCarried = packet[9] === 4 || packet[9] === 41
      expect(verdict, name).toBe(isCarried ? TC_ACT_REDIRECT : TC_ACT_SHOT)
      expect(frame.subarray(isCarried ? ETHERNET_BYTES : 0).equals(before), name).toBe(true)
    }
  })
})
