/** Where the demos write, and how wide. */

export const COLUMNS_MAX = 100

export interface DemoOutput {
  readonly write: (text: string) => void
  /** Returns the terminal's width. Absent if frames must not be redrawn in place, as in a pipe. */
  readonly columns?: (() => number) | undefined
  /** Ends the demo early; it still cleans up. */
  readonly signal: AbortSignal
}

/** Writes lines. The demos' own lines fit, but a quoted log line or list is wrapped. */
export function say({ write }: Pick<DemoOutput, 'write'>, ...lines: readonly string[]): void {
  write(`${lines.flatMap(wrapped).join('\n')}\n`)
}

function wrapped(line: string): string[] {
  if (line.length <= COLUMNS_MAX) return [line]
  const space = line.lastIndexOf(' ', COLUMNS_MAX)
  const end = space > COLUMNS_MAX / 2 ? space : COLUMNS_MAX
  return [line.slice(0, end), ...wrapped(`    ${line.slice(end).trimStart()}`)]
}
