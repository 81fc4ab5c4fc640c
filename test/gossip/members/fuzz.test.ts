/**
 * Sends malformed and malicious messages to the decoder and a running cluster. Nothing may throw or leak, incarnations
 * must stay bounded, and one compromised member must not get a live member declared dead. Child processes
 * (fuzz-main.ts) do the work, so that each heap can be measured. A message takes 0.13 ms of CPU, so run millions only
 * after changing the messages or the core:
 *
 *     FUZZ_SEED=7 FUZZ_COUNT=10000000 npx vitest run test/gossip/members/fuzz.test.ts
 */
import { join } from 'node:path'
import { beforeAll, describe, expect, test } from 'vitest'
import { jsonReport } from '../../json-report.ts'
import { MEMBERS_MAX } from './fuzz-cluster.ts'
import type { FuzzReport } from './fuzz-main.ts'

const SEED = Number(process.env['FUZZ_SEED'] ?? 20_261)
const COUNT = Number(process.env['FUZZ_COUNT'] ?? 200_000)
const TIMEOUT_MS = 300_000 + COUNT / 2
/** Growth of the heap that is no leak: what garbage collection leaves behind differs a little from one time to the next. */
const HEAP_GROWTH_MIB_MAX = 2
const MAIN = join(import.meta.dirname, 'fuzz-main.ts')

/** Runs one process per seed, with `count` messages each. */
function fuzz(seeds: readonly number[], count: number): void {
  let reports: FuzzReport[] = []
  beforeAll(async () => {
    const run = (seed: number): Promise<FuzzReport> =>
      jsonReport(['--expose-gc', MAIN], TIMEOUT_MS, { FUZZ_SEED: `${seed}`, FUZZ_COUNT: `${count}` })
    reports = await Promise.all(seeds.map(run))
  }, TIMEOUT_MS)

  test('no message from a compromised member violates an invariant', () => {
    for (const { seed, failure } of reports) {
      const replay = `FUZZ_SEED=${seed} FUZZ_COUNT=${failure?.after ?? 0} node --expose-gc test/gossip/members/fuzz-main.ts`
      expect(failure?.what, `after ${failure?.after} messages; again: ${replay}`).toBeUndefined()
    }
  })

  test('the heap does not grow', () => {
    for (const { seed, heapMiB } of reports) {
      expect(heapMiB[1] - heapMiB[0], `seed ${seed}: MiB`).toBeLessThan(HEAP_GROWTH_MIB_MAX)
    }
  })

  describe('fuzzer coverage', () => {
    test('sends the requested number of messages', () => {
      expect(reports.map(({ messages }) => messages)).toEqual(seeds.map(() => count))
    })

    test('uses every mutation, and well-formed messages reach the core', () => {
      for (const { seed, kinds, messages } of reports) {
        const tallies = Object.entries(kinds)
        for (const [kind, { made }] of tallies) expect(made, `seed ${seed}: ${kind}`).toBeGreaterThan(messages / 100)
        const heard = tallies.reduce((sum, [, tally]) => sum + tally.heard, 0)
        expect(heard / messages, `seed ${seed}`).toBeGreaterThan(0.2)
        expect(kinds['a lie']!.heard / kinds['a lie']!.made, `seed ${seed}`).toBeGreaterThan(0.4)
      }
    })

    test('fills the member table', () => {
      for (const { seed, seen } of reports) expect(seen.members, `seed ${seed}`).toBe(MEMBERS_MAX)
    })
  })
}

describe('a short run', () => fuzz([SEED], 20_000))
describe('a long run', { tags: 'long' }, () => fuzz([SEED, SEED + 1], Math.ceil(COUNT / 2)))
