import { expect, it } from 'vitest'
import { parseConfig } from '../../../../node/base/config/config.ts'
import { withoutBlocking } from '../../../../system/files/reads.ts'

it('a daemon parses a file with many services over several turns of the event loop', async () => {
  const services = Array.from({ length: 500 }, (_, i) => `  - { protocol: tcp, port: ${1_000 + i} }\n`).join('')
  const text = `name: h1\nnodeAddress: 10.1.0.1\npublishedRanges: [10.1.0.96/28]\nservices:\n${services}`
  let turns = 0
  const count = (): NodeJS.Immediate => setImmediate(() => (turns++, (counting = count())))
  let counting = count()
  const config = await withoutBlocking(() => parseConfig(text, 'config.yaml'))
  clearImmediate(counting)
  expect(turns).toBeGreaterThan(4)
  expect(config).toEqual(parseConfig(text, 'config.yaml'))
})
