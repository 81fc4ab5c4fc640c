/**
 * Tests the fallback decapsulator frame by frame with BPF_PROG_TEST_RUN, without devices or namespaces: first named
 * cases, then random frames against a reference model.
 */
import * as fc from 'fast-check'
import { afterAll, beforeAll, beforeEach, describe, expect, test } from 'vitest'
import { type Screening, ScreeningMap } from '../../../datapath/kernel/fallback-screening.ts'
import { loadObject } from '../../../datapath/kernel/loader/libbpf.ts'
import { runBpfProgram as run } from '../../../lab/harness/bpf-calls.ts'
import { icmpError, ipPacket, ipv6Of, pattern, tcpPacket, udpPacket, useFamily } from '../../../lab/harness/packets.ts'
import { formatIpv4, formatIpv6, ipNumber } from '../../../system/ip/ip-text.ts'
import { frame, GOOD, ipv6Packet, PAYLOAD_PORT, stripped, tunnel, type FrameFields } from './fallback-frames.ts'
import { block } from '../rules/client-filters.ts'
import { AddressMap } from '../../../datapath/kernel/loader/address-map.ts'

const OWN = ['10.1.0.2', '172.16.0.2', '200.0.0.2']
const MEMBERS = ['10.1.0.1', '10.1.0.3', '200.0.0.1']
/** A member that may not send tunnels in clear. */
const SILENT = '10.1.0.4'
const VIPS = ['10.1.0.101', '203.0.113.7']
const VIP_IPV6 = '2001:db8:1::101'
const PASSED = 0xffffffff // TC_ACT_UNSPEC
const DELIVERED = 0 // TC_ACT_OK
const DROPPED = 2 // TC_ACT_SHOT

const SETS = {
  own: OWN,
  members: [...MEMBERS, SILENT],
  clear: MEMBERS,
  published: [
    ...VIPS,
    ...[VIP_IPV6, ...VIPS.map((one) => formatIpv6(ipv6Of(one)))].map((one) => formatIpv4(ipNumber(one))),
  ],
}
const NAMES = ['own', 'members', 'clear', 'published'] as const
const load = () =>
  loadObject({
    path: 'fallback.bpf.o',
    programs: ['dpr_decap', 'dpr_decap_inlet'],
    maps: [...NAMES, 'prefixes'],
    entries: Object.fromEntries(NAMES.map((name) => [name, 16])),
  })
const OPEN: Screening = { services: [{ protocol: 6, port: PAYLOAD_PORT, table: 0 }] }
const screening = new ScreeningMap()
const senders = new AddressMap('clear')
let object: ReturnType<typeof load>
let program = -1

beforeAll(() => {
  object = load()
  program = object.programs.dpr_decap
  for (const name of NAMES) {
    const addresses = name === 'clear' ? senders : new AddressMap(name)
    addresses.replace(SETS[name])
    addresses.fill(object.maps[name])
  }
  screening.fill(object.maps.prefixes)
})
beforeEach(() => screening.replace(OPEN))
afterAll(() => object.close())

describe('decapsulated and delivered', () => {
  test.each<[string, Partial<FrameFields>]>([
    ["a peer's IPIP packet to the node IP", {}],
    ['to another address of this host', { outerDestination: '172.16.0.2' }],
    [
      'addresses above 128.0.0.0',
      { outerSource: '200.0.0.1', outerDestination: '200.0.0.2', innerSource: '223.255.255.255' },
    ],
    ['to another VIP', { innerDestination: '203.0.113.7' }],
    ['from 240.0.0.0/4, which Linux treats as unicast', { innerSource: '240.0.0.1' }],
    ['from 255.255.255.254', { innerSource: '255.255.255.254' }],
    ['from a client on a peer', { innerSource: '10.1.0.3' }],
    ["from the tunnel's source address", { innerSource: '10.1.0.1' }],
    ['outer DF clear', { outerFragment: 0 }],
    ['a full frame', { payloadBytes: 1_440 }],
    ['outer ECT(0), inner ECT(0)', { outerTos: 2, innerTos: 2 }],
    ['outer DSCP differs from the inner one', { outerTos: 0xb8, innerTos: 0x28 }],
  ])('%s', (_name, change) => {
    const fields = { ...GOOD, ...change }
    expect(run(program, frame(fields))).toEqual({ verdict: DELIVERED, frame: stripped(fields) })
  })
})

