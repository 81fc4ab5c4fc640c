/**
 * Tests node-IP mode in the eBPF programs, packet by packet: the request on the entry node, then the reply on the
 * backend node and on the entry node. Output packets are compared byte for byte, including checksums.
 */
import { afterAll, beforeAll, describe, expect, it, test } from 'vitest'
import { readDatapathState } from '../../../datapath/counters.ts'
import type { ProgramName, XdpHook } from '../../../datapath/kernel/programs.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { ipv6Number } from '../../../system/ip/ipv6-number.ts'
import type { SnapshotAddress, SnapshotMember, SnapshotTable } from '../../../datapath/snapshot.ts'
import { runBpfProgram } from '../../../lab/harness/bpf-calls.ts'
import { B, C, member, P1, vip } from '../../../lab/harness/core-harness.ts'
import { frameOf, KernelHarness, OWN_MAC } from '../../../lab/harness/kernel-harness.ts'
import {
  fixTcpChecksum,
  icmpError,
  ipipPacket,
  ipPacket,
  ipv6Of,
  pattern,
  type TcpFields,
  tcpPacket,
  udpPacket,
  useFamily,
  withByte,
} from '../../../lab/harness/packets.ts'

const ETHERNET_BYTES = 14
const OUTER_BYTES = 20
const VERDICTS: Readonly<Record<number, string>> = {
  0: 'to the stack',
  2: 'dropped',
  7: 'sent',
  0xffff_ffff: 'punted',
}

const OWN = '10.1.0.1'
const INNER = '250.1.0.1'
const ALIAS_OF_B = '250.3.0.1'
const OWN_OF_B = '10.3.0.1'
const CLIENT = '10.9.0.9'
const BY_TUNNEL: Partial<SnapshotMember> = { mode: 'ipip', ifindex: 0, mac: new Uint8Array(6), macs: [] }

const ADDRESSES: SnapshotAddress[] = [
  { ...vip(P1), role: 'announcer', flowMisses: { do: 'local' } },
  { address: parseIpv4(INNER), own: { address: parseIpv4(OWN) }, role: 'announcer', flowMisses: { do: 'local' } },
  { address: parseIpv4(ALIAS_OF_B), entryNode: B, role: 'other', flowMisses: { do: 'local' } },
]

/** Makes host a, of a cluster on a rented network. */
function host(table: Partial<SnapshotTable> = {}, hook: XdpHook = 'tc'): KernelHarness {
  const h = new KernelHarness(table, 1_024, {}, hook)
  const others = [
    member('b', '10.1.0.2', BY_TUNNEL),
    member('c', '10.2.0.1', BY_TUNNEL),
    member('d', '10.4.0.1', { ...BY_TUNNEL, encrypted: true }),
  ]
  h.change({ members: [h.snapshot.members[0], ...others], addresses: ADDRESSES })
  return h
}

/** Verdict of one program alone on a packet, and the packet that is left. */
function run(h: KernelHarness, packet: Uint8Array, program: ProgramName = 'dpr_tc', gsoBytes = 0) {
  h.keepUp()
  const { verdict, frame } = runBpfProgram(h.programs.fd(program)!, frameOf(packet), gsoBytes)
  h.keepUp()
  return { verdict: VERDICTS[verdict], packet: frame.subarray(ETHERNET_BYTES) }
}

const counters = (h: KernelHarness) => readDatapathState(h.shared).counters
const unchanged = (packet: Uint8Array, verdict: string) => ({ verdict, packet: Buffer.from(packet) })
const request = (fields: TcpFields = {}) => tcpPacket({ source: CLIENT, destination: OWN, ...fields })
const reply = (fields: TcpFields = {}) =>
  tcpPacket({
    source: INNER,
    sourcePort: 80,
    destination: CLIENT,
    destinationPort: 40_000,
    sequence: 9_000,
    acknowledgement: 1_001,
    flags: 'SA',
    ...fields,
  })

