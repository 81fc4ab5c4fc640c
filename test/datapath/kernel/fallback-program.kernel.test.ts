/**
 * Tests the fallback decapsulator frame by frame with BPF_PROG_TEST_RUN, without devices or namespaces: first named
 * cases, then random frames against a reference model.
 */
import * as fc from 'fast-check'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { loadObject } from '../../../datapath/kernel/loader/libbpf.ts'
import { runBpfProgram as run } from '../../../lab/harness/bpf-calls.ts'
import { formatIpv4 } from '../../../system/ip/bytes.ts'
import { ipNumber } from '../../../system/ip/ip-text.ts'
import { frame, GOOD, ipv6Packet, stripped, tunnel, type FrameFields } from './fallback-frames.ts'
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
  published: [...VIPS, formatIpv4(ipNumber(VIP_IPV6))],
}
const NAMES = ['own', 'members', 'clear', 'published'] as const
const load = () =>
  loadObject({
    path: 'fallback.bpf.o',
    programs: ['dpr_decap', 'dpr_decap_inlet'],
    maps: NAMES,
    entries: Object.fromEntries(NAMES.map((name) => [name, 16])),
  })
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
})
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
    ['inner header with options', { innerVersionIhl: 0x46 }],
    ['no payload after the inner header', { payloadBytes: 0 }],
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
    if (!VIPS.includes(f.innerDestination)) return untouched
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
