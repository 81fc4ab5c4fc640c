/** Writes `struct early_exit` (layout.h), by which the eBPF programs recognize traffic that is for no service. */
import { swap32 } from '../../../system/ip/bytes.ts'
import { PROTOCOL_UDP } from '../../../system/ip/protocols.ts'
import type { ServiceIndex } from '../../rules/service-index.ts'
import type { Mapping } from '../loader/bpf-maps.ts'
import { ADDRESS_BITS, EARLY_EXIT, ticksOf } from './layout.ts'

export class EarlyExit {
  readonly #memory: Mapping
  #services: ServiceIndex | undefined

  constructor(memory: Mapping) {
    this.#memory = memory
  }

  /** Call it before the programs get the services. Ports are never removed, because connections outlive services. */
  addPorts(services: ServiceIndex): void {
    if (services === this.#services) return
    this.#services = services
    const { bytes } = this.#memory
    for (const { protocol, port, lastPort = port } of services.sorted) {
      for (let bit = 2 * port + Number(protocol === PROTOCOL_UDP); bit <= 2 * lastPort + 1; bit += 2)
        bytes[EARLY_EXIT.ports + (bit >>> 3)]! |= 1 << (bit & 7)
    }
  }

  /** Call it before the programs get the addresses. */
  addAddresses(addresses: readonly { address: number }[]): void {
    for (const { address } of addresses) {
      const bit = Math.imul(swap32(address), 0x9e37_79b1) >>> (32 - ADDRESS_BITS)
      this.#memory.bytes[EARLY_EXIT.addresses + (bit >>> 3)]! |= 1 << (bit & 7)
    }
  }

  /** Enables the early exit for another second. */
  renew(nowMs: number): void {
    // A restarted daemon may not know the services of its translated connections yet.
    if (this.#services === undefined || this.#services.sorted.length === 0) return
    Atomics.store(this.#memory.words, EARLY_EXIT.renewed / 4, ticksOf(nowMs, nowMs))
  }
}
