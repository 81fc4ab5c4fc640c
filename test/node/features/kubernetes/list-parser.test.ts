/** Parsing a list response item by item, compared with `JSON.parse`. */
import * as fc from 'fast-check'
import { expect, it } from 'vitest'
import { ListParser } from '../../../../node/features/kubernetes/list-parser.ts'

function parse(bytes: Buffer, chunkBytes: number) {
  const items: unknown[] = []
  const parser = new ListParser((item) => items.push(item))
  for (let at = 0; at < bytes.length; at += chunkBytes) parser.push(bytes.subarray(at, at + chunkBytes))
  return { items, metadata: parser.end() }
}

it('finds the same items and metadata, wherever the chunks end', async () => {
  const text = fc.string({ unit: fc.constantFrom('"', '\\', '{', '}', '[', ']', 'ü', 'a') })
  const item = fc.record({ text, rest: fc.jsonValue({ maxDepth: 3 }) })
  const list = fc.record({ items: fc.array(item), metadata: fc.record({ continue: text, nested: item }) })
  const property = fc.property(list, fc.integer({ min: 1, max: 50 }), (value, chunkBytes) => {
    const json = JSON.stringify(value)
    expect(parse(Buffer.from(json), chunkBytes)).toEqual(JSON.parse(json))
  })
  await fc.assert(property, { seed: 1 })
})

it('rejects a truncated response', () => {
  expect(() => parse(Buffer.from('{"metadata":{},"items":[{"a":1},{"a"'), 7)).toThrow(SyntaxError)
})
