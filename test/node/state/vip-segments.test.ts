/** The failover candidates of a VIP whose subnet the preferred owner lacks. */
import { expect, it } from 'vitest'
import { parseIpBlock } from '../../../node/base/config/ip.ts'
import { vipView, segmentsFor, successors } from '../../../node/state/claims.ts'
import { memberOf } from '../members.ts'

const nic = (net: number, host: number) => ({
  segment: `10.${net}.0.0/24`,
  address: `10.${net}.0.${host}`,
  mac: `02:00:00:00:0${net}:0${host}`,
  mtu: 1_500,
})
const NEW = [{ ...nic(1, 1), subnets: [] }]
const BOTH = [nic(1, 2), nic(2, 2)]

it.each([
  ['a neighbor has it on a second NIC', NEW, BOTH, '10.1.0.2', '10.2.0.0/24: h2'],
  ['the preferred owner runs an older version', [nic(1, 1)], BOTH, '10.1.0.2', '10.1.0.0/24: h1 h2'],
  ['a remote node pretends to be a neighbor', NEW, BOTH, '192.0.2.2', '10.1.0.0/24: h1 h2'],
  ['a node on other segments has it', NEW, [nic(3, 2), nic(2, 2)], '10.1.0.2', '10.1.0.0/24: h1'],
])('%s', (_name, ours, theirs, metAt, expected) => {
  const members = [
    memberOf('h1', { attachments: ours, homes: ['10.2.0.101'], accepts: ['10.2.0.101'] }, { self: true }),
    memberOf('h2', { attachments: theirs, accepts: ['10.2.0.101'] }, { metAt }),
  ]
  const vip = vipView(members, [parseIpBlock('10.2.0.96/28')!], new Set()).addresses[0]!
  const segments = segmentsFor(vip, undefined)
  const names = successors(vip, segments, members, () => 0).map(({ record }) => record.name)
  expect(`${[...segments].join()}: ${names.join(' ')}`).toBe(expected)
})
