/**
 * The owner of a floating IP is drained, is stopped or loses power. The rows spread the clouds, the datapaths and the
 * ways in which a provider switches over these cases. test/world/floating-ips.test.ts varies durations and sizes.
 */
import { it } from 'vitest'
import { FLOATING_IPV6, type CloudClusterOptions } from './cloud-cluster.ts'
import { drainOwner, powerOffOwner, stopOwner, stopOwnerAtOnce } from './floating-ip-scenarios.ts'
import { cloudCluster } from './floating-ip-traffic.ts'

const BEFORE = { order: 'before', skewMs: 500 } as const
const AFTER = { order: 'after', skewMs: 500 } as const

type Row = CloudClusterOptions & { moveMs: number; nodes: number }

const CASES: [name: string, scenario: typeof drainOwner, row: Row][] = [
  ['drain', drainOwner, { moveMs: 1_000, nodes: 3, cloud: 'aws', nodeIpMode: true }],
  [
    'stop',
    stopOwner,
    { moveMs: 6_000, nodes: 2, cloud: 'aws-second-address', datapath: 'tun', blackoutMs: 2_000, filter: AFTER },
  ],
  [
    'stop without a drain',
    stopOwnerAtOnce,
    { moveMs: 1_000, nodes: 2, cloud: 'aws-private-ip', filter: BEFORE, initFlags: ['--encryption', 'none'] },
  ],
  [
    'power loss',
    powerOffOwner,
    { moveMs: 1_000, nodes: 2, cloud: 'hetzner', datapath: 'tun', addresses: [FLOATING_IPV6], hairpin: false },
  ],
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

for (const [name, scenario, row] of CASES) {
  it(`${name}: ${titleOf(row)}`, async () => await scenario(await cloudCluster(row)))
}
