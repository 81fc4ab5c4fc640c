/** Floating IPs on hosts whose images set up the network differently. */
import { expect, it } from 'vitest'
import { PUBLIC_CLIENT_ADDRESS } from '../../lab/cloud/rules.ts'
import { FLOATING_IP } from './cloud-cluster.ts'
import { startDrain } from './floating-ip-scenarios.ts'
import { cloudCluster, Traffic, untilMoveRequested } from './floating-ip-traffic.ts'
import { sh, untilEligible } from './hosts.ts'

it('amazon-ec2-net-utils adds and removes a secondary private IP some time after each move', async () => {
  const cluster = await cloudCluster({ cloud: 'aws-private-ip' })
  const { lab } = cluster
  const address = cluster.addresses[0]!
  const refresh = (host: string, verb: 'add' | 'del') =>
    sh(
      lab,
      host,
      `ip address ${verb} ${address}/32 dev eth0 noprefixroute && ip rule ${verb} from ${address} priority 10000 table 10000`,
    )
  for (const host of cluster.hosts) await sh(lab, host, 'ip route add $(ip route show default) onlink table 10000')

  // The address is on the NIC before the daemon starts.
  await refresh('h1', 'add')
  await lab.terminateDaemon('h1')
  await cluster.startDaemon('h1')
  await untilEligible(lab)
  expect(await cluster.untilSettled(address)).toBe('h1')
  expect(await sh(lab, 'h1', 'ip address show dev eth0')).toContain(address)
  const { stdout } = await cluster.dpr('h1', 'doctor', '--config', lab.paths('h1').config)
  expect(stdout).toContain(`${address} is assigned to`)
  expect(stdout).not.toContain('is configured on')

  const traffic = await Traffic.start(cluster)
  await startDrain(cluster, 'h1')
  await untilMoveRequested(cluster)
  expect(await cluster.untilSettled(address)).toBe('h2')
  await traffic.expectFlowing()
  await refresh('h2', 'add')
  await traffic.expectFlowing()
  await refresh('h1', 'del')
  await traffic.finish()
  expect(cluster.cloud.network.moves).toHaveLength(1)
})

it("a custom image at DigitalOcean: a standby's public IP serves its own clients, who prove no move", async () => {
  const cluster = await cloudCluster({ cloud: 'digitalocean-custom-image' })
  const { lab, cloud } = cluster
  const connect = (host: string) =>
    sh(lab, 'client', `curl -fsS -m 60 --interface ${PUBLIC_CLIENT_ADDRESS} http://${cloud.network.anchorOf(host)}/`)
  const traffic = await Traffic.start(cluster)
  await connect('h2')

  const release = cloud.network.holdMoves()
  await startDrain(cluster, 'h1')
  await untilMoveRequested(cluster)
  await sh(
    lab,
    'client',
    `curl -s -m 2 --interface ${PUBLIC_CLIENT_ADDRESS} http://${cloud.network.anchorOf('h2')}/ || true`,
  )
  expect((await cluster.row('h2', FLOATING_IP))?.floatingIp?.receiver).toBe('h1')
  await traffic.expectFlowing()
  release()
  expect(await cluster.untilSettled(FLOATING_IP)).toBe('h2')
  await connect('h1')
  await traffic.finish()
})

it('firewalls that open a port only at the anchor admit direct and redirected clients, also after a move', async () => {
  const cluster = await cloudCluster({ cloud: 'digitalocean' })
  const { lab, cloud } = cluster
  for (const host of cluster.hosts) {
    const rule = `iif != lo tcp dport 80 ip daddr != ${cloud.network.anchorOf(host)} drop`
    await sh(lab, host, `nft 'table ip site { chain in { type filter hook input priority 0; ${rule}; }; }'`)
  }
  // The ring sends one request to each node. Its SYN is retransmitted until that daemon has read the rules.
  await sh(lab, 'client', cluster.hosts.map(() => `curl -fsS -m 60 http://${FLOATING_IP}/`).join(' && '))
  await untilEligible(lab)
  const traffic = await Traffic.start(cluster, [], true)
  await startDrain(cluster, 'h1')
  await untilMoveRequested(cluster)
  expect(await cluster.untilSettled(FLOATING_IP)).toBe('h2')
  await traffic.finish()
})
