/**
 * The owner of a floating IP is drained, is stopped or loses power. The rows spread the clouds, the datapaths and the
 * ways in which a provider switches over these cases. test/world/floating-ips.test.ts varies durations and sizes.
 */
import { describe, it } from 'vitest'
import { FLOATING_IP, FLOATING_IPV6, type CloudClusterOptions } from './cloud-cluster.ts'
import { drainOwner, powerOffOwner, stopOwner, stopOwnerAtOnce } from './floating-ip-scenarios.ts'
import { cloudCluster } from './floating-ip-traffic.ts'

const BOTH = [FLOATING_IP, FLOATING_IPV6]
const BEFORE = { order: 'before', skewMs: 500 } as const
const AFTER = { order: 'after', skewMs: 500 } as const

type Row = CloudClusterOptions & { moveMs: number; nodes: number }

const DRAINS: Row[] = [
  { moveMs: 1_000, nodes: 3, cloud: 'aws', nodeIpMode: true },
  { moveMs: 6_000, nodes: 2, cloud: 'aws-private-ip', datapath: 'tun', hairpin: false },
  { moveMs: 1_000, nodes: 2, cloud: 'aws-second-address', filter: AFTER },
]

const STOPS: Row[] = [
  { moveMs: 1_000, nodes: 2, cloud: 'hetzner', datapath: 'tun', addresses: [FLOATING_IPV6], filter: AFTER },
  { moveMs: 6_000, nodes: 3, cloud: 'digitalocean', datapath: 'tun', nodeIpMode: true, blackoutMs: 2_000 },
]

const IMMEDIATE_STOPS: Row[] = [
  { moveMs: 1_000, nodes: 3, cloud: 'aws-private-ip', filter: BEFORE, initFlags: ['--encryption', 'none'] },
]

const POWER_LOSSES: Row[] = [
  { moveMs: 1_000, nodes: 2, cloud: 'hetzner', addresses: BOTH, nodeIpMode: true },
  { moveMs: 1_000, nodes: 3, cloud: 'hook', filter: AFTER, hairpin: false },
  { moveMs: 6_000, nodes: 2, cloud: 'aws', datapath: 'tun' },
]

function titleOf(row: Row): string {
  return [
    `${row.moveMs / 1_000} s, ${row.nodes} nodes, ${row.cloud}`,
    row.datapath === 'tun' && 'TUN datapath',
    row.addresses?.includes(FLOATING_IPV6) && 'IPv6',
    row.blackoutMs && `blackout of ${row.blackoutMs / 1_000} s`,
    row.filter && `source filter ${row.filter.order} routing`,
    row.hairpin === false && 'no hairpin',
    row.nodeIpMode && 'node-IP mode',
    row.initFlags?.join(' '),
  ]
    .filter(Boolean)
    .join(', ')
}

describe.each([
  ['drain', drainOwner, DRAINS],
  ['stop', stopOwner, STOPS],
  ['stop without a drain', stopOwnerAtOnce, IMMEDIATE_STOPS],
  ['power loss', powerOffOwner, POWER_LOSSES],
] as const)('%s', (_name, scenario, rows) => {
  it.each(rows.map((row) => [titleOf(row), row] as const))('%s', async (_title, row) => {
    await scenario(await cloudCluster(row))
  })
})
