/**
 * Tests the NAT mode fallback program, which restores the VIP, with BPF_PROG_TEST_RUN: first named cases, then random
 * packets against the TypeScript datapath.
 */
import * as fc from 'fast-check'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { loadObject } from '../../../datapath/kernel/loader/libbpf.ts'
import type { NodePort } from '../../../datapath/linux/node-ports.ts'
import { IpView } from '../../../datapath/packet/ip-view.ts'
import { replaceDestination } from '../../../datapath/packet/nat.ts'
import { runBpfProgram } from '../../../lab/harness/bpf-calls.ts'
import { icmpError, ipPacket, pattern, tcpPacket, udpPacket } from '../../../lab/harness/packets.ts'
import { AddressMap, addressBytes } from '../../../datapath/kernel/loader/address-map.ts'
import { ScreeningMap } from '../../../datapath/kernel/fallback-screening.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'

const P = '10.1.0.101'
const HERE = '10.1.0.2'
const OTHER = '200.0.0.2'
const [DENIED, BANNED] = ['198.51.100.1', '198.51.100.2']
const SERVICES: readonly NodePort[] = [
  { protocol: 'tcp', port: 80 },
  { protocol: 'tcp', port: 0x1234 },
  { protocol: 'udp', port: 53 },
]
const PASSED = 0xffffffff // TC_ACT_UNSPEC
const DELIVERED = 0 // TC_ACT_OK
const DROPPED = 2 // TC_ACT_SHOT

const OWN = new AddressMap('own')
const MEMBERS = new AddressMap('members')
const load = (services: readonly NodePort[]) => {
  const object = loadObject({
    path: 'fallback.bpf.o',
    programs: ['dpr_restore'],
    maps: ['own', 'members', 'prefixes'],
    entries: { own: 4, members: 4 },
    constants: Uint8Array.of(...addressBytes(P), 0, 0, 0, 0),
  })
  OWN.fill(object.maps.own)
  MEMBERS.fill(object.maps.members)
  const screening = new ScreeningMap()
  screening.replace({
    services: services.map(({ protocol, port }) => ({
      protocol: protocol === 'tcp' ? 6 : 17,
      port,
      table: 0,
      access: 0,
    })),
    access: [{ deny: [`${DENIED}/32`] }],
    bans: [`${BANNED}/32`],
  })
  screening.fill(object.maps.prefixes)
  objects.set(services, object)
  return object
}
const objects = new Map<readonly NodePort[], ReturnType<typeof loadObject<'dpr_restore', never>>>()

beforeAll(() => {
  OWN.replace([HERE, OTHER])
  MEMBERS.replace(['10.1.0.1', '200.0.0.1'])
})
afterAll(() => {
  for (const object of objects.values()) object.close()
})

const framed = (packet: Uint8Array, etherType = 0x0800, mac = [0, 0, 0, 0, 0, 0]): Buffer =>
  Buffer.concat([Buffer.from([...mac, 2, 0, 0, 0, 0, 1, etherType >> 8, etherType & 255]), packet])
const run = (frame: Buffer, services = SERVICES) =>
  runBpfProgram((objects.get(services) ?? load(services)).programs.dpr_restore, frame)

/** Restores the VIP by the engine's code, which its own tests compare with a slow sum. */
function restored(packet: Uint8Array): Uint8Array {
  const out = packet.slice()
  const view = new IpView()
  expect(view.parse(out, 0, out.length)).toBe(0)
  replaceDestination(out, view, parseIpv4(P), false)
  return out
}

const to = { destination: HERE }

test.each([DENIED, BANNED])('the excluded client %s is dropped', (source) => {
  for (const packet of [tcpPacket({ ...to, source }), udpPacket({ ...to, source })])
    expect(run(framed(packet)).verdict).toBe(DROPPED)
})

