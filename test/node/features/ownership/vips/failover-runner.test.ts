/** Release requests and ARP probes on a node that owns VIPs. */
import { onTestFinished, expect, it } from 'vitest'
import type { ClaimLink } from '../../../../../node/host/links/own-links.ts'
import { runProgram } from '../../../../../node/host/process/hook-program.ts'
import { parseIpv4 } from '../../../../../system/ip/ip-text.ts'
import { boottimeMs } from '../../../../../system/linux/libc.ts'
import { parseMac } from '../../../../../system/ip/bytes.ts'
import type { NeighbourQuery } from '../../../../../datapath/paths/neighbours.ts'
import { packValue, unpackValue } from '../../../../../gossip/members/bounded-msgpack.ts'
import type { Member } from '../../../../../gossip/types.ts'
import { RestartLeases } from '../../../../../node/state/restart-leases.ts'
import { FailoverRunner, type ClaimClusterState } from '../../../../../node/features/ownership/vips/failover-runner.ts'
import { AddressWatch } from '../../../../../node/features/reachability/address-watch.ts'
import { Links } from '../../../../../node/features/reachability/links.ts'
import { createLogger } from '../../../../../node/base/log.ts'
import { untilPasses } from '../../../../patience.ts'
import { FakeMembership } from '../../../fake-membership.ts'
import { memberOf } from '../../../members.ts'
import { fakeProber } from '../../../fake-prober.ts'

const ROUTER = '10.1.0.14'
const LINK: ClaimLink = {
  segment: 'lan-a',
  up: true,
  gateways: [ROUTER],
  acquaintances: [],
  ifindex: 7,
  mac: '02:00:00:00:00:01',
  address: '10.1.0.1',
}

/** Starts a runner that sees this picture until the test ends. */
function run(
  membership: FakeMembership,
  clusterState: ClaimClusterState,
  ask: Parameters<typeof fakeProber>[0],
  looked: () => void = () => undefined,
): void {
  const prober = fakeProber(ask)
  const view = () => ({ members: clusterState.members, links: { claimLinks: [{ ...LINK, interface: 'eth0' }] } })
  const runner = new FailoverRunner({
    runProgram,
    nowMs: boottimeMs,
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
    prober,
    reachability: {
      links: new Links({ prober, view, ipv6GatewaysOf: () => [], nowMs: boottimeMs }),
      addresses: (changed) => new AddressWatch(async () => 'silent', boottimeMs, changed),
    },
    handoff: { begin: () => undefined, isPulled: () => true, isPulledFromAll: () => true, end: () => undefined },
    ability: {
      isReached: () => true,
      isProven: () => true,
      hasBackend: () => true,
      hasPathTo: () => true,
      coverageOf: () => 'comparable',
      handshakeMs: () => -Infinity,
    },
    eventLog: { record: () => undefined },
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
    isStale: false,
    lastExchangeAgeMs: 1,
    // A node without a link is isolated, and evaluates on a timer.
    links: { claimLinks: [LINK] },
    stored: { table: { all: [] } },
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

const VIP = '10.1.0.101'

/** Runs a node that could take over a peer's VIP. @returns the ARP queries, which never get a reply from the peer */
function queriesAbout(owner: Member, isStale = false): NeighbourQuery[] {
  const membership = new FakeMembership([memberOf('h1', { accepts: [VIP] }, { self: true }), owner])
  const clusterState: ClaimClusterState = {
    version: 1,
    members: membership.list,
    addresses: [
      { address: VIP, preferredOwners: [owner], vipOwners: [], gone: undefined, epoch: 0, sinceMs: 0, why: '' },
    ],
    isStale,
    lastExchangeAgeMs: 1,
    links: { claimLinks: [LINK] },
    stored: { table: { all: [] } },
    own: { serves: true, isHeldBack: false, withheld: new Set() },
  }
  const queries: NeighbourQuery[] = []
  run(membership, clusterState, (query) => {
    queries.push(query)
    return Promise.resolve(query.target === parseIpv4(ROUTER) ? parseMac('02:00:00:00:00:0e') : undefined)
  })
  return queries
}

const needReplies = (queries: readonly NeighbourQuery[], address: string) =>
  queries.filter(({ target }) => target === parseIpv4(address)).map(({ isTwoWay }) => isTwoWay)

const dead = (): Member => memberOf('h2', { homes: [VIP] }, { status: 'dead' })

it('a connectivity test needs a real ARP reply, while any ARP packet shows that a VIP is in use', async () => {
  const queries = queriesAbout(dead())
  await untilPasses(() => expect(new Set(needReplies(queries, ROUTER))).toEqual(new Set([true])))
  await untilPasses(() => expect(needReplies(queries, VIP)[0]).toBe(false))
})

it('no failover starts while the cluster state is stale', () => {
  expect(queriesAbout(dead(), true)).toEqual([])
})

it("a claimant's host counts as reachable only if it replies to this node's ARP request", () => {
  const attachments = [{ segment: LINK.segment, address: '10.1.0.2', mac: '02:00:00:00:00:02', mtu: 1_500 }]
  const queries = queriesAbout(memberOf('h2', { homes: [VIP], announces: [{ address: VIP, epoch: 1 }], attachments }))
  // The first request is the connectivity test, and the second one belongs to the claim verification.
  return untilPasses(() => expect(needReplies(queries, '10.1.0.2').slice(0, 2)).toEqual([true, true]))
})
