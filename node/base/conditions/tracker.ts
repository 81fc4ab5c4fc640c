/** Tracks how long each condition of this node has lasted, applies its delay, and reports its start and end. */
import { TokenBuckets } from '../../../system/token-bucket.ts'
import { conditionJson, withExplanations, type Condition, type ConditionJson } from './condition.ts'
import { CONDITIONS, type ConditionCode, type ConditionType } from './table.ts'

/** Rate limit per code, so that neither flapping nor 1,024 services flood the events. Excess reports are postponed. */
const REPORTS_BURST = 8
const REPORTS_PER_SECOND_MAX = 1 / 60

type OnChange = (change: 'raised' | 'cleared', condition: ConditionJson) => void

interface Tracked {
  readonly sinceMs: number
  /** The condition as it was passed to `onChange`. */
  reported?: ConditionJson
}

export class ConditionTracker {
  readonly #onChange: OnChange
  readonly #types: Readonly<Record<ConditionCode, Pick<ConditionType, 'delayMs' | 'hasEvent'>>>
  readonly #rates = new TokenBuckets(REPORTS_PER_SECOND_MAX, REPORTS_BURST)
  #tracked = new Map<string, Tracked>()

  /** @param onChange not called for a condition that is `info`, is explained, or has its own event type */
  constructor(onChange: OnChange, types = CONDITIONS) {
    this.#onChange = onChange
    this.#types = types
  }

  /**
   * Takes all conditions that hold now, and returns those whose delay is over. Call it periodically.
   * @param node name of this node
   */
  update(conditions: readonly Condition[], node: string, nowMs: number): ConditionJson[] {
    const before = this.#tracked
    this.#tracked = new Map()
    const due = conditions.flatMap((condition) => {
      const { code, subject, key, sinceMs = nowMs } = condition
      const id = JSON.stringify([code, subject, key])
      const tracked = this.#tracked.get(id) ?? before.get(id) ?? { sinceMs }
      this.#tracked.set(id, tracked)
      const forMs = Math.max(0, Math.round(nowMs - tracked.sinceMs))
      const { delayMs, hasEvent } = this.#types[code]
      return forMs < delayMs ? [] : { tracked, hasEvent, json: conditionJson(condition, forMs, node) }
    })
    for (const [id, { reported }] of before) if (reported && !this.#tracked.has(id)) this.#onChange('cleared', reported)
    const active = withExplanations(due.map(({ json }) => json))
    for (const [at, one] of active.entries()) {
      const { tracked, hasEvent } = due[at]!
      if (tracked.reported || hasEvent || one.severity === 'info' || one.explainedBy !== undefined) continue
      if (!this.#rates.take(one.code, nowMs)) continue
      tracked.reported = one
      this.#onChange('raised', one)
    }
    return active
  }
}
