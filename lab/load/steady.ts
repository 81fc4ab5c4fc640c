/**
 * The `steady` mode of the load generator: many concurrent long-lived connections of several types. Every byte is
 * verified and every connection is reported individually, so fault injection tests can see exactly which connections
 * were affected.
 */
import { addressOf } from './request.ts'
import { checkRange, type LoadSignals } from './load.ts'
import { pause } from '../waiting.ts'
import { add } from './report.ts'
import { request as httpRequest } from 'node:http'
import type { Socket } from 'node:net'
import { UdpSession } from './udp-session.ts'
import { StreamVerifier, streamBytes } from '../bytes.ts'
import { COLLECT_PROTOCOL, COUNT_BYTES, ECHO_PROTOCOL, HOST_HEADER, STREAM_PROTOCOL } from '../server/streams.ts'

/** Most connections in one process: client ports are the limit. */
const CONNECTIONS_MAX = 20_000
/** Pause before a connection that ended is replaced, ms, so that a refusing server does not make a loop. */
const REPLACE_AFTER_MS = 250
const LAG_SAMPLE_MS = 20

interface SteadyPlan {
  /** URLs, used in turn, each kind from the first on. */
  readonly urls: readonly string[]
  readonly counts: Readonly<Record<SteadyKind, number>>
  readonly intervalMs: number
  readonly messageBytes: number
  readonly bulkBytes: number
  /** Most new connections a second. */
  readonly openPerSecond: number
  /** Whether connections that end are replaced: for ever the same number. */
  readonly replace: boolean
  /** Mean life of a connection, ms, exponentially distributed; 0: until the end. */
  readonly lifeMs: number
  readonly timeoutMs: number
  /** Time in which the remaining data must arrive after the client has begun to close a connection. */
  readonly finishMs: number
  readonly durationMs: number
  /** First id: ids are the seeds of the streams, so two processes need not send the same bytes. */
  readonly firstId: number
}

/** @throws LabError E_LAB_LOAD that names the wrong parameter */
export function checkSteadyPlan(plan: SteadyPlan): SteadyPlan {
  for (const kind of STEADY_KINDS) checkRange(kind, plan.counts[kind], 0, CONNECTIONS_MAX)
  checkRange('interval-ms', plan.intervalMs, 1, 600_000)
  checkRange('message-bytes', plan.messageBytes, 1, 65_536)
  checkRange('bulk-bytes', plan.bulkBytes, 1, 65_536)
  checkRange('open-per-s', plan.openPerSecond, 1, 100_000)
  checkRange('life-ms', plan.lifeMs, 0, 86_400_000)
  checkRange('duration-s', plan.durationMs / 1_000, 0.1, 86_400)
  checkRange('timeout-ms', plan.timeoutMs, 1, 600_000)
  checkRange('finish-ms', plan.finishMs, 1, 600_000)
  return plan
}

/** A TCP connection or UDP session of the load. */
export interface Flow {
  readonly id: number
  /** Backend node; null until the flow is open. */
  readonly host: string | null
  readonly verifiedBytes: number
  /** Time for which a response has been due, ms. */
  stalledMs(nowMs: number): number
  open(): void
  /** Ends the flow gracefully. */
  finish(): void
  /** Ends the flow immediately. */
  abandon(): void
}

