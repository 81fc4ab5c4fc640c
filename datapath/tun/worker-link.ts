/**
 * The messages between the main thread and the TUN workers, and `WorkerLink`, the main thread's handle for one worker.
 * It starts the thread, sends requests, matches responses and detects the thread's exit.
 */
import type { EventEmitter } from 'node:events'
import { HostError, type HostErrorCode } from '../../system/errors.ts'
import type { FlowTuple, FlowEntry } from '../flows/flow.ts'
import type { FlowPage, FlowQuery } from '../flows/pages.ts'
import type { FlowTrace, TracedPackets } from '../flows/trace.ts'
import type {
  EndedFlows,
  FlowsKind,
  FlowsListener,
  FlowSequences,
  FlowsPlace,
  FlowTuples,
  HandoffFlows,
  MemberNumber,
  StaleFlows,
  MergeResult,
} from '../flows/transfer.ts'
import type { AnnounceSchedule } from '../paths/pacer.ts'
import type { TestTarget } from '../paths/path-states.ts'
import type { DatapathLink, HandshakeCounts } from '../datapath.ts'
import type { LocalSockets } from '../../system/sockets/local-sockets.ts'
import type { SnapshotDelta } from './snapshot-delta.ts'
import type { KernelMaps } from '../kernel/state/kernel-memory.ts'
import type { BypassMaps } from '../kernel/bypass.ts'

export interface WorkerSetup {
  device: string
  /** Initial interfaces. The first interface's address stays the node IP even if the interfaces change. */
  links: DatapathLink[]
  /** Index of this worker; 0 is the lead. */
  index: number
  /** The worker's TAP queue. The main thread closes it. */
  tapFd: number
  tapMac: Uint8Array
  /** Capacity of this worker's flow table. */
  flowTableEntries: number
  announce: AnnounceSchedule
  /** Hash key, 16 bytes. */
  hashKey: Uint8Array
  /** Replaces `hashKey` in the hashes that select a node. */
  placementKey?: Uint8Array
  /** Path probe keys, 16 bytes each. */
  probeKeys: readonly Uint8Array[]
  /** Counters of all workers, by index. */
  shared: readonly SharedArrayBuffer[]
  /** Memory shared by all workers; see workers.ts. */
  common: SharedArrayBuffer
  /** Path states; see path-states.ts. */
  paths: SharedArrayBuffer
  /** Descriptors of the bypass's eBPF maps, or undefined without a bypass. The worker does not close them. */
  bypass: BypassMaps | undefined
  /** Descriptor of the request meter's map. The worker does not close it. */
  meter: number | undefined
  /** Maps of the eBPF datapath, or undefined if the worker handles every packet. The worker does not close them. */
  kernel: KernelMaps | undefined
}

export type ToWorker =
  | { type: 'publish'; delta: SnapshotDelta }
  | { type: 'links'; links: readonly DatapathLink[] }
  | { type: 'placement-key'; key: Uint8Array }
  | { type: 'probe-keys'; keys: readonly Uint8Array[] }
  | { type: 'test-probes'; request: number; run: number; targets: readonly TestTarget[] }
  | { type: 'test-arrivals'; request: number; run: number; addresses: readonly number[] }
  | { type: 'local-sockets'; sockets: LocalSockets }
  | { type: 'export'; request: number; query: FlowQuery }
  | { type: 'note-seen'; request: number }
  | { type: 'trace'; request: number; flow: FlowTuple }
  | { type: 'follow'; request: number; flow: FlowTuple; untilMs: number }
  | { type: 'import'; request: number; flows: FlowEntry[] }
  /** The messages from here to `watch` are for flow handoff; see flow-transfer.ts. */
  | { type: 'take'; request: number; flows: HandoffFlows }
  | { type: 'forget'; request: number; stale: StaleFlows }
  | { type: 'end-here'; request: number; flows: FlowTuples; asker: MemberNumber | undefined }
  | { type: 'next-sequences'; request: number; flows: FlowTuples; where: FlowsPlace }
  | { type: 'deny'; flows: FlowTuples }
  | { type: 'end'; request: number; flows: EndedFlows; member: MemberNumber; sinceMs: number }
  | { type: 'watch'; request: number; addresses: readonly number[] }
  | { type: 'close' }

export type FromWorker =
  | { type: 'ready' }
  | { type: 'refused'; code: string; message: string; remedy: string }
  /** Response to a request: a flow export, a trace, an import (number of accepted flows) or a flow handoff request. */
  | { type: 'answer'; request: number; value: FlowPage | FlowTrace | TracedPackets | number | HandoffAnswer }
  /** Response to `test-probes` or `test-arrivals`, with one element per peer. */
  | { type: 'answer'; request: number; value: (number | null)[] }
  /** Flow events: flow misses that need a lookup, new flows on watched VIPs, or ended flows. */
  | { type: 'flows'; kind: FlowsKind; flows: FlowTuples; nowMs: number }
  | { type: 'handshakes'; counts: HandshakeCounts[] }

