/**
 * Serializes groups of sorted lists for the eBPF programs (`struct sorted_list` in layout.h). A group has one header
 * cell per list, followed by each list's directory and elements. The directory divides the range of the keys into equal
 * buckets, about one per element. A search thus usually needs one comparison, and bisects only where keys cluster.
 */
import { CELL, CELL_RANGES, LIST_CELLS_MAX, RANGE, SORTED_LIST } from './layout.ts'

/** @param lists whole cells, sorted by the unsigned little-endian 64-bit numbers that they consist of */
export function groupOf(lists: readonly DataView[]): Uint8Array | undefined {
  if (lists.some((list) => countOf(list) > LIST_CELLS_MAX)) return undefined
  const cells = lists.reduce((sum, list) => sum + directoryCells(list) + countOf(list), lists.length)
  const bytes = new Uint8Array(cells * CELL.bytes)
  const view = new DataView(bytes.buffer)
  let next = lists.length
  for (const [i, list] of lists.entries()) {
    const buckets = directoryCells(list) * CELL_RANGES
    const count = countOf(list)
    const keyOf = (cell: number): bigint => list.getBigUint64(cell * CELL.bytes, true)
    // The first key is left out of the range, because an allow list starts with a boundary far below the others.
    const [base, last] = count === 0 ? [0n, 0n] : [keyOf(Math.min(1, count - 1)), keyOf(count - 1)]
    let shift = 0n
    while ((last - base) >> shift >= buckets) shift++
    const header = i * CELL.bytes
    view.setBigUint64(header + SORTED_LIST.base, base, true)
    view.setUint32(header + SORTED_LIST.directory, next - i, true)
    view.setUint16(header + SORTED_LIST.lastBucket, buckets - 1, true)
    view.setUint16(header + SORTED_LIST.shift, Number(shift), true)
    for (let cell = 0, bucket = 0; cell <= count; cell++) {
      const own = cell === count ? buckets : cell === 0 ? 0 : Number((keyOf(cell) - base) >> shift)
      const rangeAt = next * CELL.bytes + own * RANGE.bytes
      for (; bucket <= own && bucket < buckets; bucket++) {
        view.setUint16(next * CELL.bytes + bucket * RANGE.bytes + RANGE.first, cell, true)
      }
      if (cell < count) view.setUint16(rangeAt + RANGE.count, view.getUint16(rangeAt + RANGE.count, true) + 1, true)
    }
    next += directoryCells(list)
    bytes.set(new Uint8Array(list.buffer, list.byteOffset, list.byteLength), next * CELL.bytes)
    next += countOf(list)
  }
  return bytes
}

function countOf(list: DataView): number {
  return list.byteLength / CELL.bytes
}

function directoryCells(list: DataView): number {
  return Math.floor(countOf(list) / CELL_RANGES) + 1
}
