/** Tests the floating IP filter frame by frame with BPF_PROG_TEST_RUN. Outputs are compared byte for byte. */
import { afterEach, beforeEach, describe, expect, it, test } from 'vitest'
import { FloatingFilter, type FilteredAddress } from '../../../datapath/kernel/floating-filter.ts'
import { ARRIVAL_FIRST_PORT, ARRIVAL_SEQUENCE } from '../../../datapath/packet/probes-layout.generated.ts'
import { runBpfProgram } from '../../../lab/harness/bpf-calls.ts'
import { frameOf } from '../../../lab/harness/kernel-harness.ts'
import { icmpError, ipPacket, ipv6Of, pattern, tcpPacket, udpPacket, useFamily } from '../../../lab/harness/packets.ts'
import { formatIpv6 } from '../../../system/ip/ip-text.ts'

const [VIP, ANCHOR, CLIENT] = ['203.0.113.10', '10.19.0.5', '198.51.100.7']
const VERDICTS: Record<number, string> = { 2: 'dropped', 7: 'steered', 0xffff_ffff: 'passed' }
const NOTHING = { hasArrived: false, hasProbeArrived: false }

let filter: FloatingFilter
beforeEach(() => {
  filter = new FloatingFilter(() => 1)
  filter.setPorts([
    { protocol: 'tcp', port: 80 },
    { protocol: 'udp', port: 50, last: 53 },
  ])
  set({})
})
afterEach(() => {
  filter.close()
  useFamily(4)
})

function set(fields: Partial<FilteredAddress>): void {
  const plain = { anchor: undefined, isAnchorNodeIp: false, isRemote: false }
  filter.set([
    { ...plain, address: '203.0.113.9' },
    { ...plain, address: VIP, anchor: ANCHOR, ...fields },
  ])
}

function run(program: keyof FloatingFilter['programs'], packet: Uint8Array) {
  // A test run compares the destination with the MAC of `lo`.
  const { verdict, frame } = runBpfProgram(filter.programs[program], frameOf(packet).fill(0, 0, 6))
  return [VERDICTS[verdict], Uint8Array.from(frame.subarray(14))]
}
const arrive = (packet: Uint8Array) => run('dpr_float_in', packet)
const leave = (packet: Uint8Array) => run('dpr_float_out', packet)

const request = (destination: string, more = {}) => tcpPacket({ source: CLIENT, destination, ...more })
const reply = (source: string, more = {}) =>
  tcpPacket({ source, destination: CLIENT, sourcePort: 80, destinationPort: 9, flags: 'PA', ...more })
const first = (destination: string, id: number, destinationPort: number) =>
  udpPacket({ source: CLIENT, destination, destinationPort, id, dontFragment: false, moreFragments: true })
const later = (destination: string, id: number) =>
  ipPacket({ source: CLIENT, destination, protocol: 17, id, dontFragment: false, fragmentOffset: 64 }, pattern(24))