describe('RFC 6040: an outer congestion mark', () => {
  test.each<[string, number, number]>([
    ['marks ECT(0)', 0x02, 0x03],
    ['marks ECT(1)', 0x01, 0x03],
    ['stays on CE', 0x03, 0x03],
    ['leaves DSCP alone', 0xb9, 0xbb],
  ])('%s', (_name, innerTos, marked) => {
    const fields = { ...GOOD, outerTos: 3, innerTos }
    expect(run(program, frame(fields))).toEqual({ verdict: DELIVERED, frame: stripped(fields, marked) })
  })
  test('drops packets that are not ECN-capable', () => {
    expect(run(program, frame({ ...GOOD, outerTos: 3, innerTos: 0xb8 })).verdict).toBe(DROPPED)
  })
})

describe('a 6in4 packet', () => {
  const packet = (changes: Parameters<typeof ipv6Packet>[0] = {}): Buffer => ipv6Packet(changes)
  const GOOD_IPV6: FrameFields = { ...GOOD, outerProtocol: 41 }

  test.each([
    ['as it came', 0, 0, 0],
    ['with ECT(0)', 2, 2, 2],
    ['with a congestion mark', 3, 2, 3],
  ])('is decapsulated and delivered %s', (_name, outerTos, trafficClass, delivered) => {
    const { verdict, frame: left } = run(program, tunnel({ ...GOOD_IPV6, outerTos }, packet({ trafficClass })))
    expect(verdict).toBe(DELIVERED)
    expect(Buffer.from(left.subarray(14)).toString('hex')).toBe(packet({ trafficClass: delivered }).toString('hex'))
  })
  test('with a congestion mark is dropped if it is not ECN-capable', () => {
    expect(run(program, tunnel({ ...GOOD_IPV6, outerTos: 3 }, packet())).verdict).toBe(DROPPED)
  })
  test.each<[string, Partial<FrameFields>, Buffer]>([
    ['from an unknown sender', { outerSource: '10.1.0.9' }, packet()],
    ['unencrypted, from a peer that uses WireGuard', { outerSource: SILENT }, packet()],
    ['to an address that is not a VIP', {}, packet({ destination: '2001:db8:1::102' })],
    ['from loopback', {}, packet({ source: '::1' })],
    ['from a group', {}, packet({ source: 'ff02::1' })],
    ['from a link-local address', {}, packet({ source: 'fe80::1' })],
    ['that is truncated', {}, packet().subarray(0, 39)],
    ['with an IPv4 payload', {}, frame(GOOD).subarray(34)],
  ])('%s is left unchanged', (_name, changes, inner) => {
    const bytes = tunnel({ ...GOOD_IPV6, ...changes }, inner)
    expect(run(program, bytes)).toEqual({ verdict: PASSED, frame: bytes })
  })
})

