/** Which connections a backend node closes when their entry node is gone, and when. */
import { expect, it } from 'vitest'
import type { SnapshotMember } from '../../../../../datapath/snapshot.ts'
import type { Member } from '../../../../../gossip/types.ts'
import { Harness, P1 } from '../../../../../lab/harness/core-harness.ts'
import { tcpPacket } from '../../../../../lab/harness/packets.ts'
import { StrandedConnections } from '../../../../../node/features/flows/resets/stranded-connections.ts'
import { memberOf } from '../../../members.ts'

const ALIVE = memberOf('h2')
const DEAD = memberOf('h2', {}, { status: 'dead', deadReason: 'silent' })
const LEFT = { draining: true, accepts: [] }

/** A backend node with connections from the client ports 1 and 2. `P1` stands for the entry node's alias address. */
function scene(lostProbes = 0) {
  const h = new Harness({ localLimit: Infinity })
  const done: string[] = []
  const open = (sourcePort: number): void => {
    h.send(tcpPacket({ sourcePort }))
    h.send(tcpPacket({ sourcePort, flags: 'A', sequence: 1_001 }))
  }
  const close = (how: string, sourcePort: number): void => {
    done.push(`${how} ${sourcePort}`)
    h.send(tcpPacket({ sourcePort, flags: 'R', sequence: 1_001 }))
  }
  const stranded = new StrandedConnections({
    datapath: { exportFlows: async (query) => h.core.exportFlows(query, h.nowMs) },
    // The socket of port 2 ignores probes.
    probe: ({ ports }) => void (lostProbes-- <= 0 && ports >>> 16 !== 2 && close('probed', ports >>> 16)),
    async destroy(_alias, isSelected) {
      const client = h.core.flows.client[[...h.core.flows.used()][0]!]!
      for (const port of [1, 2, 3]) if (isSelected(client, (port << 16) | 80)) close('destroyed', port)
    },
    sleep: async () => undefined,
    log: { info: () => undefined, warn: () => done.push('error') },
  })
  const see = async (homes: Member[], verdict: SnapshotMember['existing'] = 'forward', stale = false) => {
    h.nowMs += 1_000
    await stranded.follow({
      addresses: [{ address: P1, own: '10.1.0.2', homes }],
      existing: (id) => (id === DEAD.record.id ? verdict : 'forward'),
      unsure: stale,
      nowMs: h.nowMs,
      self: { index: h.snapshot.self },
    })
    h.nowMs += 1_000
    return done.splice(0)
  }
  open(1)
  open(2)
  return { see, open }
}

it.each<[string, Member, SnapshotMember['existing']]>([
  ['is confirmed down', DEAD, 'reset'],
  ['has stopped', memberOf('h2', { ...LEFT, restartLeaseMs: 0 }, { status: 'left' }), 'forward'],
])('probes the connections of an entry node that %s, and destroys the remaining sockets', async (_, node, verdict) => {
  const { see } = scene()
  expect(await see([ALIVE])).toEqual([])
  expect(await see([node], verdict)).toEqual(['probed 1', 'destroyed 2'])
})

it('probes again before it destroys sockets, because the datapath may apply the snapshot late', async () => {
  const { see } = scene(2)
  await see([ALIVE])
  expect(await see([DEAD], 'reset')).toEqual(['probed 1', 'destroyed 2'])
})

it.each<[string, Member[], SnapshotMember['existing'], stale?: boolean]>([
  ['is dead, but its host responds', [DEAD], 'forward'],
  ['is not confirmed down yet', [DEAD], 'hold'],
  ['left after a failed start', [memberOf('h2', { ...LEFT, restartLeaseMs: 10_000 }, { status: 'left' })], 'forward'],
  ['is down according to stale cluster state', [DEAD], 'reset', true],
  ['is the former identity of a running host', [DEAD, memberOf('h3')], 'reset'],
])('keeps the connections of an entry node that %s', async (_, homes, verdict, stale) => {
  expect(await scene().see(homes, verdict, stale)).toEqual([])
})

it.each<[string, Member, SnapshotMember['existing'], string[]]>([
  ['keeps the connections of an unreachable', DEAD, 'reset', []],
  [
    'destroys the sockets of a stopped',
    memberOf('h2', { ...LEFT, restartLeaseMs: 0 }, { status: 'left' }),
    'forward',
    ['destroyed 1', 'destroyed 2'],
  ],
])('%s entry node that returns while the flows are being listed', async (_, node, verdict, expected) => {
  const { see } = scene()
  await see([ALIVE])
  expect((await Promise.all([see([node], verdict), see([ALIVE])])).flat()).toEqual(expected)
})

it('destroys only the sockets that are older than a reboot of the entry node', async () => {
  const { see, open } = scene()
  await see([ALIVE])
  await see([DEAD], 'hold')
  open(3)
  expect(await see([memberOf('h2', { bootId: 'second boot' })])).toEqual(['destroyed 1', 'destroyed 2'])
})

it("keeps the connections of a restarting entry node whose host's former identity is still listed", async () => {
  const { see } = scene()
  const former = memberOf('h1', { bootId: 'earlier boot' }, { status: 'dead', statusSinceMs: -1 })
  await see([former, ALIVE])
  expect(await see([former, DEAD])).toEqual([])
})

it('does not take an outdated saved record for a reboot of the entry node', async () => {
  const { see } = scene()
  await see([memberOf('h2', { bootId: 'earlier boot' }, { status: 'dead' })])
  expect(await see([ALIVE])).toEqual([])
})
