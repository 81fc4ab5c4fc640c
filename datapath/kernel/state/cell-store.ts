/**
 * Allocates the `cells` map, which holds the large parts of a snapshot (layout.h). A part is identified by its source
 * object. It is written once, and stays in place for as long as it has users. The cells of the active snapshot are
 * never overwritten, because the eBPF programs are reading them.
 */
import { CELL } from './layout.ts'

interface Block {
  at: number
  cells: number
}

export class CellStore {
  readonly #bytes: Uint8Array
  readonly #capacity: number
  readonly #parts = new Map<object, Block & { users: number }>()
  /** The parts that the active snapshot uses, but the one that is being written does not. */
  readonly #unused = new Set<object>()
  /** Free space in ascending order. No two gaps touch. */
  readonly #gaps: Block[]

  /** @param inheritedEnd the end of the cells that the previous daemon's snapshot uses */
  constructor(bytes: Uint8Array, capacity: number, inheritedEnd: number) {
    this.#bytes = bytes
    this.#capacity = capacity
    const end = Math.min(capacity, Math.max(1, inheritedEnd))
    this.#gaps = end < capacity ? [{ at: end, cells: capacity - end }] : []
    if (end === 1) return
    const inherited = {}
    this.#parts.set(inherited, { at: 1, cells: end - 1, users: 0 })
    this.#unused.add(inherited)
  }

  /**
   * Adds a user to a part, and returns its first cell. Returns 0, and adds no user, if there is no space for it.
   * @param serialize called only if the part is not stored yet; returns undefined if it is too large
   */
  retain(source: object, serialize: () => ArrayBufferView | undefined): number {
    let part = this.#parts.get(source)
    if (part === undefined) {
      const data = serialize()
      if (data === undefined) return 0
      const cells = Math.ceil(data.byteLength / CELL.bytes)
      const place = this.#gaps.findIndex((one) => one.cells >= cells)
      const gap = this.#gaps[place]
      if (gap === undefined) return 0
      part = { at: gap.at, cells, users: 0 }
      this.#parts.set(source, part)
      gap.at += cells
      gap.cells -= cells
      if (gap.cells === 0) this.#gaps.splice(place, 1)
      const { buffer, byteOffset, byteLength } = data
      this.#bytes.set(new Uint8Array(buffer, byteOffset, byteLength), part.at * CELL.bytes)
    }
    part.users++
    this.#unused.delete(source)
    return part.at
  }

  release(source: object): void {
    if (--this.#parts.get(source)!.users === 0) this.#unused.add(source)
  }

  /** The end of the cells that the snapshot being written uses. */
  get end(): number {
    const free = [...this.#gaps.slice(-1 - this.#unused.size), ...[...this.#unused].map((one) => this.#parts.get(one)!)]
    let end = this.#capacity
    for (const { at, cells } of free.toSorted((a, b) => b.at - a.at)) if (at + cells === end) end = at
    return end
  }

  /**
   * Frees the parts without users. Call it when the new snapshot has been activated.
   * @returns true if any space was freed
   */
  commit(): boolean {
    const isFreed = this.#unused.size > 0
    for (const source of this.#unused) {
      this.#free(this.#parts.get(source)!)
      this.#parts.delete(source)
    }
    this.#unused.clear()
    return isFreed
  }

  #free({ at, cells }: Block): void {
    const gaps = this.#gaps
    const place = gaps.findLastIndex((gap) => gap.at < at) + 1
    const [left, right] = [gaps[place - 1], gaps[place]]
    const joinsLeft = left !== undefined && left.at + left.cells === at
    const joinsRight = right?.at === at + cells
    const [start, end] = [joinsLeft ? left.at : at, joinsRight ? right.at + right.cells : at + cells]
    gaps.splice(place - Number(joinsLeft), Number(joinsLeft) + Number(joinsRight), { at: start, cells: end - start })
  }
}
