/**
 * Publishes the datapath's snapshot. Its parts are the cluster (snapshot-builder.ts), the services (frontends.ts) and
 * the routing tables (routing-tables.ts). A part keeps its identity as long as it is equal, so the datapath writes only
 * what has changed. If nothing has, only the datapath's lease is renewed.
 */
import { isDeepStrictEqual } from 'node:util'
import type { Datapath } from '../../datapath/datapath.ts'
import type { Snapshot, SnapshotCluster } from '../../datapath/snapshot.ts'
import { targetOf } from '../../policy/above-average.ts'
import type { PolicySettings, PolicyView } from '../../policy/types.ts'
import type { Config } from '../base/config/keys.ts'
import { CONTROL_LEASE_MS, RING_SLOTS_MAX, MAGLEV_SLOTS, REPORT_FRESH_MS, REPORT_STALE_MS } from '../base/constants.ts'
import { Memo } from '../base/memo.ts'
import type { ClusterState } from '../state/cluster-state.ts'
import { frontendsOf, type Frontends } from './frontends.ts'
import { keepingLocal, viewOf, type TableInputs } from './group-table.ts'
import { nodeSourcesOf } from './node-sources.ts'
import { RoutingTables } from './routing-tables.ts'
import type { Slots } from './slots.ts'
import { buildCluster, elsewhereMsOf, withBefore, type FlowMissesOf } from './snapshot-builder.ts'

/** Time that a round may spend on routing tables, so that gossip and API requests need not wait. */
const ROUND_MS_MAX = 20

/** Snapshot inputs that are not part of the cluster state, with version counters for change detection. */
export interface Concluded {
  /** Version of the dead host tracker's state. */
  hostsVersion: number
  flowMissVersion: number
  flowMissesOf: FlowMissesOf
  /** The rebooted peers whose earlier flows must not be reset yet. */
  uncheckedReboots?: readonly string[] | undefined
  /** See `Snapshot.untrackedUdp`. */
  untrackedUdp?: Snapshot['untrackedUdp'] | undefined
  /** See `Snapshot.isLearning`. */
  isLearning?: boolean
  slots: Slots | undefined
}

export interface SnapshotPublisherOptions {
  datapath: Pick<Datapath, 'publish' | 'renewLease'>
  policy: Config['policy']
  /** Returns the local limit if a feedback loop finds it, as with load sources such as CPU usage. */
  load: { limit(activeFlows: number, nowMs: number, target: () => ReturnType<typeof targetOf>): number | undefined }
  /** Adapts the policy's input to load source `requests`. */
  requests: {
    balance(clusterState: ClusterState, view: PolicyView, policy: Config['policy']): PolicyView
    readonly state: ClusterState['requests']
  }
  /** Returns the seed for a snapshot version, so that the nodes do not all put the backends in the same order. */
  seedOf: (version: number) => number
  /** Adds the pinned clients to the affinity tables. */
  pins?: { apply(clusterState: ClusterState, routing: RoutingTables): Snapshot['tables'] } | undefined
  /** Snapshot of the previous daemon, which the datapath is still using. */
  before?: Snapshot | undefined
  /** Called when the policy or the bans have changed. */
  changed: () => void
  nowMs: () => number
}

export class SnapshotPublisher {
  readonly #options: SnapshotPublisherOptions
  readonly #settings = new Memo<PolicySettings>()
  readonly #hasAnycast = new Memo<boolean>()
  readonly #cluster = new Memo<SnapshotCluster>(isDeepStrictEqual)
  readonly #frontends = new Memo<Frontends>(isDeepStrictEqual)
  readonly #nodeSources = new Memo<string[]>(isDeepStrictEqual)
  readonly #staleTables = new Memo<Snapshot['tables']>(isDeepStrictEqual)
  readonly #snapshot = new Memo<Snapshot>()
  readonly #neededVersion = new Memo<number>()
  #policy: Config['policy']
  #bans: readonly string[] = []
  readonly routing = new RoutingTables()
  /** Version of the flow miss handling at the last `publish`. */
  flowMissVersion = 0

  constructor(options: SnapshotPublisherOptions) {
    this.#options = options
    this.#policy = options.policy
  }

  get policy(): Config['policy'] {
    return this.#policy
  }

  /** Sets the balancing policy for new flows. Existing flows are not affected. */
  setPolicy(policy: Config['policy']): void {
    this.#policy = policy
    this.#options.changed()
  }

