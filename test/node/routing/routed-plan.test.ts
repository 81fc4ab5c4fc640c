import { expect, it } from 'vitest'
import { routedPlan } from '../../../node/routing/routed-plan.ts'

const NODE_IP = '10.1.0.1'

/** Plans for a node whose routed clients go to a peer. */
function rulesFor(lists: { allow?: string[]; deny?: string[] }, vips = ['10.1.0.101']) {
  const service = { name: 'web', protocol: 'tcp', ports: [{ first: 80, last: 80 }], ...lists }
  const cluster = {
    plan: { hasLocalClients: true, placesAllLocalClients: true, vips, interfaces: [] },
    config: { nodeAddress: NODE_IP, exits: { restartLeaseMs: 0 } },
    services: { states: [{ service, byVip: new Map(), group: { backends: new Map() } }] },
    wanted: [{ interface: 'eth0', address: NODE_IP, prefixLength: 24 }],
    announced: vips,
    addresses: [],
    known: [{ mode: 'mac' }],
    self: { index: 0 },
  }
  const routing = { tablesOf: () => ({ byVip: new Map(), table: { index: 0 } }), tables: [{ sendsLocalClients: true }] }
  return routedPlan({ cluster, routing, shut: { ipv4: [] }, anchored: [] } as never)!.rules
}

it.each([
  [{}, undefined],
  [{ deny: ['10.1.0.2/32', '::/0'] }, undefined],
  [{ allow: ['10.0.0.0/8'] }, undefined],
  [{ deny: ['10.1.0.1/32'] }, true],
  [{ allow: ['10.0.0.0/8'], deny: ['0.0.0.0/0'] }, true],
  [{ allow: ['192.0.2.0/24'] }, true],
])('masqueraded clients stay only if the lists %j exclude the node IP', (lists, keepsMasqueraded) => {
  expect(rulesFor(lists)[0]!.keepsMasqueraded).toBe(keepsMasqueraded)
})

it('reads an access list once, however many VIPs there are', () => {
  let reads = 0
  const deny = Object.defineProperty([] as string[], 0, { get: () => (reads++, '192.0.2.0/24') })
  const vips = Array.from({ length: 256 }, (_, i) => `10.1.1.${i}`)
  expect(rulesFor({ deny }, vips)[0]!.addresses).toEqual(vips)
  expect(reads).toBe(1)
})
