/** Release requests and ARP probes on a node that owns VIPs. */
import { onTestFinished, expect, it } from 'vitest'
import { boottimeMs } from '../../../datapath/linux/libc.ts'
import { parseIpv4, parseMac } from '../../../datapath/packet/bytes.ts'
import { packValue, unpackValue } from '../../../gossip/members/bounded-msgpack.ts'
import { RestartLeases } from '../../../node/addresses/restart-leases.ts'
import {
  FailoverRunner,
  type ClaimLink,
  type ClaimClusterState,
  type FailoverRunnerOptions,
} from '../../../node/addresses/failover-runner.ts'
import { createLogger } from '../../../node/log.ts'
import { untilPasses } from '../../patience.ts'
import { FakeMembership } from '../fake-membership.ts'
import { memberOf } from '../members.ts'

const LINK: ClaimLink = {
  segment: 'lan-a',
  up: true,
  gateways: ['10.1.0.14'],
  acquaintances: [],
  ifindex: 7,
  mac: '02:00:00:00:00:01',
  address: '10.1.0.1',
}

/** Starts a runner that sees this picture until the test ends. */
function run(
  membership: FakeMembership,
  clusterState: ClaimClusterState,
  ask: FailoverRunnerOptions['neighbours']['ask'],
  looked: () => void = () => undefined,
): void {
  const runner = new FailoverRunner({
    config: { name: 'h1', gossip: { seeds: [], preset: 'lan' }, hooks: {} } as never,
    membership,
    control: {
      clusterState,
      latest: () => (looked(), clusterState),
      setClaims: () => undefined,
      isInForce: () => true,
    },
    rendezvous: () => 0,
    leases: new RestartLeases(),
    neighbours: { ask },
    handoff: { begin: () => undefined, isPulled: () => true, isPulledFromAll: () => true, end: () => undefined },
    book: { record: () => undefined },
    log: createLogger({ level: 'silent', format: 'json' }, { write: () => undefined }),
  })
  runner.start()
  onTestFinished(() => runner.stop(false))
}

it('a flood of release requests does not trigger an evaluation per request', async () => {
  const self = memberOf('h1', {}, { self: true })
  const membership = new FakeMembership([self, memberOf('h2')])
  let looks = 0
  const clusterState: ClaimClusterState = {
    version: 1,
    members: membership.list,
    addresses: [],
    unsure: false,
    lastExchangeAgeMs: 1,
    links: { claimLinks: [] },
    own: { serves: true, isHeldBack: false, withheld: new Set() },
  }
  run(
    membership,
    clusterState,
    () => Promise.resolve(undefined),
    () => looks++,
  )
  const before = { looks, atMs: boottimeMs() }
  for (let epoch = 1; epoch <= 100; epoch++) {
    const answer = await membership.asks.ask('id-h2', 'release', packValue({ address: '10.1.0.101', epoch }))
    expect(unpackValue(answer)).toEqual({ stopped: true })
  }
  expect(looks - before.looks).toBeLessThanOrEqual(1 + (boottimeMs() - before.atMs) / 100)
})

it('a connectivity test needs a real ARP reply, while any ARP packet shows that a VIP is in use', () => {
  const address = '10.1.0.101'
  const self = memberOf('h1', { accepts: [address] }, { self: true })
  const home = memberOf('h2', { homes: [address] }, { status: 'dead' })
  const membership = new FakeMembership([self, home])
  const clusterState: ClaimClusterState = {
    version: 1,
    members: membership.list,
    addresses: [{ address, homes: [home], vipOwners: [], gone: undefined, epoch: 0, sinceMs: 0, why: '' }],
    unsure: false,
    lastExchangeAgeMs: 1,
    links: { claimLinks: [LINK] },
    own: { serves: true, isHeldBack: false, withheld: new Set() },
  }
  const asked = new Map<unknown, boolean | undefined>()
  run(membership, clusterState, ({ target, mustHearUs }) => {
    asked.set(target, mustHearUs)
    return Promise.resolve(parseMac('02:00:00:00:00:0e'))
  })
  expect(asked.get(parseIpv4('10.1.0.14')), 'the router').toBe(true)
  return untilPasses(() => expect(asked.get(parseIpv4(address)), 'the address').toBe(false))
})

it("a claimant's host counts as reachable only if it replies to this node's ARP request", () => {
  const address = '10.1.0.101'
  const attachments = [{ segment: LINK.segment, address: '10.1.0.2', mac: '02:00:00:00:00:02', mtu: 1_500 }]
  const owner = memberOf('h2', { homes: [address], announces: [{ address, epoch: 1 }], attachments })
  const membership = new FakeMembership([memberOf('h1', { accepts: [address] }, { self: true }), owner])
  const clusterState: ClaimClusterState = {
    version: 1,
    members: membership.list,
    addresses: [{ address, homes: [owner], vipOwners: [owner], gone: undefined, epoch: 1, sinceMs: 0, why: '' }],
    unsure: false,
    lastExchangeAgeMs: 1,
    links: { claimLinks: [LINK] },
    own: { serves: true, isHeldBack: false, withheld: new Set() },
  }
  const asked: (boolean | undefined)[] = []
  run(membership, clusterState, ({ target, mustHearUs }) => {
    if (target === parseIpv4('10.1.0.2')) asked.push(mustHearUs)
    return Promise.resolve(undefined)
  })
  // The first request is the connectivity test, and the second one belongs to the claim verification.
  return untilPasses(() => expect(asked.slice(0, 2)).toEqual([true, true]))
})
