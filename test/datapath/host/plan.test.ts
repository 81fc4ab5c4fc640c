import { describe, expect, it } from 'vitest'
import { clampTables, mayBeBridged, resetTables } from '../../../datapath/host/nft.ts'
import { isAddress, isInterfaceName, isMacText, checkPlan, type HostPlan } from '../../../datapath/host/plan.ts'
import { missingCapabilities } from '../../../system/linux/preflight.ts'
import { isSysctlKey } from '../../../system/linux/sysctl.ts'

const PLAN: HostPlan = {
  device: 'dpr0',
  interfaces: [{ name: 'eth0', ifindex: 2, mac: '02:00:00:00:77:01', address: '10.1.0.1' }],
  vips: ['10.1.0.101'],
  clamps: [{ address: '10.1.0.101', mss: 1_440 }],
}
const own = PLAN.interfaces[0]!

describe('a plan is rejected if', () => {
  it.each<[string, Partial<HostPlan>, RegExp]>([
    ['its device differs', { device: 'dpr1' }, /dpr1 is not dpr0/],
    ['an interface name contains a command', { interfaces: [{ ...own, name: 'a;reboot' }] }, /a;reboot/],
    ['an interface name is a path', { interfaces: [{ ...own, name: '../all' }] }, /\.\.\/all/],
    ['a MAC is too short', { interfaces: [{ ...own, mac: '02:00:00:00:77' }] }, /not a valid MAC/],
    ['a node IP is invalid', { interfaces: [{ ...own, address: '10.1.0' }] }, /10\.1\.0 on eth0/],
    ['a VIP has a prefix length', { vips: ['10.1.0.101/24'] }, /10\.1\.0\.101\/24/],
    ['a node IP is IPv6', { interfaces: [{ ...own, address: 'fd00::1' }] }, /fd00::1 on eth0/],
    ['an IPv6 VIP is in upper case', { vips: ['FD00::1'] }, /FD00::1/],
    ['an IPv6 VIP is not compressed', { vips: ['fd00:0::1'] }, /fd00:0::1/],
    ['an IPv6 VIP has a zone ID', { vips: ['fe80::1%eth0'] }, /eth0/],
    ['an IPv6 VIP is IPv4-mapped', { vips: ['::ffff:10.1.0.1'] }, /::ffff/],
    ['a node IP is also a VIP', { vips: ['10.1.0.1'] }, /both a VIP and a node IP/],
    [
      'an open port is not at a VIP',
      { openPorts: [{ address: '10.1.0.1', protocol: 'tcp', port: 80 }] },
      /10\.1\.0\.1,/,
    ],
    [
      'an open port is 0',
      { openPorts: [{ address: '10.1.0.101', protocol: 'tcp', port: 0 }] },
      /0 is not a valid port/,
    ],
    ['an MSS is too small', { clamps: [{ address: '10.1.0.101', mss: 40 }] }, /MSS 40 /],
    ['an MSS is not an integer', { clamps: [{ address: '10.1.0.101', mss: 1_440.5 }] }, /1440\.5/],
    [
      'there are too many addresses',
      { vips: Array.from({ length: 1_025 }, (_, i) => `10.2.${i >> 8}.${i & 255}`) },
      /1025/,
    ],
  ])('%s', (_name, change, message) => {
    expect(() => checkPlan({ ...PLAN, vips: ['10.1.0.101', 'fd00::1'] }, 'dpr0')).not.toThrow()
    expect(() => checkPlan({ ...PLAN, ...change }, 'dpr0')).toThrow(
      expect.objectContaining({ code: 'E_HOST_PLAN', message: expect.stringMatching(message) as string }),
    )
  })
})

it.each([
  ['eth0', true],
  ['enp0s31f6', true],
  ['eth0.100', true],
  ['br-1a2b3c', true],
  ['', false],
  ['.', false],
  ['-eth0', false],
  ['sixteencharacter', false],
  ['eth 0', false],
  ["e'th", false],
  ['a\nb', false],
])('interface name %j: %s', (name, valid) => {
  expect(isInterfaceName(name)).toBe(valid)
})