describe('on the entry node, a client packet to the node IP', () => {
  let h: KernelHarness
  beforeAll(() => {
    h = host({ ring: Uint16Array.of(B) })
  })
  afterAll(() => KernelHarness.closeAll())

  it('is tunneled to a peer with the alias address as its destination', () => {
    const fields: TcpFields[] = [
      { flags: 'S' },
      { flags: 'A', sequence: 1_001 },
      { flags: 'PA', sequence: 1_001, payload: pattern(999) },
    ]
    for (const one of fields) {
      const { verdict, packet } = run(h, request(one))
      expect(verdict).toBe('sent')
      expect(packet.subarray(OUTER_BYTES)).toEqual(Buffer.from(request({ ...one, destination: INNER, ttl: 63 })))
      expect([...packet.subarray(12, OUTER_BYTES)]).toEqual([10, 1, 0, 1, 10, 1, 0, 2])
    }
    expect(h.core.find(parseIpv4(CLIENT), parseIpv4(INNER), ((40_000 << 16) | 80) >>> 0, h.nowMs)).not.toBe(-1)
    expect(counters(h)).toMatchObject({ flowsRedirected: 1, packetsIpip: 3, packetsIn: 3 })
  })

  it('is punted if it is too large for the tunnel', () => {
    const packet = request({ flags: 'A', sequence: 1_001, payload: pattern(1_441) })
    expect(run(h, packet)).toEqual(unchanged(packet, 'punted'))
  })

  it('is left to the host if it is not for a service', () => {
    const before = counters(h)
    const others = [
      request({ destinationPort: 22 }),
      udpPacket({ destination: OWN, destinationPort: 9 }),
      icmpError({ destination: OWN }, 8, 0, pattern(56)),
    ]
    for (const packet of others) expect(run(h, packet)).toEqual(unchanged(packet, 'punted'))
    expect(counters(h)).toEqual(before)
  })

  it.each(['10.1.0.2', OWN_OF_B])('is served locally if the client is a cluster node: %s', (source) => {
    const packet = request({ source })
    expect(run(h, packet)).toEqual(unchanged(packet, 'to the stack'))
  })

  it('is delivered unchanged if it is served locally', () => {
    h.change({ tables: h.snapshot.tables.map((table) => ({ ...table, localLimit: Infinity })) })
    for (const fields of [{}, { flags: 'A', sequence: 1_001 }]) {
      const packet = request({ sourcePort: 40_001, ...fields })
      expect(run(h, packet)).toEqual(unchanged(packet, 'to the stack'))
    }
    expect(counters(h).flowsLocal).toBe(1)
  })
})

describe('on the backend node, an outgoing packet', () => {
  let h: KernelHarness
  beforeAll(() => {
    h = host()
  })
  afterAll(() => KernelHarness.closeAll())

  const from = { source: ALIAS_OF_B, destination: CLIENT }
  test.each<[name: string, packet: Uint8Array]>([
    ['TCP', reply({ ...from, payload: pattern(1_400) })],
    ['UDP without DF', udpPacket({ ...from, dontFragment: false, payload: pattern(100) })],
    ['a first fragment', ipPacket({ ...from, protocol: 17, moreFragments: true }, pattern(800))],
    ['a later fragment', ipPacket({ ...from, protocol: 17, fragmentOffset: 800 }, pattern(9))],
    ['an ICMP error', icmpError(from, 3, 3, udpPacket({ destination: ALIAS_OF_B }))],
  ])("from a peer's alias address is tunneled to that peer: %s", (_name, packet) => {
    const before = counters(h).packetsIpip
    const { verdict, packet: sent } = run(h, packet, 'dpr_egress')
    expect(verdict).toBe('sent')
    expect(sent).toEqual(Buffer.from(ipipPacket({ source: OWN, destination: '10.1.0.2' }, packet)))
    expect(counters(h).packetsIpip).toBe(before + 1)
  })

  test.each<[name: string, packet: Uint8Array]>([
    ["from this node's IP", tcpPacket({ source: OWN })],
    ["from this node's alias address", reply()],
    ["from 240/4, but not a peer's alias", reply({ source: '250.9.9.9' })],
    ['from a VIP', tcpPacket({ source: P1 })],
    [
      'a fragment for a client on a peer',
      ipPacket({ ...from, destination: OWN_OF_B, protocol: 17, fragmentOffset: 800 }, pattern(9)),
    ],
    ['too large for a tunnel', reply({ ...from, payload: pattern(1_441) })],
    ['with options', reply({ ...from, options: Uint8Array.of(1, 1, 1, 1) })],
  ])('is left unchanged or punted: %s', (_name, packet) => {
    expect(run(h, packet, 'dpr_egress')).toEqual(unchanged(packet, 'punted'))
  })
})

it('a reply is tunneled to an unresponsive entry node, and punted if that node is dead', () => {
  const h = host()
  const packet = reply({ source: ALIAS_OF_B })
  h.changeMember(B, { existing: 'hold' })
  expect(run(h, packet, 'dpr_egress').verdict).toBe('sent')
  h.changeMember(B, { existing: 'reset' })
  expect(run(h, packet, 'dpr_egress')).toEqual(unchanged(packet, 'punted'))
  KernelHarness.closeAll()
})