/** Runs the plan until the duration is over or it is told to stop; then every connection ends in order. */
export async function runSteady(
  plan: SteadyPlan,
  signals: LoadSignals,
  emit: (line: SteadyLine) => void,
): Promise<void> {
  const flows = new Set<Flow>()
  const deadline = performance.now() + plan.durationMs
  const over = () => signals.stop.aborted || performance.now() > deadline
  let nextId = plan.firstId
  let verifiedBefore = 0
  const start = (kind: SteadyKind, url: string): void => {
    const flow: Flow = new (kind === 'udp' ? UdpSession : SteadyFlow)(nextId++, { ...plan, kind, url }, emit, () => {
      flows.delete(flow)
      verifiedBefore += flow.verifiedBytes
      clearTimeout(life)
      if (plan.replace && !over()) setTimeout(() => over() || start(kind, url), REPLACE_AFTER_MS)
    })
    const life = plan.lifeMs > 0 ? setTimeout(() => flow.finish(), lifeOf(plan.lifeMs)) : undefined
    flows.add(flow)
    flow.open()
  }
  const lag = new LagWatch()
  const ticker = setInterval(() => emit(secondOf(flows, verifiedBefore, lag.take())), 1_000)
  try {
    const wanted = STEADY_KINDS.flatMap((kind) =>
      Array.from({ length: plan.counts[kind] }, (_, i) => [kind, plan.urls[i % plan.urls.length]!] as const),
    )
    const batch = Math.max(1, Math.round(plan.openPerSecond / 50))
    for (let at = 0; at < wanted.length && !over(); at += batch) {
      for (const [kind, url] of wanted.slice(at, at + batch)) start(kind, url)
      await pause((batch * 1_000) / plan.openPerSecond, signals.stop)
    }
    await pause(deadline - performance.now(), signals.stop)
    for (const flow of flows) flow.finish()
    while (flows.size > 0 && !signals.abort.aborted) await pause(20, signals.abort)
  } finally {
    clearInterval(ticker)
    lag.end()
    for (const flow of flows) flow.abandon()
    emit(secondOf(flows, verifiedBefore, 0))
  }
}

/** Life of a connection, ms. Lives are no part of what a seed reproduces: connections race anyway. */
function lifeOf(meanMs: number): number {
  return Math.min(8, -Math.log(1 - Math.random())) * meanMs
}

function secondOf(flows: ReadonlySet<Flow>, verifiedBefore: number, lagMsMax: number): SteadyLine {
  const byHost: Record<string, number> = {}
  const nowMs = epochMs()
  const stalls: SteadySecond['stalls'] = []
  let [open, verifiedBytes] = [0, verifiedBefore]
  for (const flow of flows) {
    if (flow.host === null) continue
    open += 1
    add(byHost, flow.host, 1)
    const stalledMs = flow.stalledMs(nowMs)
    if (stalledMs > STALL_MIN_MS) stalls.push({ id: flow.id, fromMs: Math.round(nowMs - stalledMs) })
    verifiedBytes += flow.verifiedBytes
  }
  return { type: 'steady', atMs: nowMs, open, byHost, stalled: stalls.length, stalls, verifiedBytes, lagMsMax }
}

