/** What the demo's script needs from a cluster. real.ts provides it in network namespaces, and simulated.ts in lab/world. */
import type { PeerJson, StatusJson } from '../../node/base/schema/control-api.ts'
import type { PoissonPlan, PoissonSummary } from '../load/poisson.ts'
import type { LoadLine } from '../load/report.ts'
import type { LabSpecOptions } from '../spec.ts'
import type { DemoHost, FlowsReport } from './report.ts'

export interface ClusterOptions {
  readonly datapath?: LabSpecOptions['datapath']
  /** Whether the hosts are rented servers, with one address each. */
  readonly isRented: boolean
}

export interface TrafficPlan {
  readonly addresses: readonly string[]
  /** Requests per second, and the mean time for which the server holds each. */
  readonly rate: number
  readonly holdMs: number
  /** Timeout of a request, in addition to its hold time. */
  readonly timeoutMs: number
  /** Long-lived connections, which open one by one. */
  readonly connections: number
  readonly openPerSecond: number
}

export interface Traffic {
  /** Rejects if a load generator fails. It does not resolve before `stop`. */
  readonly done: Promise<unknown>
  flows(): FlowsReport
  /** Starts no more requests, and waits for those in progress and for the summary line. */
  stop(): Promise<void>
}

/** Four converged nodes with the configuration `WITHOUT_DPR` and servers of `CAPACITY`. */
export interface DemoCluster {
  readonly isSimulated: boolean
  readonly isRented: boolean
  readonly clientAddress: string
  readonly hosts: readonly DemoHost[]
  /** Reloads every daemon with the default policy and load source, or those in `changed`. */
  reconfigure(changed: Readonly<Record<string, unknown>>): Promise<void>
  /** Sends requests that occupy the servers' workers, each on a new connection. */
  measure(plan: PoissonPlan): Promise<PoissonSummary>
  startTraffic(plan: TrafficPlan, onLine: (line: LoadLine) => void): Traffic
  /** These two reject if the daemon does not respond. */
  peers(host: string): Promise<PeerJson[]>
  status(host: string): Promise<StatusJson>
  /** Takes the host's link down. */
  disconnect(host: string): Promise<void>
  /** Resolves with true as soon as the address responds, or with false after the timeout. */
  responds(address: string, timeoutMs: number): Promise<boolean>
}
