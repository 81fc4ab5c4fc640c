/** When a joining node starts announcing its anycast routes, and what a restarted daemon remembers. */
import { expect, it } from 'vitest'
import { readDatapathState, sharedCounters, sharedCountersBuffer } from '../../../datapath/counters.ts'
import type { PathState } from '../../../datapath/paths/path-states.ts'
import { linuxFiles } from '../../../node/host/linux/files.ts'
import { ClusterStateBuilder } from '../../../node/state/cluster-state-builder.ts'
import { MemberIndexFile } from '../../../node/state/member-index.ts'
import { RestartLeases } from '../../../node/state/restart-leases.ts'
import { scratchDirectory } from '../../scratch.ts'
import { memberOf } from '../members.ts'
import { factsOf, found } from '../cluster-states.ts'

const SPREAD = '10.1.0.102'
const STARTED_MS = 50_000

function builderWith(indexFile: MemberIndexFile): ClusterStateBuilder {
  return new ClusterStateBuilder({
    startedMs: STARTED_MS,
    slowStartMs: 0,
    leases: { isReturning: () => false, note: () => undefined } as never,
    left: { served: [], anycast: [] },
    indexFile,
    onOwnerChange: () => undefined,
  })
}

function joining(left: string[] = []) {
  const maker = new ClusterStateBuilder({
    startedMs: STARTED_MS,
    slowStartMs: 0,
    leases: { isReturning: () => false, note: () => undefined } as never,
    left: { served: left, anycast: left },
    onOwnerChange: () => undefined,
  })
  const record = {
    homes: [SPREAD],
    accepts: [SPREAD],
    anycast: [{ address: SPREAD, announced: true }],
    protocol: { min: 2, max: 2 },
  }
  const members = [memberOf('h1', record, { self: true }), memberOf('h2', record)]
  return (state: PathState, afterMs: number): readonly string[] | undefined => {
    const datapath = { ...readDatapathState(sharedCounters(sharedCountersBuffer())), paths: found(state, 'unknown') }
    const facts = factsOf({
      members,
      engine: datapath,
      nowMs: STARTED_MS + afterMs,
      announced: new Set(),
      anycast: [SPREAD],
    })
    return maker.make(facts).plan.routes?.addresses
  }
}

it.each<[state: PathState]>([['up'], ['down']])(
  'routes are announced, and stay announced, once the paths to the peers are probed: %s',
  (state) => {
    const routes = joining()
    expect(routes('unknown', 0)).toBeUndefined()
    expect(routes('unknown', 1_000)).toBeUndefined()
    expect(routes(state, 1_100)).toEqual([SPREAD])
    expect(routes('unknown', 1_200), 'another one joins').toEqual([SPREAD])
  },
)

it('routes are announced after ten seconds regardless of probe results', () => {
  const routes = joining()
  expect(routes('unknown', 100)).toBeUndefined()
  expect(routes('unknown', 10_100)).toEqual([SPREAD])
})

it.each<[what: string, before: [PathState, PathState], after: [PathState, PathState], mode: string]>([
  ['the tunnel replies first', ['up', 'up'], ['unknown', 'up'], 'mac'],
  ['only the tunnel worked, and no probe is answered yet', ['down', 'up'], ['unknown', 'unknown'], 'ipip'],
])('a restarted daemon keeps the forwarding mode to a peer: %s', async (_what, before, after, mode) => {
  const directory = scratchDirectory('indices')
  const record = { homes: [SPREAD], accepts: [SPREAD], protocol: { min: 2, max: 2 } }
  const members = [memberOf('h1', record, { self: true }), memberOf('h2', record)]
  const daemon = async (states: [PathState, PathState]) => {
    const indexFile = new MemberIndexFile(linuxFiles, directory, 'boot')
    const builder = builderWith(indexFile)
    const probed = found(...states).member(1, 1)!
    const member = () => ({ ...probed, ipip: { ...probed.ipip, answeringSinceMs: probed.ipip.lastAnswerMs } })
    const engine = { ...readDatapathState(sharedCounters(sharedCountersBuffer())), paths: { version: 1, member } }
    const { known } = builder.make(factsOf({ members, engine, nowMs: STARTED_MS }))
    await indexFile.leave()
    return known[1]!.mode
  }
  expect([await daemon(before), await daemon(after)]).toEqual([mode, mode])
})

