/**
 * A UDP session of the `steady` load. The client sends a datagram at each interval, and the server returns it with its
 * host name appended. Lost datagrams do not end a session. A session ends as `moved` if another backend takes it over.
 */
import { createSocket, type Socket } from 'node:dgram'
import { streamBytes } from '../bytes.ts'
import { SERVICE_PORT } from '../spec.ts'
import { addressOf } from './request.ts'
import type { Flow, SteadyEnd, SteadyFlowPlan, SteadyLine } from './steady.ts'

/** A session is open once one backend has answered for this long. DPR treats a flow as a session after 2 s. */
const OPEN_AFTER_MS = 3_000
/** A session has moved once only other backends have answered for this long. Until then, DPR moves it back. */
const MOVED_AFTER_MS = 30_000
const SEQUENCE_BYTES = 4
/** Client ports are used in turn. To a load balancer, a port that is reused within minutes continues the old session. */
const FIRST_PORT = 1_024
const PORTS = 60_000

/** Decides from the responses which backend a session belongs to. */
export class BackendTracker {
  backend: string | null = null
  /** Number of responses from other backends since the session opened. */
  strays = 0
  /** Longest series of such responses. */
  strayMsMax = 0
  /** Start of the current series of responses: from one host while opening, and from other backends afterwards. */
  #series: { host: string; fromMs: number } | undefined

  /**
   * A session fails to open if its first datagram is lost or several backends answer it. The client then cannot know
   * which backend had the session first.
   * @param sentMs when the datagram was sent, so that a delay in the client cannot lengthen a series
   */
  answered(
    host: string,
    sequence: number,
    sentMs: number,
  ): 'opening' | 'failed' | 'opened' | 'kept' | 'stray' | 'moved' {
    if (host === this.backend) {
      this.#series = undefined
      return 'kept'
    }
    if (this.backend !== null) {
      this.strays += 1
      this.#series ??= { host, fromMs: sentMs }
      this.strayMsMax = Math.max(this.strayMsMax, sentMs - this.#series.fromMs)
      return this.strayMsMax >= MOVED_AFTER_MS ? 'moved' : 'stray'
    }
    if (sequence === 0) this.#series = { host, fromMs: sentMs }
    if (this.#series?.host !== host) return 'failed'
    if (sentMs - this.#series.fromMs < OPEN_AFTER_MS) return 'opening'
    this.backend = host
    this.#series = undefined
    return 'opened'
  }
}

export class UdpSession implements Flow {
  readonly id: number
  verifiedBytes = 0
  readonly #plan: SteadyFlowPlan
  readonly #emit: (line: SteadyLine) => void
  readonly #onEnd: () => void
  readonly #address: string
  readonly #socket: Socket
  readonly #tracker = new BackendTracker()
  readonly #startedMs = Date.now()
  /** Send time of each datagram, by sequence number. */
  readonly #sentMs: number[] = []
  #port: number | null = null
  #timer: NodeJS.Timeout | undefined
  #deadline: NodeJS.Timeout | undefined
  #finishingMs: number | null = null
  #receivedMs: number | undefined
  #dueMs: number | undefined
  #ended = false

  constructor(id: number, plan: SteadyFlowPlan, emit: (line: SteadyLine) => void, onEnd: () => void) {
    this.id = id
    this.#plan = plan
    this.#emit = emit
    this.#onEnd = onEnd
    this.#address = addressOf(new URL(plan.url))
    this.#socket = createSocket(this.#address.includes(':') ? 'udp6' : 'udp4')
  }

  get host(): string | null {
    return this.#tracker.backend
  }

  stalledMs(nowMs: number): number {
    return this.#dueMs === undefined ? 0 : Math.max(0, nowMs - this.#dueMs)
  }

  open(): void {
    this.#socket.on('error', ({ syscall, code }: NodeJS.ErrnoException) => {
      // Any other error is an ICMP error, and so only a lost datagram.
      if (syscall === 'bind') this.#end('other', code ?? null)
    })
    this.#socket.on('message', (message) => this.#receive(message))
    this.#socket.bind(FIRST_PORT + (this.id % PORTS))
    // A connected socket discards responses from any other address.
    this.#socket.connect(SERVICE_PORT, this.#address, (error?: Error) => {
      if (this.#ended) return
      if (error !== undefined) return this.#end('unreachable', null)
      this.#port = this.#socket.address().port
      this.#timer = setInterval(() => this.#send(), this.#plan.intervalMs)
    })
  }

  #payload(sequence: number): Buffer {
    const { messageBytes } = this.#plan
    const header = Buffer.alloc(SEQUENCE_BYTES)
    header.writeUInt32BE(sequence)
    return Buffer.concat([header, streamBytes(this.id, sequence * messageBytes, messageBytes)])
  }

  #send(): void {
    const nowMs = Date.now()
    this.#dueMs ??= nowMs
    this.#socket.send(this.#payload(this.#sentMs.push(nowMs) - 1))
  }

  #receive(message: Buffer): void {
    const bytes = SEQUENCE_BYTES + this.#plan.messageBytes
    const sequence = message.length > bytes ? message.readUInt32BE(0) : -1
    const sentMs = this.#sentMs[sequence]
    if (sentMs === undefined || !message.subarray(0, bytes).equals(this.#payload(sequence))) {
      return this.#end('corrupted', null)
    }
    this.verifiedBytes += bytes
    const host = message.toString('latin1', bytes)
    const verdict = this.#tracker.answered(host, sequence, sentMs)
    if (verdict === 'failed') return this.#end('unanswered', null)
    if (verdict === 'moved') return this.#end('moved', host)
    if (verdict !== 'opened' && verdict !== 'kept') return
    const atMs = Date.now()
    this.#receivedMs = atMs
    this.#dueMs = undefined
    if (verdict === 'opened') {
      const flow = { id: this.id, kind: 'udp', port: this.#port!, address: this.#address, host } as const
      this.#emit({ type: 'opened', ...flow, startedMs: this.#startedMs, atMs })
    }
    if (this.#finishingMs !== null && sentMs >= this.#finishingMs) this.#end('closed', null)
  }

  /** Ends the session as soon as its backend has answered one more datagram. */
  finish(): void {
    if (this.#ended || this.#finishingMs !== null) return
    this.#finishingMs = Date.now()
    this.#deadline = setTimeout(
      () => this.#end(this.host === null ? 'unanswered' : 'missing', null),
      this.#plan.finishMs,
    )
  }

  abandon(): void {
    this.#end('missing', 'abandoned')
  }

  #end(how: SteadyEnd, code: string | null): void {
    if (this.#ended) return
    this.#ended = true
    clearInterval(this.#timer)
    clearTimeout(this.#deadline)
    this.#socket.close()
    this.#emit({
      type: 'ended',
      id: this.id,
      kind: 'udp',
      port: this.#port,
      address: this.#address,
      host: this.host,
      how,
      code,
      startedMs: this.#startedMs,
      finishingMs: this.#finishingMs,
      receivedMs: this.#receivedMs,
      strays: this.#tracker.strays,
      strayMsMax: this.#tracker.strayMsMax,
      atMs: Date.now(),
      verifiedBytes: this.verifiedBytes,
      missingBytes: 0,
    })
    this.#onEnd()
  }
}
