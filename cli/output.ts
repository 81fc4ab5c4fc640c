/** Output helpers for all commands: JSON or human-readable responses, colors and streamed lines. */
import { styleText } from 'node:util'
import { escapeInvisible } from '../node/base/text.ts'
import type { Paint } from '../node/base/format.ts'

/** Formats a value as indented JSON, with invisible characters escaped. */
export function jsonText(value: unknown): string {
  return JSON.stringify(value, null, 2).split('\n').map(escapeInvisible).join('\n')
}

/** Formats a control API response as JSON, or as human-readable text using `render`. */
export function responseText<Answer>(answer: Answer, json: boolean, render: (answer: Answer) => string): string {
  return json ? jsonText(answer) : render(parseResponse(JSON.stringify(answer)) as Answer)
}

/** Matches the escape sequences that can encode a control character in JSON. */
const ESCAPED = /\\[bfnrtu]/u

/** Parses JSON and escapes invisible characters in its strings, so that they are safe to print. */
export function parseResponse(json: string): unknown {
  // If nothing needs escaping, parse without a reviver function, which is five times faster. `dpr top` may parse the
  // status of a hundred nodes every second.
  if (!ESCAPED.test(json) && escapeInvisible(json) === json) return JSON.parse(json)
  return JSON.parse(json, (_key, value: unknown) => (typeof value === 'string' ? escapeInvisible(value) : value))
}

const COLOURS = { good: 'green', warning: 'yellow', bad: 'red' } as const

/** Colors text if stdout supports it. Honors NO_COLOR. */
export const paint: Paint = (tone, text) => styleText(COLOURS[tone], text, { stream: process.stdout })

/**
 * Prints lines until the input ends or a write fails (closed pipe or full disk).
 * @param put formats each line
 */
export async function printLines(lines: AsyncIterable<string>, put = (line: string) => line): Promise<void> {
  let isRead = true
  process.stdout.on('error', () => {
    isRead = false
  })
  for await (const line of lines) {
    // Writes to pipes and files are synchronous, so no output is buffered.
    process.stdout.write(`${put(line)}\n`)
    if (!isRead) return
  }
}