describe('an anchor', () => {
  test.each<[string, (address: string) => Uint8Array]>([
    ['a SYN', request],
    ['a datagram', (destination) => udpPacket({ source: CLIENT, destination, destinationPort: 51 })],
    ['a datagram without checksum', (destination) => udpPacket({ source: CLIENT, destination, checksum: 0 })],
    ["a private client's SYN", (destination) => request(destination, { source: '10.9.0.9' })],
  ])('is rewritten in %s, which counts as an arrival', (_name, make) => {
    expect(arrive(make(ANCHOR))).toEqual(['passed', make(VIP)])
    expect([0, 1, 1].map((position) => filter.takeArrivals(position).hasArrived)).toEqual([false, true, false])
  })

  it('is restored in a reply', () => expect(leave(reply(VIP))).toEqual(['passed', reply(ANCHOR)]))

  it('is rewritten in an ICMP error and its quote, in both directions', () => {
    // The quote ends before the TCP checksum.
    const inbound = (address: string) =>
      icmpError({ source: '10.19.0.1', destination: address }, 3, 4, reply(address).subarray(0, 28))
    const outbound = (address: string) =>
      icmpError({ source: address, destination: CLIENT }, 3, 3, request(address).subarray(0, 28))
    expect(arrive(inbound(ANCHOR))).toEqual(['passed', inbound(VIP)])
    expect(leave(outbound(VIP))).toEqual(['passed', outbound(ANCHOR)])
  })

  it('is rewritten in a later fragment unless its first fragment was for another port', () => {
    expect(arrive(later(ANCHOR, 1))).toEqual(['passed', later(VIP, 1)])
    arrive(first(ANCHOR, 2, 123))
    expect(arrive(later(ANCHOR, 2))).toEqual(['passed', later(ANCHOR, 2)])
  })

  test.each([
    ['another port', request(ANCHOR, { destinationPort: 22 })],
    ['another protocol on the port', udpPacket({ source: CLIENT, destination: ANCHOR, destinationPort: 80 })],
    ['an ICMP error about another port', icmpError({ destination: ANCHOR }, 3, 4, reply(ANCHOR, { sourcePort: 22 }))],
    ['another address', request('10.19.0.6')],
  ])('stays for %s', (_name, packet) => {
    expect(arrive(packet)).toEqual(['passed', packet])
    expect(filter.takeArrivals(1)).toEqual(NOTHING)
  })

  it("that the address is leaving drops the RSTs for untranslated replies, but not a client's abort", () => {
    const verdicts = () => ['R', 'RA', 'A'].map((flags) => arrive(request(ANCHOR, { flags }))[0])
    expect(verdicts()).toEqual(['passed', 'passed', 'passed'])
    set({ dropsResets: true })
    expect(verdicts()).toEqual(['dropped', 'passed', 'passed'])
  })

  it('that is the node IP stays for private clients and unknown fragments', () => {
    set({ isAnchorNodeIp: true })
    for (const source of ['10.9.0.9', '172.31.0.1', '192.168.0.1', '100.64.0.1'])
      expect(arrive(request(ANCHOR, { source }))).toEqual(['passed', request(ANCHOR, { source })])
    expect(arrive(later(ANCHOR, 1))).toEqual(['passed', later(ANCHOR, 1)])
    expect(filter.takeArrivals(1)).toEqual(NOTHING)
    arrive(first(ANCHOR, 2, 53))
    expect(arrive(later(ANCHOR, 2))).toEqual(['passed', later(VIP, 2)])
    expect(arrive(request(ANCHOR, { source: '172.32.0.1' }))).toEqual([
      'passed',
      request(VIP, { source: '172.32.0.1' }),
    ])
  })
})

describe.each([4, 6] as const)('IPv%i', (family) => {
  const address = family === 4 ? VIP : formatIpv6(ipv6Of(VIP))
  beforeEach(() => useFamily(family))

  it('replies are steered to the worker only while a peer is the receiver', () => {
    set({ address, anchor: undefined })
    expect(leave(reply(VIP))).toEqual(['passed', reply(VIP)])
    set({ address, anchor: undefined, isRemote: true })
    expect(leave(reply(VIP))).toEqual(['steered', reply(VIP)])
    const advertisement = ipPacket({ source: VIP, protocol: family === 4 ? 1 : 58 }, new Uint8Array(24).fill(136, 0, 1))
    expect([leave(reply(ANCHOR))[0], leave(advertisement)[0]]).toEqual(['passed', 'passed'])
  })

  it("probes are counted and dropped, unlike a client's packets from the same port", () => {
    set({ address, anchor: undefined })
    const fields = { source: CLIENT, destination: VIP, sourcePort: ARRIVAL_FIRST_PORT + 1_023 }
    for (const probe of [
      tcpPacket({ ...fields, sequence: ARRIVAL_SEQUENCE }),
      udpPacket({ ...fields, payload: pattern(0) }),
    ]) {
      expect(arrive(probe)[0]).toBe('dropped')
      expect(filter.takeArrivals(1)).toEqual({ hasArrived: true, hasProbeArrived: true })
    }
    for (const packet of [tcpPacket(fields), udpPacket({ ...fields, payload: pattern(1) })]) {
      expect(arrive(packet)).toEqual(['passed', packet])
      expect(filter.takeArrivals(1)).toEqual({ hasArrived: true, hasProbeArrived: false })
    }
  })
})
