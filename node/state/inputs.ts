/** The results that features pass to the next control loop round, as parts of the cluster state. */
import type { Claim } from '../../gossip/types.ts'
import type { LearnedNode } from '../../policy/requests/learned-capacity.ts'
import type { IgnoredClaims } from './claims.ts'
import type { EjectionJson } from '../base/schema/control-api.ts'

/** The VIP claim state that is passed to the control plane. */
export interface ClaimState {
  claims: readonly Claim[]
  /** Human-readable reason for each claim, by VIP. */
  reasons: ReadonlyMap<string, string>
  announced: ReadonlySet<string>
  /** Whether the announced VIPs get only ARP replies and no gratuitous ARP. */
  isPassive: boolean
  /** See `SnapshotQuiet`. */
  quiet?: { addresses: readonly string[]; elsewhere: readonly string[]; macs: readonly string[] } | undefined
  /** Maps each VIP that this node used to own to the id of its current owner. */
  formers: ReadonlyMap<string, string>
  /** Number of claims that peers have outranked since the start. */
  lost: number
  /** This node's configured VIPs that no node may accept, because a host outside the cluster uses them. */
  withheld: ReadonlySet<string>
  /** Claims of peers that are ignored because they failed verification. */
  ignoredClaims: IgnoredClaims
}

/** A limit on the new flows that a backend node receives. */
export interface Restriction {
  /** Fraction of its normal share of new flows: 0, or up to 1 during a trial. */
  readonly share: number
  /** Whether the datapath moves the node's unanswered flows to another node. */
  readonly isRefusing: boolean
}

/** Restrictions by `poolKey`, then by node id. Services without restrictions are absent. */
export type Restrictions = ReadonlyMap<string, ReadonlyMap<string, Restriction>>

/** Identifies a service and address family. */
export function poolKey(service: string, isIpv6: boolean): string {
  return `${service} ${isIpv6 ? 6 : 4}`
}

export interface Ejection extends Omit<EjectionJson, 'forMs'> {
  readonly sinceMs: number
}

/** Immutable ejection state. The object is reused until something changes, so it can be compared by identity. */
export interface EjectionState {
  readonly restrictions: Restrictions
  readonly ejected: readonly Ejection[]
  /** Number of ejections since the daemon started. */
  readonly total: number
}

export const NO_EJECTIONS: EjectionState = { restrictions: new Map(), ejected: [], total: 0 }

/** The estimates of the latest control loop round. */
export interface RequestState {
  /** Estimated capacity and load by node id. */
  readonly nodes: ReadonlyMap<string, LearnedNode>
  /** Cluster average of requests in flight per unit of capacity. */
  readonly average: number
  /**
   * Number of requests in flight up to which new connections stay local; undefined unless the policy is
   * `above-average`.
   */
  readonly localLimit: number | undefined
  /** Whether admission control limits new connections. */
  readonly isRefusing: boolean
}
