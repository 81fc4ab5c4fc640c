import { expect, test } from 'vitest'
import { MINIMAL, refusals } from './config-fixtures.ts'

test.each([
  ['a non-breaking space after a colon', MINIMAL.replace(': h1', ':\u00a0h1'), '1:6', 'space (U+00A0)'],
  ['one that indents', `${MINIMAL}gossip:\n\u00a0 port: 7601\n`, '6:1', 'space (U+00A0)'],
  ['a curly quote that leaves a string open', MINIMAL.replace('28"', '28”'), '3:32', 'quotation mark (U+201D)'],
  ['a zero-width space in a key', MINIMAL.replace('nodeA', '\u200bnodeA'), '2:1', 'invisible character (U+200B)'],
  ['dashes before items', `${MINIMAL}published:\n  – 10.1.0.101\n  – 10.1.0.102\n`, '6:3', 'dash (U+2013)'],
  ['a Cyrillic a', MINIMAL.replace('name', 'nаme'), '1:2', 'non-ASCII character (U+0430)'],
  ['a full-width colon', MINIMAL.replace('name: ', 'name： '), '1:5', 'non-ASCII character (U+FF1A)'],
  ['a name that was saved in Latin-1', MINIMAL.replace('h1', 'b\ufffdro'), '1:8', 'not valid UTF-8 (U+FFFD)'],
  ['a Markdown fence', `\`\`\`yaml\n${MINIMAL}\`\`\`\n`, '1:1', 'Markdown quotation mark (U+0060)'],
  ['one after a harmless one', `# a – b\n${MINIMAL}capacity:\u20032\n`, '6:10', 'space (U+2003)'],
])('the first error names %s', (_name, text, place, what) => {
  const [first] = refusals(text)
  expect(first).toMatch(`c.yaml:${place}: found `)
  expect(first).toContain(what)
})

test.each([
  ['in another line', 'stateDirectory: /srv/a–b\ncapacity: x'],
  ['in a comment', 'capacity: x # “Büro” – \u00a0x'],
  ['in quotes', 'checks: { a: { type: tcp, send: "пароль", rise: x } }'],
  ['that is a CRLF line ending', 'capacity: x\r\n'],
])('a character %s is not blamed', (_name, lines) => {
  expect(refusals(MINIMAL + lines)).toEqual([expect.stringContaining(' is "x"; use ')])
})
