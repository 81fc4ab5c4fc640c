/**
 * TCP as far as a load balancer can tell (RFC 9293): handshakes, sequence numbers, retransmission with Linux's timers,
 * and the rules for RSTs and challenge ACKs (RFC 5961). It has no congestion control, half-close or TIME_WAIT.
 */
import { TCP_ACK, TCP_FIN, TCP_RST, TCP_SYN } from '../../../datapath/packet/ip-view.ts'
import { doubledMs } from '../../../system/backoff.ts'
import { NO_DATA, type Segment, segmentOf, tcpFrame, type Tuple, tupleOf } from '../network/frames.ts'

const MSS = 1_360
const WINDOW = 65_535
const SYN_RTO_MS = 1_000
/** `TCP_TIMEOUT_MIN`: Linux repeats its first SYN this soon if the socket of an earlier connection answers it. */
const STALE_SOCKET_MS = 8
const RTO_MS = 204
const RTO_MS_MAX = 120_000
const SYN_RETRIES = 5
const RETRIES = 15
/** `tcp_invalid_ratelimit`: the minimum interval between ACKs for unacceptable segments without data. */
const CHALLENGE_MS = 500

export type TcpEnd = 'closed' | 'reset' | 'refused' | 'timeout' | 'aborted'

export interface TcpHost {
  send: (frame: Uint8Array) => void
  /** Whether a segment without a socket gets a RST. */
  mayReset: (address: number, isSyn: boolean) => boolean
  now: () => number
  after: (ms: number, task: () => void) => () => void
  random: () => number
}

export class Tcp {
  /** By port. A listener gets each connection when its handshake is complete. */
  readonly listeners = new Map<number, (socket: TcpSocket) => void>()
  readonly sockets = new Map<string, TcpSocket>()
  /** The health checks' connections that wait in the accept queue of a hung server. */
  readonly queued = new Set<{ address: number; port: number; sinceMs: number }>()
  readonly #host: TcpHost

  constructor(host: TcpHost) {
    this.#host = host
  }

  connect(tuple: Tuple): TcpSocket {
    return this.#open(tuple, undefined)
  }

  /** Closes a listener and resets its connections, as the death of its process does. */
  closePort(port: number): void {
    this.listeners.delete(port)
    for (const one of this.queued) if (one.port === port) this.queued.delete(one)
    for (const socket of this.sockets.values()) if (socket.tuple.localPort === port) socket.abort()
  }

  receive(frame: Uint8Array): void {
    const [tuple, segment] = [tupleOf(frame), segmentOf(frame)]
    const socket = this.sockets.get(keyOf(tuple))
    if (socket?.receive(segment) === true || segment.flags & TCP_RST) return
    const isSyn = (segment.flags & (TCP_SYN | TCP_ACK)) === TCP_SYN
    const accept = this.listeners.get(tuple.localPort)
    if (isSyn && accept !== undefined) {
      const opened = this.#open(tuple, segment)
      opened.onOpen = () => accept(opened)
    } else if (this.#host.mayReset(tuple.local, isSyn)) {
      const reset = isSyn
        ? { flags: TCP_RST | TCP_ACK, sequence: 0, ack: endOf(segment) }
        : { flags: TCP_RST, sequence: segment.ack, ack: 0 }
      this.#host.send(tcpFrame(tuple, { ...reset, data: NO_DATA }))
    }
  }

  #open(tuple: Tuple, syn: Segment | undefined): TcpSocket {
    const key = keyOf(tuple)
    const socket = new TcpSocket(this.#host, tuple, syn, () => this.sockets.delete(key))
    this.sockets.set(key, socket)
    return socket
  }
}

export class TcpSocket {
  readonly tuple: Tuple
  state: 'syn-sent' | 'syn-received' | 'established' | 'fin-wait' | 'last-ack' | 'closed'
  /** Time of the last write. */
  writtenMs: number | undefined
  onOpen: (() => void) | undefined
  onData: ((data: Uint8Array) => void) | undefined
  onEnd: ((how: TcpEnd) => void) | undefined
  readonly #host: TcpHost
  readonly #remove: () => void
  readonly #unacknowledged: Segment[] = []
  /** The segments that have arrived out of order, by sequence number. */
  readonly #early = new Map<number, Segment>()
  #sendNext: number
  #receiveNext = 0
  #owesAck = false
  #retries = 0
  #cancelTimer: (() => void) | undefined
  #challengedMs = -Infinity

  /** @param syn the peer's SYN, or undefined to send one */
  constructor(host: TcpHost, tuple: Tuple, syn: Segment | undefined, remove: () => void) {
    this.#host = host
    this.tuple = tuple
    this.#remove = remove
    this.#sendNext = Math.floor(host.random() * 2 ** 32)
    this.state = syn === undefined ? 'syn-sent' : 'syn-received'
    if (syn !== undefined) this.#receiveNext = endOf(syn)
    this.#queue(syn === undefined ? TCP_SYN : TCP_SYN | TCP_ACK, NO_DATA)
  }

