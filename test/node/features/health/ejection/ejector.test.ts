/** Tests how handshake counts affect routing tables, status and events, in virtual time. */
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { serviceTableOf } from '../../../../../node/state/services/table.ts'
import type { HandshakeCounts } from '../../../../../datapath/datapath.ts'
import type { Snapshot } from '../../../../../datapath/snapshot.ts'
import type { Member } from '../../../../../gossip/types.ts'
import { parseConfig } from '../../../../../node/base/config/config.ts'
import type { Config } from '../../../../../node/base/config/keys.ts'
import type { ClusterState } from '../../../../../node/state/cluster-state.ts'
import { peersJson } from '../../../../../node/interfaces/status/status.ts'
import { Ejector } from '../../../../../node/features/health/ejection/ejector.ts'
import { HISTORY_MS, NO_COUNTS } from '../../../../../node/features/health/ejection/handshake-history.ts'
import { OutlierDetector } from '../../../../../node/features/health/ejection/outlier-detector.ts'
import type { RecordedEvent } from '../../../../../node/base/event-log.ts'
import { OwnLoad } from '../../../../../node/features/health/load/own-load.ts'
import { statesText, withStates } from '../../../../../node/interfaces/display/states.ts'
import { ServiceStore } from '../../../../../node/state/services/store.ts'
import { memberOf } from '../../../members.ts'
import { memoryOf, clusterStateOf } from '../../../cluster-states.ts'
import { snapshotMaker } from '../../../snapshots.ts'

const VIP = '10.1.0.101'
const CONFIG = parseConfig(
  `{ name: h1, nodeAddress: 10.1.0.1, publishedRanges: [10.1.0.96/28],
     services: [{ protocol: tcp, port: 80 }, { protocol: udp, port: 53 }] }`,
  'c.yaml',
)
const STORED = new ServiceStore(serviceTableOf(CONFIG).all).current
const [H1, H2, H3] = [0, 1, 2]
const ONE_CLIENT = { started: 1, failed: 1, completed: 1 }
type Row = Partial<HandshakeCounts> & { member: number }

/** A busy entry node h1, an idle h2, and h3. */
class Cluster {
  readonly events: RecordedEvent[] = []
  readonly ejector = new Ejector({ stageOf: async () => 'no-reply' }, (event) => this.events.push(event))
  readonly #memory = memoryOf()
  readonly #publish: (clusterState: ClusterState) => Snapshot
  #snapshot!: Snapshot
  members: Member[]
  isStale = false
  nowMs = 0
  clusterState!: ClusterState

  constructor(policy: Config['policy']['name'] = 'above-average') {
    const services = STORED.table.all.map(({ protocol, port }) => ({ protocol, port, health: 'healthy' as const }))
    const common = { services, accepts: [VIP] }
    const preferredOwner = { homes: [VIP], announces: [{ address: VIP, epoch: 1 }] }
    this.members = [
      memberOf('h1', { ...common, ...preferredOwner }, { self: true, report: { load: 0.6 } }),
      memberOf('h2', common),
      memberOf('h3', common, { report: { load: 0.3 } }),
    ]
    const load = new OwnLoad({ config: CONFIG, reader: () => undefined, nowMs: 0 })
    this.#publish = snapshotMaker(policy, load)
    this.#round()
  }

  /** Reports the same counts ten times a second. */
  async run(ms: number, rows: readonly Row[], each = () => undefined as void): Promise<void> {
    for (const endMs = this.nowMs + ms; this.nowMs < endMs; await Promise.resolve()) {
      this.nowMs += 100
      const full = rows.map((row) => ({
        ...NO_COUNTS,
        protocol: 6 as const,
        port: 80,
        isIpv6: false,
        clients: ONE_CLIENT,
        ...row,
      }))
      this.ejector.observe(full, this.nowMs)
      each()
      this.#round()
    }
  }

