/**
 * One connection between two simulated daemons: two endpoints, one pipe per direction, and the kernel's behavior. A
 * killed process closes its sockets with FIN, and an aborted connection sends a RST. A running host answers a segment
 * for a closed socket with a RST. A pipe carries frames, the connection's opening (`open`) and its orderly close
 * (`fin`). There are two delivery models.
 *
 * The stream model is TCP as gossip experiences it. Nothing is lost or reordered, but a lost segment is retransmitted
 * after 200 ms, with exponential backoff, and blocks all later data. The sender also stops if no ACKs return, so a
 * one-way link failure blocks both directions. Fast retransmit is not modeled, because gossip frames are too far apart
 * to produce three duplicate ACKs in time.
 *
 * In the datagram model, each frame is independently delayed, lost, duplicated or reordered. This deliberately violates
 * the ordering guarantee of the network interface, because the protocol core must tolerate it.
 */
import type { Channel, NetworkHandlers, PeerConnection } from '../../gossip/network.ts'
import { doubledMs } from '../../system/backoff.ts'
import type { Conditions } from './conditions.ts'
import type { ProcessLoop } from './process-loop.ts'
import type { Traffic } from './traffic.ts'
import type { VirtualClock } from './virtual-clock.ts'

export type NetworkModel = 'streams' | 'datagrams'

export interface Fabric {
  readonly model: NetworkModel
  readonly clock: VirtualClock
  readonly conditions: Conditions
  readonly traffic: Traffic
  readonly frames: FramePool
}

/** A daemon that holds an end. */
export interface Owner {
  readonly host: number
  readonly id: string
  readonly loop: ProcessLoop
  readonly handlers: NetworkHandlers
  /** Open ends of the daemon. */
  readonly ends: Set<End>
}

/** Connects two daemons: the dialler's end is open at once, the other's with the first sign that reaches it. */
export function connectDaemons(fabric: Fabric, dialler: Owner, listener: Owner, address: string, from: string): End {
  const near = new End(fabric, dialler, listener.id, address, 'outbound')
  const far = new End(fabric, listener, dialler.id, from, 'inbound')
  near.join(far)
  far.join(near)
  near.begin()
  return near
}

export class End implements PeerConnection {
  readonly peer: string
  readonly address: string
  readonly direction: 'inbound' | 'outbound'
  readonly #fabric: Fabric
  readonly #owner: Owner
  /** The other end. Set by `join`, before anything happens. */
  other!: End
  #pipe!: Pipe
  /** Whether the daemon knows of the connection. */
  #announced: boolean
  /** Whether the socket is open, as this host's kernel sees it. */
  #open = true
  /** Whether the daemon itself ended the connection, or was ended: it wants to hear nothing more than that it is closed. */
  #given = false

  constructor(fabric: Fabric, owner: Owner, peer: string, address: string, direction: 'inbound' | 'outbound') {
    this.#fabric = fabric
    this.#owner = owner
    this.peer = peer
    this.address = address
    this.direction = direction
    this.#announced = direction === 'outbound'
    owner.ends.add(this)
  }

