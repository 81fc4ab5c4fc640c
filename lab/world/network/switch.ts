/** The world's Ethernet switches, and the faults that make them drop or delay frames. */
import { u32 } from '../../../system/ip/bytes.ts'
import type { Scheduler } from '../time/scheduler.ts'

/** A frame's way through one switch. */
export interface Hop {
  /** The machine that sent the frame. A router keeps this name. */
  from: string
  /** The machine or router that is about to receive the frame. */
  to: string
  /** Name of the switch. */
  via: string
  /** Whether the router has forwarded the frame from or to a VIP or floating IP, as it does for clients. */
  isClientPath?: boolean
}

type Origin = Pick<Hop, 'from' | 'isClientPath'>

/** Returns true to drop a frame. */
export type DropRule = (hop: Hop, frame: Uint8Array) => boolean

/** A random fault of one machine's ports. */
export interface Impairment {
  machine: string
  /** Draws the extra delay of a frame. Infinity loses the frame. */
  delayMs: () => number
}

/** What all switches of a world share. */
export class Fabric {
  readonly #rules = new Set<DropRule>()
  readonly #impairments = new Set<Impairment>()
  /** Sees every frame, for packet traces. */
  observer: ((hop: Hop, frame: Uint8Array, isDropped: boolean) => void) | undefined

  /** @returns a function that ends the fault */
  drop(rule: DropRule): () => void {
    this.#rules.add(rule)
    return () => void this.#rules.delete(rule)
  }

  /** Whether a fault drops every such frame. It changes no state, and ignores random loss. */
  drops(hop: Hop, frame: Uint8Array): boolean {
    for (const rule of this.#rules) if (rule(hop, frame)) return true
    return false
  }

  /** @returns a function that ends the fault */
  impair(impairment: Impairment): () => void {
    this.#impairments.add(impairment)
    return () => void this.#impairments.delete(impairment)
  }

  drawDelayMs(sender: Port, receiver: Port): number {
    let sumMs = 0
    for (const { machine, delayMs } of this.#impairments)
      if (machine === sender.owner || machine === receiver.owner) sumMs += delayMs()
    return sumMs
  }
}

export interface Port {
  /** Name of the machine or router. */
  readonly owner: string
  readonly mac: Uint8Array
  receive(frame: Uint8Array, from: string): void
}

export class Switch {
  readonly name: string
  readonly #scheduler: Scheduler
  readonly #fabric: Fabric
  readonly #latencyMs: number
  /** By the last four bytes of the MAC, which are unique in a world. */
  readonly #ports = new Map<number, Port>()

  constructor(name: string, scheduler: Scheduler, fabric: Fabric, latencyMs: number) {
    this.name = name
    this.#scheduler = scheduler
    this.#fabric = fabric
    this.#latencyMs = latencyMs
  }

  plug(port: Port): void {
    this.#ports.set(u32(port.mac, 2), port)
  }

  /** Returns the port with the MAC at the start of `bytes`. */
  portOf(bytes: Uint8Array): Port | undefined {
    return this.#ports.get(u32(bytes, 2))
  }

  send(sender: Port, frame: Uint8Array, origin: Origin = { from: sender.owner }): void {
    if ((frame[0]! & 1) === 0) return this.#deliver(sender, this.portOf(frame), frame, origin)
    for (const port of this.#ports.values()) if (port !== sender) this.#deliver(sender, port, frame.slice(), origin)
  }

  #deliver(sender: Port, port: Port | undefined, frame: Uint8Array, { from, isClientPath = false }: Origin): void {
    if (port === undefined) return
    const hop = { from, to: port.owner, via: this.name, isClientPath }
    const delayMs = this.#fabric.drops(hop, frame) ? Infinity : this.#fabric.drawDelayMs(sender, port)
    const isDropped = delayMs === Infinity
    this.#fabric.observer?.(hop, frame, isDropped)
    if (!isDropped) this.#scheduler.after(this.#latencyMs + delayMs, () => port.receive(frame, from))
  }
}
