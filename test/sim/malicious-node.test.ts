/**
 * A malicious member cannot keep an honest member out or remove a VIP from the cluster (malicious-node-cluster.ts). To replay a
 * run:
 *
 *     MALICIOUS_SEED=123 npx vitest run --project simulation test/sim/malicious-node.test.ts
 *
 * MALICIOUS_COUNT=1000 runs more cases, starting at MALICIOUS_SEED.
 */
import { expect, test } from 'vitest'
import { liveWithMaliciousNode } from './malicious-node-cluster.ts'

const SEED = Number(process.env['MALICIOUS_SEED'] ?? 1)
/** Number of histories; a seed alone asks for that one. */
const COUNT = Number(process.env['MALICIOUS_COUNT'] ?? (process.env['MALICIOUS_SEED'] === undefined ? 4 : 1))

test.each([
  { size: 3, count: COUNT, ms: 40_000 },
  { size: 5, count: COUNT, ms: 40_000 },
  { size: 50, count: Math.ceil(COUNT / 10), ms: 20_000 },
])(
  'one of $size members is malicious: all others keep each other and their VIPs in the member list',
  async ({ size, count, ms }) => {
    const total = { lies: 0, forged: 0 }
    for (let seed = SEED; seed < SEED + count; seed++) {
      const said = await liveWithMaliciousNode({ seed, size, ms }).catch((error: unknown) => {
        throw new Error(`MALICIOUS_SEED=${seed}, ${size} members: ${String(error)}`, { cause: error })
      })
      total.lies += said.lies
      total.forged += said.forged
    }
    expect(total.lies / count).toBeGreaterThan(100)
  },
  60_000 + COUNT * 20_000,
)
