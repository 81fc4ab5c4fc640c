/** Draws a node's load history as a small text chart. Does no I/O. */
import type { HistoryJson } from '../../node/base/schema/cluster-api.ts'
import { padded, type ScreenLine } from './lines.ts'

const EIGHTHS = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█']
/** Possible maximum values of the y axis. The small values keep the curve of a nearly idle node visible. */
const TOPS = [0.1, 0.2, 0.5, 1, 2, 5, 10]
const AXIS = 6
const HOUR_MS = 3_600_000

/** Downsamples values to fit the columns by averaging adjacent ones. A column without data is null. */
export function squeezed(values: readonly (number | null)[], columns: number): (number | null)[] {
  const each = Math.max(1, Math.ceil(values.length / Math.max(1, columns)))
  return Array.from({ length: Math.ceil(values.length / each) }, (_, at) => {
    // Align the buckets to the newest value, so that only the oldest bucket can be partial.
    const end = values.length - (Math.ceil(values.length / each) - 1 - at) * each
    const known = values.slice(Math.max(0, end - each), end).filter((value) => value !== null)
    return known.length === 0 ? null : known.reduce((sum, value) => sum + value, 0) / known.length
  })
}

/**
 * Draws the load history with a time axis below it.
 * @param at time of the latest value, in Unix milliseconds
 */
export function loadChart({ load, stepMs }: HistoryJson, at: number, width: number, height: number): ScreenLine[] {
  const columns = squeezed(load, Math.max(1, width - AXIS))
  const most = Math.max(...columns.map((value) => value ?? 0))
  const top = TOPS.find((one) => one >= most) ?? most
  const lines = Array.from({ length: height }, (_, line): ScreenLine => {
    const below = height - 1 - line
    const bars = columns.map((value) => {
      if (value === null) return ' '
      // Draw at least one eighth of a cell, so that a very low load is still visible.
      const eighths = Math.max(1, Math.round((value / top) * height * 8)) - below * 8
      return EIGHTHS[Math.min(8, Math.max(0, eighths))]!
    })
    const label = line === 0 ? top.toFixed(1) : below === 0 ? '0' : ''
    return [{ text: `${padded(label, AXIS - 2, 'right')}  `, style: 'quiet' }, { text: bars.join('') }]
  })
  const spanMs = load.length * stepMs
  const began = clock(at - spanMs)
  const ended = clock(at)
  const space = columns.length - began.length - ended.length
  const times = space > 0 ? began + ' '.repeat(space) + ended : `since ${began}`
  const length = spanMs >= HOUR_MS ? `${(spanMs / HOUR_MS).toFixed(1)} h` : `${Math.round(spanMs / 60_000)} min`
  return [...lines, [{ text: `${' '.repeat(AXIS)}${times}  (${length})`, style: 'quiet' }]]
}

/** Formats a time as `03:12`, local time. */
function clock(at: number): string {
  const date = new Date(at)
  return `${String(date.getHours()).padStart(2, '0')}:${String(date.getMinutes()).padStart(2, '0')}`
}