describe('left unchanged', () => {
  test.each<[string, Partial<FrameFields>]>([
    ["a frame for another host's MAC", { destinationMac: [2, 0, 0, 0, 0, 9] }],
    ['a broadcast frame', { destinationMac: [255, 255, 255, 255, 255, 255] }],
    ['IPv6', { etherType: 0x86dd }],
    ['plain TCP', { outerProtocol: 6 }],
    ['IPv4 labeled as IPv6', { outerProtocol: 41 }],
    ['outer options', { outerVersionIhl: 0x46 }],
    ['outer version 6', { outerVersionIhl: 0x65 }],
    ['a first fragment', { outerFragment: 0x2000 }],
    ['a later fragment', { outerFragment: 0x0001 }],
    ['a last fragment at a large offset', { outerFragment: 0x1f00 }],
    ['a wrong outer checksum', { outerChecksumError: 1 }],
    ['a tunnel from an unknown sender', { outerSource: '10.1.0.9' }],
    ['an unencrypted tunnel packet from a peer that uses WireGuard', { outerSource: SILENT }],
    ['a tunnel packet to another host', { outerDestination: '10.1.0.3' }],
    ['a tunnel packet to a VIP', { outerDestination: '10.1.0.101' }],
    ['no ports after the inner header', { payloadBytes: 3 }],
    ['inner version 6', { innerVersionIhl: 0x65 }],
    ['to an address that is not a VIP', { innerDestination: '10.1.0.102' }],
    ['to the node IP', { innerDestination: '10.1.0.2' }],
    ['from 0.0.0.0', { innerSource: '0.0.0.0' }],
    ['from loopback', { innerSource: '127.0.0.1' }],
    ['from multicast', { innerSource: '224.0.0.1' }],
    ['from broadcast', { innerSource: '255.255.255.255' }],
    ['from this host', { innerSource: '10.1.0.2' }],
    ['from another address of this host', { innerSource: '200.0.0.2' }],
    ['from a VIP', { innerSource: '10.1.0.101' }],
  ])('%s', (_name, change) => {
    const bytes = frame({ ...GOOD, ...change })
    expect(run(program, bytes)).toEqual({ verdict: PASSED, frame: bytes })
  })

  test('an inner packet longer than the outer length', () => {
    const bytes = frame({ ...GOOD, payloadBytes: 21, outerChecksumError: 1 })
    bytes.writeUInt16BE(bytes.readUInt16BE(16) - 1, 16)
    expect(run(program, bytes)).toEqual({ verdict: PASSED, frame: bytes })
  })

  test.each([34, 40, 53])('a frame truncated after %i bytes', (bytes) => {
    const cut = frame(GOOD).subarray(0, bytes)
    expect(run(program, cut)).toEqual({ verdict: PASSED, frame: cut })
  })
})

describe('map changes apply to the next frame', () => {
  test('a peer that leaves is rejected, and a peer that joins is accepted', () => {
    const newcomer = frame({ ...GOOD, outerSource: '10.1.0.77' })
    senders.replace(['10.1.0.77'])
    expect(run(program, frame(GOOD)).verdict).toBe(PASSED)
    expect(run(program, newcomer).verdict).toBe(DELIVERED)
    senders.replace(MEMBERS)
    expect(run(program, frame(GOOD)).verdict).toBe(DELIVERED)
    expect(run(program, newcomer).verdict).toBe(PASSED)
  })
})

describe('on the WireGuard ingress device', () => {
  test.each([
    ['all peers are accepted', SILENT, DELIVERED],
    ['unknown senders are rejected', '10.1.0.9', PASSED],
  ])('%s', (_name, outerSource, verdict) => {
    expect(run(object.programs.dpr_decap_inlet, frame({ ...GOOD, outerSource })).verdict).toBe(verdict)
  })
})

