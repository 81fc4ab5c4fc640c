/** Helpers for tests that produce or read conditions. */
import { conditionJson, type Condition, type ConditionJson } from '../../../node/base/conditions/condition.ts'

export function textsOf(conditions: readonly { text: string }[]): string[] {
  return conditions.map(({ text }) => text)
}

/** Returns conditions as h1 reports them. The age of each is its index. */
export function reported(...conditions: Condition[]): ConditionJson[] {
  return conditions.map((one, at) => conditionJson(one, at, 'h1'))
}
