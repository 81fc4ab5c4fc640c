/**
 * Request/response RPC between two members, with a deadline per request. Gossip spreads shared state. RPC fetches
 * current data from one member, such as its local flows. This module does no I/O: the clock and `transmit` are
 * injected.
 *
 *     ask ──▶ outbox ──connected, channel not full──▶ sent ──response or error──▶ done
 *                │ cannot be dialed                     │ last connection closed
 *                └──────────▶ unreachable ◀─────────────┘        in any state, at the deadline: too late
 *
 * A request is delivered at most once, and a retry is a new request. The response arrives on whichever connection is
 * active at that time.
 */
import { setNewest } from '../../system/bounded-map.ts'
import { TokenBucket } from '../../system/token-bucket.ts'
import { RPC_BYTES_MAX, RPC_TIMEOUT_MS_MAX, encodeRpc, isTopic, type RpcError, type RpcMessage } from './rpc-codec.ts'
import { zeroRpcCounters, type RpcCounters } from '../counters.ts'
import { type CpuAccount, NO_CPU_ACCOUNT } from '../topic.ts'

/** Maximum outstanding requests from this node, per member and in total. */
export const PENDING_PER_PEER_MAX = 32
const PENDING_MAX = 2_048
/** Maximum inbound requests handled concurrently, per member and in total. */
export const SERVED_PER_PEER_MAX = 32
const SERVED_MAX = 512
/** Rate limit and burst for requests from one member. */
const REQUESTS_PER_SECOND_MAX = 500
const REQUESTS_BURST = 1_000
/**
 * Rate limit and burst for rejection responses to one member. Beyond this limit, rejected requests get no response and
 * time out.
 */
const REFUSALS_PER_SECOND_MAX = 50
const REFUSALS_BURST = 100
/**
 * CPU budget for one member's requests across all topics: sustained share of a core, and burst in ms. The burst is
 * sized for the flow sync during a failover, which takes one second for a node with a million connections.
 */
export const CPU_SHARE = 0.05
export const CPU_MS_MAX = 2_000
/** Maximum members with rate limit state. The oldest entry is evicted. */
const RATES_MAX = 2_048
/**
 * How long a member's requests keep running after its last connection closes. The delay is needed because, when a
 * connection is replaced, the old connection's close event may arrive before the new connection's open event.
 */
const GONE_MS = 250

export type RpcFailure = RpcError | 'unreachable' | 'too late'
export type RpcOutcome = { ok: true; content: Uint8Array } | { ok: false; failure: RpcFailure; text: string }
type Done = (outcome: RpcOutcome) => void

/** Sends the response to a request. Call it once, at any time. Later calls are ignored. */
export type Reply = (answer: { ok: true; content: Uint8Array } | { ok: false; text: string }) => void
/**
 * Request handler for a topic. If it throws, the caller receives a `failed` error. `signal` is aborted when the caller
 * stops waiting. CPU time spent before the handler returns is charged to the caller automatically.
 */
export type RpcCallback = (
  from: string,
  content: Uint8Array,
  reply: Reply,
  signal: AbortSignal,
  cpuAccount: CpuAccount,
) => void

interface RpcOptions {
  ownId: string
  now: () => number
  /** Sends a frame to the member, or starts a dial if there is no connection. */
  transmit: (to: string, frame: Uint8Array) => Offer
  /** Called when RPC no longer needs a connection to the member. */
  released: (id: string) => void
  /** Returns this thread's CPU time, ms. If absent, as in simulations, CPU accounting is off. */
  processorMs?: (() => number) | undefined
}

interface Registration {
  readonly answerer: RpcCallback
  /** Maximum request size. */
  readonly bytesMax: number
}

interface PendingRequest {
  readonly seq: number
  readonly to: string
  readonly deadlineMs: number
  readonly done: Done
  sent: boolean
  /** Cancels the handler of a request from this node to itself. Undefined for other requests. */
  readonly work: AbortController | undefined
  /** Maximum response size. */
  readonly bytesMax: number
}

interface Served {
  readonly from: string
  /** Time at which the handler is canceled. */
  untilMs: number
  /** The caller's deadline. `untilMs` equals this value while the caller is connected. */
  readonly deadlineMs: number
  readonly work: AbortController
}