describe.each([4, 6] as const)('services, access lists and bans in IPv%i', (family) => {
  const [VIP, OTHER_VIP] = VIPS as [string, string]
  const [ADMITTED, DENIED, BANNED, UNLISTED, NODE] = ['10.9.0.1', '10.9.0.9', '10.9.0.2', '10.9.1.1', '10.1.0.3']
  const verdictOn = (packet: Uint8Array, fd = program) =>
    run(fd, tunnel({ ...GOOD, outerProtocol: family === 4 ? 4 : 41 }, packet)).verdict
  const syn = (source: string, destinationPort = 80, destination = VIP) =>
    tcpPacket({ source, destination, destinationPort })
  const datagram = (source: string, destinationPort = 5_000) => udpPacket({ source, destination: VIP, destinationPort })
  const fragment = { destination: VIP, dontFragment: false, id: 7 }
  const error = (sourcePort: number) =>
    icmpError(
      { source: UNLISTED, destination: VIP },
      3,
      4,
      tcpPacket({ source: VIP, destination: ADMITTED, sourcePort }),
    )
  let wanted: Screening

  beforeEach(() => {
    useFamily(family)
    const address = ipNumber(family === 4 ? OTHER_VIP : formatIpv6(ipv6Of(OTHER_VIP)))
    wanted = {
      services: [
        { protocol: 6, port: 80, table: 0, access: 1 },
        { protocol: 6, port: 80, address, table: 0 },
        { protocol: 6, port: 81, address, table: 0, access: 0 },
        { protocol: 17, port: 4_999, lastPort: 5_100, table: 0, access: 1 },
      ],
      access: [
        { deny: [block(`${ADMITTED}/32`)] },
        { allow: [block('10.9.0.0/24'), block(`${DENIED}/32`)], deny: [block('10.9.0.8/30')] },
      ],
      nodeSources: [block(`${NODE}/32`).split('/')[0]!],
      bans: [block(`${BANNED}/32`)],
    }
    screening.replace(wanted)
  })
  afterAll(() => useFamily(4))

  test.each<[string, () => Uint8Array, number]>([
    ['an admitted client', () => syn(ADMITTED), DELIVERED],
    ['an unlisted client', () => syn(UNLISTED), DROPPED],
    ['a denied client that a longer block allows', () => syn(DENIED), DROPPED],
    ['a banned client', () => syn(BANNED), DROPPED],
    ["a node's address", () => syn(NODE), DROPPED],
    [
      "an excluded client's open connection",
      () => tcpPacket({ source: BANNED, destination: VIP, flags: 'A' }),
      DELIVERED,
    ],
    ["a VIP's own service without a list", () => syn(UNLISTED, 80, OTHER_VIP), DELIVERED],
    ['a banned client of that service', () => syn(BANNED, 80, OTHER_VIP), DROPPED],
    ['a client that a deny list lacks', () => syn(UNLISTED, 81, OTHER_VIP), DELIVERED],
    ['a client on that list', () => syn(ADMITTED, 81, OTHER_VIP), DROPPED],
    ["another VIP's port", () => syn(ADMITTED, 81), PASSED],
    ['a port that is no service', () => syn(ADMITTED, 22), PASSED],
    ['a port of the other protocol', () => datagram(ADMITTED, 80), PASSED],
    ['the first port of a range', () => datagram(ADMITTED, 4_999), DELIVERED],
    ['the last port of a range', () => datagram(ADMITTED, 5_100), DELIVERED],
    ['the port after a range', () => datagram(ADMITTED, 5_101), PASSED],
    ["an unlisted client's datagram", () => datagram(UNLISTED), DROPPED],
    ['SCTP', () => ipPacket({ source: ADMITTED, destination: VIP, protocol: 132 }, Uint8Array.of(0, 1, 0, 80)), PASSED],
    ['an ICMP error about a service', () => error(80), DELIVERED],
    ['an ICMP error about another port', () => error(22), PASSED],
    ['a later fragment', () => ipPacket({ ...fragment, protocol: 17, fragmentOffset: 64 }, pattern(8)), DELIVERED],
    [
      "an unlisted client's first fragment that ends before the TCP flags",
      () =>
        ipPacket(
          { ...fragment, source: UNLISTED, protocol: 6, moreFragments: true },
          Uint8Array.of(0, 1, 0, 80, 0, 0, 0, 0),
        ),
      DROPPED,
    ],
    [
      "an unlisted client's SYN with IP options",
      () => tcpPacket({ source: UNLISTED, destination: VIP, options: new Uint8Array(4).fill(1) }),
      DROPPED,
    ],
  ])('%s', (_name, packet, verdict) => {
    expect(verdictOn(packet())).toBe(verdict)
  })

  test("WireGuard exempts only the nodes' addresses", () => {
    const verdicts = [NODE, UNLISTED, BANNED].map((source) => verdictOn(syn(source), object.programs.dpr_decap_inlet))
    expect(verdicts).toEqual([DELIVERED, DROPPED, DROPPED])
  })

  test('changes apply to the next packet', () => {
    screening.replace({ ...wanted, access: wanted.access!.toReversed(), bans: [block(`${DENIED}/32`)] })
    const verdicts = [ADMITTED, DENIED, BANNED, UNLISTED].map((source) => verdictOn(syn(source)))
    expect(verdicts).toEqual([DROPPED, DROPPED, DELIVERED, DELIVERED])
  })
})

