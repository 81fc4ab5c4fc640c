/** Formatting helpers shared by the CLI, the console and responses to cluster queries. */

/** Severity: `good` is shown as "ok" and `bad` as "critical". */
export type Severity = 'good' | 'warning' | 'bad'

/** Highlights text by severity, for example with a terminal color. */
export type Paint = (tone: Severity, text: string) => string

/** Flow states that can be used as a filter. */
export const FLOW_STATES = ['half-open', 'established', 'fin', 'rst', 'unconfirmed', 'confirmed'] as const

export const SEVERITY_LABELS: Readonly<Record<Severity, string>> = { good: 'ok', warning: 'warning', bad: 'critical' }

export const plain: Paint = (_tone, text) => text

const SECOND_MS = 1_000
const MINUTE_MS = 60_000
const HOUR_MS = 3_600_000
const DAY_MS = 86_400_000

/** Formats a duration: `120 ms`, `2.3 s`, `5 min`, `3.2 h`, `12 d` */
export function duration(ms: number): string {
  if (ms < SECOND_MS) return `${Math.round(ms)} ms`
  if (ms < MINUTE_MS) return `${(ms / SECOND_MS).toFixed(1)} s`
  if (ms < HOUR_MS) return `${Math.floor(ms / MINUTE_MS)} min`
  if (ms < DAY_MS) return `${(ms / HOUR_MS).toFixed(1)} h`
  return `${Math.floor(ms / DAY_MS)} d`
}

/** Formats a count in at most five characters, which keeps column widths stable: `99999`, `123k`, `1.2M` */
export function shortCount(value: number): string {
  if (value < 99_999.5) return String(Math.round(value))
  return value < 999_500 ? `${Math.round(value / 1_000)}k` : `${(value / 1_000_000).toFixed(1)}M`
}

/** Formats a byte count in decimal units, as hosting providers do: `340 kB`, `1.2 GB` */
export function volume(bytes: number): string {
  const [unit = 'kB', size = 1e3] = VOLUMES.find(([, least]) => bytes >= least) ?? []
  return `${(bytes / size).toFixed(bytes < 10 * size && size > 1e3 ? 1 : 0)} ${unit}`
}

const VOLUMES = [
  ['TB', 1e12],
  ['GB', 1e9],
  ['MB', 1e6],
] as const

/** Maximum number of names listed in one message. */
const NAMED_MAX = 5

/**
 * Formats a truncated list of names: `h1, h2, h3, h4, h5 and 120 more`
 * @param total length of the complete list, if `names` is only its beginning
 */
export function someOf(names: readonly string[], most = NAMED_MAX, total = names.length): string {
  const more = total - Math.min(most, names.length)
  return more > 0 ? `${names.slice(0, most).join(', ')} and ${more} more` : names.join(', ')
}

/** Returns the first word of a text. */
export function firstWord(text: string): string {
  return text.split(' ', 1)[0]!
}

/** Shortens a list to its `most` items with the highest importance, and keeps their order. */
export function mostImportant<Item>(items: readonly Item[], most: number, importance: (item: Item) => number): Item[] {
  const kept = new Set(items.toSorted((a, b) => importance(b) - importance(a)).slice(0, most))
  return items.filter((item) => kept.has(item))
}

/** Formats `12 active connections`. */
export function activeConnectionsText(active: number): string {
  return active === 1 ? '1 active connection' : `${active} active connections`
}
