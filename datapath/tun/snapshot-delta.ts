/**
 * Sends snapshots to the workers without the large parts that they already have. A part that is the same object as in
 * the previous snapshot is replaced by its number, and the worker puts its own copy back. Unchanged parts thus keep
 * their identity in the worker too, which tells it what it need not compile or write again.
 */
import type { Snapshot } from '../snapshot.ts'

/** A snapshot in which some parts are numbers. */
export type SnapshotDelta = Record<keyof Snapshot, unknown> & { tables: object[] }

const LISTS = ['services', 'access', 'bans'] as const
const SLOT_ARRAYS = ['ring', 'fixed', 'fallback', 'settled', 'refusing'] as const

/** Copies a snapshot or delta, and replaces its parts in a fixed order. */
function withParts(snapshot: { tables: object[] }, replace: (part: unknown) => unknown): object {
  const copy = (object: object, names: readonly string[]): object => {
    const result: Record<string, unknown> = { ...object }
    for (const name of names) if (result[name] !== undefined) result[name] = replace(result[name])
    return result
  }
  return { ...copy(snapshot, LISTS), tables: snapshot.tables.map((table) => copy(table, SLOT_ARRAYS)) }
}

export class SnapshotEncoder {
  #numbers = new Map<unknown, number>()

  encode(snapshot: Snapshot): SnapshotDelta {
    const before = this.#numbers
    const numbers = new Map<unknown, number>()
    let count = 0
    this.#numbers = numbers
    return withParts(snapshot, (part) => {
      numbers.set(part, count++)
      return before.get(part) ?? part
    }) as SnapshotDelta
  }
}

/** Must be given every delta of one encoder, in order. */
export class SnapshotDecoder {
  #parts: unknown[] = []

  decode(delta: SnapshotDelta): Snapshot {
    const before = this.#parts
    const parts: unknown[] = []
    this.#parts = parts
    return withParts(delta, (part) => {
      parts.push(typeof part === 'number' ? before[part] : part)
      return parts.at(-1)
    }) as Snapshot
  }
}
