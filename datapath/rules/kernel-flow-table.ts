/**
 * Seams by which the core and the programs in the kernel tell each other of flows, so that the core runs without a kernel in
 * tests. With the tun engine the kernel spares the core packets of flows that end here (`LocalBypass`). With the bpf engine
 * the kernel sees to most flows by itself (`KernelFlowTable`): the core has their table, but not their packets.
 */
import type { FlowTable } from './flow-table.ts'
import type { HandshakeMemory } from './handshakes.ts'

/** Hands packets of flows that end here to the local stack without us. */
export interface LocalBypass {
  has(entry: number): boolean
  admit(flows: FlowTable, entry: number): void
  revoke(flows: FlowTable, entry: number): void
  /** The sequence of the last packet that went past us; 0: none has. Costs a system call. */
  sequenceOf(flows: FlowTable, entry: number): number
}

/** A packet that changed something, and about which the kernel has decided. One object, filled again for each packet. */
export interface KernelNews {
  /**
   * Kind of packet: a SYN that opens a flow in the place of a known one; the end of a handshake, or the second packet over
   * UDP; or a packet of a known flow.
   */
  kind: 'syn' | 'opened' | 'packet'
  protocol: number
  /** Time for which a flow of UDP that is new here has been there, ms. */
  ageMs: number
  client: number
  published: number
  /** Ports as in the flow table. */
  ports: number
  flags: number
  sequence: number
  acknowledgement: number
  payloadBytes: number
  /** Sequence of the SYN; 0: not known. */
  initialSequence: number
  /** Destination as in the flow table. */
  destination: number
  generation: number
}

/** A flow whose SYN, or first packet over UDP, was the last that the kernel saw of it. */
export interface KernelOpening {
  initialSequence: number
  destination: number
  generation: number
}

export interface KernelFlowTable {
  /** Handshake records and counters, which the core shares with the eBPF programs. */
  readonly handshakes: HandshakeMemory
  /** Whether the kernel sees to the flow of this entry: then it alone knows how far its client is. */
  has(entry: number): boolean
  /** Tells the kernel that the entry changed its state; FREE on either side means made or removed. */
  moved(flows: FlowTable, entry: number, from: number, to: number): void
  /** The flow's handshake, if the kernel has one under way. */
  opening(client: number, published: number, ports: number, protocol: number): KernelOpening | undefined
  /** Last acknowledgement of a flow's client; 0: not known. */
  acknowledged(client: number, published: number, ports: number): number
  /** Sequence that a flow's client would send next; 0: not known. */
  next(client: number, published: number, ports: number): number
  /**
   * Time at which the flow of an entry last gave a sign of life, whoever saw it, CLOCK_BOOTTIME, ms. The table hears of most
   * flows every nine minutes. Costs a system call.
   */
  seenAtMs(flows: FlowTable, entry: number): number
  /**
   * Gives the table the time of the last sign of life of some more flows.
   * @param isFirst begins anew
   * @returns whether there may be more
   */
  noteSeen(flows: FlowTable, isFirst: boolean, nowMs: number): boolean
  /** Has the packets of a flow come by all the same, or ends that. */
  watch(client: number, published: number, ports: number, protocol: number, isWatched: boolean): void
  /** Has the kernel forget a flow for which there is no room in the table: it shall not see to that flow either. */
  forget(client: number, published: number, ports: number, protocol: number): void
}