describe('random frames against a reference model', () => {
  const addresses = [...OWN, ...MEMBERS, ...VIPS, '0.1.2.3', '127.9.9.9', '192.0.2.9', '239.1.1.1', '240.0.0.1']
  // Good values are drawn often, so that many frames reach the last rules.
  const field = <T>(good: T, ...others: T[]) =>
    fc.oneof({ weight: 12, arbitrary: fc.constant(good) }, { weight: 1, arbitrary: fc.constantFrom(good, ...others) })
  const fields = fc.record<FrameFields>({
    destinationMac: field([0, 0, 0, 0, 0, 0], [2, 0, 0, 0, 0, 9]),
    etherType: field(0x0800, 0x86dd, 0x0806),
    outerVersionIhl: field(0x45, 0x46, 0x4f, 0x55),
    outerTos: fc.nat(255),
    outerFragment: field(0x4000, 0, 0x2000, 0x1fff, 0x8000),
    outerProtocol: field(4, 6, 17, 41, 47),
    outerSource: field(MEMBERS[0]!, ...addresses),
    outerDestination: field(OWN[0]!, ...addresses),
    outerChecksumError: field(0, 1, 0x100, 0xfffe),
    innerVersionIhl: field(0x45, 0x4f, 0x65, 0x05),
    innerTos: fc.nat(255),
    innerSource: field('192.0.2.9', ...addresses),
    innerDestination: field(VIPS[0]!, ...addresses),
    payloadBytes: fc.nat(64),
  })

  function expected(f: FrameFields): { verdict: number; frame: Buffer } {
    const untouched = { verdict: PASSED, frame: frame(f) }
    if (f.destinationMac.some((byte) => byte !== 0) || f.etherType !== 0x0800) return untouched
    if (f.outerVersionIhl !== 0x45 || f.outerProtocol !== 4 || (f.outerFragment & 0x3fff) !== 0) return untouched
    if (!OWN.includes(f.outerDestination) || !MEMBERS.includes(f.outerSource)) return untouched
    if (f.outerChecksumError !== 0 || f.innerVersionIhl >> 4 !== 4) return untouched
    // Options move the ports.
    if (!VIPS.includes(f.innerDestination) || f.payloadBytes < 4 || f.innerVersionIhl !== 0x45) return untouched
    const first = Number(f.innerSource.split('.')[0])
    if (first === 0 || first === 127 || (first >= 224 && first < 240)) return untouched
    if ([...OWN, ...VIPS].includes(f.innerSource)) return untouched
    if ((f.outerTos & 3) !== 3) return { verdict: DELIVERED, frame: stripped(f) }
    if ((f.innerTos & 3) === 0) return { verdict: DROPPED, frame: frame(f) }
    return { verdict: DELIVERED, frame: stripped(f, f.innerTos | 3) }
  }

  test('agree', async () => {
    const seen = new Set<number>()
    await fc.assert(
      fc.property(fields, (f) => {
        const result = run(program, frame(f))
        seen.add(result.verdict)
        expect(result).toEqual(expected(f))
      }),
      { seed: 2003, numRuns: 3_000 },
    )
    expect([...seen].sort((a, b) => a - b)).toEqual([DELIVERED, DROPPED, PASSED])
  })
})
