/** Fitting text in any script to terminal cells. */
import { describe, expect, test } from 'vitest'
import { apart, cut, cutLine, factLines, padded, table, textOf, widthOf, wrapped } from '../../../cli/top/lines.ts'

test.each([
  ['ASCII', 'host-12', 7],
  ['our bars', '█████│██ …', 10],
  ['ideograms take two cells', '東京-1', 6],
  ['combining accents take no cell', 'e\u0301te\u0301', 3],
  ['a family emoji is one grapheme', '👨‍👩‍👧', 2],
])('width: %s', (_name, text, width) => {
  expect(widthOf(text)).toBe(width)
  expect(widthOf(padded(text, 12))).toBe(12)
})

test.each([
  ['what fits stays', 'abc', 3, 'abc'],
  ['truncated text ends in an ellipsis', 'abcd', 3, 'ab…'],
  ['no half ideogram', '東京都', 4, '東…'],
  ['no accent without its letter', 'e\u0301te\u0301s', 2, 'e\u0301…'],
  ['zero width', 'abc', 0, ''],
])('cut: %s', (_name, text, width, cutText) => {
  expect(cut(text, width)).toBe(cutText)
})

test.each([
  ['whole', 10, 'ab cd'],
  ['within a piece', 4, 'ab …'],
  ['between pieces', 3, 'ab…'],
])('a line of spans is truncated as a whole: %s', (_name, width, text) => {
  expect(textOf(cutLine([{ text: 'ab ' }, { text: 'cd', style: 'bad' }], width))).toBe(text)
})

test('text wraps at spaces, and overlong words are split', () => {
  expect(wrapped('one two abcdefgh i', 7)).toEqual(['one two', 'abcdefg', 'h i'])
  expect(wrapped('東京都 x', 4)).toEqual(['東京', '都 x'])
})

test('a long value wraps with a hanging indent', () => {
  const lines = factLines(
    [
      ['load', 'one two three four'],
      ['x', 'y'],
    ],
    16,
  )
  expect(lines.map(textOf)).toEqual(['load  one two', '      three four', 'x     y'])
})

test('left and right text never overlap', () => {
  expect(textOf(apart([{ text: 'left' }], [{ text: 'right' }], 12))).toBe('left   right')
  expect(textOf(apart([{ text: 'left' }], [{ text: 'right' }], 10))).toBe('left')
})

describe('a table', () => {
  const columns = [
    { title: 'HOST', least: 4 },
    { title: 'LOAD', align: 'right' as const },
    { title: 'UP', leave: 1 },
  ]
  const rows = [[{ text: '東京東京' }, { text: '0.5' }, { text: '3 h' }]]
  test.each([
    ['unlimited width', Infinity, ['HOST      LOAD  UP', '東京東京   0.5  3 h'], []],
    ['texts are cut', 15, ['HOST  LOAD  UP', '東…    0.5  3 h'], []],
    ['then columns are hidden and listed', 12, ['HOST    LOAD', '東京…    0.5'], ['UP']],
  ])('%s', (_name, width, lines, left) => {
    const { head, rows: laid, left: leftOut } = table(columns, rows, width)
    expect([head, ...laid].map(textOf)).toEqual(lines)
    expect(leftOut).toEqual(left)
  })
})