it('MACs and addresses must be complete', () => {
  expect([isMacText('02:AA:00:00:77:01'), isMacText('02:aa:00:00:77:01 '), isMacText('02-aa-00-00-77-01')]).toEqual([
    true,
    false,
    false,
  ])
  expect([isAddress('10.1.0.1'), isAddress('10.1.0.01'), isAddress('10.1.0.1\n')]).toEqual([true, false, false])
})

it('a journal may contain only sysctls that DPR manages', () => {
  expect(isSysctlKey('net/ipv4/conf/eth0.100/arp_ignore')).toBe(true)
  expect(isSysctlKey('net/ipv4/conf/../../core/arp_ignore')).toBe(false)
  expect(isSysctlKey('net/ipv4/conf/all/forwarding')).toBe(false)
  expect(isSysctlKey('kernel/core_pattern')).toBe(false)
  expect(isSysctlKey('net/ipv6/conf/eth0/use_oif_addrs_only')).toBe(true)
  expect(isSysctlKey('net/ipv6/conf/eth0/arp_ignore')).toBe(false)
  expect(isSysctlKey('net/ipv4/conf/eth0/use_oif_addrs_only')).toBe(false)
})

it('the lower of two clamps applies, and equal clamps share a rule', () => {
  const rules = clampTables([
    { address: '10.1.0.101', mss: 1_440 },
    { address: '10.1.0.102', mss: 1_400 },
    { address: '10.1.0.101', mss: 1_400 },
  ]).match(/tcp flags .*/g)
  expect(rules).toEqual([
    'tcp flags & syn == syn ip saddr { 10.1.0.101, 10.1.0.102 } tcp option maxseg size > 1400 tcp option maxseg size set 1400',
  ])
})

it('each address family has its own tables, and none without addresses', () => {
  const text = clampTables([
    { address: '10.1.0.101', mss: 1_440 },
    { address: 'fd00::1', mss: 1_420 },
  ])
  expect(text.match(/^table .*|ip6? saddr { \S+ }/gm)).toEqual([
    'table ip dpr {',
    'ip saddr { 10.1.0.101 }',
    'table ip6 dpr {',
    'ip6 saddr { fd00::1 }',
  ])
  expect(clampTables([{ address: '10.1.0.101', mss: 1_440 }])).not.toContain('ip6')
  expect(resetTables({ addresses: ['fd00::1'], interfaces: [] })).not.toMatch(/ip |icmp /)
  expect(resetTables({ addresses: [], interfaces: ['eth0'] })).toBe('')
})

it.each<[string, Record<string, string | undefined>, boolean]>([
  ['a NIC beside a bridge for containers', { eth0: undefined, docker0: 'bridge' }, false],
  ['a VLAN on a host without bridges', { eth0: 'vlan' }, false],
  ['a VLAN on a host with a bridge', { eth0: 'vlan', br0: 'bridge' }, true],
  ['a bridge', { eth0: 'bridge' }, true],
  ['a deleted interface', {}, true],
])('whether the rules for bridges are needed: %s', (_name, kinds, expected) => {
  const devices = Object.entries(kinds).map(([name, kind]) => ({ name, kind }))
  expect(mayBeBridged(['eth0'], devices)).toBe(expected)
})

describe('capabilities', () => {
  const status = (effective: string, ambient: string) => `Uid:\t0\nCapEff:\t${effective}\nCapAmb:\t${ambient}\n`
  it.each<[string, string, string, boolean, string[]]>([
    ['root', '000001ffffffffff', '0000000000000000', true, []],
    ['root without NET_ADMIN', '000001ffffffefff', '0000000000000000', true, ['CAP_NET_ADMIN']],
    ['a user', '0000000000000000', '0000000000000000', false, ['CAP_NET_ADMIN', 'CAP_NET_RAW']],
    [
      'a user without ambient capabilities',
      '0000000000003000',
      '0000000000000000',
      false,
      ['CAP_NET_ADMIN', 'CAP_NET_RAW'],
    ],
    ['a systemd unit with ambient capabilities', '0000000000003000', '0000000000003000', false, []],
    ['no NET_RAW', '0000000000001000', '0000000000001000', false, ['CAP_NET_RAW']],
  ])('%s', (_name, effective, ambient, isRoot, missing) => {
    expect(missingCapabilities(status(effective, ambient), isRoot)).toEqual(missing)
  })
})
