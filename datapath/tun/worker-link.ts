/**
 * Messages between the engine's control side and its workers, and the control side's end of one worker thread (`WorkerLink`):
 * starts the thread, passes messages and waits for answers, notices its end.
 */
import { Worker } from 'node:worker_threads'
import { DatapathError, type DatapathErrorCode } from '../errors.ts'
import * as libc from '../linux/libc.ts'
import type { AnnounceSchedule } from '../paths/announcer.ts'
import type { EngineLink, FlowEntry, HandshakeCounts } from '../engine.ts'
import type { FlowPage, FlowQuery } from '../rules/flow-query.ts'
import type { FlowTrace, FlowTuple, Sightings } from '../rules/flow-trace.ts'
import type { LocalSockets } from '../rules/local-sockets.ts'
import type { Snapshot } from '../snapshot.ts'
import type { EndedFlows } from '../rules/ended-flows.ts'
import type {
  FlowsKind,
  FlowsListener,
  FlowSequences,
  FlowsPlace,
  FlowTuples,
  HandedFlows,
  MemberNumber,
  StaleFlows,
  Taken,
} from '../rules/handed-flows.ts'
import type { KernelMaps } from '../kernel/kernel-channel.ts'
import type { BypassMaps } from '../kernel/bypass.ts'

export interface WorkerSetup {
  device: string
  /** Interfaces; the first one's address is the node address, whatever links there are later. */
  links: EngineLink[]
  /** Index of this worker; 0 is the lead. */
  index: number
  /** The worker's queue of the device; the control side closes it. */
  tapFd: number
  tapMac: Uint8Array
  /** Entries of this worker's own table. */
  flowTableEntries: number
  unprovenShare?: number | undefined
  queueFrames?: number | undefined
  announce: AnnounceSchedule
  /** Key of the hashes, 16 bytes. */
  hashKey: Uint8Array
  /** Keys of path probes, 16 bytes each. */
  probeKeys: readonly Uint8Array[]
  /** Counters of all workers, by index. */
  shared: readonly SharedArrayBuffer[]
  /** Memory that all workers share, see workers.ts. */
  common: SharedArrayBuffer
  /** States of the paths, see path-states.ts. */
  paths: SharedArrayBuffer
  /** Descriptors of the bypass's maps, which the worker does not close; undefined: there is no bypass. */
  bypass: BypassMaps | undefined
  /** Descriptor of the request meter's map, which the worker does not close either. */
  meter: number | undefined
  /** Maps of the programs in the kernel, which the worker does not close; undefined: it decides about every packet. */
  kernel: KernelMaps | undefined
  /** eventfd that wakes the worker when a message waits. */
  wakeFd: number
}

export type ToWorker =
  | { type: 'publish'; snapshot: Snapshot }
  | { type: 'links'; links: readonly EngineLink[] }
  | { type: 'probe-keys'; keys: readonly Uint8Array[] }
  | { type: 'local-sockets'; sockets: LocalSockets }
  | { type: 'export'; request: number; query: FlowQuery }
  | { type: 'note-seen'; request: number }
  | { type: 'trace'; request: number; flow: FlowTuple }
  | { type: 'follow'; request: number; flow: FlowTuple; untilMs: number }
  | { type: 'import'; request: number; flows: FlowEntry[] }
  /** Messages for the handoff of flows, see flow-transfer.ts, down to `watch`. */
  | { type: 'take'; request: number; flows: HandedFlows }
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
  /** Answer to an export, a trace, a look at a flow that is followed, an import (how many were taken), or to the handoff. */
  | { type: 'answer'; request: number; value: FlowPage | FlowTrace | Sightings | number | HandoffAnswer }
  /** Orphans to be asked about, flows that were watched for, or that have ended. */
  | { type: 'flows'; kind: FlowsKind; flows: FlowTuples; nowMs: number }
  | { type: 'handshakes'; counts: HandshakeCounts[] }

export type HandoffAnswer = Taken | Uint8Array<ArrayBuffer> | FlowSequences

/** A worker that does not end within this time is ended by force. */
const CLOSE_MS = 2_000
const REQUEST_MS = 5_000
/** The worker's file. Type stripping does not touch URLs: in a checkout it is a .ts file, in a build a .js file. */
const WORKER_URL = new URL(import.meta.url.endsWith('.ts') ? './worker.ts' : './worker.js', import.meta.url)

/** Value that an eventfd takes: 1 as 64 bits. */
const wakeValue = new libc.NativeMemory(8)
wakeValue.view.setUint32(0, 1, true)

