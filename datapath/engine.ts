/**
 * The engine seam: an implementation of the datapath. The node publishes snapshots and leases downward and reads
 * counters and flows upward; nothing else connects the two. One compliance suite runs on every engine.
 */
import type { FlowPage, FlowQuery } from './rules/flow-query.ts'
import type { FlowTrace, FlowTuple, Sightings } from './rules/flow-trace.ts'
import type { LocalSockets } from './rules/local-sockets.ts'
import type { EnginePaths } from './paths/path-states.ts'
import type { Snapshot } from './snapshot.ts'
import type { FlowTransfer } from './rules/handed-flows.ts'
import type { FlowState } from './rules/flow-states.ts'

/** Counters of an engine since it was opened. Names are stable: they become metrics. */
export interface EngineCounters {
  /** New flows of clients that stayed here (first SYN of a 5-tuple and sequence number). */
  flowsLocal: number
  /** New flows of clients that were sent to a peer. */
  flowsRedirected: number
  /** New flows that arrived from members. */
  flowsReceived: number
  packetsLocal: number
  packetsMac: number
  packetsIpip: number
  packetsDecapsulated: number
  /** Bytes sent to other hosts through tunnels, IP headers included, but not what UDP or encryption adds. */
  tunnelBytes: number
  packetsNat: number
  /** Packets whose destination, a node address of ours, became the published address again. */
  packetsRestored: number
  /** Sum of all reasons in `drops`. */
  packetsDropped: number
  packetsHeld: number
  /** Probes of the path that a member sent. */
  packetsProbe: number
  /** Frames that are no IPv4 and no client's: what the kernel says to its own device. */
  packetsOther: number
  /**
   * All packets that were steered here: what the engine read, what bypassed it, and what its device had no room for. Each of them
   * is counted once more, by its verdict or by the reason why it was dropped, but for what waits to be decided:
   *   packetsIn = packetsLocal + Mac + Ipip + Nat + Held + Dropped + Probe + Other
   *             + limits.earlyFragments.used + limits.heldPackets.used
   */
  packetsIn: number
  /** Dropped packets, by reason. Every reason is always present. */
  drops: Record<string, number>
  /** Other events, by name: orphans, ICMP sent, table pressure, ARP. Every name is always present. */
  events: Record<string, number>
}

export interface EngineState {
  /** Version of the snapshot in force; 0 before the first. */
  snapshotVersion: number
  /** Established local flows plus young half-open ones: what `localLimit` is compared with. */
  activeFlows: number
  /** Flow entries in the table, of all kinds. */
  flowEntries: number
  /** Active flows this host has at each member, by snapshot member index. */
  flowsByMember: Uint32Array
  /**
   * Part of `flowsByMember` that came or went since the start although no flow began or ended: hosts handed flows over, or an
   * address moved. The member has neither more nor less to do for it.
   */
  movedByMember: Int32Array
  /** Amounts that are bounded: in use, and at most. */
  readonly limits: Readonly<
    Record<'flowEntries' | 'unprovenEntries' | 'earlyFragments' | 'heldPackets', { used: number; max: number }>
  >
  /** The latest claim of somebody else to an address that is announced here; undefined: there was none. */
  conflict: { address: number; mac: string; atMs: number } | undefined
  /** Time when the engine's loop last came round, CLOCK_BOOTTIME ms: an old value means that it hangs. */
  heartbeatMs: number
  readonly counters: EngineCounters
  /** Ways to the members as they were probed; absent where an engine probes none: then all of them count as open. */
  paths?: EnginePaths
}

/**
 * What became of the new flows that this node placed on one backend node, for one service and address family, since the last
 * report. Flows that other nodes redirected to this one are not counted.
 */
export interface HandshakeCounts {
  /** Member index of the backend node; this node's own index for local flows. */
  member: number
  protocol: 6 | 17
  port: number
  isIpv6: boolean
  /**
   * New flows. A SYN that is moved to another backend node counts there as well. UDP: only flows that are redirected in node-IP
   * mode, since nothing can be observed about the others.
   */
  started: number
  /** TCP: handshakes whose final ACK was seen. UDP: flows whose first reply was relayed, so in node-IP mode only. */
  completed: number
  /** SYNs that the client retransmitted while the flow was half-open on this backend node. */
  retransmitted: number
  /** Flows for which a SYN-ACK was relayed; in node-IP mode only. */
  replied: number
  /** Flows whose first packet the backend node refused with a RST or an ICMP error; in node-IP mode only. */
  refused: number
  /** A recently started flow, and the latest one with a retransmitted SYN, for asking the backend node about them. */
  lastStarted?: FlowTuple
  lastRetransmitted?: FlowTuple
}

/** A flow as it is handed over. */
export interface FlowEntry extends FlowTuple {
  /** Member index; self's index for a flow that ends here. */
  destination: number
  state: FlowState
}

/** An interface on which packets leave and addresses are announced. */
export interface EngineLink {
  name: string
  ifindex: number
  /** MAC, 6 bytes. */
  mac: Uint8Array
  /** This host's address on the interface, IPv4 as an unsigned number. */
  address: number
}

/** Largest number of links, as many as a plan for the host may name; more are refused. */
export const LINKS_MAX = 64

export interface Engine {
  readonly kind: 'tun' | 'bpf'
  /** Flows that move between hosts. */
  readonly transfer: FlowTransfer
  /**
   * Creates devices, sockets and the worker. Nothing is steered yet.
   * @throws DatapathError with a stable code; what was created is undone.
   */
  open(): Promise<void>
  /** Ends the worker and removes the device. Idempotent. The caller has removed the steering before. */
  close(): Promise<void>
  /** Switches to a snapshot at once. Versions must grow. */
  publish(snapshot: Snapshot): void
  /**
   * Sets the interfaces that can be used from now on: those that are up. Nothing is sent or announced on others; where one is
   * new, or has another MAC or address than before, everything is announced at once.
   */
  setLinks(links: readonly EngineLink[]): void
  /** Extends the lease of the snapshot in force: CLOCK_BOOTTIME, ms. */
  renewLease(untilMs: number): void
  /**
   * Corrects the count of flows that end here by the kernel's sockets, and the entries that have no socket or are missing. The
   * list's arrays move to the engine: do not use them afterwards.
   */
  reconcileLocal(sockets: LocalSockets): void
  /** Reads the state from shared memory: cheap, no round trip. */
  state(): EngineState
  /** Returns a page of the flow entries that a query asks for; packets wait for it no longer than for one another. */
  exportFlows(query: FlowQuery): Promise<FlowPage>
  /**
   * Has later pages say when the last packet of each flow came. For flows whose packets only the kernel sees they are nine
   * minutes behind otherwise.
   */
  noteSeen(): Promise<void>
  /** Tells what would become of a packet of this flow now, and why. Changes nothing. */
  traceFlow(flow: FlowTuple): Promise<FlowTrace>
  /**
   * Returns packets of a flow with their verdicts, those seen since the last call for the same flow. The first call begins to
   * follow the flow, and at `untilMs` (CLOCK_BOOTTIME) that ends by itself. One flow at a time: another one takes its place.
   */
  followFlow(flow: FlowTuple, untilMs: number): Promise<Sightings>
  /** Adds or replaces entries, in slices; returns how many were taken. */
  importFlows(flows: FlowEntry[]): Promise<number>
  /** Calls back with handshake counts, at most every 100 ms for each worker and only with rows that changed. */
  onHandshakes(listener: (counts: readonly HandshakeCounts[]) => void): void
  /** Calls back once if the worker ends by itself; the steering must be opened then. */
  onFailure(listener: (error: Error) => void): void
}
