import { describe, expect, it } from 'vitest'
import { RestartLeases } from '../../../node/state/restart-leases.ts'
import type { Member } from '../../../gossip/types.ts'
import { memberOf } from '../members.ts'

const LEASE_MS = 10_000
const restarting = (status: Member['status'] = 'alive') => memberOf('h2', { restartLeaseMs: LEASE_MS }, { status })
const serving = (status: Member['status'] = 'alive') => memberOf('h2', {}, { status })

describe('a restart lease', () => {
  const rows: { name: string; heard: [atMs: number, member: Member][]; atMs: number; isRestarting: boolean }[] = [
    { name: 'is active while the node restarts', heard: [[0, restarting()]], atMs: 9_999, isRestarting: true },
    { name: 'ends by time', heard: [[0, restarting()]], atMs: 10_000, isRestarting: false },
    {
      name: 'stays active after the daemon is declared dead',
      heard: [
        [0, restarting()],
        [500, restarting('dead')],
      ],
      atMs: 5_000,
      isRestarting: true,
    },
    {
      name: 'is not renewed by the next start, so a crash-looping daemon cannot keep it forever',
      heard: [
        [0, restarting()],
        [500, restarting('dead')],
        [6_000, memberOf('h2', { restartLeaseMs: LEASE_MS, incarnation: 2 })],
      ],
      atMs: 10_000,
      isRestarting: false,
    },
    {
      name: 'ends when the node serves again',
      heard: [
        [0, restarting()],
        [2_000, serving()],
      ],
      atMs: 2_000,
      isRestarting: false,
    },
    {
      name: 'is granted again for the next restart',
      heard: [
        [0, restarting()],
        [2_000, serving()],
        [60_000, restarting()],
      ],
      atMs: 69_999,
      isRestarting: true,
    },
    { name: 'does not apply to a node that has left', heard: [[0, restarting('left')]], atMs: 1, isRestarting: false },
    {
      name: 'starts at the time of death if the node was dead when first seen',
      heard: [[60_000, { ...restarting('dead'), statusSinceMs: 0 }]],
      atMs: 60_001,
      isRestarting: false,
    },
    {
      name: 'does not apply to a node that crashed while serving',
      heard: [[0, serving('dead')]],
      atMs: 1,
      isRestarting: false,
    },
  ]
  it.each(rows)('$name', ({ heard, atMs, isRestarting }) => {
    const leases = new RestartLeases()
    for (const [heardMs, member] of heard) leases.note([memberOf('h1', {}, { self: true }), member], heardMs)
    expect(leases.isRestarting('id-h2', atMs)).toBe(isRestarting)
    expect(leases.leftMs('id-h2', atMs) > 0).toBe(isRestarting)
  })

  it('is forgotten with the node, and never applies to this node', () => {
    const leases = new RestartLeases()
    leases.note([memberOf('h1', { restartLeaseMs: LEASE_MS }, { self: true }), restarting()], 0)
    expect([leases.leftMs('id-h1', 1_000), leases.leftMs('id-h2', 1_000)]).toEqual([0, 9_000])
    leases.note([], 1_000)
    expect(leases.leftMs('id-h2', 1_000)).toBe(0)
  })
})

describe('a node that is about to serve again', () => {
  const rows: { name: string; last: Member; heardMs: number; atMs: number; isReturning: boolean }[] = [
    { name: 'restarts', last: restarting('dead'), heardMs: 500, atMs: 9_000, isReturning: true },
    {
      name: 'has an expired lease and is dead',
      last: restarting('dead'),
      heardMs: 500,
      atMs: 10_000,
      isReturning: false,
    },
    {
      name: 'has an expired lease but is starting',
      last: restarting(),
      heardMs: 9_000,
      atMs: 12_000,
      isReturning: true,
    },
    { name: 'has just started serving', last: serving(), heardMs: 9_000, atMs: 11_999, isReturning: true },
    { name: 'has been serving for a while', last: serving(), heardMs: 9_000, atMs: 12_000, isReturning: false },
    { name: 'has left', last: serving('left'), heardMs: 9_000, atMs: 9_001, isReturning: false },
  ]
  it.each(rows)('$name: $isReturning', ({ last, heardMs, atMs, isReturning }) => {
    const leases = new RestartLeases()
    leases.note([restarting()], 0)
    leases.note([last], heardMs)
    expect(leases.isReturning(last, atMs)).toBe(isReturning)
  })
})

it.each([
  { name: 'restarted together with this node', restartedMs: 100_000, diedMs: 90_000, leftMs: 30_000 },
  { name: 'has been dead for long', restartedMs: 100_000, diedMs: 60_000, leftMs: 0 },
  { name: 'went down with this host', restartedMs: undefined, diedMs: 96_000, leftMs: 6_000 },
])('the lease of a peer that $name lasts another $leftMs ms', ({ restartedMs, diedMs, leftMs }) => {
  const leases = new RestartLeases(restartedMs)
  const peer = { ...restarting('dead'), statusSinceMs: diedMs }
  leases.note([peer], 100_000)
  expect(leases.leftMs(peer.record.id, 100_000)).toBe(leftMs)
})

it('the lease of a peer is not extended if this node had taken over its VIP before restarting', () => {
  const peer = memberOf(
    'h2',
    { restartLeaseMs: LEASE_MS, homes: ['10.1.0.102'] },
    { status: 'dead', statusSinceMs: 80_000 },
  )
  const leases = new RestartLeases(100_000, ['10.1.0.102'])
  leases.note([peer], 100_000)
  expect(leases.leftMs(peer.record.id, 100_000)).toBe(0)
})
