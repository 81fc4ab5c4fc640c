/**
 * The main thread's side of the datapath, used with and without the eBPF programs. It creates the TAP device, starts
 * the workers, sends them snapshots and reads the shared counters. Clients are partitioned across the workers, so this
 * class splits requests by worker and merges the results.
 */
import { randomBytes } from 'node:crypto'
import type { FlowAccess } from '../flows/access.ts'
import type { FlowTuple, FlowEntry } from '../flows/flow.ts'
import type { FlowPage, FlowQuery } from '../flows/pages.ts'
import type { FlowTrace, TracedPackets } from '../flows/trace.ts'
import type { AnnounceSchedule } from '../paths/pacer.ts'
import { COUNTER, sharedCounters, sharedCountersBuffer, FLOW_STARTS } from '../counters.ts'
import {
  LINKS_MAX,
  type Datapath,
  type DatapathLink,
  type DatapathActivity,
  type DatapathState,
  type HandshakeCounts,
} from '../datapath.ts'
import { isBpfError } from '../../system/errors.ts'
import { formatMac } from '../../system/ip/bytes.ts'
import { transferOf, type LocalSockets } from '../../system/sockets/local-sockets.ts'
import { readPaths, sharedPaths, sharedPathsBuffer, type TestTarget } from '../paths/path-states.ts'
import type { Snapshot } from '../snapshot.ts'
import type { KernelMaps } from '../kernel/state/kernel-memory.ts'
import type { BypassMaps } from '../kernel/bypass.ts'
import { WORKERS_MAX, workerOf, type QueueChoice } from '../kernel/queue.ts'
import { SnapshotEncoder } from './snapshot-delta.ts'
import { openTap, type Tap } from './tap.ts'
import { WorkerLink } from './worker-link.ts'
import { startThread } from './worker-thread.ts'
import { commonBuffer, nextPlace, partitionFlows, partitionSockets, workerPlace, WorkerStates } from './workers.ts'
import { TunFlowTransfer } from './flow-transfer.ts'
import * as libc from '../../system/linux/libc.ts'

export interface WorkerDatapathOptions {
  /** Name of the TAP, at most 15 characters. */
  device: string
  /** 1 to LINKS_MAX interfaces. The first interface's address is the node IP for as long as the datapath is open. */
  links: DatapathLink[]
  /** Total flow table capacity, divided equally among the workers. */
  flowTableEntries: number
  announce: AnnounceSchedule
  /** Key of the local hash tables, 16 bytes. */
  hashKey: Uint8Array
  /** Must be the same on all nodes; see `setPlacementKey`. Defaults to `hashKey`. */
  placementKey?: Uint8Array
  /** Path probe keys, 16 bytes each; see `setProbeKeys`. Defaults to `hashKey`. */
  probeKeys?: readonly Uint8Array[]
  /**
   * eBPF maps of the fast path for local flows (kernel/bypass.ts). They must stay open until the datapath is closed. If
   * absent, all packets go through a worker.
   */
  bypass?: BypassMaps | undefined
  /**
   * Descriptor of the request meter's eBPF map. It must stay open until the datapath is closed. Required for
   * least-requests balancing.
   */
  meter?: number | undefined
  /**
   * Maps of the eBPF datapath (kernel/programs.ts). They must stay open until the datapath is closed. The eBPF datapath
   * requires exactly one worker.
   */
  kernel?: KernelMaps | undefined
  /** Number of packet threads, 1 to `WORKERS_MAX`. Defaults to 1. */
  workers?: number | undefined
}

/** The number of running workers, and the reason if it is lower than configured. */
export interface WorkersStatus {
  count: number
  reason?: string
}

/** What the datapath's main thread needs from the host. */
export interface DatapathIo {
  openTap: typeof openTap
  /** Closes a queue of the TAP. The device disappears with its last queue. */
  closeQueue(fd: number): void
  startThread: typeof startThread
}

const LINUX: DatapathIo = { openTap, closeQueue: libc.close, startThread }
const ENTRIES_MIN = 16
/** Maximum flow entries per import message. Inserting them delays packets by about 1 ms. */
const IMPORT_SLICE = 1_024
const newCounters = (count: number): SharedArrayBuffer[] => Array.from({ length: count }, sharedCountersBuffer)

export class WorkerDatapath implements Datapath, FlowAccess {
  readonly kind: 'tun' | 'bpf'
  readonly transfer = new TunFlowTransfer(
    (index) => this.#worker(index),
    () => this.#choice,
  )
  readonly #options: WorkerDatapathOptions
  readonly #io: DatapathIo
  readonly #wanted: number
  readonly #pathsBuffer = sharedPathsBuffer()
  readonly #paths = sharedPaths(this.#pathsBuffer)
  readonly #failureListeners: ((error: Error) => void)[] = []
  readonly #handshakeListeners: ((counts: readonly HandshakeCounts[]) => void)[] = []
  #choice: QueueChoice = { seed: 0, workers: 1 }
  /** Why fewer workers are running than configured. */
  #reason: string | undefined
  #states = new WorkerStates(newCounters(1).map(sharedCounters))
  #encoder = new SnapshotEncoder()
  #tap: Tap | undefined
  #workers: readonly WorkerLink[] = []
  #ending: Promise<void> | undefined

