/**
 * Interfaces between the forwarding core and the eBPF programs, which let the core run without a kernel in tests. In
 * the TUN datapath, packets of local flows bypass user space (`LocalBypass`). In the eBPF datapath, the kernel handles
 * most flows itself (`KernelFlowTable`): the core tracks those flows but does not see their packets.
 */
import type { FlowTable } from './flow-table.ts'
import type { HandshakeMemory } from './handshakes.ts'

/** Delivers packets of local flows directly to the network stack, bypassing user space. */
export interface LocalBypass {
  has(entry: number): boolean
  admit(flows: FlowTable, entry: number): void
  revoke(flows: FlowTable, entry: number): void
  /** Sequence number of the last bypassed packet, or 0 if there was none. Costs a system call. */
  sequenceOf(flows: FlowTable, entry: number): number
}

/**
 * An event from the eBPF datapath: a packet it has handled changed a flow's state. The object is reused for each event.
 */
export interface KernelFlowEvent {
  /**
   * `syn`: a SYN replaced a known flow. `opened`: a TCP handshake completed, or a UDP flow got its second packet.
   * `packet`: any other packet of a known flow.
   */
  kind: 'syn' | 'opened' | 'packet'
  protocol: number
  /** Age of a newly reported UDP flow. */
  ageMs: number
  /** How long the report of a new UDP flow has waited for the worker, which is seconds after a stall. */
  delayMs: number
  client: number
  vip: number
  /** Packed as in the flow table. */
  ports: number
  flags: number
  sequence: number
  acknowledgement: number
  payloadBytes: number
  /** Sequence number of the SYN, or 0 if unknown. */
  initialSequence: number
  /** Backend node index or `LOCAL`, as in the flow table. */
  destination: number
  generation: number
}

/** A half-open flow in the eBPF datapath: only a SYN or a single UDP packet has been seen. */
export interface KernelHalfOpenFlow {
  /** Time of the last SYN, or of the first UDP packet. Unknown for the flows of a previous daemon's maps. */
  seenMs?: number
  initialSequence: number
  destination: number
  generation: number
}

export interface KernelFlowTable {
  /** Handshake records and counters, which the core shares with the eBPF programs. */
  readonly handshakes: HandshakeMemory
  /** True if the eBPF datapath handles this flow. Only the eBPF map then has current sequence numbers. */
  has(entry: number): boolean
  /**
   * True if a SYN has replaced the flow in the eBPF map, and its event is still unread. The map's sequence numbers then
   * belong to the new connection, so call this after reading them.
   */
  isReplaced(flows: FlowTable, entry: number): boolean
  /** Propagates a state change to the eBPF map. `FREE` as `from` or `to` means creation or removal. */
  moved(flows: FlowTable, entry: number, from: number, to: number): void
  /** Number of short flows: closed local flows that are only in the eBPF map. */
  readonly shortFlows: number
  /** Moves a flow to the flow table if it is a short flow. @returns its entry, or −1 */
  restoreShort(client: number, vip: number, ports: number, protocol: number): number
  /** Moves a batch of short flows to the flow table. @returns true if more are left */
  restoreSomeShort(): boolean
  /** Looks up the flow in the eBPF datapath's half-open table. */
  findHalfOpen(client: number, vip: number, ports: number, protocol: number): KernelHalfOpenFlow | undefined
  /** The client's last ACK number, or 0 if unknown. */
  acknowledged(client: number, vip: number, ports: number): number
  /** The client's next sequence number, or 0 if unknown. */
  next(client: number, vip: number, ports: number): number
  /**
   * Last time the flow was seen in the kernel or in user space, in CLOCK_BOOTTIME ms. The flow table alone is not
   * enough, because most flows are reported only every nine minutes. Costs a system call.
   */
  seenAtMs(flows: FlowTable, entry: number): number
  /**
   * Copies the next batch of last-seen times from the eBPF map into the flow table.
   * @param isFirst true to restart from the beginning of the map
   * @returns true if more batches may follow
   */
  noteSeen(flows: FlowTable, isFirst: boolean, nowMs: number): boolean
  /** Starts or stops punting all packets of a flow to user space. */
  watch(client: number, vip: number, ports: number, protocol: number, isWatched: boolean): void
  /** Deletes a flow from the eBPF map because the flow table has no space for it. */
  forget(client: number, vip: number, ports: number, protocol: number): void
}
