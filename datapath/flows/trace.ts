/** The results of tracing a flow. */
import type { FlowState } from './flow.ts'
import type { VerdictName, TraceReason } from './reasons.ts'

export interface TracedVerdict {
  verdict: VerdictName
  reason: TraceReason
  /** Index of the node that the packet is, or would be, forwarded to. */
  member?: number
}

export interface TracedEntry {
  state: FlowState
  /** Index of the backend node. Local flows have this node's index. */
  destination: number
  generation: number
  /** Last-seen time and creation time of the entry, in CLOCK_BOOTTIME ms. */
  seenMs: number
  createdMs: number
  /** True if most packets of the flow bypass user space. */
  bypasses: boolean
}

/** The datapath's view of a node. */
export interface TracedMember {
  index: number
  generation: number
  eligible: boolean
  existing: 'forward' | 'hold' | 'reset'
  /** MTU of the link to the node, in bytes. */
  mtu: number
}

export interface TracedTable {
  stateless: boolean
  /** New flows are served locally below this number of active flows. Infinity disables redirecting. */
  localLimit: number
  activeFlows: number
  /** Ring size, slots per node, and the nodes in the next few slots. */
  ringSlots: number
  shares: { member: number; slots: number }[]
  nextSlots: number[]
  /** The nodes that this flow hashes to in the ring and in the Maglev table. Undefined if the table is empty. */
  slot: number | undefined
  stable: number | undefined
  /**
   * Set if flows are placed by live request counts. `keepUpTo` is the highest score at which this node serves new flows
   * locally. `scores` has the scores of this node and of the candidate backend nodes.
   */
  live?: { keepUpTo: number; scores: { member: number; score: number }[] }
}

export interface FlowTrace {
  /** Time of the trace, in CLOCK_BOOTTIME ms. */
  atMs: number
  snapshotVersion: number
  self: number
  leaseFresh: boolean
  isVip: boolean
  isAnnounced: boolean
  isService: boolean
  /** The service's table. Undefined if this flow is not load balanced. */
  table: TracedTable | undefined
  entry: TracedEntry | undefined
  /** Verdicts for a mid-stream TCP packet or any UDP packet, when sent by a client and when sent by a peer. */
  packet: TracedVerdict
  packetFromMember: TracedVerdict
  /** Verdicts for the SYN of a new connection and, if the entry is half-open, for a retransmitted SYN. */
  opening: TracedVerdict | undefined
  repeated: TracedVerdict | undefined
  flowEntries: number
  flowCapacity: number
  /** The nodes that the other fields refer to. */
  members: TracedMember[]
}

/** One observed packet of the traced flow. */
export interface TracedPacket {
  /** Time of the verdict, in CLOCK_BOOTTIME ms. */
  atMs: number
  verdict: VerdictName
  member: number | undefined
  /** Drop reason, if the packet was dropped. */
  reason: string | undefined
  /** TCP flags. */
  flags: number
  /** IP packet length. For a GSO packet, the total length before segmentation. */
  bytes: number
  fromMember: boolean
  tunnelled: boolean
}

export interface TracedPackets {
  sightings: TracedPacket[]
  /** Number of packets not recorded because the buffer was full. */
  missed: number
}
