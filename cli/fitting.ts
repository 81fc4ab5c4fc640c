/**
 * Fits table columns to the terminal width. Columns that can shrink are narrowed first, then the least important ones
 * are hidden. The caller decides whether to wrap or truncate cells that are too long.
 */

export interface Column {
  title: string
  align?: 'left' | 'right'
  /** Minimum width in terminal cells. Defaults to the width of the longest cell. */
  least?: number
  /** Order in which columns are hidden, lowest first. A column without this field is never hidden. */
  leave?: number
}

/** Space between two columns. */
export const GAP = '  '

/** A column with its computed widths. */
export interface Laid<Of extends Column> {
  column: Of
  /** Width of the longest cell. `fitted` replaces it with the assigned width. */
  width: number
  least: number
}

/** Fits columns into a width. @returns the visible columns, and the titles of the hidden ones */
export function fitted<One extends Laid<Column>>(all: readonly One[], width: number): { laid: One[]; left: string[] } {
  let laid = [...all]
  const left: string[] = []
  for (const first of all.filter(({ column }) => column.leave !== undefined).toSorted(byLeave)) {
    if (!isCrowded(laid, width)) break
    if (first.column.title !== '') left.push(first.column.title)
    laid = laid.filter((one) => one !== first)
  }
  return { laid: spread(laid, width), left }
}

/** Whether the columns exceed the width even at their minimum widths. */
export function isCrowded(laid: readonly Laid<Column>[], width: number): boolean {
  return total(laid.map(({ least }) => least)) > width
}

/** Whether all columns fit at their full widths. */
export function isWideEnough(laid: readonly Laid<Column>[], width: number): boolean {
  return total(laid.map((one) => one.width)) <= width
}

/**
 * Gives each column its minimum width, then distributes the remaining space. The columns that are closest to their full
 * width are widened first.
 */
function spread<One extends Laid<Column>>(laid: readonly One[], width: number): One[] {
  let spare = Math.max(0, width - total(laid.map(({ least }) => least)))
  const given = new Map<One, number>()
  for (const one of laid.toSorted((a, b) => a.width - a.least - (b.width - b.least))) {
    const more = Math.min(spare, one.width - one.least)
    given.set(one, one.least + more)
    spare -= more
  }
  return laid.map((one) => ({ ...one, width: given.get(one)! }))
}

function byLeave(a: Laid<Column>, b: Laid<Column>): number {
  return a.column.leave! - b.column.leave!
}

function total(widths: readonly number[]): number {
  return widths.reduce((sum, width) => sum + width, GAP.length * (widths.length - 1))
}
