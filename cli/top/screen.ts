/** Composes the `dpr top` screen: cluster summary, current page and status line. Does no I/O. */
import { HOST_COLUMNS } from '../../node/interfaces/display/columns.ts'
import { clusterStats } from '../../node/interfaces/display/stats.ts'
import { headline } from '../../node/interfaces/display/headline.ts'
import { meanCount } from '../../node/interfaces/display/requests.ts'
import { shortCount } from '../../node/base/format.ts'
import { apart, cutLine, ELLIPSIS, flowing, lineWidth, textOf, wrapped, type ScreenLine, type Span } from './lines.ts'
import { sheetOf, titleOf } from './pages.ts'
import { MARK_WIDTH, type Sheet } from './sheet.ts'
import { pageOf, selfOf, type Opened, type TopData, type TopState } from './state.ts'
import { timeText } from './format.ts'

const COLUMNS_USUAL = 80
const COLUMNS_MIN = 40
const ROWS_MIN = 8
/** Minimum terminal height for a two-line health summary. */
const ROWS_FOR_TWO = 16
/** Fraction of the height that a long list may use. The rest is for the panels below it. */
const LIST_SHARE = 0.6

export interface ScreenView {
  lines: ScreenLine[]
  sheet: Sheet
  /** Number of visible rows. `top` is the index of the first one. */
  height: number
  top: number
  /** Index of the selected row, or -1. */
  at: number
}

export function viewOf(state: TopState): ScreenView {
  const { columns, rows } = state
  const opened = pageOf(state)
  const sheet = sheetOf(state, opened)
  const titles = state.shown === undefined ? [] : titleLines(state, state.shown)
  const availableRows = Math.max(1, rows - titles.length - sheet.head.length - 1)
  const height = sheet.below === undefined ? availableRows : listHeight(availableRows, sheet.rows.length)
  const at = sheet.chooses ? chosenRow(sheet, opened) : -1
  const top = topRow(opened.top, at, height, sheet.rows.length)
  if (columns < COLUMNS_MIN || rows < ROWS_MIN) return { lines: tooSmall(columns, rows), sheet, height, top, at }

  const lines = [...titles, ...sheetLines(sheet, { top, height, at }), ...(sheet.below?.(availableRows - height) ?? [])]
  const filled = [...lines, ...Array.from({ length: rows }, (): ScreenLine => [])].slice(0, rows - 1)
  const footer = footerLine(state, sheet, top, height)
  return { lines: [...filled, footer].map((line) => cutLine(line, columns)), sheet, height, top, at }
}

/** Renders the main page for non-interactive output: all nodes, without selection or key hints. */
export function printed(state: TopState): string {
  const sheet = sheetOf(state, pageOf(state))
  const titles = state.shown === undefined ? [] : titleLines(state, state.shown)
  const body = [...sheet.head, ...sheet.rows.map(({ line }) => line)]
  return [...titles, [], ...body, [], ...(sheet.below?.(Infinity) ?? [])].map(textOf).join('\n')
}

/** Returns the height of a list in lines. The minimum is one line, because an empty list shows a message. */
function listHeight(availableRows: number, rows: number): number {
  const least = Math.min(availableRows, Math.max(3, Math.floor(availableRows * LIST_SHARE)))
  return Math.max(1, Math.min(rows, least))
}

/**
 * Returns the index of the selected row. The row is looked up by its key, so it stays selected if the order changes.
 */
function chosenRow({ rows }: Sheet, { key, at }: Opened): number {
  const place = key === undefined ? -1 : rows.findIndex((row) => row.key === key)
  return place === -1 ? Math.min(at, rows.length - 1) : place
}

/** Returns the scroll position closest to `top` that keeps the selection visible and does not scroll past the end. */
function topRow(top: number, at: number, height: number, rows: number): number {
  const seen = at === -1 ? top : Math.min(Math.max(top, at - height + 1), at)
  return Math.max(0, Math.min(seen, rows - height))
}

function sheetLines(sheet: Sheet, { top, height, at }: Pick<ScreenView, 'top' | 'height' | 'at'>): ScreenLine[] {
  const { head, rows, chooses, none } = sheet
  if (rows.length === 0 && none !== undefined) return [...head, [{ text: none, style: 'quiet' }]]
  const seen = rows.slice(top, top + height).map(({ line }) => line)
  if (!chooses) return [...head, ...seen]
  const unmarked: Span = { text: ' '.repeat(MARK_WIDTH) }
  return [
    ...head.map((line) => [unmarked, ...line]),
    ...seen.map((line, place): ScreenLine => {
      if (top + place !== at) return [unmarked, ...line]
      return [{ text: `${'>'.padEnd(MARK_WIDTH)}${textOf(line)}`, style: 'chosen' }]
    }),
  ]
}

