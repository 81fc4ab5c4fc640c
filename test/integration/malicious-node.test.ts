/**
 * One of five nodes sends malicious requests, responses and gossip. The other nodes must keep working, and none may be
 * declared dead.
 */
import { afterEach, expect, it } from 'vitest'
import { MALICIOUS_NODE_LAB, liveBesideMaliciousNode, startHonest } from '../../lab/bench/members/malicious-node.ts'
import { labDown, labUp } from '../../lab/up.ts'

/** Number of histories; for more: `dpr bench liar`. */
const HISTORIES = 60
const HEAP_MIB_MAX = 20

const name = `liar${process.pid}`
afterEach(() => labDown(name))

it('a malicious node causes no member loss and no memory growth on its peers', async () => {
  const { signal } = new AbortController()
  const lab = await labUp({ ...MALICIOUS_NODE_LAB, name })
  await startHonest(lab, signal)
  const { said, costs, deaths } = await liveBesideMaliciousNode(lab, {
    histories: HISTORIES,
    quietMs: 1_000,
    signal,
    say: () => undefined,
  })
  expect(said).toBeGreaterThan(HISTORIES)
  expect(deaths).toEqual([])
  for (const { host, heapMiB } of costs) {
    const [before, after] = heapMiB
    expect(after - before, `${host}: MiB`).toBeLessThan(HEAP_MIB_MAX)
  }
  for (const { host, dearestMs: slowestMs } of costs) expect(slowestMs, `${host} was asked`).toBeGreaterThan(0)
})
