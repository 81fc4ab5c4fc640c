/** The names of the verdicts on a packet, and of the reasons for them. */
import type { CounterName } from '../counters.ts'

export const VERDICT_NAMES = [
  '',
  'local',
  'mac',
  'ipip',
  'drop',
  'hold',
  'wait',
  'probe',
  'nat',
  'reset',
  'nat',
] as const

export type VerdictName = Exclude<(typeof VERDICT_NAMES)[number], ''>

/**
 * Verdict reasons as reported by `dpr trace`. A reason may map to an event counter, which is incremented in addition to
 * the verdict's counter.
 */
export const REASONS = {
  /** The packet is malformed, unauthorized or shed under overload. `dropReason` has the details. */
  refused: undefined,
  /** The packet belongs to no flow: ICMP that quotes no flow, a probe or another IP protocol. */
  'no-flow': undefined,
  /** A non-first fragment follows the first fragment. */
  fragment: undefined,
  /** The source is not a valid client address. */
  'no-client': undefined,
  /** The destination is not a VIP, or the port is not a service port. */
  'not-published': undefined,
  'no-service': undefined,
  /** The flow has an entry. Variants: its backend node is unresponsive (`held`), dead (`reset`) or removed (`gone`). */
  entry: undefined,
  /** The QUIC connection ID matches a known flow from another client port or address. */
  'connection-id': 'flowsFollowed',
  'entry-held': undefined,
  'entry-reset': undefined,
  'entry-gone': undefined,
  /**
   * The backend node was declared dead, but the control plane has stalled since, so the node may be up again. The
   * packet is held instead of reset. Reported as `entry-held`.
   */
  'entry-unproven': undefined,
  /** New flow served locally: the control plane is stalled, the ring is empty, or the node is below its local limit. */
  'lease-expired': 'leaseExpired',
  'ring-empty': undefined,
  'below-limit': undefined,
  /** New flow to the node IP served locally, because the node is stopping and would reset a redirected flow. */
  stopping: undefined,
  /** New flow assigned to the next ring slot, which may hold this node (`self`) or a removed node (`absent`). */
  ring: undefined,
  'ring-self': undefined,
  'ring-absent': undefined,
  /**
   * New flow placed by live request counts. `at-average`: served locally because this node is not above the average.
   * `lowest-score`: sent to the best candidate. `admission`: rejected because all scores are too high.
   */
  'at-average': undefined,
  'lowest-score': undefined,
  admission: undefined,
  /** New flow placed by the hash of the client's address, or by a fixed share. */
  affinity: undefined,
  fixed: undefined,
  /** The service's access list excludes the client, or the client is banned. */
  denied: undefined,
  banned: undefined,
  /**
   * This node does not run the service. `other-backend`: the ring is empty, so the Maglev table supplied a node.
   * `no-backend`: no node is available. `not-backend`: a peer sent the new flow.
   */
  'other-backend': undefined,
  'no-backend': undefined,
  'not-backend': undefined,
  /** New flow sent to the new VIP owner because a router still sends the VIP's traffic to this node. */
  former: 'toNewAnnouncer',
  /** Placed by hash in a stateless ring or the Maglev table. `slot-held`: the selected node is unresponsive. */
  slot: undefined,
  'slot-held': undefined,
  /** The node selected by hash refuses connections, so another backend node serves the flow. Reported as `slot`. */
  'slot-refusing': undefined,
  'table-full': 'tablePressure',
  'after-table-full': 'tablePressure',
  crowded: 'tablePressure',
  takeover: undefined,
  /** The host may have served the UDP flow before the datapath began to track it. */
  untracked: undefined,
  /** Flow miss: a mid-stream packet without a flow entry. */
  'orphan-local': 'orphansLocal',
  'orphan-held': 'orphansHeld',
  'orphan-previous': 'orphansPrevious',
  'orphan-guessed': 'orphansGuessed',
  'orphan-asked': 'orphansAsked',
  'orphan-absent': 'orphansAbsent',
  /** The flow lookup was rate limited (reported as `orphan-asked`) or timed out (reported as `orphan-absent`). */
  'orphan-unasked': 'orphansUnasked',
  'orphan-unanswered': 'orphansUnanswered',
  /** `from-member`: a peer sent the packet. `loop`: a peer sent a packet that this node would forward again. */
  'from-member': undefined,
  loop: undefined,
} as const satisfies Record<string, CounterName | undefined>

export type Reason = keyof typeof REASONS

/** Internal reasons that are reported under another name, because operators do not need the distinction. */
export const REPORTED_AS = {
  'entry-unproven': 'entry-held',
  'slot-refusing': 'slot',
  'orphan-unasked': 'orphan-asked',
  'orphan-unanswered': 'orphan-absent',
} as const

export type TraceReason = Exclude<
  Reason,
  keyof typeof REPORTED_AS | 'refused' | 'no-flow' | 'fragment' | 'connection-id'
>
