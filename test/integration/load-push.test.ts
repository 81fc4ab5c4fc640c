/** The load push between real daemons, on every path type and beside nodes that do not accept it. */
import { closeSync, openSync } from 'node:fs'
import { afterAll, afterEach, beforeAll, describe, it } from 'vitest'
import { labDown, labUp } from '../../lab/up.ts'
import { pushesArrive, PUSHING } from '../stock-kernels/guest/load-push.ts'
import { Stage } from '../stock-kernels/guest/stage.ts'
import { enter } from '../stock-kernels/guest/traffic.ts'
import { addressesOf, connect, settings } from '../stock-kernels/guest/vpn.ts'
import { sh } from './hosts.ts'

const NAME = `push${process.pid}`
const HOSTS = ['h1', 'h2'] as const
const VIPS = ['10.1.0.101', '2001:db8:0:1::101']
const NODE_IP = { publishNodeAddress: true, published: [], publishedRanges: [] }
const ownNamespace = openSync('/proc/thread-self/ns/net', 'r')
let stage: Stage

describe('load push', { tags: ['long'] }, () => {
  beforeAll(async () => {
    const shape = { segments: 1, hostsPerSegment: 2, family: 'both' } as const
    stage = await Stage.of(await labUp({ name: NAME, ...shape, daemons: false, servers: false }))
    // The kernel then completes checksums after the egress hook, as a NIC would.
    for (const node of [...HOSTS, 'client']) await sh(stage.lab, node, 'ethtool -K eth0 tx off')
  })
  afterEach(() => stage.stop())
  afterAll(async () => {
    enter(`/proc/self/fd/${ownNamespace}`)
    closeSync(ownNamespace)
    await labDown(NAME)
  })

  it('arrives by MAC after a restart', async () => {
    await stage.start(HOSTS, PUSHING)
    await stage.again('h2', 'SIGTERM', PUSHING)
    await pushesArrive(stage, VIPS)
  })

  it.for([
    ['IPIP', { addressing: 'ipip' }, VIPS],
    ['UDP tunnels with the XDP hook', { addressing: 'ipip', tunnels: 'udp', datapath: { hook: 'xdp' } }, VIPS],
    ['WireGuard in node-IP mode', { ...NODE_IP, encryption: 'all' }, ['10.1.0.1']],
  ] as const)('arrives through %s', async ([, changes, addresses]) => {
    await stage.start(HOSTS, (host) => ({
      ...PUSHING,
      ...changes,
      wireguard: settings(stage, host as 'h1')['wireguard'],
    }))
    await pushesArrive(stage, addresses)
  })

  it('arrives through a VPN interface', async () => {
    for (const peer of [...HOSTS, 'client'] as const) await connect(stage, peer)
    await stage.start(HOSTS, (host) => ({ ...settings(stage, host as 'h1'), ...PUSHING, datapath: {} }))
    await pushesArrive(stage, addressesOf('h1'))
  })
})
