/** VIP claims under random failures: invariants that must always hold, and recovery at the end. */
import { expect, it } from 'vitest'
import { astray, live, repair } from './failover-chaos.ts'

/** Number of random lives: `CLAIM_SEEDS=1000` for a long night; the first six have found all that was found so far. */
const SEEDS = Number(process.env['CLAIM_SEEDS'] ?? 6)

it.each(Array.from({ length: SEEDS }, (_, i) => i + 1))(
  'seed %i: never two owners with the same view or on one segment, no claims while isolated, full failback at the end',
  { tags: 'long' },
  async (seed) => {
    const life = await live(seed, 3 + (seed % 3), 12)
    expect(life.violations, life.timeline.join('\n')).toEqual([])
    repair(life)
    expect(astray(life), life.timeline.join('\n')).toEqual([])
  },
)
