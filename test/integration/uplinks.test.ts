/**
 * A host with two uplinks whose providers filter by source address: each packet must leave through the uplink that its
 * source address belongs to. Source-based policy routing ensures this, while the default route uses the second uplink.
 *
 *   h1 ─┬─ eth0 10.1.0.1, VIP 10.1.0.101 ─ router   `ip rule from` both addresses: the segment's router
 *       └─ eth1 10.8.0.1 ────────── second ┘        all other traffic; strict rp_filter
 */
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { SteadyClient } from '../../lab/load/clients.ts'
import { powerOff } from '../../lab/power.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { countNames } from './nginx.ts'
import { eventually } from '../patience.ts'
import { sh } from './hosts.ts'

const SERVICES = [
  { protocol: 'tcp', port: 80 },
  { protocol: 'udp', port: 7 },
]
const RESET_AFTER_MS = 2_000
/** Server that takes what comes: a port without a server gets nothing from other hosts. */
const UDP_SERVER = "require('node:dgram').createSocket('udp4').bind(7)"
/** Node address and VIP of h1. */
const ONES = ['10.1.0.1', '10.1.0.101']
const [, P = ''] = ONES

describe.each(['tun', 'bpf'] as const)('two uplinks, %s datapath', (datapath) => {
  const name = `uplinks${process.pid}-${datapath}`
  let lab: Lab

  const ip = (node: string, ...lines: string[]) => sh(lab, node, lines.map((line) => `ip ${line}`).join('\n'))

  beforeAll(async () => {
    const overrides = Object.fromEntries(
      ['h1', 'h2', 'h3'].map((host) => [host, { services: SERVICES, resetAfterMs: RESET_AFTER_MS }]),
    )
    // h2 is the witness that lets h1 confirm that h3 is down.
    lab = await labUp({
      name,
      segments: 3,
      hostsPerSegment: 1,
      datapath,
      policy: 'ring',
      encryption: 'none',
      overrides,
    })
    for (const host of lab.hosts) lab.spawn(host.name, [process.execPath, '-e', UDP_SERVER], 'ignore')
    await ip(
      'router',
      `link add second type veth peer name eth1 netns ${lab.namespace('h1')}`,
      'address add 10.8.0.254/24 dev second',
      'link set second up',
    )
    await lab.exec('router', ['sysctl', '-qw', 'net.ipv4.conf.second.rp_filter=1'])
    await ip(
      'h1',
      'address add 10.8.0.1/24 dev eth1',
      'link set eth1 up',
      'route add 10.1.0.0/24 dev eth0 table 10',
      'route add default via 10.1.0.254 table 10',
      ...ONES.map((address) => `rule add from ${address} lookup 10`),
      'route replace default via 10.8.0.254',
    )
  })
  afterAll(() => labDown(name))

  it('packets to peers behind routers leave through the uplink of the node IP', async () => {
    await eventually(
      'paths are open',
      async () => (await lab.peers('h1')).map((peer) => peer.mode),
      (modes) => modes.filter((mode) => mode === 'ipip').length === 2,
    )
    const names = await eventually(
      'all answer',
      () => countNames(lab, P, 40),
      (got) => Object.keys(got).length === 3,
    )
    expect(Object.keys(names).toSorted()).toEqual(['h1', 'h2', 'h3'])
    // The engine in the kernel knows that way, too.
    expect((await lab.status('h1')).events['passedDestination']).toBe(0)
  })

  it('a client gets an ICMP error when its packet exceeds the tunnel MTU', async () => {
    const script = `
      const socket = require('node:dgram').createSocket('udp4')
      socket.on('error', () => undefined)
      socket.connect(7, '${P}', () => socket.send(Buffer.alloc(1_472), () => socket.close()))`
    await eventually(
      'the path MTU',
      async () => {
        await lab.exec('client', [process.execPath, '-e', script])
        return (await lab.exec('client', ['ip', 'route', 'get', P])).stdout
      },
      (route) => route.includes('mtu 1480'),
    )
  })

  it('clients of a powered-off host get a RST from the VIP', async () => {
    const client = new SteadyClient(lab, [P], { counts: { echo: 20, idle: 20 }, intervalMs: 200 }, 0)
    try {
      await client.untilOpen()
      const theirs = [...client.opened.values()].filter(({ host }) => host === 'h3').map(({ id }) => id)
      expect(theirs.length).toBeGreaterThan(2)
      await powerOff(lab, 'h3')
      const ends = await eventually(
        'all are told',
        () => theirs.map((id) => client.ended.get(id)?.how),
        (all) => !all.includes(undefined),
      )
      expect([...new Set(ends)]).toEqual(['rst'])
    } finally {
      await client.end()
    }
  })
})
