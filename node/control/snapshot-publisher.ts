/**
 * Publishes to the engine what follows from the picture of the cluster: the policy is asked for tables, a snapshot is made of
 * them and published. While nothing has changed, only the lease is renewed.
 */
import type { Engine } from '../../datapath/engine.ts'
import type { Snapshot } from '../../datapath/snapshot.ts'
import { targetOf } from '../../policy/above-average.ts'
import { policies } from '../../policy/policies.ts'
import type { PolicySettings, PolicyView, RoutingTable } from '../../policy/types.ts'
import type { Config } from '../config/keys.ts'
import { CONTROL_LEASE_MS, RING_SLOTS_MAX, MAGLEV_SLOTS, REPORT_FRESH_MS, REPORT_STALE_MS } from '../constants.ts'
import { restrictViews, type Placement } from '../ejection/restricted-views.ts'
import type { OwnLoad } from '../health/own-load.ts'
import type { RequestBalancer } from '../requests/request-balancer.ts'
import { ServiceTables } from './service-tables.ts'
import type { ClusterPicture } from './picture.ts'
import { buildSnapshot, sameRouting, withBefore, type SnapshotInputs } from './snapshot-builder.ts'

/** Conclusions that the snapshot needs beside the picture, and versions that grow when it may say something new. */
export interface Concluded {
  /** Version of what is known of dead hosts. */
  hostsVersion: number
  orphansVersion: number
  orphansOf: SnapshotInputs['orphansOf']
}

export class SnapshotPublisher {
  readonly #engine: Pick<Engine, 'publish' | 'renewLease'>
  readonly #load: Pick<OwnLoad, 'limit'>
  readonly #requests: Pick<RequestBalancer, 'balance' | 'state'>
  /** Seed that keeps hosts from filling their rings alike. */
  readonly #seed: number
  readonly #tables = new ServiceTables()
  #last: { snapshot: Snapshot; unsure: boolean; madeOf: readonly unknown[] } | undefined
  readonly #before: Snapshot | undefined
  /** Version of what was known of orphans when a picture was last published. */
  orphansVersion = 0
  /** Policy by which new flows are placed. */
  policy: Config['policy']

  constructor(
    engine: Pick<Engine, 'publish' | 'renewLease'>,
    load: OwnLoad,
    requests: RequestBalancer,
    seed: number,
    policy: Config['policy'],
    before?: Snapshot,
  ) {
    this.#before = before
    this.#engine = engine
    this.#load = load
    this.#requests = requests
    this.#seed = seed
    this.policy = policy
  }

  /** Gives the engine what follows from a picture; where that is the same as before, only the lease is renewed. */
  publish(picture: ClusterPicture, { hostsVersion, orphansVersion, orphansOf }: Concluded): void {
    const last = this.#last
    this.orphansVersion = orphansVersion
    const version = this.version + 1
    const { unsure, lasting, guessesUntilMs, engine, isAwaiting, wireguard, nowMs } = picture
    const leaseUntilMs = nowMs + CONTROL_LEASE_MS
    const { restrictions } = picture.ejections
    const placement = restrictViews(picture, picture.config.services, restrictions)
    const tables = this.#tablesOf(picture, placement, version)
    const paths = engine.paths?.version ?? 0
    const versions = [paths, hostsVersion, orphansVersion]
    const madeOf = [lasting, tables, restrictions, unsure, guessesUntilMs, isAwaiting, wireguard, ...versions]
    if (last !== undefined && madeOf.every((part, i) => part === last.madeOf[i])) {
      this.#engine.renewLease(leaseUntilMs)
      return
    }
    const built = buildSnapshot({ version, picture, placement, tables, leaseUntilMs, orphansOf })
    const snapshot = this.#before !== undefined && isAwaiting ? withBefore(built, this.#before) : built
    if (last !== undefined && sameRouting(last.snapshot, snapshot)) {
      this.#last = { snapshot: last.snapshot, unsure, madeOf }
      this.#engine.renewLease(leaseUntilMs)
      return
    }
    this.#last = { snapshot, unsure, madeOf }
    this.#engine.publish(snapshot)
  }

  /** Renews the lease: the control plane lives, and has nothing new to say. */
  renew(nowMs: number): void {
    this.#engine.renewLease(nowMs + CONTROL_LEASE_MS)
  }

  /** Snapshot that the engine was given last. */
  get snapshot(): Snapshot | undefined {
    return this.#last?.snapshot
  }

  /** Version of the latest snapshot; 0: nothing is published yet. */
  get version(): number {
    return this.#last?.snapshot.version ?? this.#before?.version ?? 0
  }

  /** Local limit of the first group of services, in flows or in requests; Infinity: everything stays. */
  get localLimit(): number {
    const limit = this.#last?.snapshot.tables[0]?.localLimit ?? Infinity
    return limit > 0 && limit < Infinity ? (this.#requests.state?.localLimit ?? limit) : limit
  }

  #tablesOf(picture: ClusterPicture, { services, policyViews }: Placement, version: number): readonly RoutingTable[] {
    const settings = policySettings(this.policy, picture.config.load)
    const views = this.#limited(this.#requests.balance(picture, policyViews, this.policy), picture, settings)
    // A ring of candidates keeps its order, so that it causes no new snapshot.
    return this.#tables.get(picture.lasting, services, views, settings, (policyView) =>
      policies[settings.name](policyView, settings, policyView.isLive ? this.#seed : this.#seed ^ version),
    )
  }

  /** Returns the views of the policy, with the local limit where that has to be found by trying. */
  #limited(
    policyViews: readonly PolicyView[],
    { engine, nowMs }: ClusterPicture,
    settings: PolicySettings,
  ): readonly PolicyView[] {
    const localLimit = this.#load.limit(engine.activeFlows, nowMs, () => targetOf(policyViews[0]!, settings))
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
