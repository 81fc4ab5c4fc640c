/** Where a VIP owner without gossip sends new connections. Its peers leave it the VIP, because it answers ARP. */
import { expect, it } from 'vitest'
import { GOSSIP_PORT } from '../../lab/simulate/identities.ts'
import { hasPort } from '../../lab/world/network/frames.ts'
import { inCluster } from './cluster.ts'

it('uses a lost peer only while its own server hangs, and the peer answers path probes', () =>
  inCluster({ nodes: 3, policy: 'ring', load: 'flows' }, async (cluster) => {
    const backends = async () => {
      await cluster.pass(12_000)
      return new Set(await Promise.all(Array.from({ length: 8 }, () => cluster.request())))
    }
    const server = cluster.node('h1').server!
    cluster.partition(['h1'], (frame) => hasPort(frame, GOSSIP_PORT))
    expect(await backends()).toEqual(new Set(['h1']))
    server.stall()
    await backends()
    expect(await backends()).toEqual(new Set(['h2', 'h3']))
    cluster.powerOff('h3')
    expect(await backends()).toEqual(new Set(['h2']))
    server.resume()
    expect(await backends()).toEqual(new Set(['h1']))
  }))