  join(other: End): void {
    const { model, clock, conditions, traffic } = this.#fabric
    const [from, to] = [this.#owner.host, other.#owner.host]
    const parts: PipeParts = { clock, conditions, traffic, from, to, arrive: (parcel) => other.#arrive(parcel) }
    this.other = other
    this.#pipe = model === 'streams' ? new StreamPipe(parts) : new DatagramPipe(parts)
  }

  begin(): void {
    this.#pipe.send({ type: 'open' })
  }

  send(channel: Channel, frame: Uint8Array): boolean {
    // A copy: the sender may use its buffer again.
    return this.#open && this.#pipe.send({ type: 'frame', channel, frame: this.#fabric.frames.copyOf(frame) })
  }

  abort(_reason: string): void {
    if (this.#given) return
    this.#given = true
    const { clock } = this.#fabric
    clock.at(clock.now(), () => this.#owner.loop.input(() => this.#owner.handlers.closed(this)))
    if (!this.#open) return
    this.#leaveOpen()
    this.#reset()
  }

  /** Closes the socket in order, as the kernel does when the process is gone. */
  finish(): void {
    this.#given = true
    if (!this.#open) return
    this.#leaveOpen()
    this.#pipe.send({ type: 'fin' })
  }

  /** Drops the socket, as the host is off: nobody says anything any more, and after a start nobody remembers. */
  vanish(): void {
    this.#given = true
    this.#leaveOpen()
    this.#pipe.discard()
  }

  /** Takes a segment that has reached this host. */
  #arrive(parcel: Parcel): void {
    if (!this.#open) {
      this.#reset()
      return
    }
    this.#announce()
    if (parcel.type === 'fin') this.#closedByOther()
    if (parcel.type !== 'frame') return
    const { loop, handlers } = this.#owner
    loop.input(() => {
      if (!this.#given) handlers.frame(this, parcel.channel, parcel.frame)
      // A second copy of a datagram may be under way.
      if (this.#fabric.model === 'streams') this.#fabric.frames.giveBack(parcel.frame)
    })
  }

  #announce(): void {
    if (this.#announced) return
    this.#announced = true
    const { loop, handlers } = this.#owner
    loop.input(() => handlers.opened(this))
  }

  #closedByOther(): void {
    if (!this.#open) return
    this.#leaveOpen()
    this.#pipe.discard()
    this.other.#pipe.discard()
    if (!this.#announced) return
    this.#owner.loop.input(() => {
      if (this.#given) return
      this.#given = true
      this.#owner.handlers.closed(this)
    })
  }

  /** Sends a RST, once; it may be lost, and the next segment from there causes another one. */
  #reset(): void {
    const { clock, conditions, traffic } = this.#fabric
    const [from, to] = [this.#owner.host, this.other.#owner.host]
    traffic.control(from, to)
    if (conditions.isLost(from, to)) return
    clock.at(this.#pipe.controlArrivalMs(), () => {
      if (!conditions.isBlocked(from, to)) this.other.#closedByOther()
    })
  }

  /** Closes the socket; what it has sent is still under way. */
  #leaveOpen(): void {
    this.#open = false
    this.#owner.ends.delete(this)
  }
}

type Parcel = { type: 'open' } | { type: 'frame'; channel: Channel; frame: Uint8Array } | { type: 'fin' }

interface Pipe {
  /** Sends a parcel. False: the lane is full. */
  send(parcel: Parcel): boolean
  /** Drops everything that is still under way. */
  discard(): void
  /** When a packet without data that is sent now arrives, ms: not before those ahead of it. */
  controlArrivalMs(): number
}

interface PipeParts {
  clock: VirtualClock
  conditions: Conditions
  traffic: Traffic
  from: number
  to: number
  arrive: (parcel: Parcel) => void
}

/** Timeout of the first retransmission (RFC 6298, with Linux' minimum, TCP_RTO_MIN), and its ceiling (TCP_RTO_MAX). */
export const RETRANSMIT_MS = 200
const RETRANSMIT_MAX_MS = 120_000
/** Most retransmissions of one frame. At a loss of 1 this is for ever. */
const RETRANSMITS_MAX = 16
/** Bytes that a lane takes while the peer acknowledges nothing. */
const CHANNEL_BYTES_MAX = 262_144

interface Waiting {
  parcel: Parcel
  readyMs: number
}

class StreamPipe implements Pipe {
  readonly #parts: PipeParts
  #queue: Waiting[] = []
  readonly #queuedBytes: Record<Channel, number> = { probe: 0, bulk: 0, ask: 0 }
  #scheduled = false
  /** Retransmissions in a row of the segment at the head that found the way blocked. */
  #tries = 0
  #lastReadyMs = 0
  #lastOnWireMs = 0
  /** Since when the other direction brings no acknowledgements, as far as this side has noticed. */
  #unacknowledgedSinceMs = Infinity
  #discarded = false

  constructor(parts: PipeParts) {
    this.#parts = parts
  }

  send(parcel: Parcel): boolean {
    const { clock, conditions, traffic, from, to } = this.#parts
    if (parcel.type === 'frame') {
      if (this.#queuedBytes[parcel.channel] >= CHANNEL_BYTES_MAX) return false
      this.#queuedBytes[parcel.channel] += parcel.frame.length
    }
    let readyMs = clock.now() + conditions.delayMs(from, to)
    this.#lastOnWireMs = Math.max(this.#lastOnWireMs, readyMs)
    const firstMs = RETRANSMIT_MS + conditions.farRoundTripMs(from, to)
    let losses = 0
    while (losses < RETRANSMITS_MAX && conditions.isLost(from, to)) readyMs += backoffMs(losses++, firstMs)
    if (parcel.type === 'frame') traffic.sent(from, parcel.frame.length, losses + 1)
    else traffic.control(from, to)
    this.#lastReadyMs = Math.max(this.#lastReadyMs, readyMs)
    this.#queue.push({ parcel, readyMs: this.#lastReadyMs })
    if (!this.#scheduled) this.#wake(this.#lastReadyMs)
    return true
  }

  discard(): void {
    this.#discarded = true
    this.#queue = []
  }

  controlArrivalMs(): number {
    const { clock, conditions, from, to } = this.#parts
    return Math.max(clock.now() + conditions.delayMs(from, to), this.#lastOnWireMs)
  }

  #wake(atMs: number): void {
    this.#scheduled = true
    this.#parts.clock.at(atMs, () => {
      this.#scheduled = false
      this.#advance()
    })
  }

  /** Delivers what is ready, unless the way is blocked: then the head is retransmitted, ever more seldom. */
  #advance(): void {
    const { clock, conditions, traffic, from, to, arrive } = this.#parts
    while (this.#queue.length > 0 && !this.#discarded) {
      const nowMs = clock.now()
      const { parcel, readyMs } = this.#queue[0]!
      if (readyMs > nowMs) return this.#wake(readyMs)
      if (conditions.isBlocked(from, to) || this.#isUnacknowledged(nowMs)) {
        return this.#wake(nowMs + backoffMs(this.#tries++, RETRANSMIT_MS + conditions.farRoundTripMs(from, to)))
      }
      this.#tries = 0
      this.#queue.shift()
      if (parcel.type === 'frame') {
        this.#queuedBytes[parcel.channel] -= parcel.frame.length
        traffic.received(from, to, parcel.frame.length)
      }
      arrive(parcel)
    }
  }

  /**
   * Whether acknowledgements have been missing for too long. What was sent in the first 200 ms of a blocked way back does
   * arrive; then only retransmissions are sent.
   */
  #isUnacknowledged(nowMs: number): boolean {
    const { conditions, from, to } = this.#parts
    if (!conditions.isBlocked(to, from)) {
      this.#unacknowledgedSinceMs = Infinity
      return false
    }
    this.#unacknowledgedSinceMs = Math.min(this.#unacknowledgedSinceMs, nowMs)
    return nowMs - this.#unacknowledgedSinceMs >= RETRANSMIT_MS
  }
}

class DatagramPipe implements Pipe {
  readonly #parts: PipeParts
  #discarded = false

  constructor(parts: PipeParts) {
    this.#parts = parts
  }

  send(parcel: Parcel): boolean {
    const { conditions, traffic, from, to } = this.#parts
    const copies = parcel.type === 'frame' && conditions.random() < conditions.weather.duplicates ? 2 : 1
    if (parcel.type === 'frame') traffic.sent(from, parcel.frame.length, copies)
    else traffic.control(from, to)
    for (let copy = 0; copy < copies; copy++) if (!conditions.isLost(from, to)) this.#carry(parcel)
    return true
  }

  discard(): void {
    this.#discarded = true
  }

  controlArrivalMs(): number {
    const { clock, conditions, from, to } = this.#parts
    return clock.now() + conditions.delayMs(from, to)
  }

  #carry(parcel: Parcel): void {
    const { clock, conditions, traffic, from, to, arrive } = this.#parts
    const { reordered, reorderMs } = conditions.weather
    const held = reordered > 0 && conditions.random() < reordered ? conditions.random() * reorderMs : 0
    clock.at(clock.now() + conditions.delayMs(from, to) + held, () => {
      if (this.#discarded || conditions.isBlocked(from, to)) return
      if (parcel.type === 'frame') traffic.received(from, to, parcel.frame.length)
      arrive(parcel)
    })
  }
}

/** Wait for a retransmission: that for the first one · 2^k, at most two minutes. */
function backoffMs(tries: number, firstMs: number): number {
  return doubledMs([firstMs, RETRANSMIT_MAX_MS], tries)
}

/** Sizes of buffers, which are powers of two, from 2^8 on. */
const LEAST_BITS = 8
const SIZES = 16
/** Most free buffers kept of each size. */
const FREE_MAX = 4_096

/**
 * Buffers for frames under way, used again and again. Ten thousand frames a second, each in a buffer of its own outside the
 * heap, would have the collector go through the whole heap every few seconds, and that of a large cluster is a gigabyte. A
 * buffer that is not given back (its daemon was killed before it read it) is left to the collector.
 */
export class FramePool {
  readonly #free: Uint8Array[][] = Array.from({ length: SIZES }, () => [])

  /** A copy of the frame, to be given back. */
  copyOf(frame: Uint8Array): Uint8Array {
    const place = classOf(frame.length)
    const whole = this.#free[place]?.pop() ?? new Uint8Array(2 ** (place + LEAST_BITS))
    const copy = whole.subarray(0, frame.length)
    copy.set(frame)
    return copy
  }

  /** Takes a copy back: nobody may look at it from now on. */
  giveBack(copy: Uint8Array): void {
    const free = this.#free[classOf(copy.length)]
    if (free !== undefined && free.length < FREE_MAX) free.push(new Uint8Array(copy.buffer))
  }
}

function classOf(bytes: number): number {
  return Math.max(0, 32 - Math.clz32(Math.max(0, bytes - 1)) - LEAST_BITS)
}
