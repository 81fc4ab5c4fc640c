/**
 * Allocates the `cells` map, which holds the large parts of a snapshot (layout.h). A part is identified by its source
 * object. It is written once, and stays in place for as long as consecutive snapshots use it. The cells of the active
 * snapshot are never overwritten, because the eBPF programs are reading them.
 */
import { CELL } from './layout.ts'

interface Block {
  at: number
  cells: number
}

export class CellStore {
  readonly #bytes: Uint8Array
  readonly #capacity: number
  /** The parts of the active snapshot, and of the one that is being written. */
  #active = new Map<object, Block>()
  #next = new Map<object, Block>()
  /** Free space in ascending order. Computed when the first new part of a snapshot needs it. */
  #gaps: Block[] | undefined

  /** @param inheritedEnd the end of the cells that the previous daemon's snapshot uses */
  constructor(bytes: Uint8Array, capacity: number, inheritedEnd: number) {
    this.#bytes = bytes
    this.#capacity = capacity
    if (inheritedEnd > 1) this.#active.set({}, { at: 1, cells: inheritedEnd - 1 })
  }

  /**
   * Returns the first cell of a part, or 0 if there is no space for it.
   * @param serialize called only if the part is not stored yet; returns undefined if it is too large
   */
  put(source: object, serialize: () => ArrayBufferView | undefined): number {
    let block = this.#next.get(source) ?? this.#active.get(source)
    if (block === undefined) {
      const data = serialize()
      if (data === undefined) return 0
      const cells = Math.ceil(data.byteLength / CELL.bytes)
      this.#gaps ??= this.#findGaps()
      const gap = this.#gaps.find((one) => one.cells >= cells)
      if (gap === undefined) return 0
      block = { at: gap.at, cells }
      gap.at += cells
      gap.cells -= cells
      const { buffer, byteOffset, byteLength } = data
      this.#bytes.set(new Uint8Array(buffer, byteOffset, byteLength), block.at * CELL.bytes)
    }
    this.#next.set(source, block)
    return block.at
  }

  /** The end of the cells that the snapshot being written uses. */
  get end(): number {
    let end = 0
    for (const { at, cells } of this.#next.values()) end = Math.max(end, at + cells)
    return end
  }

  /**
   * Frees the parts that the new snapshot does not use. Call it when that snapshot has been activated.
   * @returns true if any space was freed
   */
  commit(): boolean {
    const isFreed = this.#active.keys().some((source) => !this.#next.has(source))
    this.#active = this.#next
    this.#next = new Map()
    this.#gaps = undefined
    return isFreed
  }

  #findGaps(): Block[] {
    const gaps: Block[] = []
    let at = 1
    const end = { at: this.#capacity, cells: 0 }
    for (const block of [...this.#active.values(), end].toSorted((a, b) => a.at - b.at || a.cells - b.cells)) {
      if (block.at > at) gaps.push({ at, cells: block.at - at })
      at = block.at + block.cells
    }
    return gaps
  }
}
