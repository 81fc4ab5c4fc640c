/** Which routes let a node without a VIP's subnet serve as its backend node. */
import { expect, it } from 'vitest'
import type { PingResult } from '../../../../../datapath/paths/host-ping.ts'
import { ReturnRoutes } from '../../../../../node/features/ownership/fitness/return-routes.ts'
import type { RouteKind } from '../../../../../system/linux/routes.ts'
import { memberOf } from '../../../members.ts'

const nic = (net: string) => ({ segment: `${net}.0/24`, address: `${net}.2`, mac: '02:00:00:00:00:02', mtu: 1_500 })

it.each<[string, string, string, RouteKind, PingResult[], boolean]>([
  ['the subnet', '10.2.0', '10.2.0', 'none', ['silent'], true],
  ['no route', '10.1.0', '10.2.0', 'none', ['answers'], false],
  ['a specific route', '10.1.0', '10.2.0', 'specific', ['silent'], true],
  ['a default route that leads nowhere', '10.1.0', '10.2.0', 'default', ['silent'], false],
  ['a default route that recovers', '10.1.0', '10.2.0', 'default', ['silent', 'answers'], true],
  ['two lost pings', '10.1.0', '10.2.0', 'default', ['answers', 'silent', 'silent'], true],
  ['three lost pings', '10.1.0', '10.2.0', 'default', ['answers', 'silent', 'silent', 'refuses'], false],
  ['a default route to a public subnet', '10.1.0', '203.0.113', 'default', ['silent'], true],
  ['a default route from another segment', '10.3.0', '10.2.0', 'default', ['silent'], true],
])('a node with %s', async (_name, own, net, kind, pings, isRouted) => {
  const host = () => Promise.resolve({ onLink: undefined, witnessed: false, routed: pings[round] })
  const routes = new ReturnRoutes({ routeKind: () => kind, prober: { host } })
  const peers = [memberOf('h2', { attachments: [nic('10.1.0'), nic(net)] })]
  let round = 0
  for (; round < pings.length; round++) {
    routes.plan([{ address: `${net}.101`, vipOwners: peers }], peers, [nic(own)])
    routes.tick(round, 1)
    await Promise.resolve()
  }
  expect(routes.unrouted).toEqual(isRouted ? [] : [`${net}.101`])
})
