/** Writes the `overrides` map (delivery-layout.h), which selects the address at which the firewall sees a client. */
import { ipBytes, ipNumber } from '../../system/ip/ip-text.ts'
import { Entries, HashMap } from '../kernel/loader/bpf-maps.ts'
import { OVERRIDE_ANCHOR, OVERRIDE_BLOCKED, OVERRIDE_KEEP, OVERRIDE_KEY } from './layout.generated.ts'

const VALUES = {
  none: 0,
  keep: OVERRIDE_KEEP,
  anchor: OVERRIDE_ANCHOR,
  'keep-blocked': OVERRIDE_KEEP | OVERRIDE_BLOCKED,
  'anchor-blocked': OVERRIDE_ANCHOR | OVERRIDE_BLOCKED,
}
export type OverrideAction = keyof typeof VALUES

/** The flows of one interface, address and service slot. */
export interface OverrideScope {
  ifindex: number
  /** A VIP, or the node IP for all alias addresses. */
  address: string
  slot: number
}

export interface Override {
  /** ADDRESS/LENGTH. The longest matching prefix applies. */
  clients: string
  action: OverrideAction
}

interface Written {
  overrides: readonly Override[] | undefined
  /** The value of each key, which is stored as Latin-1 text. Undefined for an earlier daemon's entry. */
  entries: Map<string, number | undefined>
}

/** Shared by all calls, because native memory is never freed. The value buffer also receives keys. */
const entry = new Entries(1, OVERRIDE_KEY.bytes, OVERRIDE_KEY.bytes)
const key = Buffer.alloc(OVERRIDE_KEY.bytes)
const map = new HashMap(-1)

export class OverrideMap {
  /** Half of the map, because new entries are added before the old ones are removed. */
  readonly capacity: number
  readonly #fd: number
  readonly #scopes = new Map<string, Written>()

  /** Takes over the entries of an earlier daemon. */
  constructor(fd: number, entriesMax: number) {
    this.#fd = fd
    this.capacity = entriesMax / 2
    map.use(fd)
    // No entry has this key, so the listing starts at the first one.
    entry.keys.bytes.fill(0)
    while (map.findNextKey(entry)) {
      key.set(entry.values.bytes.subarray(0, OVERRIDE_KEY.bytes))
      this.#written(scopeText()).entries.set(key.toString('latin1'), undefined)
      entry.keys.bytes.set(key)
    }
  }

  /** Whether the scope is known to have exactly these overrides. */
  has(scope: OverrideScope, overrides: readonly Override[]): boolean {
    const written = this.#scopes.get(select(scope))
    return written === undefined ? overrides.length === 0 : written.overrides === overrides
  }

  /**
   * Replaces the entries of a scope. Longer prefixes are added first and removed last, so that a client whose action
   * stays the same never gets that of an enclosing prefix.
   * @returns false if the map or the kernel has no space for them
   */
  set(scope: OverrideScope, overrides: readonly Override[]): boolean {
    const written = this.#written(select(scope))
    const wanted = new Map(overrides.map(({ clients, action }) => [keyOf(clients), VALUES[action]]))
    written.overrides = undefined
    map.use(this.#fd)
    for (const text of [...wanted.keys()].toSorted(shortestFirst).toReversed()) {
      const value = wanted.get(text)!
      if (written.entries.get(text) === value) continue
      load(text)
      entry.values.view.setUint32(0, value, true)
      if (!map.addOne(entry, 0)) return false
      written.entries.set(text, value)
    }
    this.#remove(
      written,
      [...written.entries.keys()].filter((text) => !wanted.has(text)),
    )
    written.overrides = overrides
    return true
  }

  /** Removes the entries of all other scopes. */
  keepOnly(scopes: readonly OverrideScope[]): void {
    const kept = new Set(scopes.map(select))
    for (const [text, written] of this.#scopes) {
      if (kept.has(text)) continue
      this.#remove(written, [...written.entries.keys()])
      this.#scopes.delete(text)
    }
  }

  #written(scope: string): Written {
    return this.#scopes.getOrInsertComputed(scope, () => ({ overrides: undefined, entries: new Map() }))
  }

  #remove({ entries }: Written, keys: readonly string[]): void {
    map.use(this.#fd)
    for (const text of keys.toSorted(shortestFirst)) {
      load(text)
      map.removeOne(entry, 0)
      entries.delete(text)
    }
  }
}

/** A key's length is below 256, so its first byte has all of it. */
function shortestFirst(a: string, b: string): number {
  return a.charCodeAt(OVERRIDE_KEY.bits) - b.charCodeAt(OVERRIDE_KEY.bits)
}

/** Writes a scope into `key`, and returns that part of it. */
function select({ ifindex, address, slot }: OverrideScope): string {
  key.writeUInt32LE(ifindex, OVERRIDE_KEY.ifindex)
  key.writeUInt32BE(ipNumber(address), OVERRIDE_KEY.destination)
  key.writeUInt32LE(slot, OVERRIDE_KEY.slot)
  return scopeText()
}

function scopeText(): string {
  return key.toString('latin1', OVERRIDE_KEY.ifindex, OVERRIDE_KEY.client)
}

/** Returns the key of a prefix in the selected scope. */
function keyOf(clients: string): string {
  const [base, length] = clients.split('/')
  key.writeUInt32LE(8 * (OVERRIDE_KEY.client - OVERRIDE_KEY.ifindex) + Number(length), OVERRIDE_KEY.bits)
  key.fill(0, OVERRIDE_KEY.client).set(ipBytes(base!), OVERRIDE_KEY.client)
  return key.toString('latin1')
}

function load(text: string): void {
  key.write(text, 'latin1')
  entry.keys.bytes.set(key)
}
