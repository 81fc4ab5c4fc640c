/** Calls the provider's API: spaces the reads, backs off after failures, and keeps the latest results. */
import type { Assignments, FloatingIpProvider, HostIdentity } from '../../../host/floating-ips/provider.ts'
import type { FloatingIpSettings } from '../../../base/config/keys.ts'
import { NodeError, sentenceOf } from '../../../base/errors.ts'
import { RateLimited, AddressLocked } from '../../../host/provider-api/errors.ts'
import { backOffMs, demandedPauseMs } from '../../../host/provider-api/retry.ts'
import { ReadBudget, type ReadPurpose, type SpentReads } from './read-budget.ts'

/** Deadline of a read, including the lookup of this host's server and all pages. */
const READ_TIMEOUT_MS = 30_000

export interface Reading extends Assignments {
  startedMs: number
  endedMs: number
}

export interface Failure {
  why: string
  /** Whether any other node would get the same answer. */
  isShared: boolean
}

export interface ProviderCallsOptions {
  settings: FloatingIpSettings
  /** What the previous daemon has saved. */
  initial: { spentReads?: SpentReads | undefined }
  open: () => Promise<FloatingIpProvider>
  identity: () => HostIdentity
  /** This host's server as the previous daemon knew it, to be advertised until the provider has been asked. */
  server: string | undefined
  moveTimeoutMs: number
  /** Called when a read has ended. */
  changed: () => void
  nowMs: () => number
}

export class ProviderCalls {
  readonly #options: ProviderCallsOptions
  readonly #closing = new AbortController()
  readonly #budget: ReadBudget | undefined
  #provider: FloatingIpProvider | undefined
  #isReading = false
  #failures = 0
  #failedMs = -Infinity
  #limitedUntilMs = -Infinity
  server: string | undefined
  /** The latest successful read. */
  reading: Reading | undefined
  /** Why the latest read failed. */
  readFailure: string | undefined
  /** The start of the first read since the latest successful one. */
  unansweredSinceMs: number | undefined
  readonly counts = { read: { ok: 0, failed: 0 }, assign: { ok: 0, failed: 0 } }

  constructor(options: ProviderCallsOptions) {
    this.#options = options
    this.server = options.server
    const { provider, addresses, readsPerHour } = options.settings
    const cost = provider === 'hook' ? addresses.length : 1
    this.#budget =
      readsPerHour === undefined ? undefined : new ReadBudget(readsPerHour, cost, options.initial.spentReads)
  }

  /** Sets the number of nodes that share `readsPerHour`. */
  shareAmong(nodes: number): void {
    if (this.#budget !== undefined) this.#budget.nodes = Math.max(1, nodes)
  }

  get spentReads(): SpentReads | undefined {
    return this.#budget?.spent
  }

  /** Why this node cannot use the API as it needs to. */
  get problem(): string | undefined {
    if (this.readFailure !== undefined) return `this node cannot move floating IPs: ${this.readFailure}`
    const needed = this.#budget?.neededPerHour
    if (needed !== undefined)
      return `floatingIps.readsPerHour is too low, so moves may wait; raise it to ${needed}, or use fewer nodes or addresses`
    if (this.#budget?.permits('move', this.#options.nowMs()) !== false) return undefined
    return 'this node has used its share of floatingIps.readsPerHour, so its next move waits; run dpr events to see why'
  }

  /**
   * Starts a read unless one has succeeded that started at or after `dueMs`, or `readsPerHour` forbids it.
   * @param retryMaxMs the longest pause after failures
   */
  readIfDue(dueMs: number, retryMaxMs: number, purpose: ReadPurpose = 'move'): void {
    const nowMs = this.#options.nowMs()
    if (this.#isReading || nowMs < dueMs || (this.reading?.startedMs ?? -Infinity) >= dueMs) return
    const pauseMs = backOffMs(this.#failures, Math.max(retryMaxMs, this.#budget?.retryMs(nowMs) ?? 0))
    if (nowMs < Math.max(this.#limitedUntilMs, this.#failedMs + pauseMs)) return
    const hasErrors = this.reading?.byAddress.values().some((one) => one instanceof NodeError) ?? true
    const isUnread = hasErrors || this.readFailure !== undefined
    if (this.#budget?.permits(purpose === 'periodic' && isUnread ? 'check' : purpose, nowMs) === false) return
    void this.#read(nowMs)
  }

  /** Moves an address to this host. Call it only after a successful read. Never rejects. */
  async assign(address: string, signal: AbortSignal, isRepair = false): Promise<Failure | undefined> {
    const { moveTimeoutMs } = this.#options
    const deadline = AbortSignal.timeout(moveTimeoutMs)
    try {
      const ended = AbortSignal.any([this.#closing.signal, deadline, signal])
      await this.#provider!.assign(address, this.server!, ended, isRepair)
      this.counts.assign.ok++
      return undefined
    } catch (error) {
      if (!signal.aborted) this.counts.assign.failed++
      const why = deadline.aborted ? `the move did not finish within ${moveTimeoutMs} ms` : this.#explain(error)
      return { why, isShared: error instanceof RateLimited || error instanceof AddressLocked }
    }
  }

  close(): void {
    this.#closing.abort()
  }

  async #read(startedMs: number): Promise<void> {
    this.unansweredSinceMs ??= startedMs
    const { open, identity, changed, nowMs } = this.#options
    const signal = AbortSignal.any([this.#closing.signal, AbortSignal.timeout(READ_TIMEOUT_MS)])
    const budget = this.#budget
    this.#isReading = true
    budget?.spend(budget.cost, startedMs)
    try {
      if (this.#provider === undefined) {
        const provider = await open()
        this.server = await provider.identify(identity(), signal)
        this.#provider = provider
      }
      this.reading = { ...(await this.#provider.current(signal)), startedMs, endedMs: nowMs() }
      if (budget !== undefined) {
        budget.spend(Math.max(0, this.reading.requests - budget.cost), nowMs())
        budget.cost = this.reading.requests
      }
      this.readFailure = undefined
      this.#failures = 0
      this.#failedMs = -Infinity
      this.unansweredSinceMs = undefined
      this.counts.read.ok++
    } catch (error) {
      this.readFailure = this.#explain(error)
      this.#failures++
      this.#failedMs = nowMs()
      this.counts.read.failed++
    }
    this.#isReading = false
    if (!this.#closing.signal.aborted) changed()
  }

  #explain(error: unknown): string {
    this.#limitedUntilMs = Math.max(this.#limitedUntilMs, this.#options.nowMs() + demandedPauseMs(error))
    return error instanceof NodeError ? sentenceOf(error) : `the provider's API failed: ${String(error)}`
  }
}
