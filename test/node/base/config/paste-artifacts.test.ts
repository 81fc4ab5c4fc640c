import { describe, expect, test } from 'vitest'
import { parseConfig } from '../../../../node/base/config/config.ts'
import { errorLines } from '../../../../node/base/errors.ts'

const RIGHT = `name: h1
nodeAddress: 10.1.0.1
publishedRanges: ["10.1.0.96/28"]
services: [{ protocol: tcp, port: 80 }]
`

function refusals(text: string): string[] {
  try {
    parseConfig(text, 'c')
  } catch (error) {
    return errorLines(error).map((line) => line.replace('dpr: E_CONFIG_INVALID: ', ''))
  }
  return []
}

const SPACE = 'found a non-breaking space (U+00A0); type an ordinary space'
const CURLY = 'found a typographic quotation mark'
const OF_TWO = 'the first of 2 such characters in this line'
const MARKDOWN = 'this line is a Markdown code fence'
const CAPACITY = 'capacity is "x"; use a number above 0 and at most 1000'

describe('a paste artifact is reported at its location, without follow-up errors', () => {
  const rows: [name: string, text: string, lines: string[]][] = [
    ['a non-breaking space after a colon', RIGHT.replace(': h1', ':\u00a0h1'), [`c:1:6: ${SPACE}`]],
    ['one that indents', `${RIGHT}gossip:\n\u00a0 port: 7601\n`, [`c:6:1: ${SPACE}`]],
    ['a non-breaking space after a number', `${RIGHT}capacity: 2\u00a0\n`, [`c:5:12: ${SPACE}`]],
    [
      'curly quotes around a name',
      RIGHT.replace('h1', '“h1”'),
      [`c:1:7: ${CURLY} (U+201C), ${OF_TWO}; replace it with "`],
    ],
    [
      'a curly quote that leaves a string unterminated',
      RIGHT.replace('28"', '28”'),
      [`c:3:32: ${CURLY} (U+201D); replace it with "`],
    ],
    [
      'HTML quote entities',
      RIGHT.replace('h1', '&quot;h1&quot;'),
      [`c:1:7: ${CURLY} (&quot;), ${OF_TWO}; replace it with "`],
    ],
    [
      'zero-width characters before a key and after a value',
      RIGHT.replace('nodeAddress: 10.1.0.1', '\u200bnodeAddress: 10.1.0.1\u2060'),
      [`c:2:1: found an invisible character (U+200B), ${OF_TWO}; delete it, or retype the line`],
    ],
    [
      'a typographic dash before an item',
      RIGHT.replace('["10.1.0.96/28"]', '\n  – 10.1.0.96/28'),
      ['c:4:3: found a typographic dash (U+2013); type an ordinary hyphen'],
    ],
    [
      'typographic dashes before all items, which turn the list into a string',
      `${RIGHT}published:\n  – 10.1.0.101\n  – 10.1.0.102\n`,
      [
        'c:6:3: found a typographic dash (U+2013); type an ordinary hyphen',
        'c:7:3: found a typographic dash (U+2013); type an ordinary hyphen',
      ],
    ],
    [
      'a Cyrillic a',
      RIGHT.replace('name', 'nаme'),
      [
        'c:1:2: found a non-Latin letter that looks like a Latin one (U+0430); retype the word with an English keyboard layout',
      ],
    ],
    [
      'a full-width colon',
      RIGHT.replace('name: ', 'name： '),
      ['c:1:5: found a full-width character (U+FF1A); retype it with an English keyboard layout'],
    ],
    [
      'a name that was saved in Latin-1',
      RIGHT.replace('h1', 'b\ufffdro'),
      ['c:1:8: found a character that is not valid UTF-8 (U+FFFD); save the file as UTF-8, or remove the character'],
    ],
    [
      'a Markdown fence, with a sentence before it',
      `The host’s own:\n\n\`\`\`yaml\n${RIGHT}\`\`\`\n`,
      [`c:3:1: ${MARKDOWN}; remove this line, line 8, and any text outside the two`],
    ],
    ['half a fence', `~~~\n${RIGHT}`, [`c:1:1: ${MARKDOWN}; remove it`]],
    [
      'two artifacts and an unrelated error, each at its own location',
      `\`\`\`\n${RIGHT.replace('h1', '“h1"')}capacity: x\n\`\`\`\n`,
      [
        `c:1:1: ${MARKDOWN}; remove this line, line 7, and any text outside the two`,
        `c:2:7: ${CURLY} (U+201C); replace it with "`,
        `c:6:11: ${CAPACITY}`,
      ],
    ],
  ]
  test.each(rows)('%s', (_name, text, lines) => expect(refusals(text)).toEqual(lines))
})

test('only the first twenty artifacts are reported', () => {
  const items = Array.from({ length: 14 }, (_, n) => `  –\u00a010.1.0.${97 + n}\n`).join('')
  const services = Array.from({ length: 14 }, (_, n) => `  –\u00a0{ protocol: tcp, port: ${n + 1} }\n`).join('')
  const text = RIGHT.replace(/services: .*/u, `services:\n${services}published:\n${items}`)
  const lines = refusals(text)
  expect(lines).toHaveLength(20)
  expect(lines.every((line) => line.includes('(U+2013), the first of 2'))).toBe(true)
})

describe('a harmless artifact is not reported', () => {
  const odd = `# “Büro” – \u00a0x\nstateDirectory: /srv/a–b\n`
  const rows: [name: string, text: string, lines: string[]][] = [
    ['in a valid file', `${RIGHT}${odd}`, []],
    ['beside another fault', `${RIGHT}${odd}capacity: x\n`, [`c:7:11: ${CAPACITY}`]],
    [
      'in a value that is invalid anyway',
      `${RIGHT}policy: { name: “b\ufffdro” }\n`,
      ['c:5:17: policy.name is "“b\\ufffdro”"; use one of above-average, ring, hash, router, local'],
    ],
    [
      'inside quotes, where a straight quote would end the string',
      `${RIGHT}policy: { name: "“ring”" }\n`,
      ['c:5:17: policy.name is "“ring”"; use one of above-average, ring, hash, router, local'],
    ],
    ['beside a slip', `${odd}${RIGHT.replace(': h1', ':\u00a0h1')}`, [`c:3:6: ${SPACE}`]],
  ]
  test.each(rows)('%s', (_name, text, lines) => expect(refusals(text)).toEqual(lines))
})
