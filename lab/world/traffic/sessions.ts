/** Clients that hold one TCP connection or UDP session. A session has survived if its last request is answered. */
import type { Connection } from '../../invariants/history.ts'
import { isExcused } from '../../invariants/outages.ts'
import type { TcpSocket } from '../machine/tcp.ts'
import { type Tuple, udpFrame } from '../network/frames.ts'
import { ATTEMPT_MS, type ClientMachine, type Destination, nameIn } from './client-machine.ts'
import { REQUEST, SUBSCRIBE } from './server.ts'

const INTERVAL_MS = 1_000
/** A UDP session begins when one backend has answered it for this long. */
const UDP_OPEN_MS = 3_000
/** A UDP session has moved when only other backends answer for this long. Flow sync then no longer moves it back. */
export const UDP_MOVED_MS = 30_000

/** `echo` sends requests, `receive` gets messages, and `idle` does neither. */
export type TcpKind = 'echo' | 'idle' | 'receive'

export interface Session {
  /** Undefined until a backend has answered. */
  readonly connection: Connection | undefined
  /** Makes a last request, and closes the session when it is answered. */
  finish(): void
}

export class TcpSession implements Session {
  connection: Connection | undefined
  readonly #socket: TcpSocket
  #isFinishing = false

  constructor(machine: ClientMachine, to: Destination, kind: TcpKind, onEnd: () => void) {
    const { stack, world } = machine
    const startedMs = world.scheduler.now()
    const socket = stack.tcp.connect(machine.allocate(to))
    this.#socket = socket
    const cancel = stack.after(ATTEMPT_MS, () => socket.abort())
    socket.onOpen = () => socket.write(kind === 'receive' ? SUBSCRIBE : REQUEST)
    socket.onEnd = (how) => {
      if (this.connection !== undefined) machine.ended(this.connection, how === 'timeout' ? 'hung' : 'reset')
      onEnd()
    }
    socket.onData = (data) => {
      cancel()
      this.connection ??= machine.opened(to, socket.tuple, kind, nameIn(data), startedMs)
      const { receivedMs: fromMs, stall } = this.connection
      const toMs = world.scheduler.now()
      if (kind !== 'idle' && toMs - fromMs > (stall ? stall.toMs - stall.fromMs : 0))
        this.connection.stall = { fromMs, toMs }
      this.connection.receivedMs = toMs
      if (kind === 'echo') stack.after(INTERVAL_MS, () => socket.write(REQUEST))
      if (!this.#isFinishing || socket.unacknowledgedBytes > 0) return
      socket.onData = undefined
      socket.onEnd = (how) => how === 'closed' && machine.release(socket.tuple)
      socket.close()
      machine.ended(this.connection, 'closed')
      onEnd()
    }
  }

  finish(): void {
    if (!this.#isFinishing) this.#socket.write(REQUEST)
    this.#isFinishing = true
  }
}

export class UdpSession implements Session {
  connection: Connection | undefined
  readonly #machine: ClientMachine
  readonly #to: Destination
  readonly #tuple: Tuple
  readonly #onEnd: () => void
  readonly #startedMs: number
  /** The backend that answered last, and since when it has. */
  #latest = { backend: '', sinceMs: 0 }
  /** Flow sync may rightly return the session to the backend that answered first, or that stood in for a failed one. */
  readonly #earlier = new Set<string>()
  /** Time of the first answer. */
  #answeredMs = Infinity
  #strayedMs = Infinity
  #state: 'open' | 'finishing' | 'ended' = 'open'

  constructor(machine: ClientMachine, to: Destination, onEnd: () => void) {
    this.#machine = machine
    this.#to = to
    this.#tuple = machine.allocate(to)
    this.#onEnd = onEnd
    this.#startedMs = machine.world.scheduler.now()
    machine.stack.udp.set(this.#tuple.localPort, ({ remote }, data) => {
      if (remote === this.#tuple.remote) this.#receive(nameIn(data), machine.world.scheduler.now())
    })
    this.#send()
  }

  finish(): void {
    if (this.#state !== 'open') return
    this.#state = 'finishing'
    if (this.connection === undefined) this.#end('closed')
  }

  #send(): void {
    if (this.#state === 'ended') return
    this.#machine.stack.send(udpFrame(this.#tuple, REQUEST))
    this.#machine.stack.after(INTERVAL_MS / 2, () => this.#send())
  }

  #receive(backend: string, nowMs: number): void {
    const previous = this.#latest
    this.#answeredMs = Math.min(this.#answeredMs, nowMs)
    if (backend !== previous.backend) this.#latest = { backend, sinceMs: nowMs }
    if (nowMs - this.#latest.sinceMs >= UDP_OPEN_MS)
      this.connection ??= this.#machine.opened(this.#to, this.#tuple, 'udp', backend, this.#startedMs)
    if (this.#earlier.size === 0) this.#earlier.add(backend)
    if (this.connection === undefined) return
    if (backend === this.connection.backend) {
      const stray = { ...this.connection, failedMs: this.#strayedMs }
      if (previous.backend !== backend && isExcused(stray, this.#machine.world.history.outages))
        this.#earlier.add(previous.backend)
      this.connection.receivedMs = nowMs
      this.#strayedMs = Infinity
      if (this.#state === 'finishing') this.#end('closed')
    } else if (this.#earlier.has(backend) || this.#wasFirst(backend)) this.#end('closed')
    else if (this.#strayedMs === Infinity) {
      this.#strayedMs = nowMs
      this.#machine.world.timeline.add('client', `${this.connection.label}: answered by ${backend}`)
    } else if (nowMs - this.#strayedMs >= UDP_MOVED_MS) this.#end('moved')
  }

  /** Whether a backend may have had the session first, while its answers were lost. */
  #wasFirst(backend: string): boolean {
    const start = { ...this.connection!, backend, receivedMs: this.#startedMs, failedMs: this.#startedMs + INTERVAL_MS }
    return this.#answeredMs > start.failedMs && isExcused(start, this.#machine.world.history.outages)
  }

  #end(how: 'closed' | 'moved'): void {
    this.#state = 'ended'
    this.#machine.stack.udp.delete(this.#tuple.localPort)
    if (this.connection !== undefined) this.#machine.ended(this.connection, how)
    this.#onEnd()
  }
}
