/** Reduces a configuration to the keys that a file must have to mean the same. Pure. */
import { KEYS } from './keys.ts'
import { valueAt } from './tree.ts'

export type Tree = Record<string, unknown>

const DEFAULTS = new Map(KEYS.map((key) => [key.path.join('.'), JSON.stringify(key.default)]))

/** @param settings some or all sections of a configuration */
export function writtenKeys(settings: object): Tree {
  const written = (withoutDefaults(settings, '') ?? {}) as Tree
  // Beside these keys, an omitted source means `flows` (migration.ts).
  if ((valueAt(written, ['load', 'fullAt']) ?? valueAt(written, ['policy', 'minLoad'])) !== undefined)
    written['load'] = { source: valueAt(settings, ['load', 'source']), ...(written['load'] as Tree | undefined) }
  return written
}

/** @param key dotted path of the value, with `[]` for the items of a list @returns undefined if nothing remains */
export function withoutDefaults(value: unknown, key: string): unknown {
  if (value === undefined || JSON.stringify(value) === DEFAULTS.get(key)) return undefined
  if (Array.isArray(value)) return value.map((item) => withoutDefaults(item, `${key}.[]`))
  if (typeof value !== 'object' || value === null) return value
  const entries = Object.entries(value)
    .map(([name, child]) => [name, withoutDefaults(child, key === '' ? name : `${key}.${name}`)])
    .filter(([, child]) => child !== undefined)
  return entries.length === 0 ? undefined : Object.fromEntries(entries)
}
