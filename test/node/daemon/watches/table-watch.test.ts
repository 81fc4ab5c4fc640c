import { expect, it } from 'vitest'
import { type TableUsage, TableWatch } from '../../../../node/daemon/watches/table-watch.ts'

const NONE: TableUsage = { flow: { used: 0, max: 0 }, translation: undefined }

it.each<[keyof TableUsage, number[], string]>([
  ['flow', [7_400, 7_600, 7_000, 5_900, 7_000], '`datapath.flowTableEntries: 40000` and restart'],
  ['translation', [2_400, 2_600, 2_200, 1_900, 2_200], '`datapath.translationEntries: 40000` and run `dpr node stop`'],
])('warns before the %s table is full, without flapping', (table, counts, advice) => {
  const watch = new TableWatch(() => ({ ...NONE, [table]: { used: counts.shift(), max: 10_000 } }))
  const texts = [0, 1, 10, 20, 30, 40].map((second) => watch.conditions(second * 1_000).map(({ text }) => text))
  const warning = [expect.stringContaining(advice)]
  expect(texts).toEqual([[], [], warning, warning, [], []])
})

it('advises no size that the configuration rejects', () => {
  const watch = new TableWatch(() => ({ ...NONE, flow: { used: 2 ** 24, max: 2 ** 24 } }))
  expect(watch.conditions(0)[0]!.text).toMatch(/more nodes$/u)
})