interface Pending {
  resolve(value: unknown): void
  reject(error: Error): void
  timer: NodeJS.Timeout
}

export class WorkerLink {
  readonly #setup: Omit<WorkerSetup, 'wakeFd'>
  readonly #failed: (error: Error) => void
  readonly #told: FlowsListener
  readonly #counted: (counts: readonly HandshakeCounts[]) => void
  readonly #pending = new Map<number, Pending>()
  #worker: Worker | undefined
  #exited: Promise<void> = Promise.resolve()
  #wakeFd = -1
  #closing = false
  #requests = 0

  /**
   * @param failed called at most once, if the worker ends by itself after it has started
   * @param told called with flows for the handoff
   * @param counted called with the worker's handshake counts
   */
  constructor(
    setup: Omit<WorkerSetup, 'wakeFd'>,
    failed: (error: Error) => void,
    told: FlowsListener,
    counted: (counts: readonly HandshakeCounts[]) => void,
  ) {
    this.#counted = counted
    this.#setup = setup
    this.#failed = failed
    this.#told = told
  }

  /** Starts the worker. @throws DatapathError what it could not open; `close` is to be called then as well */
  async start(): Promise<void> {
    this.#wakeFd = libc.eventfd(0, libc.O_NONBLOCK | libc.O_CLOEXEC)
    if (this.#wakeFd < 0) {
      throw new DatapathError(
        'E_ENGINE',
        `eventfd: ${libc.describeErrno(libc.errno())}`,
        'Raise the limit of open files.',
      )
    }
    const { index } = this.#setup
    const worker = new Worker(WORKER_URL, {
      workerData: { ...this.#setup, wakeFd: this.#wakeFd } satisfies WorkerSetup,
      name: index === 0 ? 'dpr-tun' : `dpr-tun-${index}`,
    })
    this.#worker = worker
    this.#exited = new Promise((resolve) => worker.once('exit', () => resolve()))
    await this.#started(worker)
    worker.on('message', (message: FromWorker) => this.#receive(message))
    worker.on('error', (error) => this.#fail(error))
    worker.on('exit', () => this.#fail(new Error('the worker ended by itself')))
  }

  /** Ends the worker. Idempotent. */
  async close(): Promise<void> {
    this.#closing = true
    const worker = this.#worker
    this.#worker = undefined
    if (worker !== undefined) this.#post(worker, { type: 'close' })
    const force = setTimeout(() => void worker?.terminate(), CLOSE_MS)
    await this.#exited
    clearTimeout(force)
    if (this.#wakeFd >= 0) libc.close(this.#wakeFd)
    this.#wakeFd = -1
    this.#rejectPending(new Error('the engine was closed'))
  }

  /** Sends a message that has no answer. A worker that has ended hears nothing. */
  tell(message: ToWorker, transfer: ArrayBuffer[] = []): void {
    if (this.#worker !== undefined) this.#post(this.#worker, message, transfer)
  }

  ask(build: (request: number) => ToWorker, transfer: ArrayBuffer[] = []): Promise<unknown> {
    const request = ++this.#requests
    return new Promise((resolve, reject) => {
      const timer = setTimeout(() => {
        this.#pending.delete(request)
        reject(new Error(`the worker did not answer within ${REQUEST_MS} ms`))
      }, REQUEST_MS)
      this.#pending.set(request, { resolve, reject, timer })
      if (this.#worker === undefined) this.#rejectPending(new Error('the engine is not open'))
      else this.#post(this.#worker, build(request), transfer)
    })
  }

  async #started(worker: Worker): Promise<void> {
    const message = await new Promise<FromWorker>((resolve, reject) => {
      worker.once('message', resolve)
      worker.once('error', reject)
      worker.once('exit', (code) => reject(new Error(`the worker ended at start, exit code ${code}`)))
    })
    if (message.type === 'refused') throw refusalOf(message)
  }

  #receive(message: FromWorker): void {
    if (message.type === 'flows') this.#told(message.kind, message.flows, message.nowMs)
    if (message.type === 'handshakes') this.#counted(message.counts)
    if (message.type === 'refused') this.#fail(refusalOf(message))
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

  /** Sends a message, and wakes the worker: it sleeps in poll(2), from which a message alone does not wake it. */
  #post(worker: Worker, message: ToWorker, transfer: ArrayBuffer[] = []): void {
    worker.postMessage(message, transfer)
    libc.write(this.#wakeFd, wakeValue.address, 8)
  }
}

function refusalOf({ code, message, remedy }: Extract<FromWorker, { type: 'refused' }>): DatapathError {
  return new DatapathError(code as DatapathErrorCode, message, remedy)
}
