/**
 * An in-memory `Network` for hosts in one process. Frames are copied and delivered in order with a constant latency.
 */
import type { Clock, DialOutcome, Channel, Network, NetworkHandlers, PeerConnection } from '../../gossip/network.ts'

/** Number of bytes that a lane holds before it refuses more. */
const CHANNEL_BYTES_MAX = 1_048_576

/** The world that all nodes of a network in memory share. */
export class MemoryWorld {
  readonly clock: Clock
  readonly latencyMs: number
  readonly listening = new Map<string, MemoryNetwork>()
  readonly #cuts = new Set<string>()
  readonly #waiting: (() => void)[] = []

  constructor(clock: Clock, latencyMs = 1) {
    this.clock = clock
    this.latencyMs = latencyMs
  }

  /** Lets nothing pass from `a` to `b`. */
  cut(a: string, b: string): void {
    this.#cuts.add(`${a}>${b}`)
  }

  heal(): void {
    this.#cuts.clear()
    for (const run of this.#waiting.splice(0)) run()
  }

  isCut(a: string, b: string): boolean {
    return this.#cuts.has(`${a}>${b}`) || this.#cuts.has(`${b}>${a}`)
  }

  /** Runs something after one latency, or once the cut is healed. It is not in order with what is under way: see End. */
  later(from: string, to: string, run: () => void): void {
    this.clock.schedule(this.clock.now() + this.latencyMs, () => {
      if (this.isCut(from, to)) this.#waiting.push(() => this.later(from, to, run))
      else run()
    })
  }
}

export class MemoryNetwork implements Network {
  readonly id: string
  readonly address: string
  readonly key: string
  readonly world: MemoryWorld
  readonly ends = new Set<End>()
  handlers: NetworkHandlers | undefined

  constructor(world: MemoryWorld, id: string, address: string, key = '') {
    this.world = world
    this.id = id
    this.address = address
    this.key = key
  }

  start(handlers: NetworkHandlers): Promise<void> {
    this.handlers = handlers
    this.world.listening.set(this.address, this)
    return Promise.resolve()
  }

  dial(address: string, timeoutMs: number, done: (outcome: DialOutcome) => void): void {
    const { clock, latencyMs } = this.world
    const answer = (afterMs: number, outcome: DialOutcome): void =>
      void clock.schedule(clock.now() + afterMs, () => done(outcome))
    if (this.world.isCut(this.address, address)) return answer(timeoutMs, { ok: false, failure: 'unreachable' })
    clock.schedule(clock.now() + latencyMs, () => {
      const target = this.world.listening.get(address)
      if (this.handlers === undefined) return done({ ok: false, failure: 'unreachable' })
      if (target === undefined) return answer(latencyMs, { ok: false, failure: 'refused' })
      if (target.id === this.id) return answer(latencyMs, { ok: false, failure: 'self' })
      if (target.key !== this.key) {
        target.handlers?.unknownPeer(this.address.split(':')[0]!, 'another key')
        return answer(latencyMs, { ok: false, failure: 'key' })
      }
      const near = new End(this, target, 'outbound', address)
      const far = new End(target, this, 'inbound', this.address)
      near.far = far
      far.far = near
      // The dialler's answer is scheduled first: nothing that the far end sends may arrive before the dialler has its connection.
      answer(latencyMs, { ok: true, connection: near })
      target.handlers?.opened(far)
    })
  }

  stop(): Promise<void> {
    for (const end of this.ends) end.abort('stopped')
    this.world.listening.delete(this.address)
    this.handlers = undefined
    return Promise.resolve()
  }
}

class End implements PeerConnection {
  readonly peer: string
  readonly address: string
  readonly direction: 'inbound' | 'outbound'
  far: End | undefined
  readonly #own: MemoryNetwork
  readonly #other: MemoryNetwork
  /** Frames that were sent and are not delivered yet, in order. The end of the connection queues behind them. */
  readonly #underWay: ({ channel: Channel; bytes: Uint8Array } | 'end')[] = []
  #open = true

  constructor(own: MemoryNetwork, other: MemoryNetwork, direction: 'inbound' | 'outbound', address: string) {
    this.#own = own
    this.#other = other
    this.peer = other.id
    this.direction = direction
    this.address = address
    own.ends.add(this)
  }

  send(channel: Channel, frame: Uint8Array): boolean {
    const held = this.#underWay.reduce(
      (sum, one) => sum + (one !== 'end' && one.channel === channel ? one.bytes.length : 0),
      0,
    )
    if (!this.#open || held + frame.length > CHANNEL_BYTES_MAX) return false
    this.#queue({ channel, bytes: frame.slice() })
    return true
  }

  abort(_reason: string): void {
    if (!this.#open) return
    this.#end()
    this.#queue('end')
  }

  #queue(item: { channel: Channel; bytes: Uint8Array } | 'end'): void {
    this.#underWay.push(item)
    // Each arrival takes whatever is first in the queue, so that frames held up by a cut do not overtake each other.
    this.#own.world.later(this.#own.address, this.#other.address, () => this.far?.arrive(this.#underWay.shift()!))
  }

  arrive(item: { channel: Channel; bytes: Uint8Array } | 'end'): void {
    if (!this.#open) return
    if (item === 'end') this.#end()
    else this.#own.handlers?.frame(this, item.channel, item.bytes)
  }

  #end(): void {
    this.#open = false
    this.#own.ends.delete(this)
    this.#own.handlers?.closed(this)
  }
}