  get unacknowledgedBytes(): number {
    return (this.#sendNext - (this.#unacknowledged[0]?.sequence ?? this.#sendNext)) >>> 0
  }

  write(data: Uint8Array): void {
    if (this.state !== 'established') return
    this.writtenMs = this.#host.now()
    for (let at = 0; at < data.length; at += MSS) this.#queue(TCP_ACK, data.subarray(at, at + MSS))
  }

  close(): void {
    if (this.state !== 'established') return this.abort()
    this.state = 'fin-wait'
    this.#queue(TCP_FIN | TCP_ACK, NO_DATA)
  }

  abort(): void {
    if (this.state === 'closed') return
    if (this.state !== 'syn-sent') this.#send(TCP_RST | TCP_ACK)
    this.#end('aborted')
  }

  /** Retransmits now and restarts the backoff, so that a run need not wait for a long timeout. */
  hurry(): void {
    this.#retries = 0
    if (this.#unacknowledged.length > 0) this.#retransmit()
  }

  /** @returns false if the segment must be answered with a RST */
  receive(segment: Segment): boolean {
    if (this.state === 'syn-sent') return this.#receiveSynAck(segment)
    const { flags, sequence, ack, data } = segment
    const offset = (sequence - this.#receiveNext) | 0
    const isInWindow = offset >= 0 && offset < WINDOW
    const isHalfOpen = this.state === 'syn-received'
    if (flags & TCP_RST) {
      if (offset === 0) this.#end('reset')
      else if (isInWindow) this.#challenge()
    } else if (isHalfOpen && flags & TCP_SYN && offset === -1) this.#transmit(this.#unacknowledged[0]!)
    else if (isHalfOpen && flags & TCP_ACK && ack !== this.#sendNext) return false
    else if (!isInWindow && (data.length > 0 || flags & TCP_FIN)) this.#send(TCP_ACK)
    else if (!isInWindow || flags & TCP_SYN || ((ack - this.#sendNext) | 0) > 0) this.#challenge()
    else if (flags & TCP_ACK) this.#accept(segment, offset === 0)
    return true
  }

  #receiveSynAck(segment: Segment): boolean {
    if (!(segment.flags & TCP_ACK)) return true
    if (segment.ack !== this.#sendNext) {
      if (this.#retries === 0) this.#arm(STALE_SOCKET_MS)
      return false
    }
    if (segment.flags & TCP_RST) this.#end('refused')
    else if (segment.flags & TCP_SYN) {
      this.#receiveNext = endOf(segment)
      this.#send(TCP_ACK)
      this.#acknowledged(segment.ack)
    }
    return true
  }

  #accept(segment: Segment, isInOrder: boolean): void {
    this.#acknowledged(segment.ack)
    if (this.state === 'closed' || endOf(segment) === segment.sequence) return
    this.#owesAck = true
    if (isInOrder) this.#consume(segment)
    else this.#early.set(segment.sequence, segment)
    if (this.#owesAck) this.#send(TCP_ACK)
  }

  #consume(segment: Segment): void {
    this.#early.delete(segment.sequence)
    this.#receiveNext = endOf(segment)
    if (segment.data.length > 0) this.onData?.(segment.data)
    if (segment.flags & TCP_FIN) this.#receiveFin()
    const next = this.#early.get(this.#receiveNext)
    if (next !== undefined && this.state !== 'closed') this.#consume(next)
  }

  #receiveFin(): void {
    if (this.state !== 'established') return this.#end('closed')
    this.state = 'last-ack'
    this.#queue(TCP_FIN | TCP_ACK, NO_DATA)
    this.#report('closed')
  }

  #acknowledged(ack: number): void {
    const queue = this.#unacknowledged
    const before = queue.length
    while (queue.length > 0 && ((ack - endOf(queue[0]!)) | 0) >= 0) queue.shift()
    if (queue.length === before) return
    this.#retries = 0
    this.#arm()
    if (this.state === 'last-ack' && queue.length === 0) this.#end('closed')
    if (!this.#isOpening) return
    this.state = 'established'
    this.onOpen?.()
  }

  get #isOpening(): boolean {
    return this.state === 'syn-sent' || this.state === 'syn-received'
  }

  #challenge(): void {
    if (this.#host.now() - this.#challengedMs < CHALLENGE_MS) return
    this.#challengedMs = this.#host.now()
    this.#send(TCP_ACK)
  }

  #queue(flags: number, data: Uint8Array): void {
    const segment = { flags, sequence: this.#sendNext, ack: 0, data }
    this.#sendNext = endOf(segment)
    if (this.#unacknowledged.push(segment) === 1) this.#arm()
    // After a timeout the congestion window is one segment, so new data waits for the retransmission.
    if (this.#retries === 0) this.#transmit(segment)
  }

  #arm(timeoutMs = doubledMs([this.#isOpening ? SYN_RTO_MS : RTO_MS, RTO_MS_MAX], this.#retries)): void {
    this.#cancelTimer?.()
    if (this.#unacknowledged.length === 0) return
    this.#cancelTimer = this.#host.after(timeoutMs, () => {
      if (this.#retries++ === (this.#isOpening ? SYN_RETRIES : RETRIES)) this.#end('timeout')
      else this.#retransmit()
    })
  }

  #retransmit(): void {
    for (const segment of this.#unacknowledged) this.#transmit(segment)
    this.#arm()
  }

  #send(flags: number): void {
    this.#transmit({ flags, sequence: this.#sendNext, ack: 0, data: NO_DATA })
  }

  #transmit(segment: Segment): void {
    this.#owesAck = false
    segment.ack = this.#receiveNext
    this.#host.send(tcpFrame(this.tuple, segment))
  }

  #end(how: TcpEnd): void {
    this.state = 'closed'
    this.#cancelTimer?.()
    this.#remove()
    this.#report(how)
  }

  #report(how: TcpEnd): void {
    const { onEnd } = this
    this.onEnd = undefined
    onEnd?.(how)
  }
}

function keyOf({ local, localPort, remote, remotePort }: Tuple): string {
  return String.fromCharCode(local >>> 16, local & 0xffff, localPort, remote >>> 16, remote & 0xffff, remotePort)
}

/** Returns the sequence number after a segment. */
function endOf({ flags, sequence, data }: Segment): number {
  return (sequence + data.length + (flags & (TCP_SYN | TCP_FIN) ? 1 : 0)) >>> 0
}
