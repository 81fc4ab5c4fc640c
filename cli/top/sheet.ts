/** The full content of a `dpr top` page, before the screen scrolls and clips it. */
import type { ScreenLine } from './lines.ts'

export interface Sheet {
  /** Fixed header lines, which do not scroll. */
  head: readonly ScreenLine[]
  rows: readonly { key: string; line: ScreenLine }[]
  /** Whether rows can be selected and opened. If false, the page is plain text. */
  chooses: boolean
  /** Titles of the hidden columns. */
  left?: readonly string[]
  /** Renders at most `availableRows` lines below the rows. `availableRows` is Infinity for non-interactive output. */
  below?: (availableRows: number) => readonly ScreenLine[]
  /** Message shown if there are no rows. */
  none?: string
}

/** Width of the marker in front of the selected row. */
export const MARK_WIDTH = 2
