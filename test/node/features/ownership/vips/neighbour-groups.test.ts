import { expect, it } from 'vitest'
import { GroupWatch } from '../../../../../node/features/ownership/vips/neighbour-groups.ts'
import { Warnings } from '../../../../../node/base/warnings.ts'

it('a failed multicast join raises a warning until it succeeds, with an event for each change', () => {
  const warnings = new Warnings()
  const events: string[] = []
  const note = ({ why }: { why: string }) => void events.push(why)
  const watch = new GroupWatch(warnings, { note, record: note })
  const after = (seconds: number, missed: number): number => {
    watch.update(missed, seconds * 1_000)
    return warnings.texts.length
  }
  expect([after(0, 0), after(1, 3), after(6, 6), after(20, 6)]).toEqual([0, 1, 1, 1])
  expect(events).toEqual([expect.stringContaining('net.core.optmem_max')])
  expect(after(21, 6)).toBe(0)
  expect(events).toHaveLength(2)
})
