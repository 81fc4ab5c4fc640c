import { expect, it } from 'vitest'
import { parseConfig } from '../../../../node/base/config/config.ts'
import { hasIpv6Clients } from '../../../../node/interfaces/doctor/docker.ts'

const config = parseConfig(
  `name: h1
nodeAddress: 10.1.0.1
clusterKeyFile: /etc/dpr/cluster.key
published: [10.1.0.101, '2001:db8::101']
publishedRanges: [10.1.0.96/28, '2001:db8::100/124']
services:
  - { name: web, protocol: tcp, ports: [80, 443] }
  - { name: mail, protocol: tcp, port: 25, vips: [10.1.0.101] }
`,
  'c.yaml',
)

it.each([
  ['an IPv6 port', true, '::', 443],
  ['an IPv4 port', false, '0.0.0.0', 80],
  ['a loopback port', false, '::1', 80],
  ['a service without an IPv6 address', false, '::', 25],
  ['a port that is no service', false, '::', 8080],
])('docker-proxy on %s gets IPv6 clients: %s', (_, expected, address, port) => {
  expect(hasIpv6Clients(config, { protocol: 'tcp', address, port })).toBe(expected)
})
