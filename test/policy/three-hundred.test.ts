/** Every policy gives a valid result for 300 members. The time per table is printed but not asserted. */
import { describe, expect, it } from 'vitest'
import { policies } from '../../policy/policies.ts'
import type { PolicyName } from '../../policy/types.ts'
import { mulberry32 } from '../../lab/load/load.ts'
import { memberWith, settingsWith } from './views.ts'

const TABLES_TIMED = 50
const random = mulberry32(300)
const members = Array.from({ length: 300 }, (_, m) => memberWith(m, { capacity: 1 + (m % 3), load: random() }))

describe.each(Object.keys(policies) as PolicyName[])('%s', (name) => {
  it.each([2_039, 32_771])('with Maglev tables of %d slots', (maglevSlots) => {
    const settings = settingsWith({ name, maglevSlots })
    const startedMs = performance.now()
    for (let seed = 0; seed < TABLES_TIMED; seed++) policies[name]({ members }, settings, seed)
    const tableMs = (performance.now() - startedMs) / TABLES_TIMED
    console.log(`${name}, 300 members, ${maglevSlots} Maglev slots: ${tableMs.toFixed(2)} ms a table`)

    const { ring, hashTable } = policies[name]({ members }, settings, 1)
    expect(new Set(hashTable).size).toBe(name === 'local' ? 1 : 300)
    // The router sends to all but self, the policy that looks at loads to about half of the members, `local` to nobody.
    const receivers = {
      'above-average': [100, 200],
      ring: [300, 300],
      hash: [300, 300],
      router: [299, 299],
      local: [0, 0],
    }
    const [least, most] = receivers[name] as [number, number]
    expect(new Set(ring).size).toBeGreaterThanOrEqual(least)
    expect(new Set(ring).size).toBeLessThanOrEqual(most)
  })
})
