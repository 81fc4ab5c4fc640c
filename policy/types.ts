/**
 * Input and output types shared by the balancing policies, their reference implementations and the daemon. A policy is
 * a pure function (view, settings, seed) → routing table. The main part of the result is the DPR paper's "ring of
 * server addresses" (section 3).
 */

/** A cluster member as this node currently sees it. */
export interface PolicyMember {
  /** Index in the datapath snapshot's member array, 0 to 65,534. Rings and Maglev tables contain these indices. */
  index: number
  /**
   * The node's permanent id. Members are sorted by id, so that nodes with the same view build the same Maglev table.
   */
  id: string
  /** Two keyed 32-bit hashes of the id, the same on every node of the cluster: Maglev's offset and skip. */
  hash: readonly [number, number]
  self: boolean
  status: 'alive' | 'suspect' | 'dead' | 'left'
  /**
   * Health check result. `refused` (TCP RST) proves that the server is down. `failing` (timeout, 5xx) does not, because
   * the check itself may be faulty.
   */
  health: 'healthy' | 'failing' | 'refused'
  /** Set if the server is `failing`, and its sockets show that it answers no client either. */
  isHung?: true
  /** See `Offer.isStopping`. */
  isStopping?: true
  draining: boolean
  /**
   * Whether this node can forward packets to the member, according to path probes or the configuration. Always true for
   * this node.
   */
  reachable: boolean
  /** Relative weight, > 0. */
  capacity: number
  /** Number of flows at full load (`fullAt` of the flow load source), > 0. */
  capacityFlows: number
  /** Last reported utilization; 1.0 = full load. May exceed 1. */
  load: number
  /** Age of the load report on this node's clock, ms. 0 for this node. */
  reportAgeMs: number
  /**
   * Number of flows that this node has redirected to the member: now, and when the member's latest load report arrived.
   * The difference is the load added since that report. Flows handed off since the report are applied to both values,
   * because they do not change the member's load. `myFlowsAtReport` can therefore be negative. Both are 0 for this
   * node.
   */
  myFlows: number
  myFlowsAtReport: number
  /** Time since the member joined or recovered, ms, for slow start. Infinity if that was long ago. */
  eligibleForMs: number
  /**
   * Anycast mode: whether the member was in service before a recent membership change. Routers may have rehashed flows
   * to other entry nodes since, and those nodes use the earlier membership to find a flow's backend node. Absent if
   * routers do not spread flows.
   */
  served?: boolean
  /**
   * Outlier ejection's multiplier for the member's share of new flows: 0 while ejected, higher during a trial, and 1 if
   * absent. Maglev tables ignore it, because they must be identical on all nodes.
   */
  share?: number
  /** The member's fixed share of the service's new flows, 0 to 1. Absent if the policy determines its share. */
  fixedShare?: number
  /** Number of the service's endpoints on the member, if the service is balanced over endpoints instead of nodes. */
  endpoints?: number
  /**
   * Set if the member's host is believed to accept forwarded packets, whatever its `status` and `reachable` are.
   * `starting`: its daemon or this node's daemon is starting, and the member will probably be eligible in a moment.
   * `joining`: the same, but its host may not be set up yet, so it gets no sticky clients.
   */
  forwarding?: 'yes' | 'starting' | 'joining'
  /** Set if the member is dead, but its daemon has been gone for less than the restart lease. */
  isLeased?: true
  /** Set for a dead node whose daemon still answers path probes. */
  lacksOnlyGossip?: true
  /** Set if the service has a `Selection`. */
  role?: Role
  /** Whether the member is in another region. Set only with least-requests balancing (`PolicyView.isLive`). */
  isDistant?: boolean
}

/** Which of a service's nodes get new flows (selection.ts). */
export interface Selection {
  /** Whether only healthy nodes may be selected. */
  readonly failsClosed: boolean
  /** Whether one node is selected, instead of all regular nodes or all backups. */
  readonly isSingle: boolean
  /** Whether the node with the highest term stays selected when a node of a lower rank recovers. */
  readonly isSticky: boolean
  /** Whether a node without a term loses even to a drained node that has one. */
  readonly needsTerm?: boolean
  /** Set while peers may select other nodes, so that a node that is not selected still accepts their flows. */
  readonly isChanging?: true
}

