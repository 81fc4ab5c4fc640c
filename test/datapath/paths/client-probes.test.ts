/** Path probes that imitate a client, behind filters on the source address. */
import { expect, it } from 'vitest'
import { setIpv4Checksum } from '../../../datapath/packet/checksum.ts'
import { BY_IPIP, BY_MAC, readPaths } from '../../../datapath/paths/path-states.ts'
import type { SnapshotProbe } from '../../../datapath/snapshot.ts'
import { put32 } from '../../../system/ip/bytes.ts'
import { formatIp, ipBytes } from '../../../system/ip/ip-text.ts'
import { addressOf, net, type Flight, type Net } from './prober-pair.ts'

const BOTH = { asClients: true, ipv6: ipBytes('2001:db8::101') } as const
const IPV6_ONLY = { ...BOTH, address: 0 }
const NAT = { asClients: true, mac: false, ipip: false, nat: true } as const

const isIpv6 = ({ packet }: Flight): boolean => packet[0]! >> 4 === 6
const sourceOf = (flight: Flight): string =>
  formatIp(isIpv6(flight) ? flight.packet.subarray(8, 24) : flight.packet.subarray(12, 16))
const isSpoofed = (flight: Flight): boolean => flight.way !== BY_IPIP && !/^(10\.1\.0\.|fe80:)/u.test(sourceOf(flight))

/** The paths of host 0 that have a probe result. */
function seen({ hosts }: Net): string {
  const paths = readPaths(hosts[0]!.shared).member(1, hosts[0]!.members[1]!.generation)!
  return (['mac', 'ipip', 'nat'] as const)
    .filter((mode) => paths[mode].state !== 'unknown')
    .map((mode) => `${mode} ${paths[mode].filtered ?? paths[mode].state}`)
    .join(', ')
}

it.each<[string, Partial<SnapshotProbe>, (flight: Flight) => boolean, string]>([
  ['both families', BOTH, isSpoofed, 'mac IPv4, ipip up'],
  ['IPv4', BOTH, (flight) => isSpoofed(flight) && !isIpv6(flight), 'mac IPv4, ipip up'],
  ['IPv6', BOTH, (flight) => isSpoofed(flight) && isIpv6(flight), 'mac IPv6, ipip up'],
  ['IPv6 and protocol 41', BOTH, isIpv6, 'mac IPv6, ipip IPv6'],
  ['IPv6, without an IPv4 VIP', IPV6_ONLY, isSpoofed, 'mac IPv6, ipip up'],
  ['NAT mode', NAT, isSpoofed, 'nat IPv4'],
  ["the peer's port only", BOTH, (flight) => isSpoofed(flight) && flight.from === 1, 'mac up, ipip up'],
  ['all frames', BOTH, ({ way }) => way === BY_MAC, 'mac down, ipip up'],
])('a filter on %s is found at the start and later, and so is its end', (_, probe, loses, expected) => {
  const n = net(2, { probe })
  const open = probe.nat ? 'nat up' : 'mac up, ipip up'
  for (let i = 0; i < 2; i++) {
    n.loses = loses
    n.run(i === 0 ? 2_000 : 25_000)
    expect(seen(n)).toBe(expected)
    n.loses = () => false
    n.run(15_000)
    expect(seen(n)).toBe(open)
  }
})

it('a filtered path never opens, and a peer that stops answering gets no further client probes', () => {
  const n = net(2, { probe: BOTH })
  n.loses = (flight) => isSpoofed(flight) && isIpv6(flight)
  n.run(30_000, () => expect(seen(n)).not.toContain('mac up'))
  n.loses = () => true
  n.sent.length = 0
  n.run(30_000)
  expect([seen(n), n.sent.filter(isSpoofed)]).toEqual(['mac down, ipip down', []])
})

it('SNAT on the path closes it', () => {
  const n = net(2, { probe: NAT })
  n.loses = ({ packet, from }) => {
    put32(packet, 12, addressOf(from))
    setIpv4Checksum(packet, 0, 20)
    return false
  }
  n.run(2_000)
  expect(seen(n)).toBe('nat IPv4')
})

it('idle nodes send no more probes than without client probes, and hardly more behind a filter', () => {
  const count = (probe: Partial<SnapshotProbe>, loses: Net['loses'] = () => false): number => {
    const n = net(3, { probe })
    n.loses = loses
    n.run(30_000)
    n.sent.length = 0
    n.run(60_000)
    return n.sent.length
  }
  expect(count(BOTH)).toBeLessThanOrEqual(count({}))
  expect(count(BOTH, isSpoofed)).toBeLessThan(1.5 * count({}))
})

it('a replayed reply triggers no further step', () => {
  const n = net(2, { probe: BOTH })
  n.loses = isSpoofed
  n.run(100)
  const replies = n.sent.filter(({ from, way }) => from === 1 && way !== BY_IPIP)
  const before = n.sent.filter(isSpoofed).length
  for (const reply of replies) n.deliver(reply)
  expect([before, n.sent.filter(isSpoofed).length]).toEqual([2, 2])
})
