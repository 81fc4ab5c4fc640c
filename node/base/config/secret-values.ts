/**
 * Decides what DPR may print of a configuration. The schema marks the keys with `secret` (key-notes.ts). A mistake can
 * move a secret to another key, so an error quotes only what cannot be one. Pure.
 */
import { HIDDEN, withoutCredentials } from '../secrets.ts'
import { NOTES, type KeyNotes } from './key-notes.ts'
import { KEYS, knownKeys, schemaAt } from './keys.ts'
import type { KeyPath } from './rule.ts'
import { isMapping } from './spellings.ts'

const CHECK = ['checks', '']
const SECRET_NAMES = KEYS.flatMap(({ path, secret }) => (secret === undefined ? [] : path.slice(-1)))
/** The rest of a text that has a query, or has swallowed a secret key through a missing quote or comma. */
const SECRET_TAIL = new RegExp(`(\\?|\\b(?:${SECRET_NAMES.join('|')})\\s*[:=]).+`, 'su')

/** Returns the mark of the key at a path, or of the list that it is in. */
export function secrecyAt(path: KeyPath): KeyNotes['secret'] {
  const schema = schemaAt(path)
  return (schema && NOTES.get(schema)?.secret) ?? (path.length === 0 ? undefined : secrecyAt(path.slice(0, -1)))
}

/**
 * Whether an error must not quote the value at a path: it is marked, has the name of a payload, or stands in place of
 * one or several sections with marked keys.
 */
export function isUnquotable(path: KeyPath): boolean {
  const inner = [path, [...path, 0]].flatMap((section) => knownKeys(section).map((key) => [...section, key]))
  const asPayload = secrecyAt([...CHECK, path.at(-1) ?? '']) === true
  return asPayload || [path, ...inner].some((one) => secrecyAt(one) !== undefined)
}

/** Returns what an error may quote of a text at an unmarked key. */
export function quotableText(text: string): string {
  return withoutCredentials(text)
    .replace(/(?<![^\s/])[^\s/:]+:[^\s/]+@/u, `${HIDDEN}@`)
    .replace(SECRET_TAIL, `$1${HIDDEN}`)
}

/** Returns a copy of a valid value without its secrets. */
export function withoutSecrets(path: KeyPath, value: unknown): unknown {
  const secrecy = secrecyAt(path)
  if (secrecy === true) return HIDDEN
  if (secrecy === 'query' && typeof value === 'string') return withoutCredentials(value).replace(/\?.+/su, `?${HIDDEN}`)
  if (!isMapping(value)) return value
  return Object.fromEntries(Object.entries(value).map(([key, child]) => [key, withoutSecrets([...path, key], child)]))
}
