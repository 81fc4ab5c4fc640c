/**
 * The interface between the control plane and a datapath implementation. The control plane publishes snapshots (the
 * datapath's configuration) and reads counters. It also renews the snapshot's lease, a deadline after which
 * the datapath assumes that the control plane is dead. Flows have their own interface (flows/access.ts). All
 * implementations pass the same compliance test suite.
 */
import type { FlowTuple } from './flows/flow.ts'
import type { DatapathPaths } from './paths/path-states.ts'
import type { Snapshot } from './snapshot.ts'

/** Counters since the datapath was opened. The names are stable because they are exported as metrics. */
export interface DatapathCounters {
  /** New client flows served locally. A flow is counted at the first SYN with a given 5-tuple and sequence number. */
  flowsLocal: number
  /** New client flows redirected to a peer. */
  flowsRedirected: number
  /** New flows that peers redirected to this node. */
  flowsReceived: number
  packetsLocal: number
  packetsMac: number
  packetsIpip: number
  packetsDecapsulated: number
  /** Bytes sent to peers through tunnels. Includes IP headers, but not UDP encapsulation or encryption overhead. */
  tunnelBytes: number
  packetsNat: number
  /** NAT mode: packets whose destination was translated from this node's IP back to the VIP. */
  packetsRestored: number
  /** Sum of all reasons in `drops`. */
  packetsDropped: number
  packetsHeld: number
  /** Path probes and address probes received from peers. */
  packetsProbe: number
  /** Non-IPv4 frames that the kernel itself sent to the TUN device. They are not client traffic. */
  packetsOther: number
  /**
   * All packets steered to the datapath: packets that it read, packets that eBPF handled without user space, and
   * packets dropped because the device queue was full. Each packet also appears in exactly one term on the right. The
   * last two terms are packets that are still buffered:
   *   packetsIn = packetsLocal + Mac + Ipip + Nat + Held + Dropped + Probe + Other
   *             + limits.earlyFragments.used + limits.heldPackets.used
   */
  packetsIn: number
  /** Dropped packets, by reason. Every reason is always present. */
  drops: Record<string, number>
  /**
   * Other event counters by name, such as flow misses, ICMP errors sent, flow table pressure and ARP. Every name is
   * always present.
   */
  events: Record<string, number>
}

export interface DatapathState {
  /** Version of the active snapshot; 0 before the first snapshot. */
  snapshotVersion: number
  /** Established local flows plus recent half-open flows. This is the value compared with `localLimit`. */
  activeFlows: number
  /** Number of flow table entries of all kinds. */
  flowEntries: number
  /**
   * eBPF datapath: number of entries of `Snapshot.services` that did not fit in the kernel. Their new flows still work,
   * but pass through user space and need a running daemon.
   */
  puntedServices?: number
  /** Number of active flows that this node has placed on each backend node, by member index in the snapshot. */
  flowsByMember: Uint32Array
  /**
   * The part of the change in `flowsByMember` since startup that comes from flow handoff or VIP moves. It is tracked
   * separately because such flows only changed their entry node, so the backend node's load stayed the same.
   */
  movedByMember: Int32Array
  /** Current usage and maximum of each limited resource. */
  readonly limits: Readonly<
    Record<
      'flowEntries' | 'protectedEntries' | 'unprovenEntries' | 'earlyFragments' | 'heldPackets',
      { used: number; max: number }
    >
  >
  /**
   * The latest address conflict: another host announced a VIP that this node owns. Undefined if there has been none.
   */
  conflict: { address: number; mac: string; atMs: number } | undefined
  /** Time of the packet loop's last iteration (CLOCK_BOOTTIME, ms). A stale value means that the loop hangs. */
  heartbeatMs: number
  readonly counters: DatapathCounters
  /**
   * Probe results for the paths to peers. Absent if the datapath does not probe, in which case all paths are assumed
   * up.
   */
  paths?: DatapathPaths
}

/**
 * The clients of the counted handshakes, as bitmaps. A client is an IPv4 address or an IPv6 /64, and always has the same
 * one of 31 bits.
 */
export interface HandshakeClients {
  started: number
  /** Clients that retransmitted a SYN or were refused. */
  failed: number
  completed: number
}

