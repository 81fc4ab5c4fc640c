/** Doctor findings about listening sockets. */
import { describe, expect, it } from 'vitest'
import {
  evaluateGossipPort,
  evaluateServers,
  listenersIn,
  type Listener,
} from '../../../../node/interfaces/doctor/listeners.ts'
import { config, like, said, translating } from './findings.ts'

describe('listeners', () => {
  const at = (address: string, port = 80): Listener => ({ protocol: 'tcp', address, port })

  it('are read from /proc/net', () => {
    const lines = [
      '  sl  local_address rem_address   st tx_queue',
      '   0: 0100010A:0050 00000000:0000 0A 00000000:00000000',
      '   1: 0100010A:0050 0900090A:C3A2 01 00000000:00000000',
      '   2: 00000000000000000000000000000000:1DB0 00000000000000000000000000000000:0000 0A 0',
      '   3: 0000000000000000FFFF00000100007F:0019 00000000000000000000000000000000:0000 0A 0',
      '   4: 00000000000000000000000001000000:0016 00000000000000000000000000000000:0000 0A 0',
    ]
    expect(listenersIn(lines.join('\n'), 'tcp')).toEqual([
      at('10.1.0.1'),
      { ...at('*', 7_600), ipv6: true },
      at('127.0.0.1', 25),
      { ...at('::1', 22), ipv6: true },
    ])
  })

  it.each<[string, Listener[], boolean, string]>([
    ['the gossip port is free', [at('*')], false, 'ok: 7600 is free'],
    ['another process holds the port', [at('*', 7_600)], false, 'problem: another process is listening on port 7600'],
    ['another process uses the port on another address', [at('127.0.0.1', 7_600)], false, 'ok: 7600 is free'],
    ['the daemon holds the port', [at('10.1.0.1', 7_600)], true, 'ok: 7600 (the daemon is running)'],
  ])('%s', (_name, listeners, isDaemonAlive, found) => {
    expect(said(evaluateGossipPort(listeners, config(), isDaemonAlive))).toEqual([found])
  })

  it.each([false, true])('warns of a service on the gossip port; with a daemon: %s', (isDaemonAlive) => {
    const found = evaluateGossipPort([], config('gossip: { port: 80 }'), isDaemonAlive)
    expect(said(found)).toEqual(like('warning: tcp/80 is both a service and the gossip port'))
  })

  it.each([
    [80, 7_600, 'warning: tcp/7600 is both'],
    [7_600, 80, 'ok'],
  ])('the gossip port and a service on port %d with target port %d', (port, targetPort, found) => {
    const services = [{ protocol: 'tcp' as const, port, targetPort }]
    expect(said(evaluateGossipPort([], { ...config(), services }, false))).toEqual(like(found))
  })

  it.each<[string, Listener[], typeof translating, string]>([
    ['a server on all addresses', [at('*')], [], 'ok'],
    [
      "a server only on this node's VIPs",
      [at('10.1.0.101')],
      [],
      'warning: the server for tcp/80 listens only on 10.1.0.101',
    ],
    ['a server on a list of VIPs', [at('10.1.0.101'), at('10.1.0.102')], [], 'ok'],
    ['a server only on the node IP', [at('10.1.0.1')], [], 'warning: the server for tcp/80 listens only on 10.1.0.1'],
    ['no server', [at('*', 443)], [], 'warning: nothing is listening on tcp/80'],
    ['a server in a container', [], translating, 'ok'],
  ])('%s', (_name, listeners, tables, found) => {
    expect(said(evaluateServers({ listeners, config: config(), tables, isTransparent: true }))).toEqual(like(found))
  })

  it.each([
    ['10.1.0.1', 'ok'],
    ['127.0.0.1', 'warning: the server for tcp/80 listens only on 127.0.0.1'],
  ])('the server of a target port on %s', (address, found) => {
    const own = config()
    const services = own.services.map((service) => ({ ...service, port: 5_000, targetPort: 80 }))
    const facts = { listeners: [at(address)], config: { ...own, services }, tables: [], isTransparent: true }
    expect(said(evaluateServers(facts))).toEqual(like(found))
  })

  it('suggests targetPort for a server on the node IP, but not for one on loopback', () => {
    const remedy = (address: string) =>
      evaluateServers({ listeners: [at(address)], config: config(), tables: [], isTransparent: true })[0]!.remedy
    expect(remedy('10.1.0.1')).toContain('`targetPort: 80`')
    expect(remedy('127.0.0.1')).not.toContain('targetPort')
  })

  const ownAddresses = [at('10.1.0.1'), { ...at('2001:db8::1'), ipv6: true as const }]
  it.each<[string, Listener[], boolean, string]>([
    ['a server on all addresses', [{ ...at('*'), ipv6: true }], false, 'ok'],
    ['a server on the node IPs', ownAddresses, true, 'ok'],
    [
      'a server on the node IPs, without transparent delivery',
      ownAddresses,
      false,
      'warning: the server for tcp/80 listens only on 10.1.0.1',
    ],
    ['a server for IPv4', [at('*')], true, 'warning: the server for tcp/80 listens only on IPv4'],
    ['no server', [], true, 'warning: nothing is listening on tcp/80'],
  ])('in node-IP mode: %s', (_name, listeners, isTransparent, found) => {
    const own = { publishNodeAddress: true, nodeAddressIpv6: '2001:db8::1', publishedRanges: [], published: [] }
    expect(said(evaluateServers({ listeners, config: { ...config(), ...own }, tables: [], isTransparent }))).toEqual(
      like(found),
    )
  })

  it.each<[string, Listener[], string]>([
    ['a server on all addresses', [{ ...at('*'), ipv6: true }], 'ok'],
    ['one server per address family', [at('*'), { ...at('2001:db8::1'), ipv6: true }], 'ok'],
    [
      'a server for IPv4',
      [at('*'), { ...at('::1'), ipv6: true }],
      'warning: the server for tcp/80 listens only on IPv4',
    ],
    ['a server for IPv6', [{ ...at('2001:db8::1'), ipv6: true }], 'warning: nothing is listening on tcp/80'],
  ])('with IPv6 VIPs: %s', (_name, listeners, found) => {
    const publishedRanges = ['10.1.0.96/28', '2001:db8::/64']
    expect(
      said(evaluateServers({ listeners, config: { ...config(), publishedRanges }, tables: [], isTransparent: true })),
    ).toEqual(like(found))
  })
})
