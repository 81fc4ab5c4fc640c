/**
 * Finds the service of a packet: first among the services of its destination address, then among those of all
 * addresses. The services are sorted by address, protocol and first port, and each address's part is searched by
 * bisection. The eBPF programs search the same list (../kernel/programs/include/services.h).
 */
import { isIpv6Number } from '../../system/ip/ipv6-number.ts'
import type { SnapshotService } from '../snapshot.ts'

/** Stands for the address of services that have none. */
export const ANY_ADDRESS = 0

/** The services of one address in `ServiceIndex.sorted`. */
export interface ServiceRange {
  /** Position among the addresses, from 1 on. 0 for `ANY_ADDRESS`. */
  number: number
  first: number
  count: number
}

export class ServiceIndex {
  readonly source: readonly SnapshotService[]
  readonly sorted: readonly SnapshotService[]
  readonly #keys: Int32Array
  readonly #anyAddress: ServiceRange = { number: 0, first: 0, count: 0 }
  readonly #ranges = new Map([[ANY_ADDRESS, this.#anyAddress]])

  constructor(services: readonly SnapshotService[]) {
    this.source = services
    this.sorted = services.toSorted(
      (a, b) =>
        (a.address ?? ANY_ADDRESS) - (b.address ?? ANY_ADDRESS) ||
        keyOf(a.protocol, a.port) - keyOf(b.protocol, b.port),
    )
    this.#keys = Int32Array.from(this.sorted, ({ protocol, port }) => keyOf(protocol, port))
    for (const [first, { address = ANY_ADDRESS }] of this.sorted.entries()) {
      const range = this.#ranges.get(address)
      if (range === undefined) this.#ranges.set(address, { number: this.#ranges.size, first, count: 1 })
      else range.count++
    }
  }

  /** Returns the ranges in the order of their numbers. */
  ranges(): Iterable<ServiceRange> {
    return this.#ranges.values()
  }

  /** Whether the same addresses have services in another index, so that their ranges have the same numbers. */
  hasAddressesOf(other: ServiceIndex | undefined): boolean {
    if (other === this || other === undefined) return other === this
    return (
      other.#ranges.size === this.#ranges.size && this.#ranges.keys().every((address) => other.#ranges.has(address))
    )
  }

  /** Whether one of these services has a port that the other index lacks. */
  hasPortsBeyond(other: ServiceIndex): boolean {
    return this.sorted.some(({ protocol, port, lastPort = port, address = ANY_ADDRESS }) => {
      const found = other.find(protocol, port, address)
      return found === undefined || (found.lastPort ?? found.port) < lastPort
    })
  }

  rangeOf(address: number): ServiceRange | undefined {
    return this.#ranges.get(address)
  }

  find(protocol: number, port: number, address: number): SnapshotService | undefined {
    const hasAddresses = this.#ranges.size > 1
    const found = hasAddresses ? this.#search(this.#ranges.get(address), protocol, port) : undefined
    return found ?? this.#search(this.#anyAddress, protocol, port)
  }

  #search(range: ServiceRange | undefined, protocol: number, port: number): SnapshotService | undefined {
    if (range === undefined) return undefined
    const key = keyOf(protocol, port)
    let low = range.first
    for (let high = low + range.count; low < high;) {
      const middle = (low + high) >>> 1
      if (this.#keys[middle]! <= key) low = middle + 1
      else high = middle
    }
    if (low === range.first) return undefined
    const service = this.sorted[low - 1]!
    return service.protocol === protocol && port <= (service.lastPort ?? service.port) ? service : undefined
  }
}

/** Returns the index of the table that places a service's flows to an address. */
export function tableIndexOf({ table, ipv6Table = table }: SnapshotService, address: number): number {
  return isIpv6Number(address) ? ipv6Table : table
}

function keyOf(protocol: number, port: number): number {
  return (protocol << 16) | port
}
