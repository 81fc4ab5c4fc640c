/**
 * Serializes the services, client filters and tables of a snapshot. The eBPF programs punt the new flows of a service
 * whose table does not fit. If the filters do not fit, they punt the new flows of all services, and if the service
 * list does not fit, all packets.
 */
import { PROTOCOL_TCP, PROTOCOL_UDP } from '../../../system/ip/protocols.ts'
import type { ClientFilter } from '../../rules/client-filters.ts'
import type { Routing } from '../../rules/routing.ts'
import { ANY_ADDRESS, type ServiceIndex } from '../../rules/service-index.ts'
import type { SnapshotService, SnapshotTable } from '../../snapshot.ts'
import type { MapMemory } from '../loader/bpf-maps.ts'
import type { CellStore } from './cell-store.ts'
import * as at from './layout.ts'
import { groupOf } from './sorted-lists.ts'

/** Half-open flows count toward the local limit only up to this fraction of it. See active-flows.ts. */
const HALF_OPEN_SHARE = 0.1
const OPTIONS = Object.entries(at.ENUM_TABLE_OPTION) as [keyof typeof at.ENUM_TABLE_OPTION, number][]

export class ServiceWriter {
  readonly #shared: MapMemory
  readonly #cells: CellStore
  /** The tables in the active buffer, and the indices of those that did not fit completely. */
  #tables: readonly SnapshotTable[] = []
  readonly #incomplete = new Set<number>()
  /** The tables that the last write changed. The other buffer does not have these changes yet. */
  #lastWritten: readonly number[] = []
  /** The parts in the cell store: those of each table, and the lists of services and filters. */
  readonly #parts: object[][] = []
  #lists: object[] = []

  constructor(shared: MapMemory, cells: CellStore) {
    this.#shared = shared
    this.#cells = cells
  }

