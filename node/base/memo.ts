/** A value that is computed again only when one of its inputs is another object or number than before. */
export class Memo<Value> {
  /** Undefined before the first `get`. */
  value: Value | undefined
  #inputs: readonly unknown[] | undefined
  readonly #isEqual: ((a: Value, b: Value) => boolean) | undefined

  /** @param isEqual if given, the previous value keeps its identity when an equal one is computed */
  constructor(isEqual?: (a: Value, b: Value) => boolean) {
    this.#isEqual = isEqual
  }

  get(inputs: readonly unknown[], compute: () => Value): Value {
    const known = this.#inputs
    if (known !== undefined && isSameList(inputs, known)) return this.value!
    const value = compute()
    if (known === undefined || this.#isEqual?.(value, this.value!) !== true) this.value = value
    this.#inputs = inputs
    return this.value!
  }
}

/** Whether two lists have identical items in the same order. */
export function isSameList(a: readonly unknown[], b: readonly unknown[]): boolean {
  return a.length === b.length && a.every((item, i) => item === b[i])
}