  #round(): void {
    do {
      const { members, nowMs, isStale } = this
      const chosen = { members, nowMs, stored: STORED, ejections: this.ejector.state }
      this.clusterState = { ...clusterStateOf(chosen, this.#memory), isStale }
    } while (this.ejector.evaluate(this.clusterState))
    this.#snapshot = this.#publish(this.clusterState)
  }

  table(port: number): Snapshot['tables'][number] {
    const { services, tables } = this.#snapshot
    return tables[services.find((service) => service.port === port)!.table]!
  }

  get ejected(): string[] {
    return this.ejector.state.ejected.map(({ node, service }) => `${node} ${service}`)
  }
}

const working = (member: number): Row => ({ member, started: 5, completed: 5 })
const dropping = (member: number): Row => ({ member, started: 5, retransmitted: 5 })
const H2_DROPS = [working(H1), dropping(H2)]

describe('an ejection', () => {
  it('removes the node from the ring and the average of one service, and is reported', async () => {
    const cluster = new Cluster()
    const before = cluster.table(80)
    expect([...before.ring]).toContain(H2)
    await cluster.run(2_000, H2_DROPS)
    const { ring, refusing, localLimit, hashTable } = cluster.table(80)
    expect([...ring]).not.toContain(H2)
    expect(refusing).toEqual(Uint16Array.of(H2))
    expect(localLimit).toBeGreaterThan(before.localLimit)
    expect(hashTable).toEqual(before.hashTable)
    expect([cluster.table(53).ring.includes(H2), cluster.table(53).refusing]).toEqual([true, undefined])
    expect(cluster.events).toMatchObject([{ type: 'ejected', member: 'h2' }])
    expect(cluster.events[0]!.why).toMatch(/^h2 is ejected for tcp\/80 \(IPv4\).*no reply sent/u)
    expect(withStates(peersJson(cluster.clusterState)).map(statesText)).toEqual([
      'alive',
      'ejected (tcp/80 ipv4: no-reply)',
      'alive',
    ])
  })

  it('is preceded by a suspicion that diverts new flows, but moves no SYN and is not reported', async () => {
    const cluster = new Cluster()
    await cluster.run(500, [{ member: H2, started: 5 }])
    const { ring, refusing } = cluster.table(80)
    expect([ring.includes(H2), refusing, cluster.events]).toEqual([false, undefined, []])
  })

  it('leaves a stateless ring as it is', async () => {
    const cluster = new Cluster('hash')
    const { ring } = cluster.table(80)
    await cluster.run(2_000, H2_DROPS)
    expect(cluster.table(80)).toMatchObject({ ring, refusing: Uint16Array.of(H2) })
  })

  it('of this node redirects all clients, unless no other node is left', async () => {
    const cluster = new Cluster()
    await cluster.run(2_000, [dropping(H1), working(H2)])
    expect(cluster.table(80)).toMatchObject({ localLimit: 0, refusing: Uint16Array.of(H1) })
    expect(new Set(cluster.table(80).ring)).toEqual(new Set([H2, H3]))
    cluster.members = cluster.members.slice(0, 1)
    await cluster.run(100, [])
    expect([cluster.ejected, cluster.table(80).refusing]).toEqual([['h1 tcp/80'], undefined])
    expect(cluster.table(80).localLimit).toBeGreaterThan(0)
  })

  it.each<[string, (member: Member) => Member, number, RegExp]>([
    ['the node restarts', (one) => ({ ...one, record: { ...one.record, incarnation: 2 } }), 100, /restarted/u],
    ['the node dies', (one) => ({ ...one, status: 'dead' }), 100, /no gossip/u],
    ['no flows are sent to the node', (one) => one, 26_000, /no recent connection/u],
  ])('ends when %s', async (_name, change, ms, why) => {
    const cluster = new Cluster()
    await cluster.run(2_000, H2_DROPS)
    cluster.members = cluster.members.with(H2, change(cluster.members[H2]!))
    await cluster.run(ms, [])
    expect([cluster.ejected, cluster.table(80).refusing]).toEqual([[], undefined])
    expect(cluster.events).toMatchObject([{ type: 'ejected' }, { type: 'restored', why: expect.stringMatching(why) }])
  })

  it('is not caused by counts from a stall of this process', async () => {
    const cluster = new Cluster()
    cluster.isStale = true
    await cluster.run(3_000, H2_DROPS)
    expect(cluster.events).toEqual([])
  })

  it('is not caused by one client that keeps retransmitting among spoofed SYNs', async () => {
    const cluster = new Cluster()
    const lastRetransmitted = {
      protocol: 6,
      clientAddress: 1,
      clientPort: 2,
      vip: 3,
      servicePort: 80,
    } as const
    await cluster.run(5_000, [
      { member: H1, started: 100, completed: 1 },
      { member: H2, started: 100, retransmitted: 1, lastRetransmitted },
    ])
    expect(cluster.events).toEqual([])
  })
})

describe('UDP flows without replies', () => {
  it.each([
    { name: 'eject a node if local flows are answered', isAnswered: true, ejected: ['h2 udp/53'] },
    { name: 'eject no node if the service is one-way', isAnswered: false, ejected: [] },
  ])('$name', async ({ isAnswered, ejected }) => {
    const cluster = new Cluster()
    const rows = [{ member: H2, protocol: 17 as const, port: 53, started: 5 }]
    await cluster.run(5_000, rows, () => cluster.ejector.observeLocalUdp(53, false, isAnswered, cluster.nowMs))
    expect(cluster.ejected).toEqual(ejected)
  })

  it.each([
    { name: 'eject no node if one of its clients fails', failing: 0b0001, ejected: [] },
    { name: 'eject a node if three of its clients fail', failing: 0b0111, ejected: ['h2 udp/53'] },
  ])('$name', async ({ failing, ejected }) => {
    const cluster = new Cluster()
    const row = { member: H2, protocol: 17 as const, port: 53, started: 5 }
    await cluster.run(100, [{ ...row, completed: 5, clients: { started: 0b11111, failed: 0, completed: 0b11111 } }])
    const rows = [{ ...row, clients: { started: failing, failed: 0, completed: 0 } }]
    await cluster.run(5_000, rows, () => cluster.ejector.observeLocalUdp(53, false, true, cluster.nowMs))
    expect(cluster.ejected).toEqual(ejected)
  })
})

it('a pool is evaluated only for a while after an incomplete handshake', async () => {
  const evaluate = vi.spyOn(OutlierDetector.prototype, 'evaluate')
  onTestFinished(() => evaluate.mockRestore())
  const cluster = new Cluster()
  const completing = [working(H1), working(H2), { ...working(H2), protocol: 17 as const, port: 53 }]
  const evaluationsIn = async (ms: number, rows: readonly Row[]): Promise<number> => {
    evaluate.mockClear()
    await cluster.run(ms, rows)
    return evaluate.mock.calls.length
  }
  expect(await evaluationsIn(2_000, completing)).toBe(0)
  expect(await evaluationsIn(100, [...completing, { member: H2, started: 1 }]), 'only the TCP pool').toBe(1)
  await cluster.run(HISTORY_MS + 100, [])
  expect(await evaluationsIn(2_000, []), 'no reports').toBe(0)
  expect(await evaluationsIn(100, [working(H1)]), "another node's success").toBe(1)
  await cluster.run(100, completing)
  expect(await evaluationsIn(2_000, completing), 'the node works again').toBe(0)
})
