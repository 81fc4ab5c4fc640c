/**
 * Validators (type, range, length) for single fields received from peers. Each returns true if the value is acceptable,
 * so a parser is a list of validator calls.
 */
import { isIPv4 } from 'node:net'

/** Maximum incarnation or version number. Leaves headroom to jump past any value that an attacker claims. */
export const VERSION_MAX = 2 ** 48
/** Maximum accepted age, ms (one year). Ages are durations, never timestamps. */
export const AGE_MS_MAX = 31_536_000_000

export function isRecord(value: unknown): value is Record<string, unknown> {
  return typeof value === 'object' && value !== null && !Array.isArray(value) && !(value instanceof Uint8Array)
}

export function isArrayOf<T>(value: unknown, max: number, item: (v: unknown) => v is T): value is T[] {
  return Array.isArray(value) && value.length <= max && value.every(item)
}

export function isInteger(value: unknown, min: number, max: number): value is number {
  return typeof value === 'number' && Number.isSafeInteger(value) && value >= min && value <= max
}

export function isNumber(value: unknown, min: number, max: number): value is number {
  return typeof value === 'number' && value >= min && value <= max
}

export function isVersion(value: unknown): value is number {
  return isInteger(value, 0, VERSION_MAX)
}

export function isAge(value: unknown): value is number {
  return isNumber(value, 0, AGE_MS_MAX)
}

export function isText(value: unknown, max: number): value is string {
  // Control characters are rejected, because they would end up in logs and terminals.
  return typeof value === 'string' && value.length <= max && !/\p{Cc}/u.test(value)
}

/** Valid node names, as in the configuration (node/base/config/values.ts). */
export const NODE_NAME = /^[A-Za-z0-9](?:[A-Za-z0-9._-]{0,61}[A-Za-z0-9])?$/u

/**
 * Returns a member's display name. A member with an invalid name is shown by its authenticated id, so that a crafted
 * name cannot imitate several words, a table annotation or another member's id.
 */
export function nameOf({ id, name }: { id: string; name: string }): string {
  return NODE_NAME.test(name) && !isPeerId(name) ? name : id
}

/**
 * Escapes untrusted text into a single word: whitespace and all other characters outside printable ASCII become
 * `\uXXXX`.
 */
export function escapeToken(text: string): string {
  return text.replace(/[^\x21-\x7e]/g, (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, '0')}`)
}

export function isIpv4(value: unknown): value is string {
  return typeof value === 'string' && value.length <= 15 && isIPv4(value)
}

export function isMac(value: unknown): value is string {
  return typeof value === 'string' && /^[0-9a-f]{2}(:[0-9a-f]{2}){5}$/.test(value)
}

/** Whether the value is an Ed25519 peer id in base58: `12D3KooW` followed by 44 characters. */
export function isPeerId(value: unknown): value is string {
  return typeof value === 'string' && /^12D3KooW[1-9A-HJ-NP-Za-km-z]{44}$/.test(value)
}

export function isBytes(value: unknown, min: number, max: number): value is Uint8Array {
  return value instanceof Uint8Array && value.length >= min && value.length <= max
}

/**
 * Whether the value is a key in wg(8) format: 32 bytes in base64. The last character before the padding encodes four
 * bits.
 */
export function isWireguardKey(value: unknown): value is string {
  return typeof value === 'string' && /^[A-Za-z0-9+/]{42}[AEIMQUYcgkosw048]=$/.test(value)
}

/** Node labels. A key may have a prefix with a slash, such as `example.org/role`. */
export const LABEL_KEY = /^[A-Za-z0-9][A-Za-z0-9./_-]{0,62}$/
export const LABEL_VALUE = /^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$/
export const LABELS_MAX = 16

export function isLabels(value: unknown): value is Record<string, string> {
  if (!isRecord(value)) return false
  const entries = Object.entries(value)
  return (
    entries.length <= LABELS_MAX &&
    entries.every(([key, text]) => LABEL_KEY.test(key) && typeof text === 'string' && LABEL_VALUE.test(text))
  )
}
