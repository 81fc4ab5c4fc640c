import { describe, expect, it } from 'vitest'
import type { PathState } from '../../../datapath/paths/path-states.ts'
import type { Member } from '../../../gossip/types.ts'
import { VipRollout } from '../../../node/control/vip-rollout.ts'
import { servableAt } from '../../../node/routing/backends.ts'
import { lastServicesOf } from '../../../node/state/successors.ts'
import { clusterStateOf, factsOf, found, memoryOf, type Chosen } from '../cluster-states.ts'
import { memberOf } from '../members.ts'
import { snapshotMaker } from '../snapshots.ts'

const [V4, V6] = ['10.1.0.101', '2001:db8::1']
const BOTH = [V4, V6]

/** Returns a function that derives the next state of h1, which announces the VIPs that it accepts. */
function rounds(chosen: Partial<Chosen> = {}, status: Member['status'] = 'alive') {
  const memory = memoryOf()
  return (ours: string[], theirs: string[], probes: PathState) => {
    const announces = ours.map((address) => ({ address, epoch: 1 }))
    const members = [
      memberOf('h1', { homes: BOTH, announces, accepts: ours, routesIpv6: true }, { self: true }),
      memberOf('h2', { accepts: theirs, routesIpv6: true, protocol: { min: 1, max: 2 } }, { status }),
    ]
    const engine = { ...factsOf({ members }).engine, paths: found(probes, probes) }
    const state = clusterStateOf({ members, engine, announced: new Set(ours), ...chosen }, memory)
    return { state, peer: state.known[1]! }
  }
}

describe('the first IPv4 VIP', () => {
  it('is not probed before this node accepts it', () => {
    expect(rounds()([V6], BOTH, 'unknown').peer).toMatchObject({ probe: undefined, policy: { reachable: true } })
  })

  it('is the only VIP that avoids a peer that does not accept it yet', () => {
    const next = rounds({ stored: factsOf({ members: [] }).stored })
    next([V6], [V6], 'unknown')
    const { services, tables } = snapshotMaker()(next(BOTH, [V6], 'unknown').state)
    const uses = services.map(({ address, table }) => [address !== undefined, tables[table]!.hashTable.includes(1)])
    expect(uses).toEqual([
      [false, true],
      [true, false],
    ])
  })

  it.each([
    [1_024, true],
    [1_025, false],
  ])('with %i services, leaves a peer that lacks it in use: %s', (length, isUsed) => {
    const services = Array.from({ length }, (_, i) => ({ protocol: 'tcp' as const, port: i + 1 }))
    expect(rounds({ services })(BOTH, [V6], 'up').peer.policy.reachable).toBe(isUsed)
  })

  it('is not servable while its only backend node lacks it', () => {
    const { state, peer } = rounds()(BOTH, [V6], 'up')
    expect(BOTH.map((vip) => servableAt({ ...state, known: [peer] }, vip).length)).toEqual([0, 1])
  })

  it('cannot be drained to a peer that does not accept it', () => {
    expect(lastServicesOf(rounds()(BOTH, [V6], 'up').state)).toEqual([expect.stringContaining('over IPv4')])
    expect(lastServicesOf(rounds()(BOTH, BOTH, 'up').state)).toEqual([])
  })

  it('leaves a path that carries IPv6 open until its probes fail', () => {
    const next = rounds()
    next([V6], [V6], 'unknown')
    const results = ['unknown', 'unknown', 'down', 'unknown'] as const
    expect(results.map((probes) => next(BOTH, BOTH, probes).peer.path?.open)).toEqual([true, true, false, false])
  })

  it.each([
    ['a peer lacks it', [V6], 'unknown', 30_000],
    ['a peer has answered no probe', BOTH, 'unknown', 5_000],
    ['all peers are ready', BOTH, 'up', 0],
  ] as const)('limits the time without RSTs if %s', (_, theirs, probes, limitMs) => {
    const { state } = rounds()(BOTH, [...theirs], probes)
    const rollout = new VipRollout()
    rollout.noteAccepted([V6], BOTH, 0)
    let nowMs = 0
    while (nowMs < 60_000 && rollout.isPending({ ...state, nowMs })) nowMs += 1_000
    expect(nowMs).toBe(limitMs)
  })

  it('gives a late peer the full time for its first probe reply', () => {
    const next = rounds()
    const rollout = new VipRollout()
    rollout.noteAccepted([V6], BOTH, 0)
    rollout.isPending({ ...next(BOTH, [V6], 'unknown').state, nowMs: 10_000 })
    const { state } = next(BOTH, BOTH, 'unknown')
    expect([14_999, 15_000].map((nowMs) => rollout.isPending({ ...state, nowMs }))).toEqual([true, false])
  })

  it.each([
    ['the peer lacks only an older VIP', rounds(), [V4]],
    ['the peer that lacks it is dead', rounds({}, 'dead'), [V6]],
    ['this node does not own it', rounds({ announced: new Set([V6]) }), [V6]],
  ])('suppresses no RSTs if %s', (_, next, theirs) => {
    const rollout = new VipRollout()
    rollout.noteAccepted([V6], BOTH, 0)
    expect(rollout.isPending(next(BOTH, theirs, 'up').state)).toBe(false)
  })

  it.each([
    ['has carried nothing', [], 'unknown'],
    ['has lost its probe results', BOTH, 'up'],
  ] as const)('needs a probe reply on a path that %s', (_, vips, probes) => {
    const next = rounds()
    next([...vips], [...vips], probes)
    expect(next(BOTH, BOTH, 'unknown').peer.path?.open).toBe(false)
  })
})