describe("on the entry node, a backend node's reply", () => {
  const from = (address: string, inner: Uint8Array) => ipipPacket({ source: address, destination: OWN }, inner)
  let h: KernelHarness
  beforeAll(() => {
    h = host({ ring: Uint16Array.of(B) })
    run(h, request())
  })
  afterAll(() => KernelHarness.closeAll())

  it('is relayed to the client from the node IP, during and after the handshake', () => {
    for (const fields of [{}, { flags: 'PA', payload: pattern(777) }, { flags: 'FA' }]) {
      const { verdict, packet } = run(h, from('10.1.0.2', reply(fields)))
      expect(verdict).toBe('sent')
      expect(packet).toEqual(Buffer.from(reply({ ...fields, source: OWN, ttl: 63 })))
      run(h, request({ flags: 'A', sequence: 1_001 }))
    }
    expect(counters(h)).toMatchObject({ packetsNat: 3, packetsDecapsulated: 3, packetsIpip: 4, packetsIn: 7 })
  })

  it('keeps a congestion mark from the outer header (RFC 6040)', () => {
    const marked = ipipPacket({ source: '10.1.0.2', destination: OWN, tos: 3 }, reply({ tos: 2 }))
    expect(run(h, marked).packet).toEqual(Buffer.from(reply({ source: OWN, ttl: 63, tos: 3 })))
  })

  test.each<[name: string, packet: Uint8Array]>([
    ['of an unknown flow', from('10.1.0.2', reply({ destinationPort: 5 }))],
    ['from an unknown sender', from('10.8.0.8', reply())],
    ['unencrypted, from a peer that uses WireGuard', from('10.4.0.1', reply())],
    ['UDP', from('10.1.0.2', udpPacket({ source: INNER, sourcePort: 53 }))],
    ['an ICMP error', from('10.1.0.2', icmpError({ source: INNER }, 3, 3, udpPacket({ destination: INNER })))],
    ['a fragment', from('10.1.0.2', reply({ moreFragments: true }))],
    ['with an expiring TTL', from('10.1.0.2', reply({ ttl: 1 }))],
    ["from another node's alias address", from('10.1.0.2', reply({ source: ALIAS_OF_B }))],
  ])('is punted: %s', (_name, packet) => {
    expect(run(h, packet)).toEqual(unchanged(packet, 'punted'))
  })

  it('is dropped if the flow was not redirected to its sender', () => {
    expect(run(h, from('10.2.0.1', reply())).verdict).toBe('dropped')
    h.change({ tables: h.snapshot.tables.map((table) => ({ ...table, localLimit: Infinity })) })
    run(h, request({ sourcePort: 40_001 }))
    expect(run(h, from('10.1.0.2', reply({ destinationPort: 40_001 }))).verdict, 'it is served here').toBe('dropped')
    expect(counters(h).drops['inner-reply']).toBe(2)
  })

  it('is relayed if the flow was placed by hash', () => {
    h.change({ tables: h.snapshot.tables.map((table) => ({ ...table, stateless: true })) })
    const packet = reply({ destinationPort: 40_002 })
    expect(run(h, request({ sourcePort: 40_002 })).verdict).toBe('sent')
    expect(run(h, from('10.1.0.2', packet)).verdict).toBe('sent')
    expect(run(h, from('10.2.0.1', packet)).verdict).toBe('dropped')
  })
})

describe('an alias address', () => {
  let h: KernelHarness
  beforeAll(() => {
    h = host({ ring: Uint16Array.of(B) })
  })
  afterAll(() => KernelHarness.closeAll())

  it('causes a drop outside a tunnel', () => {
    const packets = [
      request({ destination: INNER }),
      request({ destination: ALIAS_OF_B }),
      udpPacket({ destination: ALIAS_OF_B, payload: pattern(30) }),
      request({ source: ALIAS_OF_B }),
      request({ source: ALIAS_OF_B, destination: P1 }),
    ]
    for (const packet of packets) expect(run(h, packet)).toEqual(unchanged(packet, 'dropped'))
    expect(counters(h).drops['inner-outside']).toBe(packets.length)
  })

  it('is left to the tc program by the XDP program', () => {
    const other = host({ ring: Uint16Array.of(B) }, 'xdp')
    const arrive = (source: string): number => {
      const frame = frameOf(request({ source, destination: P1 }))
      frame.set(OWN_MAC)
      runBpfProgram(other.programs.fd('dpr_xdp')!, frame)
      other.keepUp()
      return counters(other).flowsRedirected
    }
    other.keepUp()
    expect([arrive(ALIAS_OF_B), arrive(CLIENT)]).toEqual([0, 1])
  })

  it('of another node is served locally if a peer sends the packet', () => {
    const inner = request({ destination: ALIAS_OF_B })
    expect(run(h, ipipPacket({ source: '10.1.0.2', destination: OWN }, inner))).toEqual(
      unchanged(inner, 'to the stack'),
    )
  })

  it('keeps its node while a restarted daemon has not rediscovered that node', () => {
    const packet = reply({ source: ALIAS_OF_B })
    const after = new KernelHarness({ ring: Uint16Array.of(C) }, 1_024, { without: B }, 'tc', h)
    expect(run(after, packet, 'dpr_egress').verdict).toBe('sent')
    const another = member('e', '10.5.0.1', { ...BY_TUNNEL, generation: 2 })
    after.change({ members: [after.snapshot.members[0], another] })
    expect(run(after, packet, 'dpr_egress').verdict, 'its index is another member’s').toBe('punted')
  })
})

