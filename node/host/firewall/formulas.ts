/**
 * Boolean formulas as reduced ordered binary decision diagrams (Bryant, 1986). Equal formulas have equal numbers, so a
 * formula is impossible exactly if it is NEVER. Pure.
 */
export type Formula = number
export const [NEVER, ALWAYS] = [0, 1] as const

/** The variables limit the depth of the recursion, and the steps its time and memory. */
const VARIABLES_MAX = 2_000
const STEPS_MAX = 100_000

export class TooComplex extends Error {}

interface Decision {
  variable: number
  ifTrue: Formula
  ifFalse: Formula
}

export class Formulas {
  readonly #nodes: Decision[] = [NEVER, ALWAYS].map((value) => ({ variable: -1, ifTrue: value, ifFalse: value }))
  readonly #numbers = new Map<string, Formula>()
  readonly #results = new Map<string, Formula>()
  readonly #variables = new Map<unknown, Formula>()

  /** Returns the same variable for the same key. @throws TooComplex, as do the other methods */
  variable(key: unknown): Formula {
    if (this.#variables.size > VARIABLES_MAX) throw new TooComplex()
    return this.#variables.getOrInsertComputed(key, () => this.#node(this.#variables.size, ALWAYS, NEVER))
  }

  and(a: Formula, b: Formula): Formula {
    return this.choose(a, b, NEVER)
  }

  or(formulas: readonly Formula[]): Formula {
    return formulas.reduce((a, b) => this.choose(a, ALWAYS, b), NEVER)
  }

  /** `a` and not `b`. */
  without(a: Formula, b: Formula): Formula {
    return this.choose(b, NEVER, a)
  }

  choose(test: Formula, ifTrue: Formula, ifFalse: Formula): Formula {
    if (test === ALWAYS || ifTrue === ifFalse) return ifTrue
    if (test === NEVER) return ifFalse
    if (ifTrue === ALWAYS && ifFalse === NEVER) return test
    if (this.#results.size > STEPS_MAX) throw new TooComplex()
    const all = [test, ifTrue, ifFalse]
    const key = all.join()
    const known = this.#results.get(key)
    if (known !== undefined) return known
    // The newest variable comes first, so that one more rule adds one node.
    const top = Math.max(...all.map((one) => this.#nodes[one]!.variable))
    const given = (branch: 'ifTrue' | 'ifFalse'): Formula => {
      const [a, b, c] = all.map((one) => (this.#nodes[one]!.variable === top ? this.#nodes[one]![branch] : one))
      return this.choose(a!, b!, c!)
    }
    const result = this.#node(top, given('ifTrue'), given('ifFalse'))
    this.#results.set(key, result)
    return result
  }

  #node(variable: number, ifTrue: Formula, ifFalse: Formula): Formula {
    if (ifTrue === ifFalse) return ifTrue
    const add = () => this.#nodes.push({ variable, ifTrue, ifFalse }) - 1
    return this.#numbers.getOrInsertComputed(`${variable},${ifTrue},${ifFalse}`, add)
  }
}
