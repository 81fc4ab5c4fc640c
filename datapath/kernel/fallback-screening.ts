/** Mirrors a snapshot's services, access lists and bans into the fallback programs (include/fallback-screening.h). */
import { bitCount } from '../../system/ip/bytes.ts'
import { ipBytes, isIpv6Text } from '../../system/ip/ip-text.ts'
import { errno } from '../../system/linux/libc.ts'
import { portPrefixes } from '../linux/node-ports.ts'
import type { Snapshot } from '../snapshot.ts'
import * as at from './fallback-layout.generated.ts'
import { bpfError } from './loader/bpf-errors.ts'
import { Entries, HashMap } from './loader/bpf-maps.ts'

export type Screening = Pick<Snapshot, 'services' | 'access' | 'nodeSources' | 'bans'>

/** An entry of the trie. The key is `SET ADDRESS/LENGTH`, which is cheaper to compare than to encode. */
type Entry = readonly [key: string, value: number]

const EVERYBODY = ['0.0.0.0/0', '::/0']
const SET_BITS = 32
/** The address and the protocol, which precede a service's port. */
const SERVICE_BITS = 48

const firstSetOf = (list: number): number => at.SET_FIRST_LIST + list * at.LIST_SETS

function clients(set: number, blocks: readonly string[]): Entry[] {
  return blocks.map((block) => [`${set + Number(isIpv6Text(block))} ${block}`, 0])
}

/** In the order of writing, so that a service never refers to a list that is still missing. */
const PARTS: Record<keyof Screening, (screening: Screening) => Entry[]> = {
  bans: ({ bans = [] }) => clients(at.SET_BANS, bans),
  nodeSources: ({ nodeSources = [] }) => clients(at.SET_NODES, nodeSources),
  access: ({ access = [] }) =>
    access.flatMap(({ allow = EVERYBODY, deny = [] }, list) => [
      ...clients(firstSetOf(list) + at.LIST_DENY, deny),
      ...clients(firstSetOf(list) + at.LIST_ALLOW, allow),
    ]),
  services: ({ services }) =>
    services.flatMap(({ address = 0, protocol, port: first, lastPort: last = first, access }) =>
      portPrefixes({ port: first, last }).map(({ port, mask }): Entry => {
        const words = [address >>> 16, address & 0xffff, protocol, port].map((word) => word.toString(16))
        const key = `${at.SET_SERVICES} ${words.join(':')}::/${SERVICE_BITS + bitCount(mask)}`
        return [key, access === undefined ? at.NO_LIST : firstSetOf(access)]
      }),
    ),
}
const NAMES = Object.keys(PARTS) as (keyof Screening)[]

/** Writes only the differences, because each entry takes a system call. */
export class ScreeningMap {
  readonly #entry = new Entries(1, at.PREFIX.bytes, 4)
  #map: HashMap | undefined
  #wanted: Screening = { services: [] }
  /** The entries in the map, and the part of a snapshot that they are complete for. */
  #written = new Map<keyof Screening, { of?: unknown; entries: Map<string, number> }>()

  /**
   * Switches to a new eBPF map and fills it. The previous map is left unchanged.
   * @throws HostError E_NO_BPF
   */
  fill(fd: number): void {
    this.#map = new HashMap(fd)
    this.#written.clear()
    this.replace(this.#wanted)
  }

  /** @throws HostError E_NO_BPF if a map update fails, in which case the next call retries it */
  replace(wanted: Screening): void {
    this.#wanted = wanted
    if (this.#map === undefined) return
    for (const name of NAMES) {
      const written = this.#written.getOrInsertComputed(name, () => ({ entries: new Map() }))
      if (written.of === wanted[name]) continue
      written.of = null
      this.#write(this.#map, written.entries, new Map(PARTS[name](wanted)))
      written.of = wanted[name]
    }
  }

  /** Stops updating the eBPF map, which loaded programs keep using. */
  release(): void {
    this.#map = undefined
  }

  #write(map: HashMap, written: Map<string, number>, wanted: ReadonlyMap<string, number>): void {
    const refused = () => bpfError({ what: 'cannot update eBPF map prefixes', errno: errno() })
    for (const [key, value] of wanted) {
      if (written.get(key) === value) continue
      if (!map.addOne(this.#encode(key, value), 0)) throw refused()
      written.set(key, value)
    }
    for (const key of written.keys()) {
      if (wanted.has(key)) continue
      if (!map.removeOne(this.#encode(key, 0), 0)) throw refused()
      written.delete(key)
    }
  }

  #encode(key: string, value: number): Entries {
    const [set, text, length] = key.split(/[ /]/u) as [string, string, string?]
    const address = ipBytes(text)
    const { keys, values } = this.#entry
    keys.bytes.fill(0).set(address, at.PREFIX.words)
    keys.view.setUint32(at.PREFIX.bits, SET_BITS + Number(length ?? 8 * address.length), true)
    keys.view.setUint32(at.PREFIX.set, Number(set), true)
    values.view.setUint32(0, value, true)
    return this.#entry
  }
}