interface Rates {
  readonly requests: TokenBucket
  readonly refusals: TokenBucket
  /** In ms of CPU time. The cost is known only after the work, so a member can overdraw it. */
  readonly processor: TokenBucket
}

export class RpcEndpoint {
  readonly counters: RpcCounters = zeroRpcCounters()
  readonly #ownId: string
  readonly #now: () => number
  readonly #released: (id: string) => void
  readonly #outbox: RpcOutbox
  readonly #processorMs: () => number
  readonly #answerers = new Map<string, Registration>()
  readonly #asked = new Map<number, PendingRequest>()
  readonly #askedOf = new Tally()
  readonly #served = new Map<string, Served>()
  readonly #servedFor = new Tally()
  readonly #rates = new Map<string, Rates>()
  #seq = 0
  /** Earliest time at which a timeout can expire. */
  #dueMs = Infinity

  constructor({ ownId, now, transmit, released, processorMs = () => 0 }: RpcOptions) {
    this.#processorMs = processorMs
    this.#ownId = ownId
    this.#now = now
    this.#released = released
    this.#outbox = new RpcOutbox(transmit)
  }

  // -- client side ----------------------------------------------------------------------------------------------------

  /**
   * Sends a request to a member. `done` is called once, possibly before this method returns. The payload is not copied,
   * so it must not be modified until it is sent.
   * @param bytesMax maximum response size; a member that exceeds it is disconnected
   */
  ask(
    to: string,
    topic: string,
    content: Uint8Array,
    timeoutMs: number,
    done: Done,
    bytesMax: number = RPC_BYTES_MAX,
  ): void {
    this.counters.questionsAsked++
    const rejectionReason = this.#rejectionReason(to, topic, content)
    if (rejectionReason !== undefined) {
      this.counters.questionsUnanswered++
      return done({ ok: false, failure: 'refused', text: rejectionReason })
    }
    this.#seq = (this.#seq + 1) >>> 0
    const seq = this.#seq
    const waitMs = Math.round(Math.min(RPC_TIMEOUT_MS_MAX, Math.max(1, timeoutMs)))
    const untilMs = this.#now() + waitMs
    const work = to === this.#ownId ? new AbortController() : undefined
    this.#asked.set(seq, { seq, to, deadlineMs: untilMs, done, sent: false, work, bytesMax })
    this.#soon(untilMs)
    this.#askedOf.add(to)
    if (work !== undefined) return this.#askMyself(seq, topic, content, work.signal)
    const frame = encodeRpc({ kind: 'question', seq, timeoutMs: waitMs, topic, content })
    if (!this.#outbox.add(to, { frame, untilMs, seq })) {
      return this.#settle(seq, { ok: false, failure: 'refused', text: 'the send queue is full' })
    }
    this.#pump(to)
  }

  #rejectionReason(to: string, topic: string, content: Uint8Array): string | undefined {
    if (!isTopic(topic)) return `${topic} is not a valid topic name`
    if (content.length > RPC_BYTES_MAX)
      return `the request is ${content.length} bytes, over the limit of ${RPC_BYTES_MAX}`
    if (this.#askedOf.of(to) >= PENDING_PER_PEER_MAX) return 'too many outstanding requests to this peer'
    return this.#asked.size >= PENDING_MAX ? 'too many outstanding requests' : undefined
  }