export type HandoffAnswer = MergeResult | Uint8Array<ArrayBuffer> | FlowSequences

/** A worker that has not exited within this time is terminated. */
const CLOSE_MS = 2_000
const REQUEST_MS = 5_000

/** A started packet thread. */
export interface WorkerThread {
  /** Emits `message`, `error` and `exit`, as a `Worker` does. */
  readonly events: Pick<EventEmitter, 'on' | 'once'>
  /** Queues a message and wakes the thread. */
  post(message: ToWorker, transfer?: ArrayBuffer[]): void
  terminate(): void
}

interface Pending {
  resolve(value: unknown): void
  reject(error: Error): void
  timer: NodeJS.Timeout
}

export class WorkerLink {
  readonly #startThread: () => WorkerThread
  readonly #failed: (error: Error) => void
  readonly #onFlows: FlowsListener
  readonly #counted: (counts: readonly HandshakeCounts[]) => void
  readonly #pending = new Map<number, Pending>()
  #worker: WorkerThread | undefined
  #exited: Promise<void> = Promise.resolve()
  #closing = false
  #requests = 0

  /**
   * @param failed called at most once, if the worker exits unexpectedly after startup
   * @param onFlows called with flow events for the handoff
   * @param counted called with the worker's handshake counts
   */
  constructor(
    startThread: () => WorkerThread,
    failed: (error: Error) => void,
    onFlows: FlowsListener,
    counted: (counts: readonly HandshakeCounts[]) => void,
  ) {
    this.#counted = counted
    this.#startThread = startThread
    this.#failed = failed
    this.#onFlows = onFlows
  }

  /** Starts the worker. @throws HostError if the worker cannot open a resource; call `close` in that case too */
  async start(): Promise<void> {
    this.#worker = this.#startThread()
    const worker = this.#worker.events
    this.#exited = new Promise((resolve) => worker.once('exit', () => resolve()))
    await this.#started(worker)
    worker.on('message', (message: FromWorker) => this.#receive(message))
    worker.on('error', (error: Error) => this.#fail(error))
    worker.on('exit', () => this.#fail(new Error('the TUN worker exited unexpectedly')))
  }

  /** Stops the worker. Idempotent. */
  async close(): Promise<void> {
    this.#closing = true
    const worker = this.#worker
    this.#worker = undefined
    worker?.post({ type: 'close' })
    const force = setTimeout(() => worker?.terminate(), CLOSE_MS)
    await this.#exited
    clearTimeout(force)
    this.#rejectPending(new Error('the datapath was closed'))
  }

  /** Sends a message that has no response. Does nothing if the worker has exited. */
  send(message: ToWorker, transfer: ArrayBuffer[] = []): void {
    this.#worker?.post(message, transfer)
  }

  ask(build: (request: number) => ToWorker, transfer: ArrayBuffer[] = []): Promise<unknown> {
    const request = ++this.#requests
    return new Promise((resolve, reject) => {
      const timer = setTimeout(() => {
        this.#pending.delete(request)
        reject(new Error(`the TUN worker did not respond within ${REQUEST_MS} ms`))
      }, REQUEST_MS)
      this.#pending.set(request, { resolve, reject, timer })
      if (this.#worker === undefined) this.#rejectPending(new Error('the datapath is not open'))
      else this.#worker.post(build(request), transfer)
    })
  }

  async #started(worker: WorkerThread['events']): Promise<void> {
    const message = await new Promise<FromWorker>((resolve, reject) => {
      worker.once('message', resolve)
      worker.once('error', reject)
      worker.once('exit', (code: number) => reject(new Error(`the TUN worker exited during startup with code ${code}`)))
    })
    if (message.type === 'refused') throw startupErrorOf(message)
  }

  #receive(message: FromWorker): void {
    if (message.type === 'flows') this.#onFlows(message.kind, message.flows, message.nowMs)
    if (message.type === 'handshakes') this.#counted(message.counts)
    if (message.type === 'refused') this.#fail(startupErrorOf(message))
    if (message.type !== 'answer') return
    const pending = this.#pending.get(message.request)
    if (pending === undefined) return
    this.#pending.delete(message.request)
    clearTimeout(pending.timer)
    pending.resolve(message.value)
  }

  #fail(error: Error): void {
    if (this.#closing || this.#worker === undefined) return
    this.#worker = undefined
    this.#rejectPending(error)
    this.#failed(error)
  }

  #rejectPending(error: Error): void {
    for (const pending of this.#pending.values()) {
      clearTimeout(pending.timer)
      pending.reject(error)
    }
    this.#pending.clear()
  }
}

function startupErrorOf({ code, message, remedy }: Extract<FromWorker, { type: 'refused' }>): HostError {
  return new HostError(code as HostErrorCode, message, remedy)
}
