/** Tests the generated load balancer configurations. Some of these load balancers cannot run on every machine. */
import { describe, expect, test } from 'vitest'
import { ipvsCommands, nftRules } from '../../../../lab/bench/peers/kernel-balancers.ts'
import { HAPROXY, NGINX_STREAM } from '../../../../lab/bench/peers/proxies.ts'
import { versionIn } from '../../../../lab/bench/peers/run.ts'
import { addressesScript } from '../../../../lab/bench/peers/speed.ts'

const SERVERS = ['10.1.0.1', '10.1.0.2']

test('IPVS gets one service, with direct routing to every server', () => {
  expect(ipvsCommands('10.1.0.104', SERVERS).map((argv) => argv.join(' '))).toEqual([
    'ipvsadm --add-service --tcp-service 10.1.0.104:80 --scheduler rr',
    'ipvsadm --add-server --tcp-service 10.1.0.104:80 --gatewaying --real-server 10.1.0.1:80',
    'ipvsadm --add-server --tcp-service 10.1.0.104:80 --gatewaying --real-server 10.1.0.2:80',
  ])
})

test('nftables uses round robin, with SNAT so that replies return through the balancer', () => {
  const rules = nftRules('10.1.0.104', SERVERS)
  expect(rules).toContain(
    'ip daddr 10.1.0.104 tcp dport 80 dnat to numgen inc mod 2 map { 0 : 10.1.0.1, 1 : 10.1.0.2 }',
  )
  expect(rules).toContain('ct status dnat snat to 10.1.0.104')
})

describe('a proxy', () => {
  const to = SERVERS.map((address, i) => ({ name: `h${i + 1}`, address: `${address}:80` }))

  test('has health checks, and uses all cores by default', () => {
    const [usual, single] = [undefined, 1].map((threads) => HAPROXY.config('10.1.0.104:80', to, '/pid', threads))
    expect(usual).toContain('  server h2 10.1.0.2:80 check\n')
    expect(usual).not.toContain('nbthread')
    expect(single).toContain('  nbthread 1\n')
  })

  test('based on nginx shares the server state between workers', () => {
    const config = NGINX_STREAM.config('10.1.0.104:80', to, '/pid')
    expect(config).toContain('worker_processes auto;')
    expect(config).toContain('    zone servers 64k;\n    server 10.1.0.1:80;\n    server 10.1.0.2:80;\n')
  })
})

test('each wrk thread uses a different address', () => {
  expect(addressesScript(['10.1.0.101', '10.1.0.102'])).toContain('{ "10.1.0.101", "10.1.0.102" }')
})

test.each([
  ['HAProxy version 2.6.12-1+deb12u4 2026/10/17 - https://haproxy.org/', '2.6.12-1+deb12u4'],
  ['nginx version: nginx/1.22.1', '1.22.1'],
  ['nftables v1.0.6 (Lester Gooch #5)', '1.0.6'],
  ["Can't initialize ipvs: Protocol not available", undefined],
])('the version in "%s" is %s', (words, version) => {
  expect(versionIn(words)).toBe(version)
})
