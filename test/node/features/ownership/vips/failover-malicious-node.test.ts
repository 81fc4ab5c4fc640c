/**
 * A malicious node that claims the VIPs of other nodes cannot keep any VIP out of service (failover-malicious-node.ts). To
 * reproduce a run:
 *
 *     MALICIOUS_SEED=123 npx vitest run test/node/features/ownership/vips/failover-malicious-node.test.ts
 *
 * MALICIOUS_COUNT=200 runs more scenarios, starting at MALICIOUS_SEED.
 */
import { expect, it } from 'vitest'
import { liveWithMaliciousNode } from './failover-malicious-node.ts'

const SEED = Number(process.env['MALICIOUS_SEED'] ?? 1)
/** Number of histories; a seed alone asks for that one. */
const COUNT = Number(process.env['MALICIOUS_COUNT'] ?? (process.env['MALICIOUS_SEED'] === undefined ? 4 : 1))
/** Longest time that a takeover may take, plus the time for which the liar may stand still meanwhile. */
const OUTAGE_MS_MAX = 4_000

it.each([
  { size: 5, count: COUNT, ms: 30_000, crash: false },
  { size: 5, count: COUNT, ms: 30_000, crash: true },
  { size: 50, count: Math.ceil(COUNT / 10), ms: 8_000, crash: false },
])(
  'one of $size nodes is malicious (daemon crash: $crash): the VIPs of the other nodes stay reachable',
  { tags: 'long', timeout: 600_000 + COUNT * 30_000 },
  async ({ size, count, ms, crash }) => {
    const outages: number[] = []
    for (let seed = SEED; seed < SEED + count; seed++) {
      const life = await liveWithMaliciousNode(seed, size, ms, crash)
      const [worst] = life.outages
      const timeline = [`MALICIOUS_SEED=${seed}`, ...life.timeline].join('\n')
      expect(worst?.ms ?? 0, `${worst?.address}, unanswered since ${worst?.fromMs} ms\n${timeline}`).toBeLessThan(
        OUTAGE_MS_MAX,
      )
      outages.push(worst?.ms ?? 0)
    }
    if (count > 1) expect(Math.max(...outages), 'the lies had an effect').toBeGreaterThan(500)
    if (process.env['MALICIOUS_COUNT'] !== undefined) console.log(`${size} members: ${summary(outages)}`)
  },
)

function summary(outages: number[]): string {
  const sorted = outages.toSorted((a, b) => a - b)
  const at = (share: number) => sorted[Math.floor(share * (sorted.length - 1))]
  return `${sorted.length} histories, longest outage of each: median ${at(0.5)} ms, p95 ${at(0.95)} ms, most ${at(1)} ms`
}
