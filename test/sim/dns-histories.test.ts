/** DNS failover in random histories of partitions, crashes and delayed requests. `DNS_SEED` replays one history. */
import { expect, test } from 'vitest'
import { randomStream } from '../../lab/simulate/random.ts'
import { DnsCluster } from './dns-cluster.ts'

const OUTAGE_MS_MAX = 15_000
const EXACT_AFTER_MS = 60_000
const DELAY_MS_MAX = 25_000
/** At most one request is delayed in this time. With every request delayed, no updater could meet a deadline. */
const DELAYS_APART_MS = 30_000

/** Number of histories that ended with a dead node's address in the record, because it had been restored. */
let disputed = 0

/** @returns the violations */
async function runHistory(seed: number): Promise<string[]> {
  const random = randomStream(seed, 'dns')
  const below = (limit: number): number => Math.floor(random() * limit)
  const cluster = new DnsCluster(2 + below(5), 'api', random)
  const { nodes } = cluster
  const log: string[] = []
  const note = (text: string) => log.push(`${cluster.nowMs / 1_000} s: ${text} (record: ${cluster.listed})`)
  for (const node of nodes) cluster.start(node)
  await cluster.run(10_000)

  let [fineMs, outageMs, lastFaultMs, delayedMs] = [cluster.nowMs, 0, 0, -Infinity]
  let wasEmpty = false
  const workingSince = new Map<string, number>()
  cluster.onTick = () => {
    const { working, record, nowMs } = cluster
    for (const { address } of nodes) {
      if (working.includes(address)) workingSince.set(address, workingSince.get(address) ?? nowMs)
      else workingSince.delete(address)
    }
    wasEmpty ||= record.length === 0
    if (record.some((address) => working.includes(address))) fineMs = nowMs
    outageMs = Math.max(outageMs, nowMs - Math.max(fineMs, Math.min(...workingSince.values())))
  }
  cluster.delayMs = () => {
    if (random() > 0.3 || cluster.nowMs - delayedMs < DELAYS_APART_MS) return undefined
    const delayMs = 1_000 + below(DELAY_MS_MAX)
    delayedMs = cluster.nowMs
    lastFaultMs = Math.max(lastFaultMs, cluster.nowMs + delayMs)
    note(`a request is delayed by ${delayMs} ms`)
    return delayMs
  }
  const partition = (): void => {
    cluster.heal()
    const cut = nodes.toSorted(() => random() - 0.5).slice(0, 1 + below(Math.floor(nodes.length / 2)))
    const kind = ['only gossip', 'peers', 'peers and clients', 'everything'][below(4)]
    for (const node of nodes) node.blocksPorts = kind !== 'only gossip'
    const reach = { reachesClients: kind === 'only gossip' || kind === 'peers', reachesProvider: kind !== 'everything' }
    const isScattered = random() < 0.3
    for (const [i, node] of cut.entries()) Object.assign(node, reach, { side: isScattered ? 1 + i : 1 })
    note(`${cut.map(({ record }) => record.name).join()} ${isScattered ? 'each ' : ''}cut off from ${kind}`)
  }
  for (let left = 2 + below(7); left > 0; left--) {
    const [choice, node] = [random(), nodes[below(nodes.length)]!]
    if (choice < 0.35) partition()
    else if (choice < 0.5) {
      cluster.heal()
      note('healed')
    } else if (node.daemon === undefined) {
      cluster.start(node)
      note(`${node.record.name} starts`)
    } else {
      cluster.crash(node)
      note(`${node.record.name} crashes`)
    }
    await cluster.run([500, 3_000, 15_000, 60_000][below(4)]! * (0.5 + random()))
  }
  // Crashed nodes stay down.
  cluster.heal()
  cluster.delayMs = () => undefined
  note('healed')
  await cluster.run(Math.max(0, lastFaultMs - cluster.nowMs) + EXACT_AFTER_MS)

  const { working, record } = cluster
  const isExact = working.length === 0 || working.toSorted().join() === record.toSorted().join()
  // A side without a majority does not remove an address that the other side has restored, and warns about it.
  const warnings = nodes.flatMap((node) => (node.daemon === undefined ? [] : node.allWarnings))
  const isDisputed = (address: string) =>
    warnings.some((text) => text.includes(address) && text.includes('was restored'))
  const isExcused =
    working.every((address) => record.includes(address)) &&
    record.every((address) => working.includes(address) || isDisputed(address))
  if (!isExact && isExcused) disputed++
  const violations = [
    wasEmpty && 'the record was empty',
    outageMs > OUTAGE_MS_MAX && `no working address for ${outageMs} ms`,
    !isExact && !isExcused && `the record is ${cluster.listed} in the end`,
  ].filter((text) => text !== false)
  return violations.map((text) => `seed ${seed}, ${nodes.length} nodes: ${text}\n  ${log.join('\n  ')}`)
}

async function violationsIn(seeds: readonly number[]): Promise<string[]> {
  const violations: string[] = []
  for (const seed of seeds) violations.push(...(await runHistory(seed)))
  return violations
}

const seedsUpTo = (last: number): number[] => Array.from({ length: last }, (_, i) => i + 1)
const FIRST_SEEDS = seedsUpTo(40)
/** Histories with an unverified last survivor, a long back-off, or a restored address. */
const RARE_SEEDS = [98, 396, 409, 486, 621, 657, 806]
const replayed = process.env['DNS_SEED']

test('the record has a working address within 15 s, and is exact 60 s after the last fault', async () => {
  const seeds = replayed === undefined ? [...FIRST_SEEDS, ...RARE_SEEDS] : [Number(replayed)]
  expect(await violationsIn(seeds)).toEqual([])
})

test.skipIf(replayed !== undefined)('the same holds in 1,000 histories', { tags: 'long' }, async () => {
  disputed = 0
  expect(await violationsIn(seedsUpTo(1_000))).toEqual([])
  console.log(`${disputed} of 1,000 histories end with a restored address of a dead node`)
  expect(disputed).toBeLessThan(10)
})
