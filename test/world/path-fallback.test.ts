/** MAC forwarding fails, and the tunnel qualifies only after the MAC path is known to be down. */
import { expect, it } from 'vitest'
import { DESTINATION_AT, isIpv4, PROTOCOL_AT } from '../../lab/world/network/frames.ts'
import { PROTOCOL_IPIP } from '../../system/ip/protocols.ts'
import { inCluster } from './cluster.ts'

const isToVip = (frame: Uint8Array): boolean => isIpv4(frame) && frame[DESTINATION_AT + 3]! > 100
const isTunneled = (frame: Uint8Array): boolean => isIpv4(frame) && frame[PROTOCOL_AT] === PROTOCOL_IPIP

it.for([1, 2])('the datapath and the log follow a tunnel that has also lost %i probes', (probes) =>
  inCluster({ nodes: 2, config: { policy: { name: 'router' } } }, async (cluster) => {
    expect(await cluster.request()).toBe('h2')
    cluster.drop(({ from, to }, frame) => from === 'h1' && to === 'h2' && isToVip(frame))
    let lost = 0
    cluster.drop(({ from }, frame) => from === 'h1' && isTunneled(frame) && lost++ < probes)
    await cluster.within(3_000, () => lost >= probes)
    await cluster.pass(6_000)
    expect(await cluster.request()).toBe('h2')
    const changes = (await cluster.events('path', ['h1'])).map((text) => text.split(':')[0])
    expect(changes).toEqual(['mac', 'mac → closed', 'closed → ipip'])
  }),
)
