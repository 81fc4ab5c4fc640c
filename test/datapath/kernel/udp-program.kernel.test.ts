/** Tests the UDP encapsulation and decapsulation programs frame by frame with BPF_PROG_TEST_RUN. */
import { afterAll, beforeAll, describe, expect, it, test } from 'vitest'
import { AddressMap, addressBytes } from '../../../datapath/kernel/loader/address-map.ts'
import { loadObject } from '../../../datapath/kernel/loader/libbpf.ts'
import { ipv4HeaderValid, setIpv4Checksum } from '../../../datapath/packet/checksum.ts'
import { runBpfProgram } from '../../../lab/harness/bpf-calls.ts'
import { frame, GOOD, ipv6Packet, tunnel, type FrameFields } from './fallback-frames.ts'

const PORT = 7_600
const HERE = '10.0.0.2'
/** Address by which members know this host: the provider translates it. */
const KNOWN_AS = '203.0.113.2'
const MEMBER = '203.0.113.1'
const MEMBER_PORT = 7_601
const OUTER_AT = 14
const CHECKSUM_AT = 24
const UDP_AT = 34
const PASSED_ON = 0xffffffff // TC_ACT_UNSPEC

const constants = new Uint8Array(12)
constants.set(addressBytes(KNOWN_AS), 0)
constants.set(addressBytes(HERE), 4)
new DataView(constants.buffer).setUint16(8, PORT)
const members = new AddressMap('members')
const load = () => loadObject({ path: 'udp.bpf.o', programs: ['dpr_wrap', 'dpr_unwrap'], maps: ['members'], constants })
let object: ReturnType<typeof load>
beforeAll(() => {
  object = load()
  members.replace(new Map([[MEMBER, MEMBER_PORT]]))
  members.fill(object.maps.members)
})
afterAll(() => object.close())

const wrap = (bytes: Uint8Array, gsoBytes = 0) => runBpfProgram(object.programs.dpr_wrap, bytes, gsoBytes)
const unwrap = (bytes: Uint8Array) => runBpfProgram(object.programs.dpr_unwrap, bytes)
const leaving: FrameFields = { ...GOOD, outerSource: KNOWN_AS, outerDestination: MEMBER }
/** Packet that a member sent, as it arrives here. */
function arriving(inner: Uint8Array, change: (bytes: Buffer) => void = () => undefined): Buffer {
  const header = Buffer.alloc(8)
  header.writeUInt16BE(50_000, 0)
  header.writeUInt16BE(PORT, 2)
  header.writeUInt16BE(8 + inner.length, 4)
  const fields = { ...GOOD, outerProtocol: 17, outerSource: MEMBER, outerDestination: HERE }
  const bytes = tunnel(fields, Buffer.concat([header, inner]))
  const checksum = bytes.readUInt16BE(CHECKSUM_AT)
  change(bytes)
  if (bytes.readUInt16BE(CHECKSUM_AT) === checksum) setIpv4Checksum(bytes, OUTER_AT, UDP_AT - OUTER_AT)
  return bytes
}
const inner = frame(GOOD).subarray(UDP_AT)

describe.each([
  ['IPv4', inner, 4],
  ['IPv6', ipv6Packet({}), 41],
])('a tunnel packet with %s inside', (_name, inside, outerProtocol) => {
  it('leaves in UDP, with the local source address', () => {
    const { verdict, frame: bytes } = wrap(tunnel({ ...leaving, outerProtocol }, inside))
    expect(verdict).toBe(PASSED_ON)
    const outer = bytes.subarray(OUTER_AT, UDP_AT)
    expect([outer[9], outer.readUInt16BE(2), [...outer.subarray(12, 20)]]).toEqual([
      17,
      28 + inside.length,
      [...addressBytes(HERE), ...addressBytes(MEMBER)],
    ])
    expect(ipv4HeaderValid(outer, 0, 20)).toBe(true)
    const [source, ...others] = [0, 2, 4, 6].map((at) => bytes.readUInt16BE(UDP_AT + at))
    expect(source).toBeGreaterThanOrEqual(49_152)
    expect(others).toEqual([MEMBER_PORT, 8 + inside.length, 0])
    expect(bytes.subarray(UDP_AT + 8)).toEqual(Buffer.from(inside))
  })

  it('is restored exactly on arrival', () => {
    const { verdict, frame: bytes } = unwrap(arriving(inside))
    expect(verdict).toBe(PASSED_ON)
    expect(bytes).toEqual(tunnel({ ...GOOD, outerProtocol, outerSource: MEMBER, outerDestination: HERE }, inside))
  })
})

describe('leaves unchanged', () => {
  test.each<[string, Partial<FrameFields>]>([
    ['a packet outside a tunnel', { outerProtocol: 6 }],
    ['a tunnel packet to another host', { outerDestination: '203.0.113.9' }],
    ['a tunnel packet from another source', { outerSource: HERE }],
    ['a fragment', { outerFragment: 0x2000 }],
  ])('%s', (_name, fields) => {
    const bytes = frame({ ...leaving, ...fields })
    expect(wrap(bytes)).toEqual({ verdict: PASSED_ON, frame: bytes })
  })
})

describe('is left to the host', () => {
  test.each<[string, (bytes: Buffer) => void]>([
    ['another port', (bytes) => bytes.writeUInt16BE(PORT + 1, UDP_AT + 2)],
    ['an unknown sender', (bytes) => bytes.writeUInt8(9, OUTER_AT + 15)],
    ['another address of this host', (bytes) => bytes.writeUInt8(9, OUTER_AT + 19)],
    ['a nonzero UDP checksum, which tunnels never use', (bytes) => bytes.writeUInt16BE(1, UDP_AT + 6)],
    ['a wrong outer header checksum', (bytes) => bytes.writeUInt16BE(bytes.readUInt16BE(CHECKSUM_AT) ^ 1, CHECKSUM_AT)],
    ['a payload that is not an IP packet', (bytes) => bytes.writeUInt8(0x15, UDP_AT + 8)],
    ['a fragment', (bytes) => bytes.writeUInt16BE(0x2000, OUTER_AT + 6)],
  ])('%s', (_name, change) => {
    const bytes = arriving(inner, change)
    expect(unwrap(bytes)).toEqual({ verdict: PASSED_ON, frame: bytes })
  })
})
