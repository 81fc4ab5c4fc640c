/** The readable record of a run: faults, the daemons' logs, moves, and what clients saw. */
import { hash } from 'node:crypto'
import type { LogLine } from '../invariants/history.ts'

export interface TimelineEntry {
  atMs: number
  /** A node, `step`, `client`, `router`, `api`, `moved` or `packet`. */
  source: string
  text: string
}

export class Timeline {
  readonly entries: TimelineEntry[] = []
  readonly #now: () => number

  constructor(now: () => number) {
    this.#now = now
  }

  add(source: string, text: string): void {
    this.entries.push({ atMs: this.#now(), source, text })
  }

  /** Identifies the run. A packet trace does not change it. */
  digest(): string {
    return hash('sha256', JSON.stringify(this.entries.filter(({ source }) => source !== 'packet'))).slice(0, 12)
  }
}

/** Parses an entry that a daemon has logged, such as `WARN   path  no working path to peer  member=h2`. */
export function logLineOf({ atMs, source, text }: TimelineEntry): LogLine | [] {
  const [, level = 'INFO', event] = /^(?:(WARN|ERROR) +)?([a-z-]+) {2}/u.exec(text) ?? []
  if (event === undefined) return []
  const fields = text.matchAll(/ (\w+)=(?:"((?:[^"\\]|\\.)*)"|(\S+))/gu)
  const pairs = fields.map(([, name, quoted, plain]) => [name!, quoted ?? plain] as const)
  return { atMs, node: source, level: level.toLowerCase(), event, fields: Object.fromEntries(pairs) }
}

export function formatEntry({ atMs, source, text }: TimelineEntry): string {
  return `${(atMs / 1_000).toFixed(3).padStart(8)}  ${source.padEnd(6)}  ${text}`
}
