/** A node that does not accept a new VIP yet must keep getting the connections of the other services. */
import { expect, it } from 'vitest'
import { StoreFeed } from '../../../../node/features/kubernetes/store-feed.ts'
import { ServiceStore } from '../../../../node/state/services/store.ts'
import { clusterStateOf } from '../../cluster-states.ts'
import { memberOf } from '../../members.ts'
import { snapshotMaker } from '../../snapshots.ts'
import { configOf, nodeOf, servicesOf, sliceOf } from './fixtures.ts'

const VIPS = ['10.1.0.101', '10.1.0.102', '2001:db8::1', '2001:db8::2']
const [A, B, A6] = VIPS as [string, string, string]
const STORE = new ServiceStore()
new StoreFeed(configOf(), STORE).replace({
  services: servicesOf({ at: [A], isLocal: true }, { at: VIPS.slice(1), isLocal: true }),
  slices: ['a', 'b'].map((name) => sliceOf(name, { n1: 1, n2: 3 })),
  nodes: [nodeOf('n1'), nodeOf('n2')],
})

/** Returns n2's share of the new connections in each table of each frontend, when n1 owns all VIPs. */
function sharesOf(accepts: string[], store = STORE): number[] {
  const own = { homes: VIPS, accepts: VIPS, announces: VIPS.map((address) => ({ address, epoch: 1 })) }
  const members = [
    memberOf('n1', { ...own, routesIpv6: true }, { self: true }),
    memberOf('n2', { accepts, routesIpv6: true }),
  ]
  const { services, tables } = snapshotMaker()(
    clusterStateOf({ members, announced: new Set(VIPS), stored: store.current }),
  )
  const used = services.flatMap(({ table, ipv6Table }) => (ipv6Table === undefined ? [table] : [table, ipv6Table]))
  return used.map((table) => {
    const { ring } = tables[table]!
    return ring.filter((index) => index === 1).length / ring.length
  })
}

it.each([
  ['all VIPs', VIPS, [0.75, 0.75, 0.75, 0.75]],
  ["one service's VIP", [A], [0.75, 0, 0, 0]],
  ['some VIPs of a service', [B, A6], [0, 0.75, 0.75, 0]],
  ['no VIP, because it starts', [], [0, 0, 0, 0]],
])('a node that accepts %s', (_name, accepts, shares) => {
  expect(sharesOf(accepts)).toEqual(shares)
})

it('a service without a list of VIPs avoids the node only at the VIPs that it lacks', () => {
  const first = { ...STORE.current.table.all[0]!, backends: STORE.current.backends[0]! }
  const everywhere = { ...first, name: 'everywhere', vips: undefined, protocol: 'udp' as const }
  // The first service at A, then the second at A, at the IPv6 VIPs and at B.
  expect(sharesOf([A], new ServiceStore([first, everywhere]))).toEqual([0.75, 0.75, 0, 0])
})

it('a cluster without Services has no frontends', () => {
  expect(sharesOf([], new ServiceStore())).toEqual([])
})
