import { expect, it } from 'vitest'
import { coveringRanges, refuseBroadcastVips, vipInterfaces } from '../../cli/vip-subnets.ts'
import { parseConfig } from '../../node/base/config/config.ts'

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

it.each([
  ["the node IP's subnet", '192.0.2.1', 'published', '192.0.2.255', 'eth0'],
  ['another NIC', '192.0.2.1', 'anycast', '10.2.0.255', 'eth1'],
  ['no subnet: the middle of a /23', '192.0.2.1', 'published', '10.4.0.255', undefined],
  ['no subnet: the peer of a /31', '192.0.2.1', 'published', '10.5.0.1', undefined],
  ['this host, in a file for another one', '192.0.2.9', 'published', '192.0.2.255', undefined],
])('a VIP at the broadcast address of %s', (_name, nodeAddress, key, vip, refusedAt) => {
  const file = { name: 'h1', nodeAddress, publishedRanges: [`${vip}/32`], [key]: [vip] }
  const config = parseConfig(JSON.stringify({ ...file, services: [{ protocol: 'tcp', port: 80 }] }), 'test')
  const interfaces = { ...HOST, eth4: nic('10.4.0.1/23'), eth5: nic('10.5.0.0/31') }
  let message: string | undefined
  try {
    refuseBroadcastVips(config, interfaces)
  } catch (error) {
    message = (error as Error).message
  }
  expect(message).toBe(refusedAt && `${vip} is the broadcast address of ${refusedAt}, so clients cannot connect to it`)
})
