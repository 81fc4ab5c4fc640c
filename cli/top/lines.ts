/**
 * Screen lines made of styled text spans, and helpers that fit them to a width. Widths are in terminal cells: one per
 * letter, two per CJK character and none for a combining accent. Does no I/O.
 */
import stringWidth from 'string-width'
import { fitted, GAP, type Column } from '../fitting.ts'

export type Style = 'good' | 'warning' | 'bad' | 'quiet' | 'strong' | 'chosen'

export interface Span {
  text: string
  style?: Style
}

export type ScreenLine = readonly Span[]

export const ELLIPSIS = '…'
/** Fast path for characters that are one code unit and one cell wide: ASCII and the symbols that `dpr top` draws. */
const SIMPLE = /^[ -~…’│▁-█·]*$/u
const segmenter = new Intl.Segmenter('en', { granularity: 'grapheme' })

/** Splits text into grapheme clusters. */
export function lettersOf(text: string): string[] {
  return Array.from(segmenter.segment(text), ({ segment }) => segment)
}

/** Width of a string in terminal cells. */
export function widthOf(text: string): number {
  if (SIMPLE.test(text)) return text.length
  return lettersOf(text).reduce((sum, letter) => sum + widthOfLetter(letter), 0)
}

/** Cache of grapheme widths. It is cleared when full. */
const widths = new Map<string, number>()
const WIDTHS_MAX = 4_096

function widthOfLetter(letter: string): number {
  const known = widths.get(letter)
  if (known !== undefined) return known
  if (widths.size >= WIDTHS_MAX) widths.clear()
  const width = stringWidth(letter)
  widths.set(letter, width)
  return width
}

export function lineWidth(line: ScreenLine): number {
  return line.reduce((sum, { text }) => sum + widthOf(text), 0)
}

export function textOf(line: ScreenLine): string {
  return line
    .map(({ text }) => text)
    .join('')
    .trimEnd()
}

/** Truncates text to a width, ending with `…` if anything was removed. */
export function cut(text: string, width: number): string {
  if (widthOf(text) <= width) return text
  if (width < 1) return ''
  if (SIMPLE.test(text)) return text.slice(0, width - 1) + ELLIPSIS
  let kept = ''
  let used = 0
  for (const letter of lettersOf(text)) {
    used += widthOfLetter(letter)
    if (used > width - 1) break
    kept += letter
  }
  return kept + ELLIPSIS
}

export function cutLine(line: ScreenLine, width: number): ScreenLine {
  if (lineWidth(line) <= width) return line
  const kept: Span[] = []
  let left = width
  for (const span of line) {
    const text = cut(span.text, left)
    kept.push({ ...span, text })
    left -= widthOf(text)
    if (text !== span.text) break
    // This span fills the line exactly, so the next span has no space for the ellipsis. End this span with the ellipsis
    // instead.
    if (left === 0) {
      kept[kept.length - 1] = { ...span, text: cut(`${text} `, widthOf(text)) }
      break
    }
  }
  return kept
}

/** Truncates or pads text to exactly this width. */
export function padded(text: string, width: number, align: 'left' | 'right' = 'left'): string {
  const fitting = cut(text, width)
  const space = ' '.repeat(Math.max(0, width - widthOf(fitting)))
  return align === 'right' ? space + fitting : fitting + space
}

/** Aligns one text left and another right. The right one is dropped if they do not both fit. */
export function apart(left: ScreenLine, right: ScreenLine, width: number): ScreenLine {
  const space = width - lineWidth(left) - lineWidth(right)
  if (!Number.isFinite(width)) return [...left, { text: GAP }, ...right]
  return space < GAP.length ? cutLine(left, width) : [...left, { text: ' '.repeat(space) }, ...right]
}

/** Packs pieces into as few lines as possible, in order. A piece longer than the width gets its own line. */
export function flowing(pieces: readonly ScreenLine[], gap: string, width: number): ScreenLine[] {
  const lines: Span[][] = []
  for (const piece of pieces) {
    const last = lines.at(-1)
    if (last === undefined || lineWidth(last) + gap.length + lineWidth(piece) > width) lines.push([...piece])
    else last.push({ text: gap }, ...piece)
  }
  return lines
}

/** Wraps text at spaces, and splits words that are longer than a line. */
export function wrapped(text: string, width: number): string[] {
  if (widthOf(text) <= width) return [text]
  const lines = ['']
  /** Width of the last line. */
  let used = 0
  for (const word of text.split(' ')) {
    const last = lines.at(-1)!
    const more = widthOf(word)
    const gap = last === '' ? 0 : 1
    if (used + gap + more <= width) {
      lines[lines.length - 1] = last === '' ? word : `${last} ${word}`
      used += gap + more
    } else {
      const pieces = broken(word, width)
      if (last === '') lines.pop()
      lines.push(...pieces)
      used = widthOf(pieces.at(-1)!)
    }
  }
  return lines
}

function broken(word: string, width: number): string[] {
  const pieces = ['']
  let used = 0
  for (const letter of lettersOf(word)) {
    const more = widthOfLetter(letter)
    if (used + more > width && used > 0) {
      pieces.push('')
      used = 0
    }
    pieces[pieces.length - 1] += letter
    used += more
  }
  return pieces
}

export type Fact = readonly [name: string, text: string, style?: Style]

/** Formats label and value pairs, wrapping long values. */
export function factLines(facts: readonly Fact[], width: number): ScreenLine[] {
  const longest = facts.reduce((most, [name]) => Math.max(most, widthOf(name)), 0)
  const names = Math.min(longest, Math.max(8, Math.floor(width / 4)))
  const availableWidth = Math.max(1, width - names - GAP.length)
  return facts.flatMap(([name, text, style]) =>
    wrapped(text, availableWidth).map((line, at): ScreenLine => [
      { text: padded(at === 0 ? name : '', names) + GAP, style: 'quiet' },
      { text: line, ...(style && { style }) },
    ]),
  )
}

// -- tables -----------------------------------------------------------------------------------------------------------

/** A column whose cells may be truncated to `least` terminal cells. */
export interface LineColumn extends Column {
  /** Style of the title. */
  style?: Style
}

export interface ScreenTable {
  head: ScreenLine
  rows: ScreenLine[]
  /** Titles of the hidden columns. */
  left: string[]
}

/** Lays out a table with exactly one line per row, so that rows do not shift between updates. */
export function table(columns: readonly LineColumn[], rows: readonly ScreenLine[], width: number): ScreenTable {
  const whole = columns.map((column, place) => {
    const widest = rows.reduce((most, row) => Math.max(most, widthOf(row[place]!.text)), widthOf(column.title))
    return { column, place, width: widest, least: Math.min(widest, column.least ?? widest) }
  })
  const { laid, left } = fitted(whole, width)
  const lineOf = (cells: ScreenLine): ScreenLine =>
    laid.flatMap(({ column, place, width: cellWidth }, at) => {
      const { text, style } = cells[place]!
      const cell = { text: padded(text, cellWidth, column.align), ...(style && { style }) }
      return at === 0 ? [cell] : [{ text: GAP }, cell]
    })
  return {
    head: lineOf(columns.map(({ title, style = 'quiet' }) => ({ text: title, style }))),
    rows: rows.map(lineOf),
    left,
  }
}