/**
 * Handshake outcomes since the last report, for one backend node, service and address family. Only flows for which this
 * node chose the backend node are included; flows that peers redirected to this node are not.
 */
export interface HandshakeCounts {
  /** Member index of the backend node; this node's own index for local flows. */
  member: number
  protocol: 6 | 17
  /** The `port` of the service's entry in `Snapshot.services`. */
  port: number
  /** The `address` of that entry, if it has one. */
  address?: number
  isIpv6: boolean
  /**
   * Number of new flows. If a SYN is moved to another backend node, the flow is counted for both nodes. For UDP, only
   * flows redirected in node-IP mode are counted, because the outcome of other UDP flows cannot be observed.
   */
  started: number
  /**
   * TCP: handshakes whose final ACK was seen. UDP: flows whose first reply this node relayed to the client, which
   * happens only in node-IP mode.
   */
  completed: number
  /** SYNs that the client retransmitted while the flow was half-open on this backend node. */
  retransmitted: number
  /** Flows for which a SYN-ACK was relayed; in node-IP mode only. */
  replied: number
  /** Flows whose first packet the backend node refused with a RST or an ICMP error; in node-IP mode only. */
  refused: number
  clients: HandshakeClients
  /**
   * Two sample flows that the backend node can be queried about: a recently started flow, and the latest flow with a
   * retransmitted SYN.
   */
  lastStarted?: FlowTuple
  lastRetransmitted?: FlowTuple
}

/** An interface on which the datapath sends packets and announces VIPs. */
export interface DatapathLink {
  name: string
  ifindex: number
  /** MAC, 6 bytes. */
  mac: Uint8Array
  /** This host's address on the interface, IPv4 as an unsigned number. */
  address: number
}

/** Maximum number of interfaces, the same limit as in a host plan. More are rejected. */
export const LINKS_MAX = 64

export interface DatapathActivity {
  /** As in `DatapathState`. */
  activeFlows: number
  /** Number of flows that were served, redirected or received since the datapath was opened. */
  flowsStarted: number
  pathsVersion: number | undefined
}

export interface Datapath {
  /** Activates a snapshot immediately. Snapshot versions must increase. */
  publish(snapshot: Snapshot): void
  /**
   * Sets the interfaces that are up. The datapath sends and announces on these interfaces only. If an interface is new,
   * or its MAC or IP address has changed, the VIPs are announced on it immediately.
   */
  setLinks(links: readonly DatapathLink[]): void
  /** Extends the lease of the active snapshot to the given time (CLOCK_BOOTTIME, ms). */
  renewLease(untilMs: number): void
  /** Reads the state from shared memory: cheap, no round trip. */
  state(): DatapathState
  /** Reads the few fields of `state` that show how busy the node is, without copying the others. */
  activity(): DatapathActivity
  /**
   * Registers a callback for handshake counts. It is called at most every 100 ms per worker, and receives only the
   * counts that have changed.
   */
  onHandshakes(listener: (counts: readonly HandshakeCounts[]) => void): void
}

/** The announcements and probes of so few VIPs pass an ARP rate limit without further care. */
export const FEW_VIPS = 5
/** Frames that the slow rounds may send at once: the whole announcements of two VIPs. */
export const ANNOUNCE_BURST = 6
/**
 * Frames per second in each initial round of announcements (paths/pacer.ts). The first round covers 256 VIPs in a quarter
 * of a second. The others stay below the common limits of 100, 50 and 15, the default of Cisco's dynamic ARP inspection.
 */
const INITIAL_RATES = [3_000, 80, 40, 12]
/** Frames per second afterwards. The rest of a low limit is left to ARP replies and probes. */
export const PERIODIC_RATE = 8

export function announceRate(round: number): number {
  return INITIAL_RATES[round] ?? PERIODIC_RATE
}

/** Duration of the initial rounds after a move of this many VIPs; 0 for few VIPs, which do not need the slow rounds. */
export function announcingMs(vips: number, scheduleMs: readonly number[]): number {
  if (vips <= FEW_VIPS) return 0
  const frames = vips + ANNOUNCE_BURST
  return scheduleMs.reduce((endMs, atMs, round) => Math.max(endMs, atMs) + (1_000 * frames) / announceRate(round), 0)
}