  /**
   * Brings the inactive `struct config` at offset `base` up to date. The caller then activates it.
   * @returns the number of services whose new flows are punted
   */
  write(base: number, active: number, { services, filters, tables }: Routing): number {
    const { view } = this.#shared
    const { sorted } = services
    const before = this.#lists
    this.#lists = []
    const first = this.#retain(this.#lists, services, () => groupOf(serviceLists(services)))
    const access = this.#filters(filters.access)
    const bans = this.#filters(filters.bans)
    for (const part of before) this.#cells.release(part)
    const lacksFilters = access === undefined || bans === undefined
    const isUsable = first !== 0 && !lacksFilters
    const screens = isUsable && (!filters.isEmpty || tables.some(({ isRemote }) => isRemote))
    view.setUint32(base + at.CONFIG.services, first, true)
    view.setUint32(base + at.CONFIG.lacksFilters, Number(lacksFilters), true)
    // The two lists of the nodes' filter lie before `access`.
    view.setUint32(base + at.CONFIG.access, isUsable && access !== 0 ? access + 2 : 0, true)
    view.setUint32(base + at.CONFIG.bans, isUsable ? bans : 0, true)
    view.setUint32(base + at.CONFIG.screens, Number(screens), true)
    // If the lists do not fit, the tables make space for them.
    this.#writeTables(base, active, isUsable ? tables : [])
    if (!isUsable) return sorted.length
    if (this.#incomplete.size === 0 && tables.length <= at.TABLES) return 0
    const isPunted = (index: number): boolean => index >= at.TABLES || this.#incomplete.has(index)
    return sorted.filter(({ table, ipv6Table = table }) => isPunted(table) || isPunted(ipv6Table)).length
  }

  #writeTables(base: number, active: number, tables: readonly SnapshotTable[]): void {
    const offsetOf = (index: number): number => at.CONFIG.tables + index * at.TABLE.bytes
    for (const offset of this.#lastWritten.map(offsetOf)) {
      this.#shared.bytes.copyWithin(base + offset, active + offset, active + offset + at.TABLE.bytes)
    }
    const changed = [...this.#incomplete]
    const count = Math.min(at.TABLES, Math.max(tables.length, this.#tables.length))
    for (let index = 0; index < count; index++) {
      if (tables[index] !== this.#tables[index] && !this.#incomplete.has(index)) changed.push(index)
    }
    this.#tables = tables
    this.#incomplete.clear()
    this.#lastWritten = changed.filter((index) => index < tables.length).toSorted((a, b) => a - b)
    for (const index of changed) for (const part of this.#parts[index]?.splice(0) ?? []) this.#cells.release(part)
    for (const index of this.#lastWritten) {
      if (!this.#table(base + offsetOf(index), tables[index]!, (this.#parts[index] ??= []))) this.#incomplete.add(index)
    }
    // Only anycast UDP flows need the `settled` tables, so they get the space that is left.
    for (const index of this.#lastWritten.filter((one) => !this.#incomplete.has(one))) {
      const list = base + offsetOf(index) + at.TABLE.settled
      if (!this.#slots(list, tables[index]!.settled, this.#parts[index]!)) this.#incomplete.add(index)
    }
  }

  /** Stores a part, and adds it to `owner` for a later release. Returns its first cell, or 0 if it does not fit. */
  #retain(owner: object[], part: object, serialize: () => ArrayBufferView | undefined): number {
    const first = this.#cells.retain(part, serialize)
    if (first !== 0) owner.push(part)
    return first
  }

  /** Returns the first cell of a filter group, 0 if the group is empty, or undefined if it does not fit. */
  #filters(group: readonly ClientFilter[]): number | undefined {
    if (group.length === 0) return 0
    if (group.length > at.NO_ACCESS_LIST) return undefined
    const lists = () => group.flatMap(({ ipv4, ipv6 }) => [boundaryList(ipv4), boundaryList(ipv6)])
    return this.#retain(this.#lists, group, () => groupOf(lists())) || undefined
  }

  /** Returns false if the table's slots do not fit. */
  #table(slot: number, table: SnapshotTable, parts: object[]): boolean {
    const { view, bytes } = this.#shared
    const { localLimit, refusing = [], ramp = 1 } = table
    bytes.fill(0, slot, slot + at.TABLE.bytes)
    const isLimited = localLimit < 2 ** 31
    const halfOpenMax = isLimited ? Math.ceil(localLimit * HALF_OPEN_SHARE) : at.NO_LIMIT >>> 1
    view.setUint32(slot + at.TABLE.limit, isLimited ? Math.ceil(localLimit) : at.NO_LIMIT, true)
    view.setUint32(slot + at.TABLE.halfOpenMax, halfOpenMax, true)
    const options = OPTIONS.reduce((bits, [name, bit]) => (table[name] ? bits | bit : bits), 0)
    view.setUint32(slot + at.TABLE.options, options | ((at.RAMP_ONE * (1 - ramp)) << at.COLD_SHIFT), true)
    for (const member of refusing) {
      if (member < at.MEMBERS) bytes[slot + at.TABLE.refusing + (member >>> 3)]! |= 1 << (member & 7)
    }
    const isLoaded =
      this.#slots(slot + at.TABLE.maglev, table.hashTable, parts) &&
      this.#slots(slot + at.TABLE.ring, table.ring, parts) &&
      this.#slots(slot + at.TABLE.fixed, table.fixed, parts) &&
      this.#pinned(slot + at.TABLE.pinned, table.pinned, parts)
    view.setUint32(slot + at.TABLE.isLoaded, isLoaded ? 1 : 0, true)
    return isLoaded
  }

  #slots(list: number, slots: Uint16Array | undefined, parts: object[]): boolean {
    return slots === undefined || this.#list(list, slots.length, slots, () => slots, parts)
  }

  #pinned(list: number, pinned: Uint32Array | undefined, parts: object[]): boolean {
    const cells = () => BigUint64Array.from(pinned!, BigInt)
    return pinned === undefined || this.#list(list, pinned.length / 2, pinned, cells, parts)
  }

  /** Stores a part and writes its `struct list`. Returns false if it does not fit. */
  #list(list: number, count: number, part: object, serialize: () => ArrayBufferView, parts: object[]): boolean {
    if (count === 0) return true
    const first = this.#retain(parts, part, serialize)
    this.#shared.view.setUint32(list + at.LIST.at, first, true)
    this.#shared.view.setUint32(list + at.LIST.count, count, true)
    return first !== 0
  }
}

/** Returns `services` of an address's `struct address`. */
export function listsOffsetOf(services: ServiceIndex, address: number): number {
  return 2 * (services.rangeOf(address)?.number ?? 0)
}

function serviceLists(services: ServiceIndex): DataView[] {
  return [...services.ranges()].flatMap(({ first, count }) => {
    const ofAddress = services.sorted.slice(first, first + count)
    return [PROTOCOL_TCP, PROTOCOL_UDP].map((wanted) => listOf(ofAddress.filter(({ protocol }) => protocol === wanted)))
  })
}

/** Serializes the services of one protocol, which must be sorted by address and port. */
export function listOf(services: readonly SnapshotService[]): DataView {
  const view = new DataView(new ArrayBuffer(services.length * at.CELL.bytes))
  for (const [i, service] of services.entries()) {
    const { slot = 0, port, lastPort = port, address = ANY_ADDRESS, table, ipv6Table = table, access } = service
    const cell = i * at.CELL.bytes
    view.setUint16(cell + at.SERVICE.port, port, true)
    view.setUint16(cell + at.SERVICE.slot, slot, true)
    view.setUint32(cell + at.SERVICE.address, address, true)
    view.setUint16(cell + at.SERVICE.lastPort, lastPort, true)
    view.setUint16(cell + at.SERVICE.table, Math.min(table, at.TABLES), true)
    view.setUint16(cell + at.SERVICE.ipv6Table, Math.min(ipv6Table, at.TABLES), true)
    view.setUint16(cell + at.SERVICE.access, access ?? at.NO_ACCESS_LIST, true)
  }
  return view
}

/** Each 64-bit half of a `struct boundary` is little-endian, so its two words change places. */
function boundaryList(words: Uint32Array): DataView {
  return new DataView(words.map((_, i) => words[i ^ 1]!).buffer)
}
