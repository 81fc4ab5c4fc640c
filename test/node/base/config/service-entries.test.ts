import { expect, it } from 'vitest'
import { readEntries, readEntriesAhead } from '../../../../node/base/config/service-entries.ts'

it('the event loop runs after each full list, and the later reading has nothing left to do', async () => {
  const deny = Array.from({ length: 1_024 }, (_, i) => `100.64.${i >> 8}.${i & 255}/32`)
  const services = [80, 81, 82].map((port) => ({ protocol: 'tcp', port, deny }))
  let turns = 0
  const count = (): void => void (turns++, (timer = setImmediate(count)))
  let timer = setImmediate(count)
  await readEntriesAhead(services)
  clearImmediate(timer)
  expect(turns).toBeGreaterThanOrEqual(services.length)
  const expected = structuredClone(services)
  services.length = 0
  expect(readEntries(services).entries.map(({ service }) => service)).toEqual(expected)
})