  constructor(options: WorkerDatapathOptions, io = LINUX) {
    const { links, workers = 1 } = options
    if (links.length === 0) throw new RangeError('the datapath needs at least one interface')
    checkLinks(links)
    if (!Number.isInteger(workers) || workers < 1 || workers > WORKERS_MAX) {
      throw new RangeError(`the number of workers must be 1 to ${WORKERS_MAX}, not ${workers}`)
    }
    this.kind = options.kernel === undefined ? 'tun' : 'bpf'
    this.#options = options
    this.#io = io
    this.#wanted = workers
  }

  /**
   * Starts the configured number of workers, or a single worker if the kernel cannot distribute clients across queues.
   * No traffic is steered to the datapath yet.
   * @throws HostError after removing everything that was created
   */
  async open(): Promise<void> {
    if (this.#tap !== undefined) throw new Error('the datapath is already open')
    this.#ending = undefined
    this.#encoder = new SnapshotEncoder()
    const tap = this.#openTap()
    this.#tap = tap
    const counters = newCounters(tap.fds.length)
    this.#states = new WorkerStates(counters.map(sharedCounters))
    const common = commonBuffer()
    const { flowTableEntries, ...options } = this.#options
    this.#workers = tap.fds.map(
      (tapFd, index) =>
        new WorkerLink(
          () =>
            this.#io.startThread({
              ...options,
              probeKeys: options.probeKeys ?? [options.hashKey],
              bypass: options.bypass,
              meter: options.meter,
              kernel: options.kernel,
              index,
              tapFd,
              tapMac: tap.mac,
              flowTableEntries: Math.max(ENTRIES_MIN, Math.floor(flowTableEntries / tap.fds.length)),
              shared: counters,
              common,
              paths: this.#pathsBuffer,
            }),
          (error) => this.#failed(error),
          (...event) => this.transfer.emit(...event),
          (counts) => {
            for (const listener of this.#handshakeListeners) listener(counts)
          },
        ),
    )
    const started = await Promise.allSettled(this.#workers.map((worker) => worker.start()))
    for (const result of started) {
      if (result.status === 'fulfilled') continue
      await this.close()
      throw result.reason
    }
  }

  /** Stops the workers and removes the device. Idempotent. The caller must remove the steering filters first. */
  async close(): Promise<void> {
    this.#ending ??= this.#end()
    await this.#ending
    this.#ending = undefined
  }

  /** MAC of the TAP device (lower case, colon-separated); undefined while the datapath is closed. */
  deviceMac(): string | undefined {
    return this.#tap && formatMac(this.#tap.mac)
  }