  #askMyself(seq: number, topic: string, content: Uint8Array, signal: AbortSignal): void {
    const answered = this.#answerers.get(topic)
    if (answered === undefined) {
      return this.#settle(seq, { ok: false, failure: 'no handler', text: `no handler for topic ${topic}` })
    }
    const reply: Reply = (answer) => {
      if (this.#asked.get(seq)?.to !== this.#ownId) return
      if (answer.ok && answer.content.length <= RPC_BYTES_MAX) return this.#settle(seq, answer)
      this.counters.questionsFailed++
      this.#settle(seq, {
        ok: false,
        failure: 'failed',
        text: answer.ok ? tooLong('response', answer.content) : answer.text,
      })
    }
    call(answered.answerer, this.#ownId, new Uint8Array(content), reply, signal, NO_CPU_ACCOUNT)
  }

  #settle(seq: number, outcome: RpcOutcome): void {
    const asked = this.#asked.get(seq)
    if (asked === undefined) return
    this.#asked.delete(seq)
    this.#askedOf.remove(asked.to)
    if (outcome.ok) this.counters.questionsAnswered++
    else {
      this.counters.questionsUnanswered++
      asked.work?.abort()
    }
    asked.done(outcome)
  }

  // -- server side ----------------------------------------------------------------------------------------------------

  /**
   * Registers the handler for a topic and returns a function that unregisters it. Throws if the topic already has a
   * handler.
   * @param bytesMax maximum request size; a member that exceeds it is disconnected
   */
  serve(topic: string, answerer: RpcCallback, bytesMax: number = RPC_BYTES_MAX): () => void {
    if (!isTopic(topic)) throw new Error(`${topic} is not a valid topic name`)
    if (this.#answerers.has(topic)) throw new Error(`topic ${topic} already has a handler`)
    const answered = { answerer, bytesMax }
    this.#answerers.set(topic, answered)
    return () => {
      if (this.#answerers.get(topic) === answered) this.#answerers.delete(topic)
    }
  }

  /** @returns a reason to disconnect the member, if any */
  #serve(
    from: string,
    { seq, topic, timeoutMs, content }: Extract<RpcMessage, { kind: 'question' }>,
  ): string | undefined {
    this.counters.questionsReceived++
    const rates = this.#ratesOf(from)
    // Apply the rate limits before sending any response, even a `no handler` error.
    if (!rates.requests.take(this.#now()) || !rates.processor.has(this.#now(), 0)) {
      this.refuse(from, seq)
      return undefined
    }
    const untilMs = this.#now() + timeoutMs
    const key = `${from} ${seq}`
    if (this.#served.has(key)) return undefined
    const answered = this.#answerers.get(topic)
    if (answered === undefined) {
      this.counters.questionsUnknown++
      this.#decline(from, seq, untilMs, 'no handler', `no handler for topic ${topic}`)
      return undefined
    }
    if (content.length > answered.bytesMax) return tooLong(`${topic} request`, content, answered.bytesMax)
    if (this.#servedFor.of(from) >= SERVED_PER_PEER_MAX || this.#served.size >= SERVED_MAX) {
      this.refuse(from, seq)
      return undefined
    }
    const work = new AbortController()
    this.#served.set(key, { from, untilMs, deadlineMs: untilMs, work })
    this.#soon(untilMs)
    this.#servedFor.add(from)
    const reply: Reply = (answer) => {
      if (this.#unserve(key) === undefined) return
      if (answer.ok && answer.content.length <= RPC_BYTES_MAX) {
        this.counters.answersGiven++
        return this.#respond(from, untilMs, { kind: 'answer', seq, content: answer.content })
      }
      this.counters.questionsFailed++
      this.#decline(from, seq, untilMs, 'failed', answer.ok ? tooLong('response', answer.content) : answer.text)
    }
    let spentMs = 0
    const add = (ms: number): void => {
      spentMs += ms
      rates.processor.charge(this.#now(), ms)
      this.counters.questionsProcessorMs += ms
      this.counters.slowestRequestMs = Math.max(this.counters.slowestRequestMs, spentMs)
    }
    let isWorking = false
    const cpuAccount: CpuAccount = {
      add,
      work: (act) => {
        if (isWorking) return act()
        isWorking = true
        const beganMs = this.#processorMs()
        try {
          return act()
        } finally {
          isWorking = false
          add(this.#processorMs() - beganMs)
        }
      },
    }
    cpuAccount.work(() => call(answered.answerer, from, content, reply, work.signal, cpuAccount))
    return undefined
  }

  /** Rejects a request from a member that is over a limit. */
  refuse(from: string, seq: number): void {
    this.counters.questionsRefused++
    const nowMs = this.#now()
    if (!this.#ratesOf(from).refusals.take(nowMs)) return
    this.#decline(from, seq, nowMs + RPC_TIMEOUT_MS_MAX, 'refused', 'too many requests')
  }

  #decline(to: string, seq: number, untilMs: number, error: RpcError, text: string): void {
    this.#respond(to, untilMs, { kind: 'error', seq, error, text })
  }

  #respond(to: string, untilMs: number, message: RpcMessage): void {
    if (this.#outbox.add(to, { frame: encodeRpc(message), untilMs, seq: undefined })) this.#pump(to)
    else this.counters.answersDropped++
  }

  /** Removes a request from the in-progress set. Returns undefined if the caller is no longer waiting. */
  #unserve(key: string): Served | undefined {
    const served = this.#served.get(key)
    if (served === undefined) return undefined
    this.#served.delete(key)
    this.#servedFor.remove(served.from)
    return served
  }

  /** Sets when this member's in-progress requests are canceled, capped at each request's deadline. */
  #workFor(id: string, untilMs: number): void {
    if (this.#servedFor.of(id) === 0) return
    for (const served of this.#served.values()) {
      if (served.from !== id) continue
      served.untilMs = Math.min(served.deadlineMs, untilMs)
      this.#soon(served.untilMs)
    }
  }

  #ratesOf(from: string): Rates {
    const known = this.#rates.get(from)
    if (known !== undefined) return known
    const rates = {
      requests: new TokenBucket(REQUESTS_PER_SECOND_MAX, REQUESTS_BURST),
      refusals: new TokenBucket(REFUSALS_PER_SECOND_MAX, REFUSALS_BURST),
      processor: new TokenBucket(1_000 * CPU_SHARE, CPU_MS_MAX),
    }
    setNewest(this.#rates, from, rates, RATES_MAX)
    return rates
  }

  // -- network events -------------------------------------------------------------------------------------------------

  /** @returns a reason to disconnect the member, if any */
  received(from: string, message: RpcMessage): string | undefined {
    if (message.kind === 'question') return this.#serve(from, message)
    const asked = this.#asked.get(message.seq)
    if (asked?.to !== from) {
      this.counters.answersUnmatched++
      return undefined
    }
    if (message.kind === 'error') {
      this.#settle(message.seq, { ok: false, failure: message.error, text: message.text })
      return undefined
    }
    const { content } = message
    const excess = content.length > asked.bytesMax ? tooLong('response', content, asked.bytesMax) : undefined
    this.#settle(
      message.seq,
      excess === undefined ? { ok: true, content } : { ok: false, failure: 'failed', text: excess },
    )
    return excess
  }

  /** Called when a connection to the member is established. */
  connected(id: string): void {
    this.#workFor(id, Infinity)
    this.#pump(id)
  }

  /** Called when the last connection to the member closes. Responses in flight are lost. */
  closed(id: string): void {
    this.#giveUp(id, ({ sent }) => sent, 'unreachable', 'the connection closed before the response arrived')
    this.#workFor(id, this.#now() + GONE_MS)
    this.#pump(id)
  }

  /** Called when the member cannot be dialed. */
  unreachable(id: string): void {
    this.#outbox.drop(id)
    this.#giveUp(id, () => true, 'unreachable', 'cannot connect to the peer')
  }

  #giveUp(id: string, which: (asked: PendingRequest) => boolean, failure: RpcFailure, text: string): void {
    if (this.#askedOf.of(id) === 0) return
    const over = [...this.#asked.values()].filter((asked) => asked.to === id && which(asked))
    for (const { seq } of over) this.#settle(seq, { ok: false, failure, text })
  }

  #pump(to: string): void {
    const { sent, nowhere } = this.#outbox.pump(to, this.#now())
    for (const seq of sent) {
      const asked = this.#asked.get(seq)
      if (asked !== undefined) asked.sent = true
    }
    if (nowhere) this.#giveUp(to, (asked) => !asked.sent, 'unreachable', 'no address is known for the peer')
  }

  // -- timers ---------------------------------------------------------------------------------------------------------

  /** Whether frames are queued for the member. */
  isWaitingFor(id: string): boolean {
    return this.#outbox.has(id)
  }

  get dueMs(): number {
    return Math.min(this.#dueMs, this.#outbox.dueMs)
  }

  sweep(nowMs: number): void {
    for (const id of this.#outbox.expired(nowMs)) this.#released(id)
    for (const [key, { untilMs }] of this.#served) if (nowMs >= untilMs) this.#unserve(key)?.work.abort()
    for (const id of this.#outbox.stuck(nowMs)) this.#pump(id)
    for (const { seq, deadlineMs, sent } of this.#asked.values()) {
      if (nowMs < deadlineMs) continue
      if (sent) this.#settle(seq, { ok: false, failure: 'too late', text: 'the request timed out' })
      else this.#settle(seq, { ok: false, failure: 'unreachable', text: 'the connection attempt timed out' })
    }
    this.#outbox.recomputeDue()
    this.#dueMs = Infinity
    for (const { deadlineMs } of this.#asked.values()) this.#soon(deadlineMs)
    for (const { untilMs } of this.#served.values()) this.#soon(untilMs)
  }

  #soon(atMs: number): void {
    if (atMs < this.#dueMs) this.#dueMs = atMs
  }

  /** Fails all pending requests and cancels all handlers on shutdown. */
  stop(): void {
    this.#outbox.clear()
    for (const { work } of this.#served.values()) work.abort()
    this.#served.clear()
    this.#answerers.clear()
    for (const { seq } of this.#asked.values()) {
      this.#settle(seq, { ok: false, failure: 'unreachable', text: 'this node is stopping' })
    }
  }
}

/**
 * Calls a handler and turns exceptions into error responses, so that a peer cannot crash the daemon by triggering a
 * handler bug.
 */
function call(answerer: RpcCallback, ...[from, content, reply, signal, cpuAccount]: Parameters<RpcCallback>): void {
  try {
    answerer(from, content, reply, signal, cpuAccount)
  } catch (error) {
    reply({ ok: false, text: String(error) })
  }
}

function tooLong(what: string, { length }: Uint8Array, most = RPC_BYTES_MAX): string {
  return `the ${what} is ${length} bytes, over the limit of ${most}`
}

/** Counters by id. Entries are deleted when they reach zero. */
class Tally {
  readonly #counts = new Map<string, number>()

  of(id: string): number {
    return this.#counts.get(id) ?? 0
  }

  add(id: string): void {
    this.#counts.set(id, this.of(id) + 1)
  }

  remove(id: string): void {
    const count = this.of(id) - 1
    if (count > 0) this.#counts.set(id, count)
    else this.#counts.delete(id)
  }
}

// -- send queue -------------------------------------------------------------------------------------------------------

/** Result of a send attempt: sent, channel full, dial in progress, or no known address. */
export type Offer = 'taken' | 'full' | 'no link' | 'nowhere'

interface Waiting {
  readonly frame: Uint8Array
  /** Time at which the frame expires. */
  readonly untilMs: number
  /** Sequence number if the frame is a request. Undefined for a response. */
  readonly seq: number | undefined
}

interface Queue {
  frames: Waiting[]
  bytes: number
  /** Number of queued frames that are responses. */
  answers: number
  /** Time of the next retry after the channel was full. Infinity while waiting for a connection. */
  retryAtMs: number
}

/** Retry delay for a full channel: a fraction of a LAN round trip to a busy peer. */
const RETRY_MS = 5
/** Maximum queued bytes, in total and per member. */
const BYTES_MAX = 16 * 1_048_576
const BYTES_PER_PEER_MAX = 2 * 1_048_576
/** Maximum queued response bytes. The remaining queue space is reserved for this node's requests. */
const ANSWER_BYTES_MAX = 12 * 1_048_576
/**
 * Maximum queued responses per member, in case a member sends requests and never reads the responses. The value is
 * higher than the limit on concurrent requests per member.
 */
export const RESPONSES_PER_PEER_MAX = 64

/**
 * Queue of RPC frames that wait for a connection or for send buffer space. The RPC channel does not signal when space
 * is free, so a rejected frame is retried after a short delay.
 */
class RpcOutbox {
  readonly #transmit: (to: string, frame: Uint8Array) => Offer
  readonly #queues = new Map<string, Queue>()
  #bytes = 0
  #responseBytes = 0
  /** Earliest time at which a retry or expiry can be due. */
  #dueMs = Infinity

  constructor(transmit: (to: string, frame: Uint8Array) => Offer) {
    this.#transmit = transmit
  }

  has(id: string): boolean {
    return this.#queues.has(id)
  }

  /** Queues a frame. Returns false if the queue is full. */
  add(id: string, waiting: Waiting): boolean {
    const queue = this.#queues.get(id) ?? { frames: [], bytes: 0, answers: 0, retryAtMs: Infinity }
    const size = waiting.frame.length
    if (this.#bytes + size > BYTES_MAX || queue.bytes + size > BYTES_PER_PEER_MAX) return false
    if (waiting.seq === undefined) {
      if (queue.answers >= RESPONSES_PER_PEER_MAX || this.#responseBytes + size > ANSWER_BYTES_MAX) return false
    }
    queue.frames.push(waiting)
    this.#count(queue, waiting, 1)
    this.#queues.set(id, queue)
    this.#soon(waiting.untilMs)
    return true
  }

  #count(queue: Queue, { frame, seq }: Waiting, sign: 1 | -1): void {
    const bytes = sign * frame.length
    queue.bytes += bytes
    this.#bytes += bytes
    if (seq !== undefined) return
    queue.answers += sign
    this.#responseBytes += bytes
  }

  #soon(atMs: number): void {
    if (atMs < this.#dueMs) this.#dueMs = atMs
  }

  /**
   * Sends as many queued frames as possible. Returns the sequence numbers of the requests sent, and whether the member
   * has no known address.
   */
  pump(id: string, nowMs: number): { sent: number[]; nowhere: boolean } {
    const sent: number[] = []
    const queue = this.#queues.get(id)
    for (;;) {
      const first = queue?.frames[0]
      if (queue === undefined || first === undefined) break
      const offer = nowMs < first.untilMs ? this.#transmit(id, first.frame) : 'taken'
      queue.retryAtMs = offer === 'full' ? nowMs + RETRY_MS : Infinity
      this.#soon(queue.retryAtMs)
      if (offer === 'nowhere') {
        this.drop(id)
        return { sent, nowhere: true }
      }
      if (offer !== 'taken') return { sent, nowhere: false }
      queue.frames.shift()
      this.#count(queue, first, -1)
      if (first.seq !== undefined && nowMs < first.untilMs) sent.push(first.seq)
    }
    this.#queues.delete(id)
    return { sent, nowhere: false }
  }

  drop(id: string): void {
    const queue = this.#queues.get(id)
    if (queue === undefined) return
    for (const waiting of queue.frames) this.#count(queue, waiting, -1)
    this.#queues.delete(id)
  }

  /** Members whose channel was full and whose retry is due. */
  stuck(nowMs: number): string[] {
    return [...this.#queues].filter(([, { retryAtMs }]) => nowMs >= retryAtMs).map(([id]) => id)
  }

  /** Drops expired frames. Returns the members whose queues became empty. */
  expired(nowMs: number): string[] {
    const over: string[] = []
    for (const [id, queue] of this.#queues) {
      const isOver = ({ untilMs }: Waiting): boolean => nowMs >= untilMs
      const late = queue.frames.filter(isOver)
      if (late.length === 0) continue
      for (const waiting of late) this.#count(queue, waiting, -1)
      queue.frames = queue.frames.filter((waiting) => !isOver(waiting))
      if (queue.frames.length === 0) over.push(id)
    }
    for (const id of over) this.#queues.delete(id)
    return over
  }

  /**
   * Time of the next retry or expiry. May be too early if the frame was sent meanwhile. `recomputeDue` recomputes it
   * exactly.
   */
  get dueMs(): number {
    return this.#dueMs
  }

  /** Recomputes `dueMs`. Call it after processing all due work. */
  recomputeDue(): void {
    this.#dueMs = Infinity
    for (const { frames, retryAtMs } of this.#queues.values()) {
      this.#soon(retryAtMs)
      for (const { untilMs } of frames) this.#soon(untilMs)
    }
  }

  clear(): void {
    this.#queues.clear()
    this.#bytes = 0
    this.#responseBytes = 0
    this.#dueMs = Infinity
  }
}