// -- header and footer ------------------------------------------------------------------------------------------------

/** Renders the header: health summary, cluster totals and the queried node. */
function titleLines(state: TopState, { cluster }: TopData): ScreenLine[] {
  const { hosts, by, at, clusterLoad } = cluster
  const { flows, newPerSecond, packetsPerSecond, inFlight } = clusterStats(hosts)
  const mark: Span =
    state.lost !== undefined
      ? { text: 'STALE, ', style: 'bad' }
      : { text: state.isPaused ? 'PAUSED, ' : '', style: 'warning' }
  const requests = inFlight === undefined ? '' : `${meanCount(inFlight)} in flight; `
  const figures =
    `average load ${clusterLoad.toFixed(2)}; ${requests}${shortCount(flows)} flows; ` +
    `${shortCount(newPerSecond)} new/s, ${shortCount(packetsPerSecond)} packets/s; as seen by ${by}`
  const right = [mark, { text: timeText(at, at), style: 'quiet' as const }]
  const left = cutLine([{ text: figures }], state.columns - lineWidth(right) - 2)
  return [...headlineLines(state, cluster), apart(left, right, state.columns)]
}

/** Renders the health summary in at most two lines, or one in a short terminal. */
function headlineLines({ columns, rows }: TopState, cluster: TopData['cluster']): ScreenLine[] {
  const phrases = headline(cluster).map(({ text, tone }): ScreenLine => [{ text, style: tone }])
  const all = flowing(phrases, '; ', columns)
  const shown = rows === Infinity ? all : all.slice(0, rows < ROWS_FOR_TWO ? 1 : 2)
  const more: ScreenLine = shown.length < all.length ? [{ text: `; ${ELLIPSIS}` }] : []
  return shown.map((line, at) => cutLine(at === shown.length - 1 ? [...line, ...more] : line, columns))
}

function footerLine(state: TopState, sheet: Sheet, top: number, height: number): ScreenLine {
  const { typing, question, notice, lost, columns } = state
  const { page, filter } = pageOf(state)
  if (typing !== undefined) {
    const what = typing.what === 'filter' ? 'filter' : 'client address'
    return [{ text: `${what}: ` }, { text: `${typing.text}_`, style: 'strong' }]
  }
  if (question !== undefined) {
    const name = selfOf(state.latest)?.name ?? 'this node'
    const text =
      question === 'drain'
        ? `drain ${name}? It will accept no new connections until undrained. y or n`
        : `undrain ${name} and accept new connections again? y or n`
    return [{ text, style: 'strong' }]
  }
  if (notice !== undefined) return [notice]
  if (lost !== undefined) return [{ text: `no response from the daemon, retrying: ${lost}`, style: 'bad' }]
  const last = Math.min(sheet.rows.length, top + height)
  const isWhole = sheet.rows.length <= height
  const place = isWhole ? '' : `${top + 1} to ${last} of ${sheet.rows.length}`
  const facts = [
    titleOf(page),
    place,
    filter === '' ? '' : `filter ${JSON.stringify(filter)}`,
    leftText(sheet, columns),
  ]
  const sortedBy = HOST_COLUMNS[state.sort].title.toLowerCase()
  const order = page.kind === 'hosts' ? `by ${sortedBy}${state.isReversed ? ', reversed' : ''}` : ''
  const keys = page.kind === 'hosts' ? '?: help  q: quit' : 'Esc: back  ?: help'
  return apart(
    [{ text: [...facts, order].filter(Boolean).join('; '), style: 'quiet' }],
    [{ text: keys, style: 'quiet' }],
    columns,
  )
}

/**
 * Lists the hidden table columns, but only if the terminal is narrower than 80 characters. In a wider terminal, a
 * permanent hint would be a distraction.
 */
function leftText({ left = [] }: Sheet, columns: number): string {
  return left.length === 0 || columns >= COLUMNS_USUAL ? '' : `hidden: ${left.join(', ')}`
}

function tooSmall(columns: number, rows: number): ScreenLine[] {
  const text = `terminal too small (${columns}x${rows}): dpr top needs ${COLUMNS_MIN}x${ROWS_MIN}. q quits`
  return wrapped(text, Math.max(1, columns))
    .slice(0, Math.max(1, rows))
    .map((line) => [{ text: line }])
}
