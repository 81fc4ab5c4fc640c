/** Text from peers must be safe to print in a terminal. */
import { describe, expect, test } from 'vitest'
import { responseText } from '../../cli/output.ts'
import { escapeInvisible } from '../../node/base/text.ts'

const NAMES: [name: string, text: string, seen: string][] = [
  ['an ordinary name', 'web-1 ↔ Zürich', 'web-1 ↔ Zürich'],
  ['a right-to-left override', 'a\u202Eb', String.raw`a\u202eb`],
  ['nothing to see', 'a\u200Bb\u2028c\uFEFF', String.raw`a\u200bb\u2028c\ufeff`],
  ['a terminal control sequence', '\u001B[2J\u009B2J\r\n', String.raw`\u001b[2J\u009b2J\u000d\u000a`],
  ['a character outside the BMP', 'a\u{E0041}b', String.raw`a\udb40\udc41b`],
  ['a lone surrogate', 'a\uD800b', String.raw`a\ud800b`],
]

describe('text from a peer', () => {
  test.each(NAMES)('human-readable output: %s', (_name, text, shown) => {
    expect(escapeInvisible(text)).toBe(shown)
    expect(responseText([{ name: text }], false, ([one]) => one!.name)).toBe(shown)
  })

  test.each(NAMES)('JSON output: %s is escaped but parses to the same value', (_name, text) => {
    const json = responseText({ name: text }, true, () => '')
    expect(JSON.parse(json)).toEqual({ name: text })
    expect(json.replaceAll('\n', '')).not.toMatch(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}\p{Cs}]/u)
  })
})
