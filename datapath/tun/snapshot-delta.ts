/**
 * Sends the workers only what has changed in a snapshot. A field, table or slot array that is the same object as in the
 * previous snapshot is left out, and the worker puts its own copy back. Unchanged parts thus keep their identity in the
 * worker too, which tells it what it need not compile or write again.
 */
import type { Snapshot, SnapshotTable } from '../snapshot.ts'

const SLOT_ARRAYS = ['ring', 'fixed', 'hashTable', 'settled', 'refusing'] as const
type SlotArray = (typeof SLOT_ARRAYS)[number]
type Field = Exclude<keyof Snapshot, 'tables'>

interface TableDelta {
  index: number
  table: Partial<SnapshotTable>
  /** The slot arrays that are left out, each with its place in the previous snapshot. */
  reused: (readonly [name: SlotArray, fromIndex: number, fromName: SlotArray])[]
}

export interface SnapshotDelta {
  changed: Partial<Snapshot>
  unchanged: Field[]
  tableCount: number
  tables: TableDelta[]
}

export class SnapshotEncoder {
  #last: Snapshot | undefined
  /** Spares new arrays the search in the previous snapshot. */
  readonly #sent = new WeakSet<Uint16Array>()

  encode(snapshot: Snapshot): SnapshotDelta {
    const last = this.#last
    const { tables, ...changed }: Partial<Snapshot> & Pick<Snapshot, 'tables'> = snapshot
    const unchanged = (Object.keys(changed) as Field[]).filter((field) => snapshot[field] === last?.[field])
    for (const field of unchanged) delete changed[field]
    const deltas: TableDelta[] = []
    for (let index = 0; index < tables.length; index++) {
      if (tables[index] !== last?.tables[index]) deltas.push(this.#encodeTable(tables[index]!, index))
    }
    this.#last = snapshot
    return { changed, unchanged, tableCount: tables.length, tables: deltas }
  }

  #encodeTable(whole: SnapshotTable, index: number): TableDelta {
    const delta: TableDelta = { index, table: { ...whole }, reused: [] }
    const before = this.#last?.tables ?? []
    for (const name of SLOT_ARRAYS) {
      const slots = whole[name]
      if (slots === undefined) continue
      const nameIn = (table: SnapshotTable | undefined) => SLOT_ARRAYS.find((one) => table?.[one] === slots)
      const from = !this.#sent.has(slots) ? -1 : nameIn(before[index]) ? index : before.findIndex(nameIn)
      this.#sent.add(slots)
      if (from < 0) continue
      delta.reused.push([name, from, nameIn(before[from])!])
      delete delta.table[name]
    }
    return delta
  }
}

/** Must be given every delta of one encoder, in order. */
export class SnapshotDecoder {
  #last: Snapshot | undefined

  decode({ changed, unchanged, tableCount, tables: deltas }: SnapshotDelta): Snapshot {
    const before = this.#last?.tables ?? []
    const tables = before.slice(0, tableCount)
    for (const { index, table, reused } of deltas) {
      for (const [name, fromIndex, fromName] of reused) table[name] = before[fromIndex]![fromName]!
      tables[index] = table as SnapshotTable
    }
    const kept = Object.fromEntries(unchanged.map((field) => [field, this.#last?.[field]]))
    return (this.#last = { ...kept, ...changed, tables } as Snapshot)
  }
}
