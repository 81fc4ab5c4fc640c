/**
 * Counts a packet thread's open local connections by service slot, into the request meter's memory. The meter itself
 * cannot, because it forgets idle connections. Flows may exist before their service does, so they are counted by
 * address and port, and each such count follows its slot.
 */

/** The part of `ServiceIndex` in ../rules/service-index.ts that is needed here. */
interface Services {
  find(protocol: number, port: number, address: number): { slot?: number } | undefined
}

/** An address with more ports than this, as in a port range, keeps no record of ports without connections. */
const IDLE_PORTS_MAX = 64

export class ConnectionCounts {
  readonly #bySlot: Int32Array
  /** By address, then by protocol and port. */
  readonly #frontends = new Map<number, Map<number, { count: number; slot: number }>>()
  #services: Services | undefined

  /** @param bySlot shared with the other packet threads */
  constructor(bySlot: Int32Array) {
    this.#bySlot = bySlot
  }

  add(address: number, protocol: number, port: number, change: number): void {
    let ports = this.#frontends.get(address)
    if (ports === undefined) this.#frontends.set(address, (ports = new Map()))
    const key = (protocol << 16) | port
    let frontend = ports.get(key)
    if (frontend === undefined) ports.set(key, (frontend = { count: 0, slot: this.#slotOf(address, key) }))
    frontend.count += change
    Atomics.add(this.#bySlot, frontend.slot, change)
    if (frontend.count === 0 && ports.size > IDLE_PORTS_MAX) ports.delete(key)
  }

  setServices(services: Services): void {
    if (services === this.#services) return
    this.#services = services
    for (const [address, ports] of this.#frontends) {
      for (const [key, frontend] of ports) {
        const slot = this.#slotOf(address, key)
        Atomics.sub(this.#bySlot, frontend.slot, frontend.count)
        Atomics.add(this.#bySlot, slot, frontend.count)
        frontend.slot = slot
        if (frontend.count === 0) ports.delete(key)
      }
      if (ports.size === 0) this.#frontends.delete(address)
    }
  }

  #slotOf(address: number, key: number): number {
    return this.#services?.find(key >> 16, key & 0xffff, address)?.slot ?? 0
  }
}
