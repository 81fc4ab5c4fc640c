/**
 * Builds each simulated node's routing table with the real policy, from that node's current view. Tables are built
 * lazily, so nodes without arrivals cost nothing, and rebuilds are rate-limited.
 */
import type { Member } from '../../gossip/types.ts'
import { DEFAULTS } from '../../node/base/config/keys.ts'
import { RING_SLOTS_MAX, MAGLEV_SLOTS, REPORT_FRESH_MS, REPORT_STALE_MS } from '../../node/base/constants.ts'
import { MemberHistory } from '../../node/state/member-history.ts'
import { policies } from '../../policy/policies.ts'
import type { PolicyMember, PolicyName, PolicySettings, RoutingTable } from '../../policy/types.ts'
import type { SeenStatus } from './ledger.ts'
import { hash32, randomStream, type Random } from './random.ts'
import { LARGE_MEMBERS } from './spec.ts'

/** When a table is made anew. */
export interface TablePace {
  /** Least time between two tables, ms. */
  everyMs: number
  /** Number of flows that must have used a table before it is made anew. */
  flows: number
  /** Age at which a table is made anew in any case, ms. */
  atMostMs: number
}

/** Pace of the daemon: a table is made with every sample of its own load. */
const PACE: TablePace = { everyMs: 100, flows: 0, atMostMs: 100 }
/**
 * Pace in large clusters: a view of a thousand members takes milliseconds to turn into a table, and there are a thousand
 * hosts.
 */
const PACE_LARGE: TablePace = { everyMs: 500, flows: 256, atMostMs: 10_000 }

/** Slots of the hash table, which plays no part here: a prime, as small as can be. */
const UNUSED_MAGLEV_SLOTS = 101

export function paceFor(members: number): TablePace {
  return members < LARGE_MEMBERS ? PACE : PACE_LARGE
}

interface HostTable {
  table: RoutingTable
  madeAtMs: number
  /** Version of the view, when that was looked at last. */
  version: number
  /** Number of flows that have used the table. */
  uses: number
  /** Cursor of the ring; as in the engine, it survives a new ring. */
  cursor: number
}

export class RoutingTables {
  readonly #cluster: KnownCluster
  readonly #settings: PolicySettings
  readonly #pace: TablePace
  readonly #random: Random
  readonly #views: PolicyViews
  readonly #hosts = new Map<number, HostTable>()

  constructor(cluster: KnownCluster, settings: PolicySettings, pace = paceFor(cluster.size)) {
    this.#cluster = cluster
    this.#settings = settings
    this.#pace = pace
    this.#random = randomStream(cluster.seed, 'rings')
    this.#views = new PolicyViews(cluster)
  }

  /** Table that a new flow at this host meets. */
  of(host: number, ownLoad: number): RoutingTable {
    const nowMs = this.#cluster.nowMs
    const known = this.#known(host)
    const ageMs = nowMs - known.madeAtMs
    const { everyMs, flows, atMostMs } = this.#pace
    const isDue = ageMs >= atMostMs || (ageMs >= everyMs && known.uses >= flows)
    if (isDue && !this.#wouldBeTheSame(host, known)) {
      const members = this.#views.look(host, ownLoad)
      known.table = policies[this.#settings.name]({ members }, this.#settings, Math.floor(this.#random() * 2 ** 32))
      known.madeAtMs = nowMs
      known.uses = 0
    }
    known.uses++
    return known.table
  }

  /** Next slot of the host's ring; slots of members that it no longer sees alive are passed over. */
  nextSlot(host: number): number {
    const known = this.#hosts.get(host)!
    const { ring } = known.table
    let slot = host
    for (let tries = 0; tries < ring.length; tries++) {
      slot = ring[known.cursor++ % ring.length]!
      if (slot === host || this.#cluster.seen(host, slot) === 'alive') break
    }
    return slot
  }

  placed(host: number, destination: number, change: 1 | -1): void {
    this.#views.placed(host, destination, change)
  }

  /** Forgets what a host knew: its daemon is gone. */
  forget(host: number): void {
    this.#hosts.delete(host)
    this.#views.forget(host)
  }

  #known(host: number): HostTable {
    const known = this.#hosts.getOrInsertComputed(host, () => ({
      table: { localLimit: Infinity, ring: [], stateless: false, hashTable: [] },
      madeAtMs: -Infinity,
      version: -1,
      uses: 0,
      cursor: 0,
    }))
    return known
  }

  /**
   * Whether a new table would be the same. Only one policy looks at loads; what the others answer follows from who is a
   * member in which status.
   */
  #wouldBeTheSame(host: number, known: HostTable): boolean {
    const version = this.#cluster.viewVersion(host)
    const same = this.#settings.name !== 'above-average' && version === known.version
    known.version = version
    return same
  }
}