describe('VIP restored and packet delivered', () => {
  test.each<[string, Uint8Array]>([
    ['a SYN to a service', tcpPacket(to)],
    ['to another address of this host', tcpPacket({ destination: OTHER })],
    [
      'a port with two different bytes',
      tcpPacket({ ...to, destinationPort: 0x1234, flags: 'A', payload: pattern(77) }),
    ],
    ['a full packet', tcpPacket({ ...to, flags: 'A', payload: pattern(1_460) })],
    ['a source above 128.0.0.0', tcpPacket({ ...to, source: '223.255.255.255' })],
    ['a source in 240.0.0.0/4', tcpPacket({ ...to, source: '240.0.0.1' })],
    ['a datagram', udpPacket({ ...to, payload: pattern(9) })],
    ['a datagram without a checksum', udpPacket({ ...to, checksum: 0, payload: pattern(9) })],
    ['DF clear', tcpPacket({ ...to, dontFragment: false })],
  ])('%s', (_name, packet) => {
    expect(run(framed(packet))).toEqual({ verdict: DELIVERED, frame: framed(restored(packet)) })
  })

  test('any packet, with the same result as the datapath', async () => {
    const fields = fc.record({
      source: fc.constantFrom('10.9.0.9', '192.0.2.1', '223.1.2.3'),
      ttl: fc.integer({ min: 1, max: 255 }),
      id: fc.integer({ min: 0, max: 0xffff }),
      payload: fc.uint8Array({ maxLength: 90 }),
      sourcePort: fc.integer({ min: 0, max: 0xffff }),
    })
    await fc.assert(
      fc.property(fields, fc.boolean(), (some, isTcp) => {
        const packet = isTcp ? tcpPacket({ ...to, ...some, flags: 'A' }) : udpPacket({ ...to, ...some })
        expect(run(framed(packet))).toEqual({ verdict: DELIVERED, frame: framed(restored(packet)) })
      }),
      { numRuns: 500 },
    )
  })
})

describe('left unchanged', () => {
  test.each<[string, Buffer]>([
    ["a frame for another host's MAC", framed(tcpPacket(to), 0x0800, [2, 0, 0, 0, 0, 9])],
    ['IPv6', framed(tcpPacket(to), 0x86dd)],
    ['to the VIP', framed(tcpPacket())],
    ['to another host', framed(tcpPacket({ destination: '10.1.0.3' }))],
    ['a port that is not a service port', framed(tcpPacket({ ...to, destinationPort: 22 }))],
    ['a byte-swapped service port', framed(tcpPacket({ ...to, destinationPort: 0x3412 }))],
    ['a service port with the wrong protocol', framed(udpPacket({ ...to, destinationPort: 80 }))],
    ['another protocol', framed(ipPacket({ ...to, protocol: 47 }, pattern(8)))],
    ['ICMP', framed(icmpError(to, 3, 4, tcpPacket({ source: P })))],
    ['a first fragment', framed(udpPacket({ ...to, moreFragments: true }))],
    ['a later fragment', framed(ipPacket({ ...to, protocol: 17, fragmentOffset: 8 }, pattern(8)))],
    ['a last fragment of two bytes', framed(ipPacket({ ...to, protocol: 17, fragmentOffset: 8 }, pattern(2)))],
    ['options', framed(tcpPacket({ ...to, options: new Uint8Array(4).fill(1) }))],
    ['from this host', framed(tcpPacket({ ...to, source: OTHER }))],
    ['from the VIP', framed(tcpPacket({ ...to, source: P }))],
    ['from a peer', framed(tcpPacket({ ...to, source: '200.0.0.1' }))],
    ['from loopback', framed(tcpPacket({ ...to, source: '127.0.0.1' }))],
    ['from 0.0.0.0', framed(tcpPacket({ ...to, source: '0.0.0.0' }))],
    ['from multicast', framed(tcpPacket({ ...to, source: '239.255.255.255' }))],
    ['from broadcast', framed(tcpPacket({ ...to, source: '255.255.255.255' }))],
    ['truncated after the IP header', framed(tcpPacket(to)).subarray(0, 36)],
    ['truncated in the TCP header', framed(tcpPacket(to)).subarray(0, 45)],
  ])('%s', (_name, frame) => {
    expect(run(frame)).toEqual({ verdict: PASSED, frame })
  })
})

test.each<[string, NodePort[]]>([
  ['TCP alone', [{ protocol: 'tcp', port: 80 }]],
  ['UDP alone', [{ protocol: 'udp', port: 53 }]],
  ['64 of them', Array.from({ length: 64 }, (_, i) => ({ protocol: i < 32 ? 'tcp' : 'udp', port: 1 + i }))],
])('the kernel loads the program for %s', (_name, services) => {
  expect(run(framed(tcpPacket(to)), services).verdict).toBe(services[0]!.port === 80 ? DELIVERED : PASSED)
})
