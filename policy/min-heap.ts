/** A fixed-capacity binary min-heap of numbers (Williams 1964). */
export class MinHeap {
  readonly #heap: Float64Array
  #size = 0

  constructor(sizeMax: number) {
    this.#heap = new Float64Array(sizeMax)
  }

  get size(): number {
    return this.#size
  }

  /** Adds a number. The heap must not grow beyond `sizeMax`. */
  push(value: number): void {
    const heap = this.#heap
    let place = this.#size++
    while (place > 0) {
      const parent = (place - 1) >> 1
      if (heap[parent]! <= value) break
      heap[place] = heap[parent]!
      place = parent
    }
    heap[place] = value
  }

  /** Removes and returns the smallest number, or undefined if the heap is empty. */
  take(): number | undefined {
    if (this.#size === 0) return undefined
    const heap = this.#heap
    const least = heap[0]!
    const size = --this.#size
    const last = heap[size]!
    let place = 0
    for (let child = 1; child < size; child = 2 * place + 1) {
      if (child + 1 < size && heap[child + 1]! < heap[child]!) child++
      if (heap[child]! >= last) break
      heap[place] = heap[child]!
      place = child
    }
    heap[place] = last
    return least
  }
}
