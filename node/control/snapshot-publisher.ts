/**
 * Runs the policy on the cluster state, builds a snapshot from the resulting tables and publishes it to the datapath.
 * If nothing has changed, only the datapath's lease is renewed.
 */
import type { Datapath } from '../../datapath/datapath.ts'
import type { Snapshot } from '../../datapath/snapshot.ts'
import { targetOf } from '../../policy/above-average.ts'
import { servicePolicy } from '../../policy/service-policy.ts'
import type { PolicySettings, PolicyView } from '../../policy/types.ts'
import type { Config } from '../config/keys.ts'
import { CONTROL_LEASE_MS, RING_SLOTS_MAX, MAGLEV_SLOTS, REPORT_FRESH_MS, REPORT_STALE_MS } from '../constants.ts'
import { restrictViews, type Placement } from '../ejection/restricted-views.ts'
import type { OwnLoad } from '../health/own-load.ts'
import type { RequestBalancer } from '../requests/request-balancer.ts'
import { FrontendCache } from '../services/frontends.ts'
import type { Slots } from '../services/slots.ts'
import { serviceTableOf, servicesOf } from '../services/table.ts'
import { ServiceTables } from './service-tables.ts'
import type { ClusterState } from './cluster-state.ts'
import { buildSnapshot, sameRouting, withBefore, type ServiceRouting, type SnapshotInputs } from './snapshot-builder.ts'

/** Snapshot inputs that are not part of the cluster state, with version counters for change detection. */
export interface Concluded {
  /** Version of the dead host tracker's state. */
  hostsVersion: number
  flowMissVersion: number
  flowMissesOf: SnapshotInputs['flowMissesOf']
}

export class SnapshotPublisher {
  readonly #datapath: Pick<Datapath, 'publish' | 'renewLease'>
  readonly #load: Pick<OwnLoad, 'limit'>
  readonly #requests: Pick<RequestBalancer, 'balance' | 'state'>
  /** Per-node random seed, so that the nodes do not all put the backends in the same round-robin order. */
  readonly #seed: number
  readonly #tables = new ServiceTables()
  readonly #frontends = new FrontendCache()
  #last: { snapshot: Snapshot; unsure: boolean; madeOf: readonly unknown[] } | undefined
  readonly #before: Snapshot | undefined
  /** Version of the flow miss handling at the last `publish`. */
  flowMissVersion = 0
  /** Balancing policy for new flows. */
  policy: Config['policy']
  /** Banned clients. */
  bans: readonly string[] = []
  /** The slots of the services in the next cluster state. */
  slots: Slots | undefined

  constructor(
    datapath: Pick<Datapath, 'publish' | 'renewLease'>,
    load: OwnLoad,
    requests: RequestBalancer,
    seed: number,
    policy: Config['policy'],
    before?: Snapshot,
  ) {
    this.#before = before
    this.#datapath = datapath
    this.#load = load
    this.#requests = requests
    this.#seed = seed
    this.policy = policy
  }

  /** Publishes a snapshot of the cluster state to the datapath. If the snapshot is unchanged, only renews the lease. */
  publish(
    clusterState: ClusterState,
    { hostsVersion, flowMissVersion: flowMissesVersion, flowMissesOf }: Concluded,
  ): void {
    const last = this.#last
    this.flowMissVersion = flowMissesVersion
    const version = this.version + 1
    const { unsure: stale, lasting, guessesUntilMs, engine: datapath, isAwaiting, wireguard, nowMs } = clusterState
    const leaseUntilMs = nowMs + CONTROL_LEASE_MS
    const { restrictions } = clusterState.ejections
    const { isLeaving } = clusterState.own
    const placement = restrictViews(clusterState, servicesOf(clusterState.config), restrictions)
    const tables = this.#tablesOf(clusterState, placement, version)
    const paths = datapath.paths?.version ?? 0
    const versions = [paths, hostsVersion, flowMissesVersion, this.bans, this.slots]
    const madeOf = [lasting, tables, restrictions, stale, guessesUntilMs, isAwaiting, wireguard, isLeaving, ...versions]
    if (last !== undefined && madeOf.every((part, i) => part === last.madeOf[i])) {
      this.#datapath.renewLease(leaseUntilMs)
      return
    }
    const frontends = this.#frontends.get(serviceTableOf(clusterState.config), placement.services, this.slots)
    const built = buildSnapshot({
      version,
      clusterState,
      placement,
      frontends,
      bans: this.bans,
      tables,
      leaseUntilMs,
      flowMissesOf,
    })
    const snapshot = this.#before !== undefined && isAwaiting ? withBefore(built, this.#before) : built
    if (last !== undefined && sameRouting(last.snapshot, snapshot)) {
      this.#last = { snapshot: last.snapshot, unsure: stale, madeOf }
      this.#datapath.renewLease(leaseUntilMs)
      return
    }
    this.#last = { snapshot, unsure: stale, madeOf }
    this.#datapath.publish(snapshot)
  }

  /** Renews the datapath's lease, which shows that the control loop is still running. */
  renew(nowMs: number): void {
    this.#datapath.renewLease(nowMs + CONTROL_LEASE_MS)
  }

  /** Latest published snapshot. */
  get snapshot(): Snapshot | undefined {
    return this.#last?.snapshot
  }

  /** Version of the latest snapshot; 0 if none has been published. */
  get version(): number {
    return this.#last?.snapshot.version ?? this.#before?.version ?? 0
  }

  /**
   * Number of flows or requests up to which new flows stay on this node, for the first service group. Infinity means
   * that all new flows stay local.
   */
  get localLimit(): number {
    const limit = this.#last?.snapshot.tables[0]?.localLimit ?? Infinity
    return limit > 0 && limit < Infinity ? (this.#requests.state?.localLimit ?? limit) : limit
  }

  #tablesOf(
    clusterState: ClusterState,
    { services, policyViews }: Placement,
    version: number,
  ): readonly ServiceRouting[] {
    // A group has up to three Maglev tables: with and without fixed shares, and from before a membership change.
    const settings = {
      ...policySettings(this.policy, clusterState.config.load),
      tablesInUse: 3 * (policyViews.length - 1),
    }
    const views = this.#limited(this.#requests.balance(clusterState, policyViews, this.policy), clusterState, settings)
    return this.#tables.get(
      clusterState.lasting,
      services,
      views,
      settings,
      (view, { policy: name = settings.name }) => ({
        // With request-based balancing, use a fixed seed. Otherwise the order of backends in the ring would change, and
        // each change would require a new snapshot.
        ...servicePolicy(view, { ...settings, name }, view.isLive ? this.#seed : this.#seed ^ version),
        ...(view.isRemote && { isRemote: true }),
        ...(view.isLive && name !== 'above-average' && { ignoresLoad: true }),
      }),
    )
  }

  /**
   * Adds the local limit (the flow count up to which new flows stay local) to the policy's inputs. This applies only to
   * load sources such as CPU usage, for which a feedback loop finds the limit.
   */
  #limited(
    policyViews: readonly PolicyView[],
    { engine: datapath, nowMs }: ClusterState,
    settings: PolicySettings,
  ): readonly PolicyView[] {
    const localLimit = this.#load.limit(datapath.activeFlows, nowMs, () => targetOf(policyViews[0]!, settings))
    return localLimit === undefined ? policyViews : policyViews.map((one) => ({ ...one, localLimit }))
  }
}

function policySettings(policy: Config['policy'], { source }: Config['load']): PolicySettings {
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