it.each<
  [what: string, lastAnswerMs: number, isAwaiting: boolean, forwarding: string | undefined, lostSinceMs?: number]
>([
  ['it has just failed', STARTED_MS - 2_000, false, 'yes'],
  ['it has just failed on an idle node', STARTED_MS - 6_500, false, 'yes', STARTED_MS - 1_500],
  ['it failed long ago', STARTED_MS - 6_000, true, undefined],
  ['a starting daemon has had no reply yet', 0, true, 'yes'],
  ['the daemon has had no reply since its start', 0, false, undefined],
])('a closed path that has worked is a last resort only briefly: %s', (_what, lastAnswerMs, ...row) => {
  const [isAwaiting, forwarding, lostSinceMs = 0] = row
  const builder = builderWith(new MemberIndexFile(linuxFiles, scratchDirectory('indices'), 'boot'))
  const record = { homes: [SPREAD], accepts: [SPREAD], protocol: { min: 2, max: 2 } }
  const members = [memberOf('h1', record, { self: true }), memberOf('h2', record)]
  const peerWith = (state: PathState) => {
    const probed = found(state, 'unknown').member(1, 1)!
    const member = () => ({ ...probed, mac: { ...probed.mac, lastAnswerMs, lostSinceMs } })
    const engine = { ...readDatapathState(sharedCounters(sharedCountersBuffer())), paths: { version: 1, member } }
    return builder.make({ ...factsOf({ members, engine, nowMs: STARTED_MS }), isAwaiting }).known[1]!.policy
  }
  expect(peerWith('down').forwarding, 'before the path has worked').toBeUndefined()
  peerWith('up')
  const peer = peerWith('down')
  expect([peer.reachable, peer.forwarding]).toEqual([false, forwarding])
})

const STARTING = { accepts: [], draining: true, restartLeaseMs: 10_000 }
it.each<[what: string, before: object, now: object, path: PathState]>([
  ['its restart lease has expired', STARTING, STARTING, 'unknown'],
  ['it has missed its first path probes', STARTING, {}, 'down'],
  ['its path has no probe result yet', {}, {}, 'unknown'],
])('a starting peer is a last resort while it is suspect: %s', (_what, before, now, path) => {
  const builder = new ClusterStateBuilder({
    startedMs: 0,
    slowStartMs: 0,
    leases: new RestartLeases(),
    left: { served: [], anycast: [] },
    onOwnerChange: () => undefined,
  })
  const anycast = [{ address: SPREAD, announced: true }]
  const record = { homes: [SPREAD], accepts: [SPREAD], anycast, protocol: { min: 2, max: 2 } }
  const engine = { ...readDatapathState(sharedCounters(sharedCountersBuffer())), paths: found(path, path) }
  let version = 0
  const forwarding = (fields: object, status: 'alive' | 'suspect' | 'dead', nowMs = STARTED_MS) => {
    const members = [memberOf('h1', record, { self: true }), memberOf('h2', { ...record, ...fields }, { status })]
    const facts = { ...factsOf({ members, engine, nowMs, anycast: [SPREAD] }), version: ++version }
    return builder.make(facts).known[1]!.policy.forwarding
  }
  forwarding(before, 'alive', 0)
  expect(forwarding(now, 'alive')).toBe(before === STARTING ? 'joining' : 'starting')
  expect(forwarding(now, 'suspect')).toBe('yes')
  expect(forwarding(now, 'dead')).toBeUndefined()
})

it('a restarted daemon knows that a peer that is still starting can serve IPv6', async () => {
  const directory = scratchDirectory('indices')
  const daemon = async (record: Parameters<typeof memberOf>[1]) => {
    const indexFile = new MemberIndexFile(linuxFiles, directory, 'boot')
    const builder = builderWith(indexFile)
    const { known } = builder.make(factsOf({ members: [memberOf('h1', {}, { self: true }), memberOf('h2', record)] }))
    await indexFile.leave()
    return known[1]!.hasIpv6
  }
  const starting = { draining: true, accepts: [], restartLeaseMs: 10_000 }
  expect([await daemon(starting), await daemon({ routesIpv6: true }), await daemon(starting)]).toEqual([
    false,
    true,
    true,
  ])
})
