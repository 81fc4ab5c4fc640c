/** Runs `dpr doctor` as in DPR's pod: with the chart's configuration in a ConfigMap volume, beside kube-proxy's rules. */
import { once } from 'node:events'
import { chmodSync, mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it } from 'vitest'
import { generateClusterKey } from '../../../../gossip/links/cluster-key.ts'
import type { Finding } from '../../../../node/interfaces/doctor/check.ts'
import { createTestHost, DEVICE, HOST_ADDRESS, type TestHost } from '../../../datapath/host/namespaces.ts'

const DPR = join(import.meta.dirname, '../../../../cli/dpr')
const VIP = '10.77.0.101'
/** Lists one Service of MetalLB, on the second page, and no Nodes. */
const API_SERVER = `require('node:http').createServer(({ url }, response) => {
  const service = {
    metadata: { namespace: 'a', name: 'b', annotations: { 'metallb.io/ip-allocated-from-pool': 'lan' } },
    spec: { type: 'LoadBalancer' },
  }
  const isLast = url.includes('continue=2')
  const items = isLast && url.includes('/services') ? [service] : null
  response.end(JSON.stringify({ metadata: isLast ? {} : { continue: '2' }, items }))
}).listen(6443, '127.0.0.1', () => console.log('listening'))`

let host: TestHost
const pathOf = (name: string) => join(host.runtimeDirectory, name)

beforeAll(async () => {
  host = createTestHost()
  mkdirSync(pathOf('etc'))
  chmodSync(pathOf('etc'), 0o777)
  for (const [name, text] of Object.entries({ 'cluster.key': generateClusterKey(), namespace: 'dpr', token: 'secret' }))
    writeFileSync(pathOf(name), text, { mode: 0o600 })
  host.run(`sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.eth0.rp_filter=0
    nft 'table ip kube-proxy {
      chain services { type nat hook prerouting priority -100; ip daddr ${VIP} tcp dport 80 dnat to 10.244.0.2; }
      chain filter-input { type filter hook input priority -110; ct state invalid drop; }; }'`)
  const openPorts = [{ address: VIP, protocol: 'tcp', port: 80 }] as const
  const plan = { device: DEVICE, interfaces: [host.eth0], vips: [VIP], clamps: [], openPorts }
  await host.program().must({ do: 'prepare', plan })
  await once(host.start([process.execPath, '-e', API_SERVER]).stdout!, 'data')
})
afterAll(() => host.destroy())

function examine(addresses: string, apiPort = 6_443): string[] {
  const file = pathOf('etc/config.yaml')
  writeFileSync(
    file,
    `${addresses}
clusterKeyFile: ${pathOf('cluster.key')}
stateDirectory: ${host.runtimeDirectory}
runtimeDirectory: ${host.runtimeDirectory}
gossip: { mdns: false }
tunnels: udp
encryption: none
load: { source: cpu }
kubernetes: { server: 'http://127.0.0.1:${apiPort}', credentialsDirectory: ${host.runtimeDirectory} }`,
  )
  const json = host.run(`DPR_NAME=n1 DPR_NODE_ADDRESS=${HOST_ADDRESS} ${DPR} doctor --json --config ${file} || true`)
  // The finding about Node.js depends on the day.
  return (JSON.parse(json) as Finding[])
    .filter(
      ({ check, status }) => ['kube-proxy', 'other balancers'].includes(check) || (status !== 'ok' && check !== 'Node'),
    )
    .map(({ check, status, found }) => `${check}: ${status}: ${found}`)
}

it.each([
  ['a pool', 'publishedRanges: [10.77.0.96/28]'],
  ['node IPs', 'publishedRanges: []\npublishNodeAddress: true'],
])('reports no fault with %s', (_title, addresses) => {
  expect(examine(addresses)).toEqual([
    'kube-proxy: ok: nftables mode',
    'other balancers: ok: MetalLB serves a/b, without a conflict with DPR',
  ])
})

it('warns if the API server is unreachable', () => {
  expect(examine('publishedRanges: [10.77.0.96/28]', 6_444)).toContainEqual(
    expect.stringContaining('other balancers: warning: cannot list Services and Nodes'),
  )
})
