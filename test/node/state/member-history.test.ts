import { expect, it } from 'vitest'
import { clusterStateOf, memoryOf } from '../cluster-states.ts'
import { memberOf } from '../members.ts'

const VIP = '2001:db8::1'

it.each([true, false])(
  'a peer with routesIpv6 %s stays in or out of the IPv6 group while its daemon starts',
  (routes) => {
    const memory = memoryOf()
    const self = memberOf('h1', { homes: [VIP], accepts: [VIP], routesIpv6: true }, { self: true })
    const serving = memberOf('h2', { accepts: [VIP], ...(routes && { routesIpv6: true }) })
    const starting = memberOf('h2', { draining: true, restartLeaseMs: 20_000 })
    for (const peer of [serving, starting]) {
      const { services, known } = clusterStateOf({ members: [self, peer] }, memory)
      expect(services.states[0]!.ipv6Group!.backends.has(known[1]!.index)).toBe(routes)
    }
  },
)
