/**
 * Counts packets that wg-ingress.bpf.c drops because it cannot add an Ethernet header for the WireGuard ingress device.
 * The program may have been loaded by an earlier daemon, so it is located by its tc filter position. If its maps are
 * inaccessible, the count stays 0.
 */
import { close } from '../../system/linux/libc.ts'
import { Entries, HashMap } from './loader/bpf-maps.ts'
import { mapsOf } from './loader/program-info.ts'
import { filterProgram } from './loader/tc-filter.ts'

/** tc priority of the program on the WireGuard device. wireguard.ts attaches the program. */
export const WG_INGRESS_PRIORITY = 1
const COUNT_BYTES = 8
/** The counter is the program's only global variable. libbpf prefixes the map name with the object name. */
const MAP_SUFFIX = '.bss'

export class WgIngressDrops {
  readonly #map = new HashMap(-1)
  readonly #count = new Entries(1, 4, COUNT_BYTES)
  #fd = -1
  #program: number | undefined
  #last = 0

  /** Locates the program and its counter map. `ifindex` is the WireGuard device, or 0 if there is none. */
  follow(ifindex: number): void {
    const program = ifindex === 0 ? undefined : filterProgram({ ifindex, priority: WG_INGRESS_PRIORITY })
    if (program === this.#program) return
    this.close()
    this.#program = program
    if (program === undefined) return
    for (const { fd, name } of mapsOf(program)) {
      if (name.endsWith(MAP_SUFFIX) && this.#fd < 0) this.#fd = fd
      else close(fd)
    }
    this.#map.use(this.#fd)
    this.#last = this.#read()
  }

  /** Returns the number of packets dropped since the last call. */
  grown(): number {
    if (this.#fd < 0) return 0
    const now = this.#read()
    const grown = now - this.#last
    this.#last = now
    return grown
  }

  close(): void {
    if (this.#fd >= 0) close(this.#fd)
    this.#fd = -1
    this.#program = undefined
  }

  #read(): number {
    if (this.#fd < 0 || !this.#map.find(this.#count, 0)) return 0
    const { view } = this.#count.values
    return view.getUint32(0, true) + view.getUint32(4, true) * 0x1_0000_0000
  }
}
