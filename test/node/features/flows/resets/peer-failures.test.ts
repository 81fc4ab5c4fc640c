/** Which sockets a node challenges or destroys after the failure of a peer, and when. */
import { setImmediate as nextTurn, setTimeout as sleep } from 'node:timers/promises'
import { expect, it } from 'vitest'
import { FIN } from '../../../../../datapath/rules/flow-states.ts'
import type { SnapshotMember } from '../../../../../datapath/snapshot.ts'
import type { Member } from '../../../../../gossip/types.ts'
import { B, Harness, P1 } from '../../../../../lab/harness/core-harness.ts'
import { tcpPacket, udpPacket } from '../../../../../lab/harness/packets.ts'
import { Scheduler } from '../../../../../lab/world/time/scheduler.ts'
import { installVirtualTime } from '../../../../../lab/world/time/virtual-time.ts'
import { Connections } from '../../../../../node/features/flows/resets/connections.ts'
import { ConnectionEnder } from '../../../../../node/features/flows/resets/end-connections.ts'
import { PeerFailures } from '../../../../../node/features/flows/resets/peer-failures.ts'
import { SocketScope } from '../../../../../system/sockets/local-sockets.ts'
import { memberOf } from '../../../members.ts'

const SELF = memberOf('h9', {}, { self: true })
const ALIVE = memberOf('h2')
const SUSPECT = memberOf('h2', {}, { status: 'suspect' })
const DEAD = memberOf('h2', {}, { status: 'dead', deadReason: 'silent' })
const LEFT = { draining: true, accepts: [] }
const STOPPED = memberOf('h2', { ...LEFT, restartLeaseMs: 0 }, { status: 'left' })
const REBOOTED = memberOf('h2', { bootId: 'second boot' })

type Verdict = SnapshotMember['existing']

/** A node with the local connections 1 and 2, the redirected connection 3, and a UDP flow, all at `P1`. */
class Scene {
  readonly h = new Harness({ ring: Uint16Array.of(B), localLimit: 3 })
  /** Whose alias address `P1` is; undefined for a VIP. */
  entryNode: 'peer' | 'self' | undefined = 'peer'
  /** Number of challenges that get no RST. Those of connection 2 never do. */
  unanswered = 0
  readonly #done: string[] = []
  readonly #failures: PeerFailures
  #state = this.#stateOf([], 'forward', false)

  constructor() {
    const { h } = this
    const connections = new Connections(
      { exportFlows: async (query) => h.core.exportFlows(query, h.nowMs) },
      () => this.#state,
    )
    const log = { info: () => undefined, warn: () => this.#done.push('error') }
    const { endConnections } = new ConnectionEnder({
      connections,
      send: ({ ports }, segment) => {
        const port = ports >>> 16
        if (this.entryNode !== 'peer') this.#done.push(`${segment ? 'probed' : 'challenged'} ${port}`)
        else if (this.unanswered-- <= 0 && port !== 2) this.#close('challenged', port)
      },
      destroy: async (_scope, isSelected) => {
        const client = h.core.flows.client[[...h.core.flows.used()][0]!]!
        for (const port of [1, 2, 3, 5]) if (isSelected!(client, (port << 16) | 80)) this.#close('destroyed', port)
        return { ended: 0, left: 0 }
      },
      nowMs: () => performance.now(),
      log,
    })
    const socketsAt = () => new SocketScope([], [])
    this.#failures = new PeerFailures({ clusterState: () => this.#state, connections, endConnections, socketsAt, log })
    h.send(udpPacket({ sourcePort: 4 }))
    for (const port of [1, 2, 3]) this.open(port)
  }

  open(sourcePort: number): void {
    this.h.send(tcpPacket({ sourcePort }))
    this.h.send(tcpPacket({ sourcePort, flags: 'A', sequence: 1_001 }))
  }

  /** Closes the redirected flow, as a report of its backend node does. */
  endRedirected(): void {
    const { flows } = this.h.core
    flows.setState(
      flows.ports.findIndex((ports) => ports >>> 16 === 3),
      FIN,
      this.h.nowMs,
    )
  }

  /** Shows the node its peers, and lets time pass. @returns what the node did */
  async see(peers: Member[], forMs = 5_000, verdict: Verdict = 'forward', isStale = false): Promise<string[]> {
    this.#state = this.#stateOf(peers, verdict, isStale)
    this.#failures.follow(this.#state)
    if (forMs > 0) await sleep(forMs)
    this.h.nowMs += forMs
    return this.#done.splice(0)
  }

  #close(how: string, sourcePort: number): void {
    this.#done.push(`${how} ${sourcePort}`)
    this.h.send(tcpPacket({ sourcePort, flags: 'R', sequence: 1_001 }))
  }

  #stateOf(peers: Member[], verdict: Verdict, isStale: boolean) {
    const preferredOwners = this.entryNode === 'peer' ? peers : [SELF]
    const owners = { vipOwners: [], gone: undefined, epoch: 0, sinceMs: 0, why: '' }
    return {
      addresses: [{ address: P1, ...(this.entryNode && { own: '10.1.0.2' }), preferredOwners, ...owners }],
      // The tests of entry nodes leave out the verification after a partition.
      members: this.entryNode === 'peer' ? [] : [SELF, ...peers],
      known: [],
      engine: { flowsByMember: new Uint32Array() },
      existing: (id: string): Verdict => (id === DEAD.record.id ? verdict : 'forward'),
      isStale,
      isAwaiting: false,
      nowMs: this.h.nowMs,
      self: { index: this.h.snapshot.self },
    }
  }
}

