/** `floatingIps.readsPerHour` over hours of virtual time, with a hook, which takes one request per address. */
import { expect, it } from 'vitest'
import { floatingIpsSchema } from '../../../../../node/base/config/floating-ip-keys.ts'
import { ProviderCalls } from '../../../../../node/features/ownership/floating-ips/provider-calls.ts'
import type { ReadPurpose, SpentReads } from '../../../../../node/features/ownership/floating-ips/read-budget.ts'

const [HOUR_MS, STEP_MS, LIMIT] = [3_600_000, 5_000, 90]

function nodeOf(nodes: number, addressCount: number, fails = false) {
  const addresses = Array.from({ length: addressCount }, (_, i) => `203.0.113.${i + 1}`)
  const settings = floatingIpsSchema.parse({ provider: 'hook', addresses, readsPerHour: LIMIT })
  const requestsMs: number[] = []
  let nowMs = 0
  const current = async () => {
    requestsMs.push(...addresses.map(() => nowMs))
    if (fails) throw new Error('outage')
    return { byAddress: new Map(), requests: addressCount }
  }
  const open = async () => ({ current, identify: async () => 'h1', assign: async () => {}, check: async () => true })
  const identity = () => ({ name: 'h1', addresses: [], macs: [] })
  const options = { settings, open, identity, server: 'h1', moveTimeoutMs: 1_000, changed() {}, nowMs: () => nowMs }
  const start = (spentReads?: SpentReads) => new ProviderCalls({ ...options, initial: { spentReads } })
  let calls = start()
  return {
    problem: () => calls.problem,
    busiestHour: () =>
      Math.max(...requestsMs.map((from) => requestsMs.filter((ms) => ms >= from && ms < from + HOUR_MS).length)),
    /** Asks for a read at every step. @returns the number of reads */
    async demand(purpose: ReadPurpose, ms: number, restarts = false): Promise<number> {
      const before = requestsMs.length
      for (const endMs = nowMs + ms; nowMs < endMs; nowMs += STEP_MS) {
        if (restarts) calls = start(calls.spentReads)
        calls.shareAmong(nodes)
        calls.readIfDue(nowMs, STEP_MS, purpose)
        await new Promise(setImmediate)
      }
      return (requestsMs.length - before) / addressCount
    },
  }
}

it.each([
  { nodes: 2, addresses: 1, fails: false, restarts: false },
  { nodes: 2, addresses: 4, fails: true, restarts: false },
  { nodes: 5, addresses: 3, fails: false, restarts: true },
  { nodes: 8, addresses: 4, fails: false, restarts: false },
])('no hour exceeds the share of a node, and reads never stop: %o', async ({ nodes, addresses, fails, restarts }) => {
  const node = nodeOf(nodes, addresses, fails)
  await node.demand('periodic', HOUR_MS, restarts)
  await node.demand('move', HOUR_MS, restarts)
  expect(await node.demand('move', HOUR_MS, restarts)).toBeGreaterThan(0)
  expect(node.busiestHour()).toBeLessThanOrEqual(LIMIT / nodes)
})

it.each(['periodic', 'check'] as const)('%s reads leave enough for a move', async (purpose) => {
  const node = nodeOf(3, 3)
  await node.demand(purpose, HOUR_MS)
  expect(node.problem()).toBeUndefined()
  expect(await node.demand('move', 2 * STEP_MS)).toBe(2)
  await node.demand('move', 10 * STEP_MS)
  expect(node.problem()).toContain('has used its share')
})

it('a limit that is too low stops the periodic reads, and is reported', async () => {
  const node = nodeOf(8, 4)
  expect(await node.demand('periodic', 2 * HOUR_MS)).toBe(1)
  expect(node.problem()).toContain('raise it to 192')
})
