/** The conditions that stay active from `raise` until `clear`. Other producers compute their conditions on demand. */
import type { Condition } from './conditions/condition.ts'
import type { ConditionCode } from './conditions/table.ts'
import { errorLines } from './errors.ts'

type Identity = Pick<Condition, 'subject' | 'key'>

export class Warnings {
  readonly #active = new Map<string, Condition>()
  readonly #onRaise: ((condition: Condition) => void) | undefined

  /** @param onRaise called if a condition is new or its text has changed */
  constructor(onRaise?: (condition: Condition) => void) {
    this.#onRaise = onRaise
  }

  get conditions(): Condition[] {
    return [...this.#active.values()]
  }

  get texts(): string[] {
    return this.conditions.map(({ text }) => text)
  }

  /** @returns whether the condition is new or its text has changed */
  raise(code: ConditionCode, error: unknown, which: Identity & Pick<Condition, 'event'> = {}): boolean {
    const text = typeof error === 'string' ? error : (errorLines(error)[0] ?? String(error))
    if (this.#active.get(idOf(code, which))?.text === text) return false
    const condition = { code, ...which, text }
    this.#active.set(idOf(code, which), condition)
    this.#onRaise?.(condition)
    return true
  }

  /** @returns whether the condition was active */
  clear(code: ConditionCode, which: Identity = {}): boolean {
    return this.#active.delete(idOf(code, which))
  }
}

function idOf(code: ConditionCode, { subject = '', key = '' }: Identity): string {
  return `${code} ${subject} ${key}`
}
