/** Tracks how long each condition that this node raises has lasted, and applies its delay. */
import { conditionJson, withExplanations, type Condition, type ConditionJson } from './condition.ts'
import { CONDITIONS, type ConditionCode, type ConditionType } from './table.ts'

export class ConditionTracker {
  readonly #types: Readonly<Record<ConditionCode, Pick<ConditionType, 'delayMs'>>>
  #sinceMs = new Map<string, number>()

  constructor(types = CONDITIONS) {
    this.#types = types
  }

  /**
   * Takes all conditions that hold now, and returns those whose delay is over. Call it periodically.
   * @param node name of this node
   */
  update(conditions: readonly Condition[], node: string, nowMs: number): ConditionJson[] {
    const before = this.#sinceMs
    this.#sinceMs = new Map()
    const due = conditions.flatMap((condition) => {
      const { code, subject, key, sinceMs = nowMs } = condition
      const id = JSON.stringify([code, subject, key])
      const forMs = Math.max(0, Math.round(nowMs - this.#sinceMs.getOrInsert(id, before.get(id) ?? sinceMs)))
      return forMs < this.#types[code].delayMs ? [] : conditionJson(condition, forMs, node)
    })
    return withExplanations(due)
  }
}
