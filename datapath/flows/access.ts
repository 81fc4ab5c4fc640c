/** The interface through which the daemon reads, traces and transfers the flows of a datapath. */
import type { LocalSockets } from '../../system/sockets/local-sockets.ts'
import type { FlowTuple } from './flow.ts'
import type { FlowPage, FlowQuery } from './pages.ts'
import type { FlowTrace, TracedPackets } from './trace.ts'
import type { FlowTransfer } from './transfer.ts'

export interface FlowAccess {
  /** Flow sync and flow handoff between nodes. */
  readonly transfer: FlowTransfer
  /**
   * Reconciles the flow table with the kernel's socket list: corrects the local flow count, removes entries without a
   * socket and adds missing entries. The list's arrays are transferred to the datapath; do not use them afterwards.
   */
  reconcileLocal(sockets: LocalSockets): void
  /**
   * Returns one page of the flow entries that match a query. Producing a page delays forwarding no longer than ordinary
   * packet processing does.
   */
  exportFlows(query: FlowQuery): Promise<FlowPage>
  /**
   * Refreshes the last-packet time of each flow for later `exportFlows` calls. Without this, the time can be nine
   * minutes out of date for flows handled entirely in eBPF.
   */
  noteSeen(): Promise<void>
  /** Returns the verdict that a packet of this flow would get now, with the reason. Has no side effects. */
  traceFlow(flow: FlowTuple): Promise<FlowTrace>
  /**
   * Returns the flow's packets and their verdicts since the previous call. The first call starts the trace, which
   * expires at `untilMs` (CLOCK_BOOTTIME). Only one flow is traced at a time; tracing another flow replaces it.
   */
  followFlow(flow: FlowTuple, untilMs: number): Promise<TracedPackets>
}