/** Settings of a policy: the defaults; `hash` alone lives by its Maglev table and gets one of full size. */
export function settingsFor(name: PolicyName): PolicySettings {
  return {
    ...DEFAULTS.policy,
    name,
    ringSlotsMax: RING_SLOTS_MAX,
    maglevSlots: name === 'hash' ? MAGLEV_SLOTS : UNUSED_MAGLEV_SLOTS,
    reportFreshMs: REPORT_FRESH_MS,
    reportStaleMs: REPORT_STALE_MS,
  }
}

/** A cluster, with what each member knows of the others: a simulated one, or something that stands for one. */
export interface KnownCluster {
  readonly seed: number
  readonly size: number
  readonly nowMs: number
  idOf(member: number): string
  numberOf(id: string): number | undefined
  seen(viewer: number, subject: number): SeenStatus
  /** Number that changes whenever the viewer sees another member, status or record. */
  viewVersion(viewer: number): number
  /** Shows the members of a view one by one, in no particular order; none may be kept. */
  eachMember(viewer: number, see: (member: Member) => void): void
}

interface Memory {
  /** Number of flows redirected from this host that still last, by destination. */
  readonly placed: Map<number, number>
  readonly history: MemberHistory
  readonly startedMs: number
}

/**
 * How each host sees the members when it makes a table: what has reached it of them, how old that is, and which flows it has
 * sent there. The same as in the daemon (node/state/cluster-state.ts), for a policy's eyes only.
 */
export class PolicyViews {
  readonly #cluster: KnownCluster
  readonly #hosts = new Map<number, Memory>()
  /**
   * How one host sees the members at one moment, by number. Filled anew for each look: no policy keeps what it was shown, and
   * a hundred thousand such objects a second would keep the collector busier than everything else.
   */
  readonly #sights: readonly PolicyMember[]
  /** The sights in the order in which policies look at them. */
  readonly #byId: readonly PolicyMember[]

  constructor(cluster: KnownCluster) {
    this.#cluster = cluster
    this.#sights = Array.from({ length: cluster.size }, (_, member) => unseen(member, cluster.idOf(member)))
    this.#byId = this.#sights.toSorted((a, b) => (a.id < b.id ? -1 : 1))
  }

  /** Counts a flow that was sent from one host to another, or has ended there. */
  placed(host: number, destination: number, change: 1 | -1): void {
    const { placed } = this.#memoryOf(host)
    placed.set(destination, (placed.get(destination) ?? 0) + change)
  }

  /** Number of flows of a host that another one has now. */
  flowsAt(host: number, destination: number): number {
    return this.#hosts.get(host)?.placed.get(destination) ?? 0
  }

  /** Forgets what a host knew: its daemon is gone. */
  forget(host: number): void {
    this.#hosts.delete(host)
  }

  /** Members as the host sees them now; good until the next look of any host. */
  look(host: number, ownLoad: number): PolicyMember[] {
    const { nowMs, size } = this.#cluster
    const known = this.#memoryOf(host)
    const justStarted = nowMs - known.startedMs < DEFAULTS.policy.slowStartMs
    // Below the limit all members are remembered, as in the daemon; above, only those that have had flows from here.
    const everybody = size < LARGE_MEMBERS
    const seen = new Uint8Array(size)
    this.#cluster.eachMember(host, (member) => {
      const { record, report, status, statusSinceMs, self } = member
      const index = this.#cluster.numberOf(record.id)
      if (index === undefined) return
      const able = status === 'alive' && !record.draining
      const flows = known.placed.get(index)
      const remembered = everybody || flows !== undefined
      const before = remembered ? known.history.observe(member, able, flows ?? 0, nowMs) : undefined
      const sight = this.#sights[index]!
      seen[index] = 1
      sight.self = self
      sight.status = status
      sight.draining = record.draining
      sight.capacity = record.capacity
      sight.capacityFlows = record.capacityFlows
      sight.load = self ? ownLoad : report.load
      sight.reportAgeMs = self ? 0 : report.ageMs
      sight.myFlows = self ? 0 : (flows ?? 0)
      sight.myFlowsAtReport = self ? 0 : (before?.flowsAtReport ?? 0)
      sight.eligibleForMs = able ? (justStarted ? Infinity : nowMs - statusSinceMs) : 0
    })
    return this.#byId.filter(({ index }) => seen[index] === 1)
  }

  #memoryOf(host: number): Memory {
    const known = this.#hosts.getOrInsertComputed(host, () => {
      const startedMs = this.#cluster.nowMs
      return { placed: new Map(), history: new MemberHistory(startedMs, DEFAULTS.policy.slowStartMs), startedMs }
    })
    return known
  }
}

function unseen(index: number, id: string): PolicyMember {
  return {
    index,
    id,
    hash: [hash32(id, 1), hash32(id, 2)],
    self: false,
    status: 'dead',
    health: 'healthy',
    draining: false,
    reachable: true,
    capacity: 1,
    capacityFlows: 1,
    load: 0,
    reportAgeMs: 0,
    myFlows: 0,
    myFlowsAtReport: 0,
    eligibleForMs: 0,
  }
}