  /** Sets the clients that may open no new flows, as CIDR blocks in canonical form. */
  setBans(bans: readonly string[]): void {
    if (isDeepStrictEqual(bans, this.#bans)) return
    this.#bans = bans
    this.#options.changed()
  }

  /** Publishes a snapshot of the cluster state to the datapath. If the snapshot is unchanged, only renews the lease. */
  publish(clusterState: ClusterState, concluded: Concluded): void {
    const { routing, snapshot: last } = this
    const { services, ejections, isStale, nowMs } = clusterState
    const { slots } = concluded
    this.flowMissVersion = concluded.flowMissVersion
    const inputs = this.#inputsOf(clusterState)
    let endMs: number | undefined
    const hasTime = (): boolean => this.#options.nowMs() <= (endMs ??= this.#options.nowMs() + ROUND_MS_MAX)
    routing.update(services, ejections.restrictions, inputs, hasTime)
    const cluster = this.#clusterOf(clusterState, concluded)
    const frontends = this.#frontends.get([services.table, routing.bindingsVersion, slots], () =>
      frontendsOf(services.table, (name) => routing.tablesOf(name), slots),
    )
    const pinned = this.#options.pins?.apply(clusterState, routing) ?? routing.tables
    const tables = isStale ? this.#staleTables.get([pinned], () => pinned.map(keepingLocal)) : pinned
    const bans = this.#bans
    const nodeSources =
      frontends.access &&
      this.#nodeSources.get([clusterState.membershipState], () => nodeSourcesOf(clusterState.members))
    const snapshot = this.#snapshot.get([cluster, frontends, nodeSources, tables, bans], () => ({
      version: this.version + 1,
      ...cluster,
      ...frontends,
      ...(nodeSources && { nodeSources }),
      ...(bans.length > 0 && { bans }),
      tables,
      leaseUntilMs: nowMs + CONTROL_LEASE_MS,
    }))
    const { membershipState, stored, pathsKey } = clusterState
    const causes = [membershipState, stored, this.#policy, pathsKey, routing.isBehind, concluded.untrackedUdp]
    this.#neededVersion.get(causes, () => snapshot.version)
    if (snapshot === last) this.renew(nowMs)
    else this.#options.datapath.publish(snapshot)
  }

  /** Renews the datapath's lease, which shows that the control loop is still running. */
  renew(nowMs: number): void {
    this.#options.datapath.renewLease(nowMs + CONTROL_LEASE_MS)
  }

  /** Latest published snapshot. */
  get snapshot(): Snapshot | undefined {
    return this.#snapshot.value
  }

  /** Version of the latest snapshot; 0 if none has been published. */
  get version(): number {
    return this.snapshot?.version ?? this.#options.before?.version ?? 0
  }

  /** Version of the first snapshot with the current members, services, policy and paths. */
  get neededVersion(): number {
    return this.#neededVersion.value ?? this.version
  }

  /**
   * Number of flows or requests up to which new flows stay on this node, for the primary service group. Infinity means
   * that all new flows stay local.
   */
  get localLimit(): number {
    const limit = this.snapshot?.tables[0]?.localLimit ?? Infinity
    return limit > 0 && limit < Infinity ? (this.#options.requests.state?.localLimit ?? limit) : limit
  }

  #clusterOf(clusterState: ClusterState, concluded: Concluded): SnapshotCluster {
    const { hostsVersion, flowMissVersion, flowMissesOf, uncheckedReboots, untrackedUdp } = concluded
    const { membershipState, services, isStale, guessesUntilMs, isAwaiting, wireguard, own, pathsKey } = clusterState
    const versions = [pathsKey, hostsVersion, flowMissVersion, uncheckedReboots?.join(), untrackedUdp]
    const floatingIps = clusterState.addresses.filter(({ isFloatingIp }) => isFloatingIp)
    const madeOf = [
      floatingIps.map((row) => elsewhereMsOf(row, clusterState)).join(),
      membershipState,
      services.servers,
      isStale,
      guessesUntilMs,
      isAwaiting,
      wireguard,
      own.isLeaving,
      own.isDeploying,
      concluded.isLearning,
      ...versions,
    ]
    return this.#cluster.get(madeOf, () => {
      const { before } = this.#options
      const built = {
        ...buildCluster(clusterState, flowMissesOf, uncheckedReboots),
        ...(untrackedUdp && { untrackedUdp }),
        ...(concluded.isLearning === true && { isLearning: true as const }),
      }
      return before !== undefined && isAwaiting ? withBefore(built, before) : built
    })
  }

  #inputsOf(clusterState: ClusterState): TableInputs {
    const { known, config, services, addresses, engine, nowMs } = clusterState
    const { load, requests, seedOf } = this.#options
    const settings = this.#settings.get([this.#policy, config.load], () => policySettings(this.#policy, config.load))
    const view = requests.balance(clusterState, { members: known.map(({ policy }) => policy) }, this.#policy)
    const primary = { group: services.primary, restrictions: undefined }
    const localLimit = load.limit(engine.activeFlows, nowMs, () => targetOf(viewOf(primary, view, nowMs), settings))
    return {
      view: localLimit === undefined ? view : { ...view, localLimit },
      settings,
      hasAnycast: this.#hasAnycast.get([addresses], () => addresses.some(({ isAnycast }) => isAnycast)),
      // With request-based balancing, use a fixed seed. Otherwise the order of backends in the ring would change, and
      // each change would require a new snapshot.
      seed: seedOf(view.isLive ? 0 : this.version + 1),
      nowMs,
    }
  }
}

export function policySettings(policy: Config['policy'], { source }: Config['load']): PolicySettings {
  return {
    name: policy.name,
    tolerance: policy.tolerance,
    z: policy.z,
    minLoad: source === 'requests' ? 0 : policy.minLoad,
    slowStartMs: policy.slowStartMs,
    ringSlotsMax: RING_SLOTS_MAX,
    maglevSlots: MAGLEV_SLOTS,
    reportFreshMs: REPORT_FRESH_MS,
    reportStaleMs: REPORT_STALE_MS,
  }
}
