/**
 * A malicious member cannot keep an honest member out or remove a VIP from the cluster (malicious-node-cluster.ts). To replay a
 * run:
 *
 *     MALICIOUS_SEED=123 npx vitest run --project simulation test/sim/malicious-node.test.ts
 *
 * MALICIOUS_COUNT=1000 runs more cases, starting at MALICIOUS_SEED.
 */
import { expect, test } from 'vitest'
import { longIf } from '../long.ts'
import { liveWithMaliciousNode } from './malicious-node-cluster.ts'

const SEED = Number(process.env['MALICIOUS_SEED'] ?? 1)
/** Number of histories; a seed alone asks for that one. */
const COUNT = Number(process.env['MALICIOUS_COUNT'] ?? (process.env['MALICIOUS_SEED'] === undefined ? 4 : 1))

/** Seeds 3 and 4 cover each behavior of the malicious node, so the short run uses those. */
const RUNS = [
  { size: 3, first: 3, count: 2, ms: 40_000, isLong: false },
  { size: 3, first: SEED, count: COUNT, ms: 40_000, isLong: true },
  { size: 5, first: SEED, count: COUNT, ms: 40_000, isLong: true },
  { size: 50, first: SEED, count: Math.ceil(COUNT / 10), ms: 20_000, isLong: true },
]

for (const { size, first, count, ms, isLong } of RUNS) {
  const name = `one of ${size} members is malicious in ${count} runs: all others keep each other and their VIPs`
  test(name, { ...longIf(isLong), timeout: 900_000 + count * 20_000 }, async () => {
    const total = { lies: 0, forged: 0 }
    for (let seed = first; seed < first + count; seed++) {
      const said = await liveWithMaliciousNode({ seed, size, ms }).catch((error: unknown) => {
        throw new Error(`MALICIOUS_SEED=${seed}, ${size} members: ${String(error)}`, { cause: error })
      })
      total.lies += said.lies
      total.forged += said.forged
    }
    expect(total.lies / count).toBeGreaterThan(100)
  })
}
