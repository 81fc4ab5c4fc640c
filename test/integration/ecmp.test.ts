/**
 * An ECMP router hashes connections to one VIP across several nodes, and rehashes when a node joins or leaves. Most
 * connections then arrive at a node that has no flow entry for them, and must survive.
 */
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { SteadyClient } from '../../lab/load/clients.ts'
import { serviceAddressesOf, segmentName } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { sh } from './hosts.ts'
import { expectSurvival } from './long-lived-flows.ts'

const NAME = `spread${process.pid}`
const CONNECTIONS = 200

let lab: Lab

/** Lets the router send the addresses of h1, of both families, to these hosts. */
async function spread(...hosts: string[]): Promise<void> {
  const links = await Promise.all(hosts.map((host) => sh(lab, host, 'ip -6 -o address show dev eth0 scope link')))
  const [ipv4, ipv6] = serviceAddressesOf(lab.host('h1'))
  const [hops, hops6] = [
    hosts.map((host) => `nexthop via ${lab.host(host).address}`),
    links.map((text) => `nexthop via ${/fe80[^/]+/u.exec(text)![0]} dev ${segmentName(1)}`),
  ]
  await sh(
    lab,
    'router',
    `ip route replace ${ipv4}/32 ${hops.join(' ')}; ip -6 route replace ${ipv6}/128 ${hops6.join(' ')}`,
  )
}

describe('connections during ECMP rehashing, with both datapaths', () => {
  beforeAll(async () => {
    const overrides = { h2: { datapath: { engine: 'tun' } } }
    lab = await labUp({ name: NAME, segments: 1, hostsPerSegment: 3, policy: 'ring', family: 'both', overrides })
    await sh(lab, 'router', 'sysctl -qw net.ipv4.fib_multipath_hash_policy=1 net.ipv6.fib_multipath_hash_policy=1')
    await spread('h1', 'h2')
  })
  afterAll(() => labDown(NAME))

  it('survive when one node joins and another leaves', async () => {
    const load = { counts: { echo: CONNECTIONS }, intervalMs: 500 }
    const client = new SteadyClient(lab, serviceAddressesOf(lab.host('h1')), load, 1)
    onTestFinished(() => client.end())
    await expectSurvival(client)
    await spread('h1', 'h2', 'h3')
    await expectSurvival(client, 2_000)
    // h3 knows the flows that it serves, and those that came there by the new routes though others serve them.
    const known = (await sh(lab, 'h3', 'dpr flows --limit 10000 --json')).trim().split('\n')
    expect(known.length).toBeGreaterThan(CONNECTIONS / 4)
    await spread('h2', 'h3')
    await expectSurvival(client, 2_000)
  })
})