export interface Role {
  /** Position in the order of preference. Backups come after regular nodes. */
  readonly rank: number
  readonly isBackup: boolean
  /** Above 0 if the node claims to be selected. */
  readonly term: number
}

/** The input of a policy. Exactly one member has `self` set. */
export interface PolicyView {
  members: readonly PolicyMember[]
  /**
   * Local flow limit from limit-integrator.ts. Absent if the load source is a flow count, in which case the policy
   * calculates the limit.
   */
  localLimit?: number | undefined
  /**
   * True with least-requests balancing, where the datapath picks a backend node by its requests in flight
   * (requests/live-terms.ts). The ring only lists the candidates in that case.
   */
  isLive?: true
  /** Whether admission control is active. */
  isRefusing?: true
  /** Whether this node does not run the service. Its own health is then `refused`. */
  isRemote?: true
  /** Whether the client's address alone selects the backend node. */
  hasAffinity?: true
}

export const POLICY_NAMES = ['above-average', 'ring', 'hash', 'router', 'local'] as const
export type PolicyName = (typeof POLICY_NAMES)[number]

export interface PolicySettings {
  name: PolicyName
  /** Relative load above the average that is tolerated before redirecting, ≥ 0. */
  tolerance: number
  /** Standard deviations of Poisson noise that are tolerated, ≥ 0. */
  z: number
  /** Load below which nothing is redirected, ≥ 0. */
  minLoad: number
  /** Slow start duration for a node that joined or recovered, ms. 0 disables slow start. */
  slowStartMs: number
  /** Maximum ring size, 1 to 1,024. */
  ringSlotsMax: number
  /** Maglev table size: a prime well above 100 × the number of nodes, at most 65,537. */
  maglevSlots: number
  /**
   * Set for a service whose hash table only places flows during a flood or while the flow table is full. It then
   * gets a small table instead of a Maglev table. The policy `hash` and client affinity ignore this.
   */
  hasSmallHashTable?: boolean
  /** The service's previous table. Its hash tables are reused if they still apply, which never affects a result. */
  previous?: RoutingTable | undefined
  /** Age at which a load report starts to lose weight in favor of plain capacity weights, ms. */
  reportFreshMs: number
  /** Age at which a load report is ignored, ms. */
  reportStaleMs: number
}

/**
 * The result of a policy. New flows stay local while fewer than `localLimit` are active. Further flows go to the node
 * in the next ring slot.
 */
export interface RoutingTable {
  /**
   * Limit on active local flows. With 0 every flow uses the ring, and with Infinity none does. Flows also stay local if
   * the ring is empty.
   */
  localLimit: number
  /**
   * Member indices, possibly including this node. At most `ringSlotsMax` entries in smooth weighted round-robin order,
   * rotated by the seed. If `stateless`, this is the Maglev table instead: `maglevSlots` entries, not rotated and
   * identical on all nodes.
   */
  ring: readonly number[]
  /** Whether the slot is hash(client address, port) mod ring length, and no flow state is consulted. */
  stateless: boolean
  /**
   * Maglev table over the eligible nodes, used for new flows when the flow table is under pressure. Contains only this
   * node if none is eligible or the policy is `local`. Never empty.
   */
  hashTable: readonly number[]
  /** The `hashTable` for the membership before a recent change. Absent if there was no such change. */
  settled?: readonly number[]
  /** Whether new flows go to the slot of `hashTable` that the client's address hashes to. */
  affinity?: true
  /** A ring of member indices and `NOT_FIXED`. New flows take its slots in turn before `localLimit` and `ring` apply. */
  fixed?: readonly number[]
  /** This node's slow start factor, from 0 to below 1. Absent at full capacity. */
  ramp?: number
}

/** A slot of `RoutingTable.fixed` that belongs to no node. */
export const NOT_FIXED = 0xffff

/**
 * A balancing policy. Deterministic, and never throws for a well-formed view.
 * @param seed any 32-bit integer that differs per node and snapshot version, so that the nodes' rings start at
 * different members
 */
export type Policy = (view: PolicyView, settings: PolicySettings, seed: number) => RoutingTable
