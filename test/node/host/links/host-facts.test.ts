import type { NetworkInterfaceInfo } from 'node:os'
import { describe, expect, test } from 'vitest'
import {
  attachmentsAtStart,
  leftoverAddresses,
  resolveAttachments,
  withIpv6,
} from '../../../../node/host/links/host-facts.ts'
import { readBootId } from '../../../../node/host/links/host-table.ts'
import { LinkTable, type KernelLink } from '../../../../system/linux/links.ts'
import { link } from './kernel-links.ts'

const LO = link('lo', 1, ['127.0.0.1/8', '10.1.0.101/32'])
const ETH0 = link('eth0', 2, ['10.1.0.7/24', '10.1.0.1/24'])
const ETH1 = link('eth1', 3, ['10.2.0.101/24', '10.2.0.1/24'])
const HOST = [LO, ETH0, ETH1, link('eth2', 4, [])]
const ANYCAST = link('dpranycast0', 5, ['10.1.0.110/32'])

const config = { nodeAddress: '10.1.0.1', published: ['10.1.0.101', '10.2.0.101'], attachments: [] }

test('finds the IPv4 and IPv6 service addresses left by the previous daemon', () => {
  const ipv6 = (...addresses: string[]) =>
    addresses.map((address) => ({ address, cidr: `${address}/64`, family: 'IPv6' }) as NetworkInterfaceInfo)
  const others = { lo: ipv6('::1', '2001:db8::101'), eth0: ipv6('2001:db8::102', 'fe80::1'), eth1: undefined }
  const links = withIpv6([...HOST, ANYCAST], others)
  expect(links[1]!.addresses.at(-1)).toEqual({ address: 'fe80::1', prefixLength: 64 })
  expect(leftoverAddresses({ publishedRanges: ['10.1.0.96/28', '2001:db8::/64'] }, links)).toEqual({
    served: ['10.1.0.101', '2001:db8::101', '10.1.0.110'],
    anycast: ['10.1.0.110'],
    answered: ['2001:db8::102'],
  })
})