async function inScene(entryNode: Scene['entryNode'], script: (scene: Scene) => Promise<void>): Promise<void> {
  const scheduler = new Scheduler()
  await nextTurn()
  const restore = installVirtualTime(scheduler, () => 0)
  await scheduler.run(script(Object.assign(new Scene(), { entryNode })), 600_000).finally(restore)
}

it.each<[string, Member, Verdict, number]>([
  ['is confirmed down', DEAD, 'reset', 0],
  ['is confirmed down, which the datapath learns late', DEAD, 'reset', 2],
  ['has stopped', STOPPED, 'forward', 0],
])('challenges the sockets of an entry node that %s, and destroys the remaining ones', (_, node, verdict, unanswered) =>
  inScene('peer', async (s) => {
    s.unanswered = unanswered
    expect(await s.see([ALIVE])).toEqual([])
    expect(await s.see([node], 5_000, verdict)).toEqual(['challenged 1', 'destroyed 2'])
  }),
)

it.each<[string, Member[], Verdict, isStale?: boolean]>([
  ['is dead, but its host responds', [DEAD], 'forward'],
  ['is not confirmed down yet', [DEAD], 'hold'],
  ['left after a failed start', [memberOf('h2', { ...LEFT, restartLeaseMs: 10_000 }, { status: 'left' })], 'forward'],
  ['is down according to stale cluster state', [DEAD], 'reset', true],
  ['is the former identity of a running host', [DEAD, memberOf('h3')], 'reset'],
])('keeps the connections of an entry node that %s', (_, preferredOwners, verdict, isStale) =>
  inScene('peer', async (s) => expect(await s.see(preferredOwners, 5_000, verdict, isStale)).toEqual([])),
)

it.each<[string, Member, Verdict, string[]]>([
  ['keeps the connections of an unreachable', DEAD, 'reset', []],
  ['destroys the sockets of a stopped', STOPPED, 'forward', ['destroyed 1', 'destroyed 2']],
])('%s entry node that returns while the flows are being listed', (_, node, verdict, expected) =>
  inScene('peer', async (s) => {
    s.unanswered = Infinity
    await s.see([ALIVE])
    await s.see([node], 0, verdict)
    expect(await s.see([ALIVE])).toEqual(expected)
  }),
)

it('destroys only the sockets that are older than a reboot of the entry node', () =>
  inScene('peer', async (s) => {
    s.unanswered = Infinity
    await s.see([ALIVE])
    await s.see([DEAD], 5_000, 'hold')
    s.h.change({ tables: [{ ...s.h.snapshot.tables[0]!, localLimit: Infinity }] })
    s.open(5)
    expect(await s.see([REBOOTED])).toEqual(['destroyed 1', 'destroyed 2'])
  }))

const FORMER = memberOf('h1', { bootId: 'earlier boot' }, { status: 'dead', statusSinceMs: -1 })

it.each([
  ['a restart on a host whose former identity is still listed', [FORMER, ALIVE], [FORMER, DEAD]],
  ['an outdated saved record', [memberOf('h2', { bootId: 'earlier boot' }, { status: 'dead' })], [ALIVE]],
])('does not take %s for a reboot of the entry node', (_, before, after) =>
  inScene('peer', async (s) => {
    await s.see(before)
    expect(await s.see(after)).toEqual([])
  }),
)

const LOCAL = ['challenged 1', 'challenged 2']

it('challenges the local sockets three times whenever an unresponsive peer returns', () =>
  inScene(undefined, async (s) => {
    for (const peer of [DEAD, SUSPECT]) {
      expect(await s.see([peer], 600)).toEqual([])
      const done = []
      for (const forMs of [900, 200, 3_800, 200, 10_800, 200, 60_000]) done.push(await s.see([ALIVE], forMs))
      expect(done).toEqual([[], LOCAL, [], LOCAL, [], LOCAL, []])
    }
  }))

it('also probes the flows that were redirected from the node IP and were open during the partition', () =>
  inScene('self', async (s) => {
    const partition = async (during?: () => void): Promise<string[]> => {
      await s.see([DEAD], 2_000)
      during?.()
      return (await s.see([ALIVE], 1_500)).toSorted()
    }
    expect(await partition()).toEqual([...LOCAL, 'probed 3'])
    expect(await partition(() => s.endRedirected())).toEqual([...LOCAL, 'probed 3'])
    // Partitions in quick succession count as one.
    expect(await partition()).toEqual([...LOCAL, 'probed 3'])
    await s.see([ALIVE], 60_000)
    expect(await partition()).toEqual(LOCAL)
  }))

it.each<[string, Member[][]]>([
  ['whose daemon alone was down', [[memberOf('h2', {}, { status: 'dead', deadReason: 'daemon-only' })], [ALIVE]]],
  ['that was only briefly suspect', [[SUSPECT], [ALIVE]]],
  ['whose host has rebooted', [[DEAD], [REBOOTED]]],
  ['that leaves', [[DEAD], [STOPPED]]],
  ['that was forgotten in the meantime', [[DEAD], [], [ALIVE]]],
])('challenges no socket for a peer %s', (_, views) =>
  inScene(undefined, async (s) => {
    for (const peers of views) await s.see(peers, 0)
    expect(await s.see(views.at(-1)!)).toEqual([])
  }),
)
