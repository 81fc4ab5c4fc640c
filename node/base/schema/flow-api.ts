/** Response types of the control API for one node's flows and traces. Field names are stable. */
import type { DeadReason, MemberStatus } from '../../../gossip/types.ts'
import type { ActiveNodeJson, PathJson, ServiceSettingsJson } from './control-api.ts'

/** A flow table entry. */
export interface FlowJson {
  protocol: 'tcp' | 'udp'
  /** Client address and service address, each as ADDRESS:PORT. */
  client: string
  published: string
  state: 'half-open' | 'established' | 'fin' | 'rst' | 'unconfirmed' | 'confirmed'
  /** Name of the backend node; null if that node has left the cluster. */
  to: string | null
  /** Whether this node is the backend node. */
  here: boolean
  /** Current forwarding mode to the backend node; null if there is no path. */
  mode: 'self' | 'mac' | 'ipip' | 'nat' | null
  /** Whether the backend node is unresponsive. Packets are silently dropped until it recovers. */
  held: boolean
  /** Whether the connection is open and its packets pass through this node. */
  active: boolean
  /** Time in ms since the datapath last saw a packet of the flow, or found its socket in the kernel. */
  seenMs: number
  /** Time since the entry was created, in ms. */
  ageMs: number
}

/** Response to `GET /v1/flows`, formatted with one flow per line. */
export interface FlowsJson {
  flows: FlowJson[]
  /** Number of flows that match the filter (`matched`) and that are listed (`shown`). */
  matched: number
  shown: number
  /** Number of matching active flows, split into local (`here`) and redirected (`elsewhere`). */
  active: { here: number; elsewhere: number }
  /**
   * Flow table usage. `unproven` counts the half-open and unconfirmed entries, which an attacker can create with a
   * single spoofed packet.
   */
  entries: { used: number; max: number }
  unproven: { used: number; max: number }
}

/** The datapath's verdict for a packet. */
export interface VerdictJson {
  /** `by-port`: the trace has no client port, and the verdict depends on it. */
  verdict: 'local' | 'mac' | 'ipip' | 'nat' | 'hold' | 'drop' | 'wait' | 'probe' | 'reset' | 'by-port'
  /** Machine-readable reason for the verdict, as defined in flow-trace.ts. */
  reason: string
  /** Name of the node that receives the packet; null if none. */
  to: string | null
}

/** Response to `GET /v1/trace`: how the datapath would handle a packet of the flow now, and why. */
export interface TraceJson {
  protocol: 'tcp' | 'udp'
  /** ADDRESS:PORT, or only the address if the request has no port. `entry`, `slot` and `stable` are then null. */
  client: string
  published: string
  steering: 'on' | 'open'
  isPublished: boolean
  /** Version of the cluster state, as in `StatusJson`. */
  picture: number
  /** Name of the VIP owner; null if the VIP has no owner or is an anycast VIP. */
  announcer: string | null
  /** For an anycast VIP: names of the nodes that announce a route to it. */
  anycast?: string[]
  /**
   * In node-IP mode: the alias address, which replaces the node IP in packets that are tunneled between nodes. In this
   * mode, replies from backend nodes return through the entry node.
   */
  inner?: string
  isService: boolean
  /** Present if the service selects among its nodes: its settings, and the nodes that get its new connections. */
  selection?: ServiceSettingsJson & { activeNodes: ActiveNodeJson[] }
  /**
   * Whether the control plane has renewed its lease with the datapath in time. If the lease expires, the datapath stops
   * redirecting new flows.
   */
  leaseFresh: boolean
  snapshotVersion: number
  /** MSS clamp for the local server's replies from this address; null if there is no clamp. */
  mssClamp: number | null
  entry: (Pick<FlowJson, 'state' | 'to' | 'here' | 'seenMs' | 'ageMs'> & { bypasses: boolean }) | null
  /** Verdict for a mid-stream TCP packet from the client, or for any UDP packet. */
  packet: VerdictJson
  /** TCP only: verdicts for a new SYN (`opening`) and for a retransmitted SYN of this half-open flow (`repeated`). */
  opening: VerdictJson | null
  repeated: VerdictJson | null
  /** Verdict for the same packet if a peer forwarded it to this node. */
  fromMember: VerdictJson
  table: {
    /**
     * Present only with load source `requests`. A node's score is its requests in flight divided by its learned
     * capacity, plus a distance penalty. `scores` lists this node first, then the next candidate backend nodes. A new
     * flow stays local if this node's score is at most `keepUpTo`.
     */
    live?: { keepUpTo: number; scores: { name: string | null; score: number }[] }
    stateless: boolean
    activeFlows: number
    /** Number of active flows at which redirecting starts; null if all new flows stay local. */
    localLimit: number | null
    ringSlots: number
    /**
     * Redirected flows take their backend node from a ring of slots. `nextSlots` names the nodes in the next slots, and
     * `shares` gives the number of slots per node. A null name means that the node has left.
     */
    nextSlots: (string | null)[]
    shares: { name: string | null; slots: number }[]
    /** With a stateless policy: the node that the flow's hash selects. */
    slot: string | null
    /** The node that the Maglev table selects if the flow table is full. */
    stable: string | null
  } | null
  entries: { used: number; max: number }
  /** Details of the peers named in the other fields. */
  members: TracedMemberJson[]
}

export interface TracedMemberJson {
  name: string
  status: MemberStatus
  deadReason?: DeadReason
  /** Whether this node may redirect new flows to the peer. If not, `why` gives the reason. */
  eligible: boolean
  why: string
  /** How packets of existing flows to this peer are handled. */
  existing: 'forward' | 'hold' | 'reset'
  path: PathJson | null
  /** Largest packet that reaches the peer unfragmented, in bytes, and the corresponding TCP MSS. */
  mtu: number | null
  mss: number | null
  flows: number
}

/** One line of the `GET /v1/trace?follow=SECONDS` stream: one observed packet. */
export interface TracedPacketJson {
  /** Time of the packet, in ms since the Unix epoch. */
  at: number
  verdict: VerdictJson['verdict']
  to: string | null
  /** Drop reason; null if the packet was not dropped. */
  reason: string | null
  /** TCP flags as letters (S, A, F, R, P, U); empty for UDP. */
  flags: string
  bytes: number
  fromMember: boolean
  tunnelled: boolean
  /** Number of packets after this one that were not recorded because the buffer was full. */
  missed: number
}
