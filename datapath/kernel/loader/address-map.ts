/** IPv4 address maps for the tunnel programs in fallback.bpf.c and udp.bpf.c. */
import { isIPv4 } from 'node:net'
import { ipBytes } from '../../../system/ip/ip-text.ts'
import { Entries, HashMap } from './bpf-maps.ts'
import { bpfError } from './bpf-errors.ts'
import { HostError } from '../../../system/errors.ts'
import { errno } from '../../../system/linux/libc.ts'

/** Maximum addresses per map. The kernel allocates memory only for entries in use. */
export const ADDRESS_MAP_ENTRIES_MAX = 4_096

/**
 * A set of IPv4 addresses, each with an optional port. While an eBPF map is open, the set is mirrored into that map.
 * Only the differences are written, so an unchanged address is never missing from the map during an update.
 */
export class AddressMap {
  readonly #name: string
  readonly #entry = new Entries(1, 4, 4)
  readonly #map = new HashMap(-1)
  #wanted = new Map<string, number>()
  #isOpen = false

  constructor(name: string) {
    this.#name = name
  }

  /**
   * Switches to a new eBPF map and fills it with the current addresses. The previous map is left unchanged.
   * @throws HostError E_NO_BPF
   */
  fill(fd: number): void {
    this.#map.use(fd)
    this.#isOpen = true
    for (const [address, port] of this.#wanted) this.#put(address, port)
  }

  /**
   * Replaces the set of addresses.
   * @param addresses a list of addresses, or a map from address to port
   * @throws HostError E_HOST_PLAN for an invalid address or too many addresses, in which case nothing has changed.
   * E_NO_BPF if a map update fails, in which case the next call retries it.
   */
  replace(addresses: readonly string[] | ReadonlyMap<string, number>): void {
    const wanted =
      addresses instanceof Map ? addresses : new Map((addresses as readonly string[]).map((one) => [one, 0]))
    if (wanted.size > ADDRESS_MAP_ENTRIES_MAX) {
      throw new HostError(
        'E_HOST_PLAN',
        `too many addresses for eBPF map ${this.#name}: ${wanted.size} (limit ${ADDRESS_MAP_ENTRIES_MAX})`,
        'Split the cluster, or configure fewer VIPs.',
      )
    }
    const changed = [...wanted].filter(([address, port]) => this.#wanted.get(address) !== port)
    const removed = [...this.#wanted.keys()].filter((address) => !wanted.has(address))
    for (const [address] of changed) addressBytes(address)

    // Remove first, so that a full map has space for the additions.
    for (const address of removed) {
      this.#remove(address)
      this.#wanted.delete(address)
    }
    for (const [address, port] of changed) {
      this.#put(address, port)
      this.#wanted.set(address, port)
    }
  }

  /** Stops updating the eBPF map, which loaded programs keep using. The address set is kept for the next `fill`. */
  release(): void {
    this.#isOpen = false
  }

  #put(address: string, port: number): void {
    this.#entry.keys.bytes.set(addressBytes(address))
    this.#entry.values.view.setUint16(0, port)
    if (this.#isOpen && !this.#map.addOne(this.#entry, 0)) throw this.#refused('add an entry to')
  }

  #remove(address: string): void {
    this.#entry.keys.bytes.set(addressBytes(address))
    if (this.#isOpen && !this.#map.removeOne(this.#entry, 0)) throw this.#refused('remove an entry from')
  }

  #refused(what: string): HostError {
    return bpfError({ what: `cannot ${what} eBPF map ${this.#name}`, errno: errno() })
  }
}

/**
 * Parses an IPv4 address into bytes in network order.
 * @throws HostError E_HOST_PLAN if the text is not an IPv4 address
 */
export function addressBytes(address: string): Uint8Array<ArrayBuffer> {
  if (!isIPv4(address)) {
    throw new HostError(
      'E_HOST_PLAN',
      `${address} is not an IPv4 address`,
      'Use dotted-decimal notation, such as 192.0.2.1.',
    )
  }
  return ipBytes(address)
}
