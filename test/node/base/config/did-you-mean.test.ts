import { describe, expect, test } from 'vitest'
import { editDistance, nearest } from '../../../../node/base/config/did-you-mean.ts'

describe('nearest', () => {
  const keys = ['name', 'nodeAddress', 'published', 'publishedRanges', 'policy', 'load', 'log']
  test.each<[word: string, guess: string | undefined]>([
    ['polcy', 'policy'],
    ['nodeaddress', 'nodeAddress'],
    ['node-address', 'nodeAddress'],
    ['publihsed', 'published'],
    ['lgo', 'log'],
    ['logs', 'log'],
    ['timeout', undefined],
    ['x', undefined],
    ['', undefined],
  ])('%s: did you mean %s?', (word, guess) => {
    expect(nearest(word, keys)).toBe(guess)
  })
})

describe('the edit distance', () => {
  test.each<[from: string, to: string, distance: number]>([
    ['', 'abc', 3],
    ['abc', '', 3],
    ['abc', 'abc', 0],
    ['abc', 'abd', 1],
    ['abc', 'acb', 1],
    ['kitten', 'sitting', 3],
  ])('from "%s" to "%s" is %i', (from, to, distance) => {
    expect(editDistance(from, to)).toBe(distance)
  })
})
