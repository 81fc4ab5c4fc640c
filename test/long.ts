/** Tags the rows of a table that only `npm run test:all` runs. */
import { it } from 'vitest'

/** Test options for a table in which only some rows take long. */
export function longIf(isLong: boolean): { tags: string[] } {
  return { tags: isLong ? ['long'] : [] }
}

type Body = (...values: unknown[]) => Promise<void> | void

/** Like `it`, for slow variants of one mechanism: all rows but the first `count` get the tag `long`. */
export function firstInCi(count = 1): Pick<typeof it, 'each'> {
  const each =
    (rows: readonly unknown[]) =>
    (title: string, ...rest: [Body] | [object, Body]) => {
      const [options, body] = rest.length === 1 ? [{}, rest[0]] : rest
      it.each(rows.slice(0, count))(title, options, body)
      it.each(rows.slice(count))(title, { ...options, ...longIf(true) }, body)
    }
  return { each: each as typeof it.each }
}
