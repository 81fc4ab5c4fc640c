import { expect, it } from 'vitest'
import { coveringRanges, vipInterfaces } from '../../cli/vip-subnets.ts'

const nic = (cidr: string) => [
  {
    family: 'IPv4' as const,
    address: cidr.split('/')[0]!,
    cidr,
    netmask: '',
    mac: '02:00:00:00:00:01',
    internal: false,
  },
]
const HOST = { eth0: nic('192.0.2.1/24'), eth1: nic('10.2.0.50/24'), 'bond0.3': nic('10.3.0.1/24') }

it.each([
  ['on one NIC', '10.2.0.101 10.2.0.102', '10.2.0.100/30', 'eth1'],
  ['on two NICs', '10.2.0.101 10.2.0.102 10.3.0.101', '10.2.0.100/30 10.3.0.101/32', 'eth1 bond0.3'],
  ["around a NIC's own address", '10.2.0.49 10.2.0.51', '10.2.0.49/32 10.2.0.51/32', 'eth1'],
  ['in no subnet', '10.7.0.2 10.7.0.3', '10.7.0.2/31', ''],
])('the ranges and further interfaces of VIPs %s', (_name, vips, expected, names) => {
  const ranges = coveringRanges(vips.split(' '), [], HOST)
  expect(ranges.join(' ')).toBe(expected)
  expect(vipInterfaces(ranges, 'eth0', HOST).join(' ')).toBe(names)
})