  /** Returns the worker status of the open datapath. */
  workers(): WorkersStatus {
    return { count: this.#choice.workers, ...(this.#reason !== undefined && { reason: this.#reason }) }
  }

  publish(snapshot: Snapshot): void {
    const delta = this.#encoder.encode(snapshot)
    // As late as possible: after a stall, a worker with a new lease and the old snapshot would announce its old VIPs.
    this.renewLease(snapshot.leaseUntilMs)
    for (const worker of this.#workers) worker.send({ type: 'publish', delta })
  }

  /**
   * Sends the interface list to all workers. All workers transmit on the interfaces, but only worker 0 announces VIPs.
   */
  setLinks(links: readonly DatapathLink[]): void {
    checkLinks(links)
    for (const worker of this.#workers) worker.send({ type: 'links', links })
  }

  /**
   * Sets the path probe keys. The first key signs and all keys are accepted, so that paths stay up during a key
   * rotation.
   */
  setProbeKeys(keys: readonly Uint8Array[]): void {
    this.#options.probeKeys = keys
    this.#workers[0]?.send({ type: 'probe-keys', keys })
  }

  /** Sets the 16-byte key of the hashes that select a node. The local tables keep `hashKey`, so no known flow moves. */
  setPlacementKey(key: Uint8Array): void {
    this.#options.placementKey = key
    for (const worker of this.#workers) worker.send({ type: 'placement-key', key })
  }

  /** Sends each target's test probes once. @returns the number of probes per target: all, or 0 if it is not probed */
  async sendTestProbes(run: number, targets: readonly TestTarget[]): Promise<number[]> {
    return (await this.#worker(0).ask((request) => ({ type: 'test-probes', request, run, targets }))) as number[]
  }

  /** Returns, for each node IP, a bitmap of its test probes that have arrived, or null if the peer is not probed. */
  async testArrivals(run: number, addresses: readonly number[]): Promise<(number | null)[]> {
    const bitmaps = await this.#worker(0).ask((request) => ({ type: 'test-arrivals', request, run, addresses }))
    return bitmaps as (number | null)[]
  }

  renewLease(untilMs: number): void {
    for (const { values } of this.#states.workers) values[COUNTER.leaseUntilMs] = untilMs
  }

  reconcileLocal(sockets: LocalSockets): void {
    for (const [i, part] of partitionSockets(sockets, this.#choice).entries()) {
      this.#workers[i]?.send({ type: 'local-sockets', sockets: part }, transferOf(part))
    }
  }

  state(): DatapathState {
    // Avoid object spread, which would evaluate the lazy counter getters.
    return Object.assign(this.#states.state(), { paths: readPaths(this.#paths) })
  }

  activity(): DatapathActivity {
    const states = this.#states
    const flowsStarted = FLOW_STARTS.reduce((sum, counter) => sum + states.total(counter), 0)
    return {
      activeFlows: states.total(COUNTER.activeFlows),
      flowsStarted,
      pathsVersion: Atomics.load(this.#paths.version, 0),
    }
  }

  /** Returns one page of flows. Paging goes through the workers one after another. */
  async exportFlows(asked: FlowQuery): Promise<FlowPage> {
    const { worker, place } = workerPlace(asked.from)
    const query = { ...asked, from: place }
    const page = (await this.#worker(worker).ask((request) => ({ type: 'export', request, query }))) as FlowPage
    return { ...page, next: nextPlace(worker, page.next, this.#choice) }
  }

  async noteSeen(): Promise<void> {
    await Promise.all(this.#workers.map((worker) => worker.ask((request) => ({ type: 'note-seen', request }))))
  }

  async traceFlow(flow: FlowTuple): Promise<FlowTrace> {
    return (await this.#workerFor(flow).ask((request) => ({ type: 'trace', request, flow }))) as FlowTrace
  }

  async followFlow(flow: FlowTuple, untilMs: number): Promise<TracedPackets> {
    return (await this.#workerFor(flow).ask((request) => ({ type: 'follow', request, flow, untilMs }))) as TracedPackets
  }

  async importFlows(flows: FlowEntry[]): Promise<number> {
    const parts = partitionFlows(flows, this.#choice)
    const taken = await Promise.all(parts.map((part, i) => importInSlices(this.#worker(i), part)))
    return taken.reduce((sum, count) => sum + count, 0)
  }

  onHandshakes(listener: (counts: readonly HandshakeCounts[]) => void): void {
    this.#handshakeListeners.push(listener)
  }

  /** The listener runs once if a worker exits unexpectedly. The caller must then remove the steering filters. */
  onFailure(listener: (error: Error) => void): void {
    this.#failureListeners.push(listener)
  }

  #worker(index: number): WorkerLink {
    const worker = this.#workers[index]
    if (worker === undefined) throw new Error('the datapath is not open')
    return worker
  }

  /** Returns the worker that owns the flow's client. */
  #workerFor({ clientAddress }: FlowTuple): WorkerLink {
    return this.#worker(workerOf(clientAddress, this.#choice))
  }

  #openTap(): Tap {
    const { device } = this.#options
    this.#reason = undefined
    this.#choice = { seed: randomBytes(4).readUInt32LE(), workers: this.#wanted }
    try {
      return this.#io.openTap(device, this.#choice)
    } catch (error) {
      if (!isBpfError(error)) throw error
      this.#reason = error.message.split('\n', 1)[0]!
    }
    this.#choice = { seed: 0, workers: 1 }
    return this.#io.openTap(device, this.#choice)
  }

  /** Shuts down all workers when one fails, because the failed worker's clients would otherwise be blackholed. */
  #failed(error: Error): void {
    if (this.#ending !== undefined) return
    this.#ending = this.#end()
    for (const listener of this.#failureListeners) listener(error)
  }

  async #end(): Promise<void> {
    await Promise.all(this.#workers.map((worker) => worker.close()))
    for (const fd of this.#tap?.fds ?? []) this.#io.closeQueue(fd)
    this.#workers = []
    this.#tap = undefined
  }
}

function checkLinks({ length }: readonly DatapathLink[]): void {
  if (length > LINKS_MAX) throw new RangeError(`too many interfaces: ${length} (maximum ${LINKS_MAX})`)
}

async function importInSlices(worker: WorkerLink, flows: readonly FlowEntry[]): Promise<number> {
  let taken = 0
  for (let from = 0; from < flows.length; from += IMPORT_SLICE) {
    const slice = flows.slice(from, from + IMPORT_SLICE)
    taken += (await worker.ask((request) => ({ type: 'import', request, flows: slice }))) as number
  }
  return taken
}
