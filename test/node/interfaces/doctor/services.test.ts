/** The firewall and listener checks with VIPs, port ranges and services of other nodes. */
import { expect, it } from 'vitest'
import { evaluateFirewall } from '../../../../node/interfaces/doctor/firewall.ts'
import { evaluateServers } from '../../../../node/interfaces/doctor/listeners.ts'
import { parseConfig } from '../../../../node/base/config/config.ts'
import { iptablesTables } from '../../../../node/host/firewall/iptables-rules.ts'

const config = parseConfig(
  `name: h1
nodeAddress: 10.1.0.1
clusterKeyFile: /etc/dpr/cluster.key
published: [10.1.0.101, 10.1.0.102]
publishedRanges: [10.1.0.96/28]
services:
  - { name: shop, protocol: tcp, port: 443, vips: [10.1.0.101] }
  - { name: blog, protocol: tcp, port: 443, vips: [10.1.0.102] }
  - { name: ftp, protocol: tcp, ports: [21, 30000-30100] }
  - { name: mail, protocol: tcp, port: 25, nodes: [h2] }
`,
  'c.yaml',
)

it('asks for listeners only on the single ports and VIPs of local services', () => {
  const listeners = [
    { protocol: 'tcp', port: 21, address: '*' },
    { protocol: 'tcp', port: 443, address: '10.1.0.101' },
  ] as const
  expect(evaluateServers({ listeners, config, tables: [], isTransparent: true }).map(({ found }) => found)).toEqual([
    'nothing is listening on tcp/443 at 10.1.0.102',
  ])
})

it('tests the firewall at the VIPs of a service, and at both ends of a range', () => {
  const saved = `*filter
:INPUT DROP [0:0]
-A INPUT -p tcp -m multiport --dports 21,${config.gossip.port},30000:30050 -j ACCEPT
-A INPUT -d 10.1.0.101/32 -p tcp -m tcp --dport 443 -j ACCEPT
COMMIT
`
  const tables = iptablesTables(saved, 'iptables')
  const results = evaluateFirewall({ tables, attachments: ['eth0'], device: 'dpr0', isTransparent: true, config })
  expect(results.map(({ status, remedy }) => `${status}: ${remedy}`)).toEqual([
    'problem: allow tcp/443 at 10.1.0.102 on eth0',
    'warning: allow tcp/30000-30100 on eth0',
  ])
})
