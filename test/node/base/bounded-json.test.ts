/** Untrusted JSON: input that is expensive to parse is rejected before parsing, and all other input is accepted. */
import * as fc from 'fast-check'
import { afterEach, describe, expect, it, vi } from 'vitest'
import { parseJson } from '../../../node/base/bounded-json.ts'

const BOUNDS = { bytes: 1_048_576, values: 16_384 }
const names = (count: number) => Array.from({ length: count }, (_, i) => `"n${i}":1`).join()

afterEach(() => void vi.restoreAllMocks())

describe('input that is expensive to parse', () => {
  it.each([
    { what: 'brackets', text: '['.repeat(500_000) },
    { what: 'brackets that end', text: '['.repeat(17) + ']'.repeat(17) },
    { what: 'deeply nested objects', text: '{"a":'.repeat(17) + '1' + '}'.repeat(17) },
    { what: 'very many values', text: `[${'1,'.repeat(16_384)}1]` },
    { what: 'many empty arrays', text: `[${'[],'.repeat(9_000)}[]]` },
    { what: 'different keys in each object', text: `[${Array.from({ length: 600 }, (_, i) => `{"n${i}":1}`).join()}]` },
    { what: 'many keys in one object', text: `{${names(600)}}` },
    {
      what: 'the same keys in many orders',
      text: `[${Array.from({ length: 720 }, (_, i) => `{${orderOf(i)}}`).join()}]`,
    },
    { what: 'a number with many digits', text: `0.${'9'.repeat(60)}` },
    { what: 'input over the size limit', text: `"${'x'.repeat(1_048_576)}"` },
  ])('$what: rejected before parsing', ({ text }) => {
    const parse = vi.spyOn(JSON, 'parse')
    expect(parseJson(Buffer.from(text), BOUNDS)).toBeUndefined()
    expect(parse).not.toHaveBeenCalled()
  })
})

/** Writes an object's six members, in another order for each number. */
function orderOf(number: number): string {
  const left = ['a', 'b', 'c', 'd', 'e', 'f']
  let rest = number
  const members = [6, 5, 4, 3, 2, 1].map((many) => {
    const [name] = left.splice(rest % many, 1)
    rest = Math.floor(rest / many)
    return `"${name}":1`
  })
  return members.join()
}

it.each(['', '{', ']', '[1}', '{"a"}', '"', '"\\', 'nul', '[1,]', '\u0000'])(
  'invalid JSON returns undefined: %j',
  (text) => {
    expect(parseJson(Buffer.from(text), BOUNDS)).toBeUndefined()
  },
)

it('keys and brackets inside strings are not counted', () => {
  const value = { '[': '{"\\', ']}': ['[[[[[[[[[[[[[[[[[[[[[[', '\\"', ',,,,'], 'é"': { ':': -1.5e-300 } }
  expect(parseJson(Buffer.from(JSON.stringify(value)), { bytes: 1_000, values: 10 })).toEqual(value)
})

it('parses JSON.stringify output like JSON.parse', async () => {
  const written = fc.jsonValue({ maxDepth: 8, stringUnit: 'binary' }).map((value) => JSON.stringify(value, null, 1))
  await fc.assert(
    fc.property(written, (text) => {
      expect(parseJson(Buffer.from(text), BOUNDS)).toEqual(JSON.parse(text))
    }),
    { seed: 20_261, numRuns: 200 },
  )
})
