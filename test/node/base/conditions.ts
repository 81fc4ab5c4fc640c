/** Helpers for tests that produce or read conditions. */
import { conditionJson, type Condition, type ConditionJson } from '../../../node/base/conditions/condition.ts'

export function textsOf(conditions: readonly { text: string }[]): string[] {
  return conditions.map(({ text }) => text)
}

/** Returns a warning with each text and no remedy. */
export function warningsOf(...texts: string[]): ConditionJson[] {
  return texts.map((text) => conditionJson({ code: 'file-unsaved', text, remedy: '' }, null, 'h1'))
}

/** Returns conditions as h1 reports them. The age of each is its index. */
export function reported(...conditions: Condition[]): ConditionJson[] {
  return conditions.map((one, at) => conditionJson(one, at, 'h1'))
}
