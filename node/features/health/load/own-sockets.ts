/**
 * Lists the kernel's sockets for local flows on the service addresses that this host accepts. The list is used to
 * reconcile the datapath's flow table and to find the connections that a drain must wait for.
 */
import type { Datapath } from '../../../../datapath/datapath.ts'
import type { FlowAccess } from '../../../../datapath/flows/access.ts'
import type { SocketCounters, SocketSource } from '../../../../system/sockets/socket-reader.ts'
import type { LocalSockets, SocketScope } from '../../../../system/sockets/local-sockets.ts'
import type { HostSockets } from '../../../host/sockets.ts'
import { SocketScanSchedule } from './socket-scan-schedule.ts'

export interface OwnSocketsOptions {
  sockets: SocketSource
  datapath: Pick<Datapath, 'state'> & Pick<FlowAccess, 'reconcileLocal'>
  /** Socket filter; undefined while the node is not serving. */
  scope: () => SocketScope | undefined
  counts: HostSockets['counts']
  /** Monotonic clock, ms. */
  nowMs: () => number
}

export class OwnSockets {
  readonly #options: OwnSocketsOptions
  readonly #quiet: SocketScanSchedule

  constructor(options: OwnSocketsOptions) {
    this.#options = options
    this.#quiet = new SocketScanSchedule(options.counts)
  }

  /** Lists the sockets; undefined while the node is not serving. */
  async list(): Promise<LocalSockets | undefined> {
    const { sockets, scope } = this.#options
    const served = scope()
    return served === undefined ? undefined : await sockets.list(served)
  }

  /**
   * Reconciles the flow table with the socket list. Call it every second, never concurrently. Most calls are skipped on
   * a host without flows.
   * @param listenedPorts see `LocalSockets.shownPorts`
   */
  async correct(doFlowsAffectPlacement: boolean, listenedPorts: () => number[]): Promise<void> {
    const { sockets, datapath } = this.#options
    const scope = this.#options.scope()
    if (scope === undefined) return
    // Use the active flow count, because entries of closed flows stay in the table for minutes.
    const { activeFlows } = datapath.state()
    if (!(await this.#quiet.shouldScan(activeFlows === 0))) return
    const begunMs = this.#options.nowMs()
    const found = await sockets.list(scope, activeFlows)
    this.#quiet.scanned(found.established, this.#options.nowMs() - begunMs, doFlowsAffectPlacement)
    datapath.reconcileLocal({ ...found, shownPorts: Uint16Array.from(listenedPorts()) })
  }

  counters(): SocketCounters {
    return this.#options.sockets.counters()
  }
}
