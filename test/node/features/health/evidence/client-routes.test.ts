import { expect, it } from 'vitest'
import { ClientRoutes } from '../../../../../node/features/reachability/client-routes.ts'

it('finds no route, instead of ending the daemon, while the interfaces cannot be read', () => {
  const addresses = (): never => {
    throw new Error('EMFILE')
  }
  const routes = new ClientRoutes({ addresses } as never)
  expect(routes.to({ address: '10.1.0.101', preferredOwners: [] }, { nowMs: 0 } as never)).toBeUndefined()
})

it('reads the routes and IPv6 addresses once per interface and family, however many VIPs there are', () => {
  const reads: string[] = []
  const counted =
    <Result>(what: string, result: Result) =>
    (): Result => (reads.push(what), result)
  const link = { name: 'eth0', ifindex: 2, mac: '02:00:00:00:00:01' }
  const own = ['10.1.0.1/16', '2001:db8::1/64'].map((cidr) => ({ address: cidr.split('/')[0], cidr }))
  const routes = new ClientRoutes({
    addresses: () => ({ eth0: own }),
    table: () => ({ read: () => [link] }),
    ipv6Listing: counted('addresses', '20010db8000000000000000000000001 02 40 00 80 eth0'),
    routes: { defaultInterface: () => 2, gatewaysOf: counted('IPv4', []), ipv6GatewaysOf: counted('IPv6', []) },
  } as never)
  const vips = Array.from({ length: 256 }, (_, i) => (i % 2 === 0 ? `10.1.1.${i}` : `2001:db8::1:${i}`))
  const state = { nowMs: 0, wanted: [link], config: { hooks: {} }, plan: { vips } } as never
  const sources = vips.map((address) => routes.to({ address, preferredOwners: [] }, state)?.source)
  expect(new Set(sources)).toEqual(new Set(['10.1.0.1', '2001:db8::1']))
  expect(reads).toEqual(['IPv4', 'addresses', 'IPv6'])
})
