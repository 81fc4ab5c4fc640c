/**
 * Tells the eBPF programs on which interface the clients of each VIP arrive, so that redirected packets enter the stack
 * there too (docs/design/delivery.md). The entries share the `asymmetric` map with reverse-paths.ts.
 */
import { ipNumber } from '../../system/ip/ip-text.ts'
import type { HostInterface, VipLink } from '../host/plan.ts'
import { Entries, HashMap } from '../kernel/loader/bpf-maps.ts'
import { REVERSE_PATH } from './layout.generated.ts'

/** The key ends after the interface, which is 0, and the destination. */
const KEY_BITS = 64
const VALUE_BYTES = 4

export class VipLinks {
  readonly #map: HashMap
  readonly #entry = new Entries(1, REVERSE_PATH.bytes, VALUE_BYTES)
  readonly #written = new Map<string, VipLink>()

  constructor(fd: number) {
    this.#map = new HashMap(fd)
  }

  of(address: string): VipLink | undefined {
    return this.#written.get(address)
  }

  /**
   * A change that the kernel rejects is repeated by the next call.
   * @param nics in the order of `links` in the `delivery` map
   */
  write(links: readonly VipLink[], nics: readonly HostInterface[]): void {
    for (const link of links) {
      const place = nics.findIndex(({ ifindex }) => ifindex === link.ifindex)
      if (this.#map.addOne(this.#encode(link.address, place), 0)) this.#written.set(link.address, link)
    }
    const wanted = new Set(links.map(({ address }) => address))
    for (const address of this.#written.keys()) {
      if (!wanted.has(address) && this.#map.removeOne(this.#encode(address, 0), 0)) this.#written.delete(address)
    }
  }

  #encode(address: string, place: number): Entries {
    const { keys, values } = this.#entry
    keys.view.setUint32(REVERSE_PATH.bits, KEY_BITS, true)
    keys.view.setUint32(REVERSE_PATH.destination, ipNumber(address))
    values.view.setUint32(0, place, true)
    return this.#entry
  }
}