/** How late this process's timers are: it must not take its own slowness for a stall of the cluster. */
class LagWatch {
  #max = 0
  #expected = performance.now() + LAG_SAMPLE_MS
  readonly #timer = setInterval(() => {
    this.#max = Math.max(this.#max, performance.now() - this.#expected)
    this.#expected = performance.now() + LAG_SAMPLE_MS
  }, LAG_SAMPLE_MS)

  take(): number {
    const max = Math.round(this.#max)
    this.#max = 0
    return max
  }

  end(): void {
    clearInterval(this.#timer)
  }
}

/** Unanswered bytes at which a connection stops sending, so that a long stall costs bounded memory. */
const OUTSTANDING_BYTES_MAX = 262_144

export interface SteadyFlowPlan {
  /** URL of which only host and port count. */
  readonly url: string
  readonly kind: SteadyKind
  /** Time between two messages, either way, ms. */
  readonly intervalMs: number
  readonly messageBytes: number
  /** Size of a piece of an upload or download. */
  readonly bulkBytes: number
  /** Limit for opening, ms. */
  readonly timeoutMs: number
  readonly finishMs: number
}

const END_BY_CODE: Readonly<Record<string, SteadyEnd>> = {
  ECONNRESET: 'rst',
  EPIPE: 'rst',
  ETIMEDOUT: 'timeout',
  EHOSTUNREACH: 'unreachable',
  ENETUNREACH: 'unreachable',
  ECONNREFUSED: 'refused',
}

export function epochMs(): number {
  return performance.timeOrigin + performance.now()
}

class SteadyFlow implements Flow {
  readonly id: number
  /** Host that serves the connection; null until it is open. */
  host: string | null = null
  ended = false
  readonly #plan: SteadyFlowPlan
  readonly #emit: (line: SteadyLine) => void
  readonly #onEnd: (how: SteadyEnd) => void
  readonly #verifier: StreamVerifier
  readonly #startedMs = epochMs()
  #socket: Socket | undefined
  #timer: NodeJS.Timeout | undefined
  #deadline: NodeJS.Timeout | undefined
  #port: number | null = null
  #sent = 0
  /** Bytes of an upload that the server has verified, and the last bytes of its counts that make no whole one yet. */
  #counted = 0
  #rest: Buffer = Buffer.alloc(0)
  #finishing = false
  #finishingMs: number | null = null
  #receivedMs: number | undefined
  /** When the next byte is due; undefined while nothing is. */
  #dueMs: number | undefined

  constructor(
    id: number,
    plan: SteadyFlowPlan,
    emit: (line: SteadyLine) => void,
    onEnd: (how: SteadyEnd) => void = () => undefined,
  ) {
    this.id = id
    this.#plan = plan
    this.#emit = emit
    this.#onEnd = onEnd
    this.#verifier = new StreamVerifier(id)
  }

  /** Bytes that are known to have arrived right, at this end or the other. */
  get verifiedBytes(): number {
    return this.#plan.kind === 'upload' ? this.#counted : this.#verifier.received
  }

  /** Time for which something has been due, ms. */
  stalledMs(nowMs: number): number {
    return this.#dueMs === undefined || this.ended ? 0 : Math.max(0, nowMs - this.#dueMs)
  }

  open(): void {
    const [path, protocol] = this.#resource()
    const request = httpRequest(new URL(path, this.#plan.url), {
      agent: false,
      headers: { connection: 'upgrade', upgrade: protocol },
    })
    let late = false
    const timer = setTimeout(() => {
      late = true
      request.destroy()
    }, this.#plan.timeoutMs)
    request.on('error', (error: NodeJS.ErrnoException) => this.#broken(late ? 'unanswered' : undefined, error.code))
    request.on('response', () => request.destroy())
    request.on('close', () => clearTimeout(timer))
    request.on('upgrade', (response, socket: Socket, head: Buffer) => {
      clearTimeout(timer)
      if (this.ended) socket.destroy()
      else this.#opened(String(response.headers[HOST_HEADER] ?? 'unknown'), socket, head)
    })
    request.end()
  }

  #resource(): [path: string, protocol: string] {
    const { kind, intervalMs, messageBytes, bulkBytes } = this.#plan
    if (kind === 'upload') return [`/collect?seed=${this.id}`, COLLECT_PROTOCOL]
    if (kind === 'echo' || kind === 'idle') return ['/echo', ECHO_PROTOCOL]
    const bytes = kind === 'download' ? bulkBytes : messageBytes
    return [`/stream?seed=${this.id}&bytes=${bytes}&ms=${intervalMs}`, STREAM_PROTOCOL]
  }

  #opened(host: string, socket: Socket, head: Buffer): void {
    this.host = host
    this.#receivedMs = epochMs()
    this.#socket = socket
    this.#port = socket.localPort ?? null
    socket.setNoDelay(true)
    socket.on('data', (chunk: Buffer) => this.#receive(chunk))
    socket.on('error', (error: NodeJS.ErrnoException) => this.#broken(undefined, error.code))
    socket.on('end', () => this.#closedByPeer())
    socket.on('close', () => this.#broken('other', 'closed'))
    const { kind, url, intervalMs } = this.#plan
    const address = addressOf(new URL(url))
    const { id } = this
    const startedMs = this.#startedMs
    this.#emit({ type: 'opened', id, kind, port: this.#port ?? 0, address, host, startedMs, atMs: epochMs() })
    if (this.#isSender()) {
      this.#send()
      this.#timer = setInterval(() => this.#send(), intervalMs)
    } else if (kind !== 'idle') this.#dueMs = epochMs() + intervalMs
    if (head.length > 0) this.#receive(head)
    if (this.#finishing) this.finish()
  }

  #isSender(): boolean {
    return this.#plan.kind === 'echo' || this.#plan.kind === 'upload'
  }

  #send(): void {
    const outstanding = this.#sent - this.verifiedBytes
    const bytes = this.#plan.kind === 'upload' ? this.#plan.bulkBytes : this.#plan.messageBytes
    if (outstanding + bytes > OUTSTANDING_BYTES_MAX) return
    this.#dueMs ??= epochMs()
    this.#socket?.write(streamBytes(this.id, this.#sent, bytes))
    this.#sent += bytes
  }

  #receive(chunk: Buffer): void {
    if (this.ended) return
    if (!(this.#plan.kind === 'upload' ? this.#count(chunk) : this.#verifier.accept(chunk))) {
      return this.#end('corrupted', null)
    }
    const nowMs = epochMs()
    this.#receivedMs = nowMs
    this.#noteStall(nowMs, false)
    if (this.#plan.kind === 'receive' || this.#plan.kind === 'download') {
      this.#dueMs = nowMs + this.#plan.intervalMs
    } else {
      this.#dueMs = this.verifiedBytes < this.#sent ? nowMs : undefined
    }
  }

  /** Takes in the server's counts. They may come in pieces; they never fall, and never exceed what was sent. */
  #count(chunk: Buffer): boolean {
    const counts = this.#rest.length === 0 ? chunk : Buffer.concat([this.#rest, chunk])
    const whole = counts.length - (counts.length % COUNT_BYTES)
    for (let at = 0; at < whole; at += COUNT_BYTES) {
      const more = (counts.readUInt32BE(at) - (this.#counted % 2 ** 32) + 2 ** 32) % 2 ** 32
      if (this.#counted + more > this.#sent) return false
      this.#counted += more
    }
    this.#rest = counts.subarray(whole)
    return true
  }

  /** Ends the connection in order: what is under way comes first, within `finishMs`. */
  finish(): void {
    this.#finishing = true
    if (this.ended) return
    if (this.#socket === undefined) return // it ends when it has opened, or did not
    if (this.#deadline !== undefined) return
    this.#finishingMs = epochMs()
    clearInterval(this.#timer)
    if (this.#plan.kind === 'idle') this.#send()
    this.#deadline = setTimeout(() => this.#end('missing', null), this.#plan.finishMs)
    this.#socket.end()
  }

  #closedByPeer(): void {
    if (this.ended) return
    if (!this.#finishing || this.#deadline === undefined) return this.#end('fin', null)
    this.#end(this.#missingBytes() === 0 ? 'closed' : 'missing', null)
  }

  #missingBytes(): number {
    const { kind, messageBytes, bulkBytes } = this.#plan
    if (this.#isSender() || kind === 'idle') return this.#sent - this.verifiedBytes
    const piece = kind === 'download' ? bulkBytes : messageBytes
    return (piece - (this.#verifier.received % piece)) % piece
  }

  #broken(how: SteadyEnd | undefined, code: string | undefined): void {
    const known = how ?? END_BY_CODE[code ?? ''] ?? 'other'
    // Before the connection is open, a reset is the server's or the kernel's refusal all the same.
    this.#end(known, known === 'other' ? (code ?? 'unknown') : null)
  }

  /** Ends the connection at once, whatever is under way. */
  abandon(): void {
    this.#end('missing', 'abandoned')
  }

  #end(how: SteadyEnd, code: string | null): void {
    if (this.ended) return
    const nowMs = epochMs()
    this.#noteStall(nowMs, true)
    this.ended = true
    clearInterval(this.#timer)
    clearTimeout(this.#deadline)
    this.#socket?.destroy()
    this.#emit({
      type: 'ended',
      id: this.id,
      kind: this.#plan.kind,
      port: this.#port,
      address: addressOf(new URL(this.#plan.url)),
      host: this.host,
      how,
      code,
      startedMs: this.#startedMs,
      finishingMs: this.#finishingMs,
      receivedMs: this.#receivedMs,
      atMs: nowMs,
      verifiedBytes: this.verifiedBytes,
      missingBytes: this.host === null ? 0 : this.#missingBytes(),
    })
    this.#onEnd(how)
  }

  #noteStall(nowMs: number, last: boolean): void {
    const stalledMs = this.stalledMs(nowMs)
    if (stalledMs < STALL_MIN_MS) return
    this.#emit({ type: 'stall', id: this.id, fromMs: nowMs - stalledMs, toMs: nowMs, last })
  }
}

export const STEADY_KINDS = ['echo', 'idle', 'receive', 'upload', 'download', 'udp'] as const
/**
 * Kind of a connection. `echo`: both directions, a message at a time. `idle`: nothing at all until the end, then an echo.
 * `receive`: the client only listens. `upload`, `download`: bulk, paced. `udp`: a UDP session, see udp-session.ts.
 */
export type SteadyKind = (typeof STEADY_KINDS)[number]

/**
 * How a connection ended. `closed`: by us, in order, every byte verified. `missing`: by us, and some bytes had not come
 * by the deadline. `rst`, `fin`, `timeout` (of the kernel), `unreachable`: not by us. `corrupted`: a wrong byte.
 * `unanswered`: it never opened in time. `refused`: a RST to its SYN. `moved`: another backend took over a UDP session.
 */
export type SteadyEnd =
  | 'closed'
  | 'missing'
  | 'rst'
  | 'fin'
  | 'timeout'
  | 'unreachable'
  | 'corrupted'
  | 'unanswered'
  | 'refused'
  | 'moved'
  | 'other'

export interface SteadyOpened {
  type: 'opened'
  id: number
  kind: SteadyKind
  /** Port of the client; with `address` it names the flow. */
  port: number
  /** VIP. */
  address: string
  /** Host that serves the connection. */
  host: string
  /** When the connection was asked for. */
  startedMs: number
  atMs: number
}

/** A time in which nothing came though something was due, from the moment it was due. Only those longer than STALL_MIN_MS. */
export interface SteadyStall {
  type: 'stall'
  id: number
  fromMs: number
  toMs: number
  /** Whether the stall had not ended when the connection did. */
  last: boolean
}

export interface SteadyEnded {
  type: 'ended'
  id: number
  kind: SteadyKind
  port: number | null
  address: string
  /** Host that served the connection; null: it never opened. */
  host: string | null
  how: SteadyEnd
  /** The system's own word for the end, where `how` is none of ours. For `moved`, the new backend. */
  code: string | null
  startedMs: number
  /** When we began to end it in order; null: we did not. */
  finishingMs: number | null
  /** When data from the backend last arrived; absent: never. */
  receivedMs?: number | undefined
  /** UDP: number of datagrams that another backend answered. */
  strays?: number
  /** UDP: longest time during which only other backends answered. */
  strayMsMax?: number
  atMs: number
  verifiedBytes: number
  /** Number of bytes that had to come and did not. */
  missingBytes: number
}

export interface SteadySecond {
  type: 'steady'
  atMs: number
  open: number
  byHost: Record<string, number>
  /** Number of connections that have stood still for longer than STALL_MIN_MS. */
  stalled: number
  /** Those connections, and since when data has been due. */
  stalls: { id: number; fromMs: number }[]
  verifiedBytes: number
  /** How late this process's own timers were, at most: stalls below that are its own. */
  lagMsMax: number
}

/** One try to open a connection and get an answer on it. */
export interface ProbeAttempt {
  type: 'attempt'
  startedMs: number
  atMs: number
  ok: boolean
  /** Kind of failure: ECONNREFUSED, timeout, …; null if it is ok. */
  kind: string | null
  host: string | null
}

const STALL_MIN_MS = 150

export type SteadyLine = SteadyOpened | SteadyStall | SteadyEnded | SteadySecond | ProbeAttempt
