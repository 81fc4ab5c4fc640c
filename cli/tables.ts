/**
 * Plain-text tables without borders. Columns are separated by two spaces, so that scripts can parse them. If the
 * terminal is too narrow, cells are wrapped. If that is not enough, the least important columns are hidden, and their
 * titles are listed below the table. Cells are never truncated, and files and pipes always get the full table.
 */
import { stripVTControlCharacters } from 'node:util'
import { fitted, GAP, isCrowded, isWideEnough, type Column, type Laid } from './fitting.ts'

/** A text column. If `least` is set, the column can wrap, but is never narrower than its longest word. */
export interface TextColumn extends Column {
  /** Shortens a cell for a narrow terminal. */
  short?: (cell: string) => string
  /** In a narrow terminal, print this column's cells on separate lines below their rows. */
  below?: true
}

/** Indentation of continuation lines. */
const INDENT = '  '

/** Terminal width, or Infinity if the stream is not a terminal. */
export function terminalWidth(stream: Pick<NodeJS.WriteStream, 'isTTY' | 'columns'> = process.stdout): number {
  return stream.isTTY && stream.columns > 0 ? stream.columns : Infinity
}

/**
 * Formats a table, without trailing spaces or a final newline. Omits the header if no column has a title.
 * @param width terminal width
 */
export function textTable(
  columns: readonly TextColumn[],
  rows: readonly (readonly string[])[],
  width = Infinity,
): string {
  const { laid, below, left } = layOut(columns, rows, width)
  const lines = columns.some(({ title }) => title !== '') ? rowLines(laid, ({ column }) => column.title) : []
  for (const row of rows.keys()) {
    lines.push(...rowLines(laid, ({ cells }) => cells[row]!))
    if (below !== undefined) lines.push(...indented(below.cells[row]!, width))
  }
  const note = `hidden columns: ${left.join(', ')} (widen the terminal or use a pipe)`
  return [...lines, ...(left.length === 0 ? [] : wrapped(note, width))].join('\n')
}

/** Formats label and value pairs, one per line. Values wrap in a narrow terminal. */
export function factTable(facts: readonly (readonly [name: string, text: string])[], width = Infinity): string {
  const longest = longestOf(
    facts.map(([name]) => name),
    lengthOf,
  )
  const isWide = facts.every(([, text]) => longest + GAP.length + lengthOf(text) <= width)
  // Limit the label column, so that one long label does not squeeze all values.
  const names = isWide ? longest : Math.min(longest, Math.floor(width / 4))
  const availableWidth = width - names - GAP.length
  return facts
    .flatMap(([name, text]) => {
      const start = name.padEnd(names) + GAP
      if (start.length + lengthOf(text) <= width) return [start + text]
      if (name.length > names || longestWord(text) > availableWidth) return [name, ...indented(text, width)]
      return wrapped(text, availableWidth).map((line, at) => (at === 0 ? start : ' '.repeat(start.length)) + line)
    })
    .join('\n')
}

/** Wraps text to the given width. */
export function paragraph(text: string, width = Infinity): string {
  return wrapped(text, width).join('\n')
}

// -- column layout ---------------------------------------------------------------------------------------------------

interface Filled extends Laid<TextColumn> {
  cells: readonly string[]
}

interface Layout {
  laid: readonly Filled[]
  below: Filled | undefined
  /** Titles of the hidden columns. */
  left: readonly string[]
}

function layOut(columns: readonly TextColumn[], rows: readonly (readonly string[])[], width: number): Layout {
  const whole = columns.map((column, place) =>
    filled(
      column,
      rows.map((row) => row[place]!),
    ),
  )
  if (isWideEnough(whole, width)) return { laid: whole, below: undefined, left: [] }
  const short = whole.map(({ column, cells }) =>
    filled(column, column.short === undefined ? cells : cells.map(column.short)),
  )
  const below = isCrowded(short, width) ? short.find(({ column }) => column.below) : undefined
  return {
    ...fitted(
      short.filter((one) => one !== below),
      width,
    ),
    below,
  }
}

function filled(column: TextColumn, cells: readonly string[]): Filled {
  const texts = [column.title, ...cells]
  const width = longestOf(texts, lengthOf)
  const { least = width } = column
  return { column, cells, width, least: Math.min(width, Math.max(least, longestOf(texts, longestWord))) }
}

// -- lines -----------------------------------------------------------------------------------------------------------

function rowLines(laid: readonly Filled[], cellOf: (one: Filled) => string): string[] {
  const cells = laid.map((one) => wrapped(cellOf(one), one.width))
  return Array.from({ length: Math.max(...cells.map((lines) => lines.length)) }, (_, at) =>
    laid
      .map(({ column, width }, place) => {
        const text = cells[place]![at] ?? ''
        const space = ' '.repeat(Math.max(0, width - lengthOf(text)))
        return column.align === 'right' ? space + text : text + space
      })
      .join(GAP)
      .trimEnd(),
  )
}

function indented(text: string, width: number): string[] {
  return wrapped(text, width - INDENT.length).map((line) => INDENT + line)
}

const COLOUR_OFF = '\u001B[39m'

/**
 * Wraps text at spaces, without splitting long words. A color is reset at the end of each line and resumed on the next.
 */
function wrapped(text: string, width: number): string[] {
  if (lengthOf(text) <= width) return [text]
  const lines: string[] = []
  for (const word of text.split(' ')) {
    const last = lines.at(-1)
    if (last !== undefined && lengthOf(last) + 1 + lengthOf(word) <= width) lines[lines.length - 1] = `${last} ${word}`
    else lines.push(word)
  }
  let colour = ''
  return lines.map((line) => {
    const begun = colour + line
    const last = begun.lastIndexOf('\u001B')
    colour = last === -1 || begun.startsWith(COLOUR_OFF, last) ? '' : begun.slice(last, begun.indexOf('m', last) + 1)
    return colour === '' ? begun : begun + COLOUR_OFF
  })
}

function longestOf(texts: readonly string[], length: (text: string) => number): number {
  return texts.reduce((most, text) => Math.max(most, length(text)), 0)
}

function longestWord(text: string): number {
  return longestOf(text.split(' '), lengthOf)
}

/** Visible length of a string, excluding color codes. */
function lengthOf(text: string): number {
  return text.includes('\u001B') ? stripVTControlCharacters(text).length : text.length
}
