/** Attaches the description, reloadability and command-line flag of a configuration key to its schema. */
import type { z } from 'zod'

export interface KeyNotes {
  /** Description of the key for the reference manual, in Markdown. */
  is: string
  /** Describes the behavior when the key is unset, if the default is not a single value. */
  otherwise?: string
  /** Whether SIGHUP and `dpr node reload` apply a new value. Other keys need a restart. */
  reload?: true | 'not with nat'
  /**
   * What no output may show of the value (secret-values.ts): all of it, or a URL's query and userinfo. `by mistake`
   * marks a key that users confuse with a secret or a command line. No error quotes a marked key's value.
   */
  secret?: true | 'query' | 'by mistake'
  /** Command-line flag and environment variable that override the key. */
  flag?: KeyFlag
}

export interface KeyFlag {
  /** Long flag without dashes. */
  name: string
  /** Environment variable, if the key has one. */
  env?: `DPR_${string}`
  commands: readonly ('init' | 'start')[]
  kind: 'text' | 'number' | 'list' | 'pairs' | 'services'
  /** Help text of the flag. */
  summary: string
}

export const NOTES = new WeakMap<z.core.$ZodType, KeyNotes>()

export function key<Schema extends z.ZodType>(schema: Schema, notes: KeyNotes): Schema {
  // Clone the schema, because several keys share the same value schema.
  const own = schema.clone()
  NOTES.set(own, notes)
  return own
}
