/** Invariant 8: in a steady state, connections are spread by capacity. */
import type { History } from './history.ts'
import type { Violation } from './invariants.ts'

/** Time after a change in which slow starts end, and load reports and capacities reach all nodes. */
const SETTLED_MS = 15_000
/** The sum of the policies' tolerances is far below this factor. */
const SHARE_FACTOR = 1.5

/** Returns the most connections that chance and the tolerances explain on a node that should have `expected`. */
function limitOf(expected: number): number {
  return SHARE_FACTOR * expected + 3 * Math.sqrt(expected) + 3
}

/** 8. Once all open connections have been placed in a settled cluster, no node has far more than its share. */
export function* unevenSpreads({ spreads, changes, connections }: History): Generator<Violation> {
  for (const { atMs, service, capacities } of spreads) {
    const change = changes.findLast((one) => one.atMs <= atMs)
    if (change?.active.length !== 0) continue
    const open = connections.filter(({ startedMs, end }) => startedMs <= atMs && atMs < (end?.atMs ?? Infinity))
    if (open.some(({ startedMs }) => startedMs < change.atMs + SETTLED_MS)) continue
    const own = open.filter((one) => one.service === service)
    const total = capacities.values().reduce((sum, capacity) => sum + capacity)
    for (const [node, { length }] of Map.groupBy(own, ({ backend }) => backend)) {
      const expected = (own.length * capacities.get(node)!) / total
      if (length <= limitOf(expected)) continue
      const text = `${node} has ${length} of ${own.length} connections to ${service}; its share is ${Math.round(expected)}`
      yield { invariant: 'connections are spread', fromMs: change.atMs, atMs, text, service }
      return
    }
  }
}