describe('attachments', () => {
  test('default to the interface with the node IP, with its subnet as the segment name', () => {
    expect(resolveAttachments(config, HOST)).toEqual([
      {
        interface: 'eth0',
        ifindex: 2,
        segment: '10.1.0.0/24',
        address: '10.1.0.1',
        prefixLength: 24,
        mac: '02:00:00:00:00:02',
        mtu: 1500,
        up: true,
      },
    ])
  })

  test('use the configured segment name or the subnet, and never a VIP as the interface address', () => {
    const attachments = [{ interface: 'eth1' }, { interface: 'eth0', segment: 'lan-a' }]
    expect(resolveAttachments({ ...config, attachments }, HOST)).toMatchObject([
      // The attachment with the node address comes first: tunnels start there.
      { interface: 'eth0', segment: 'lan-a', address: '10.1.0.1' },
      { interface: 'eth1', segment: '10.2.0.0/24', address: '10.2.0.1' },
    ])
  })

  const refusals: [name: string, changed: object, interfaces: KernelLink[], code: string, message: string][] = [
    [
      'a node IP that is not on the host',
      { nodeAddress: '10.1.0.9' },
      [LO, ETH0],
      'E_ADDRESS_NOT_LOCAL',
      'nodeAddress 10.1.0.9 is not assigned to any interface of this host; assigned addresses: lo 127.0.0.1/8, lo 10.1.0.101/32, eth0 10.1.0.7/24, eth0 10.1.0.1/24',
    ],
    [
      'a node IP on lo, although interfaces are listed',
      { nodeAddress: '10.9.0.1', attachments: [{ interface: 'eth0' }] },
      [link('lo', 1, ['10.9.0.1/32']), ETH0],
      'E_INTERFACE_UNKNOWN',
      'nodeAddress 10.9.0.1 is on lo, which is not listed under attachments',
    ],
    [
      'a node IP on an interface that is not listed',
      { attachments: [{ interface: 'eth1' }] },
      HOST,
      'E_INTERFACE_UNKNOWN',
      'nodeAddress 10.1.0.1 is on eth0, which is not listed under attachments',
    ],
    [
      'a host without addresses',
      {},
      [],
      'E_ADDRESS_NOT_LOCAL',
      'nodeAddress 10.1.0.1 is not assigned to any interface of this host; assigned addresses: none for IPv4',
    ],
    [
      'a node IP on lo without attachments',
      { nodeAddress: '127.0.0.1' },
      [LO],
      'E_INTERFACE_UNKNOWN',
      'nodeAddress 127.0.0.1 is on lo, which is not on any L2 segment',
    ],
    [
      'a missing interface',
      { attachments: [{ interface: 'eth0' }, { interface: 'eth9' }] },
      [ETH0],
      'E_INTERFACE_UNKNOWN',
      'attachments[1].interface eth9 does not exist on this host; assigned addresses: eth0 10.1.0.7/24, eth0 10.1.0.1/24',
    ],
    [
      'an interface without an address',
      { attachments: [{ interface: 'eth2' }] },
      [ETH0, link('eth2', 4, [])],
      'E_INTERFACE_UNKNOWN',
      'attachments[0].interface eth2 has no IPv4 address; assigned addresses: eth0 10.1.0.7/24, eth0 10.1.0.1/24',
    ],
    [
      'an interface with only VIPs',
      { attachments: [{ interface: 'eth1' }] },
      [ETH0, link('eth1', 3, ['10.2.0.101/24'])],
      'E_INTERFACE_UNKNOWN',
      'eth1 has only VIPs and no address of its own',
    ],
  ]
  test.each(refusals)('refused: %s', (_name, changed, interfaces, code, message) => {
    expect(() => resolveAttachments({ ...config, ...changed }, interfaces)).toThrow(
      expect.objectContaining({ code, message }),
    )
  })

  const attachments = [{ interface: 'eth1' }, { interface: 'eth0', segment: 'lan-a' }]
  const both = { ...config, published: ['10.1.0.101'], attachments }

  test.each([
    ['is not there', [LO, ETH0]],
    ['has no address', [LO, ETH0, link('eth1', 3, [])]],
    ['has only VIPs', [LO, ETH0, link('eth1', 3, ['10.1.0.101/32'])]],
  ])('a daemon starts without an interface that %s', (_name, interfaces) => {
    expect(() => resolveAttachments(both, interfaces)).toThrow('eth1')
    expect(attachmentsAtStart(both, interfaces)).toMatchObject([{ interface: 'eth0', segment: 'lan-a' }])
  })

  test('a daemon does not start without the interface of a VIP, which peers may serve in the meantime', () => {
    const elsewhere = { ...both, published: ['10.1.0.101', '10.2.0.101'] }
    expect(() => attachmentsAtStart(elsewhere, [LO, ETH0])).toThrow('eth1')
  })

  test('a daemon starts with all existing interfaces, but not without that of the node IP', () => {
    expect(attachmentsAtStart(both, HOST)).toEqual(resolveAttachments(both, HOST))
    expect(attachmentsAtStart(config, HOST)).toEqual(resolveAttachments(config, HOST))
    const typo = { ...config, attachments: [{ interface: 'eth1' }, { interface: 'eth9' }] }
    expect(() => attachmentsAtStart(typo, HOST)).toThrow('attachments[1].interface eth9 does not exist')
  })
})

describe('this host', () => {
  test('has a loopback interface with an index, an MTU and no MAC', () => {
    const lo = new LinkTable().read().find(({ name }) => name === 'lo')
    expect(lo).toMatchObject({ mac: '00:00:00:00:00:00' })
    expect(lo?.addresses).toContainEqual({ address: '127.0.0.1', prefixLength: 8 })
    expect(lo?.ifindex).toBeGreaterThan(0)
    expect(lo?.mtu).toBeGreaterThan(0)
  })

  test('has a boot id', () => {
    expect(readBootId()).toMatch(/^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/u)
  })
})
