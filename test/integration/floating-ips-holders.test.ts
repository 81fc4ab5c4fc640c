/** Each kind of evidence that moves or keeps a floating IP. test/world/floating-ip-holders.test.ts has the orderings. */
import { expect, it } from 'vitest'
import { API_ADDRESS } from '../../lab/cloud/rules.ts'
import { powerOff } from '../../lab/power.ts'
import { eventually } from '../patience.ts'
import { FLOATING_IP, FLOATING_IPV6, type CloudCluster } from './cloud-cluster.ts'
import { cloudCluster, Traffic, untilMoveRequested } from './floating-ip-traffic.ts'
import { countNames } from './nginx.ts'

const destinations = ({ cloud }: CloudCluster) => cloud.network.moves.map(({ server }) => server)

async function dropOutput({ lab }: CloudCluster, host: string, ...matches: string[]): Promise<void> {
  const rules = matches.map((match) => `${match} drop;`).join(' ')
  const table = `table inet fault { chain output { type filter hook output priority 0; ${rules} }; }`
  expect(await lab.exec(host, ['nft', table])).toMatchObject({ code: 0 })
}

async function untilReceives(cluster: CloudCluster, host: string): Promise<void> {
  for (const address of cluster.addresses)
    await eventually(
      `packets for ${address} arrive at ${host}`,
      async () => (await cluster.row(host, address))?.floatingIp,
      (row) => row?.receiver === host && row.observed,
    )
}

it('an owner without packets assigns its addresses again, and hands them over if it has lost the API too', async () => {
  const cluster = await cloudCluster({ cloud: 'hetzner', addresses: [FLOATING_IP, FLOATING_IPV6] })
  const loseRoutes = () =>
    Promise.all(cluster.addresses.map((address) => cluster.cloud.network.bind(address, { receiver: undefined })))
  await (await Traffic.start(cluster)).finish()
  await loseRoutes()
  await untilMoveRequested(cluster, 3)
  for (const address of cluster.addresses) expect(await cluster.untilSettled(address)).toBe('h1')
  await (await Traffic.start(cluster)).finish()
  expect(destinations(cluster).filter(Boolean)).toEqual(['h1', 'h1'])

  const traffic = await Traffic.start(cluster)
  await dropOutput(cluster, 'h1', `ip daddr ${API_ADDRESS}`)
  await loseRoutes()
  await untilReceives(cluster, 'h2')
  await traffic.finish()
  expect(destinations(cluster).filter(Boolean)).toEqual(['h1', 'h1', 'h2', 'h2'])
})

it('connections survive a manual move while the API is unusable', async () => {
  const cluster = await cloudCluster({ cloud: 'digitalocean', datapath: 'tun' })
  const traffic = await Traffic.start(cluster)
  cluster.cloud.api.setFault('expired')
  await cluster.cloud.network.move(FLOATING_IP, 'h2')
  await untilReceives(cluster, 'h2')
  await traffic.finish()
})

it('a majority takes the addresses of a partitioned owner only when they no longer answer', async () => {
  const cluster = await cloudCluster({ cloud: 'hetzner', nodes: 3, addresses: [FLOATING_IP, FLOATING_IPV6] })
  const { api } = cluster.cloud
  const { hosts } = cluster.lab
  const nodeIps = `{ ${hosts.map(({ address }) => address).join(', ')} }`
  for (const host of cluster.hosts) {
    const side = host === 'h1' ? hosts.slice(1) : hosts.slice(0, 1)
    await dropOutput(cluster, host, ...side.map(({ address }) => `ip saddr ${nodeIps} ip daddr ${address}`))
  }
  await eventually(
    'h2 has lost the owner',
    () => cluster.row('h2', FLOATING_IP),
    (row) => row?.announcer === null,
  )
  const before = api.requests.length
  await eventually(
    'the nodes have read the assignment again',
    async () => api.requests.length,
    (count) => count >= before + 3,
  )
  expect(destinations(cluster)).toEqual([])
  await powerOff(cluster.lab, 'h1')
  await untilMoveRequested(cluster, 1)
  for (const address of cluster.addresses) {
    await cluster.untilSettled(address, ['h2', 'h3'])
    const host = address === FLOATING_IPV6 ? `[${address}]` : address
    expect(Object.keys(await countNames(cluster.lab, host, 4)).toSorted()).toEqual(['h2', 'h3'])
  }
  expect(destinations(cluster)).toHaveLength(2)
})
