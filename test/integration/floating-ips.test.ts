/** Floating IPs on the emulated cloud: the main cases. The other floating-ips-*.test.ts files have the rest. */
import { expect, it } from 'vitest'
import { eventually } from '../patience.ts'
import { FLOATING_IP, FLOATING_IPV6 } from './cloud-cluster.ts'
import { drainOwner, powerOffOwner } from './floating-ip-scenarios.ts'
import { cloudCluster, Traffic, untilMoveRequested } from './floating-ip-traffic.ts'

it('hetzner: all nodes serve an IPv4 and an IPv6 address, and a drain loses nothing', async () => {
  await drainOwner(await cloudCluster({ cloud: 'hetzner', addresses: [FLOATING_IP, FLOATING_IPV6] }))
})

it('digitalocean: one of two nodes takes over after a power loss', { tags: 'long' }, async () => {
  await powerOffOwner(await cloudCluster({ cloud: 'digitalocean' }))
})

it('hook, TUN datapath: a stopping owner keeps relaying for as long as the move takes', { tags: 'long' }, async () => {
  const cluster = await cloudCluster({ cloud: 'hook', datapath: 'tun' })
  const { lab, cloud } = cluster
  const traffic = await Traffic.start(cluster)
  traffic.excuse('h1')
  const release = cloud.network.holdMoves()
  const stopped = cluster.dpr('h1', 'node', 'stop', '--no-drain')
  await untilMoveRequested(cluster)
  await eventually(
    'h2 has claimed the address, and h1 receives it',
    () => cluster.row('h2', FLOATING_IP),
    (row) => row?.announcer === 'h2' && row.floatingIp?.receiver === 'h1' && (row.floatingIp.movingMs ?? 0) > 3_000,
  )
  await traffic.expectFlowing()
  expect(lab.daemonRunning('h1')).toBe(true)

  release()
  await stopped
  expect(await cluster.untilSettled(FLOATING_IP, ['h2'])).toBe('h2')
  expect((await cluster.row('h2', FLOATING_IP))?.floatingIp?.lastMoveMs).toBeGreaterThan(3_000)
  await traffic.finish()
  expect(cloud.network.moves).toHaveLength(1)
})