it('none of this applies outside node-IP mode', () => {
  const h = new KernelHarness({ ring: Uint16Array.of(B) })
  expect(run(h, request()).verdict).toBe('punted')
  expect(run(h, reply({ source: ALIAS_OF_B }), 'dpr_egress').verdict).toBe('punted')
  KernelHarness.closeAll()
})

describe('node-IP mode with IPv6', () => {
  let h: KernelHarness
  const own = ipv6Of(OWN)
  const [inner, innerOfB, ownOfB] = [ipv6Of(INNER), ipv6Of(ALIAS_OF_B), ipv6Of(OWN_OF_B)]
  inner.set(own)
  innerOfB.set(ownOfB)
  for (const bytes of [inner, innerOfB]) bytes[0] = 0xa0
  const numbered = (ipv6: Uint8Array) => ({ address: ipv6Number(ipv6, 0), ipv6 })
  /** Puts another address into a packet. Only its first word differs; the sum over all of the packet stays as it was. */
  const withAddress = (packet: Uint8Array, at: number, address: Uint8Array): Buffer => {
    const changed = Buffer.from(packet)
    changed.set(address, at)
    fixTcpChecksum(changed)
    return changed
  }
  const [SOURCE, DESTINATION, HOPS_LEFT] = [8, 24, 7]
  const oneHopLess = (packet: Buffer): Buffer => Buffer.from(withByte(packet, HOPS_LEFT, packet[HOPS_LEFT]! - 1))
  const from = (address: string, packet: Uint8Array) => ipipPacket({ source: address, destination: OWN }, packet)

  beforeAll(() => {
    useFamily(6)
    h = host({ ring: Uint16Array.of(B) })
    const flowMisses = { do: 'local' } as const
    h.change({
      addresses: [
        { ...vip(P1), role: 'announcer', flowMisses },
        { ...numbered(inner), own: numbered(own), role: 'announcer', flowMisses },
        { ...numbered(innerOfB), entryNode: B, role: 'other', flowMisses },
      ],
    })
  })
  afterAll(() => {
    KernelHarness.closeAll()
    useFamily(4)
  })

  it('a request gets the alias address, and its reply gets the node IP', () => {
    for (const fields of [{}, { flags: 'PA', sequence: 1_001, payload: pattern(999) }]) {
      const packet = request(fields)
      const sent = run(h, packet)
      expect(sent.verdict).toBe('sent')
      expect(sent.packet.subarray(OUTER_BYTES)).toEqual(oneHopLess(withAddress(packet, DESTINATION, inner)))
    }
    for (const fields of [{}, { flags: 'PA', payload: pattern(777) }]) {
      const packet = withAddress(reply(fields), SOURCE, inner)
      const sent = run(h, from('10.1.0.2', packet))
      expect(sent.verdict).toBe('sent')
      expect(sent.packet).toEqual(oneHopLess(withAddress(packet, SOURCE, own)))
      expect(run(h, from('10.2.0.1', packet)).verdict, 'of another member').toBe('dropped')
    }
  })

  it('a reply is tunneled to the entry node, and other packets leave unchanged', () => {
    const packet = withAddress(reply({ payload: pattern(1_300) }), SOURCE, innerOfB)
    const { verdict, packet: sent } = run(h, packet, 'dpr_egress')
    expect(verdict).toBe('sent')
    expect(sent.subarray(OUTER_BYTES)).toEqual(packet)
    expect([...sent.subarray(9, 10), ...sent.subarray(12, OUTER_BYTES)]).toEqual([41, 10, 1, 0, 1, 10, 1, 0, 2])
    expect(run(h, reply(), 'dpr_egress')).toEqual(unchanged(reply(), 'punted'))
  })

  it('non-service and cluster traffic stays local, and alias addresses are dropped outside tunnels', () => {
    const ssh = request({ destinationPort: 22 })
    expect(run(h, ssh)).toEqual(unchanged(ssh, 'punted'))
    const ofHost = withAddress(request(), SOURCE, ownOfB)
    expect(run(h, ofHost)).toEqual(unchanged(ofHost, 'to the stack'))
    for (const packet of [withAddress(request(), DESTINATION, inner), withAddress(request(), SOURCE, innerOfB)])
      expect(run(h, packet)).toEqual(unchanged(packet, 'dropped'))
  })
})
