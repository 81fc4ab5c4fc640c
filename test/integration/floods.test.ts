/**
 * Floods from spoofed source addresses against real kernels. Existing flows must keep transferring without data loss,
 * new connections must succeed, and memory use must stay flat. This is a short run; `dpr bench flood` runs longer.
 */
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { FLOOD_LAB, type FloodRun, prepareFloods, runFlood } from '../../lab/bench/hosts/flood.ts'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { eventually } from '../patience.ts'

const name = `flood${process.pid}`
/** Rate of a flood, more than two busy cores can bring in this lab: as fast as it goes. */
const FRAMES_PER_SECOND = 150_000
const SECONDS = 4
/**
 * Number of flows. After a flood the stable hash places them: with so many, all three hosts have some but for one run in five
 * thousand.
 */
const FLOWS = 24
/** Size of the flow table: one of this size is crowded within a second, its unproven share at once. */
const ENTRIES = 4_096
/**
 * Largest growth of memory: the table's pages and what V8 allocates while it warms up; a leak of a byte a packet would be seen.
 */
const GROWN_MIB_MAX = 48
let lab: Lab

beforeAll(async () => {
  const overrides = Object.fromEntries(
    Object.entries(FLOOD_LAB.overrides).map(([host, keys]) => [
      host,
      { ...keys, datapath: { flowTableEntries: ENTRIES } },
    ]),
  )
  lab = await labUp({ ...FLOOD_LAB, name, overrides })
  await prepareFloods(lab)
})
afterAll(async () => await labDown(name))

/** Checks that all established flows are intact, that every new connection succeeded, and that memory use is flat. */
function unharmed({ load, rssMiB }: FloodRun): void {
  expect(load.flows.filter(({ intact }) => !intact)).toEqual([])
  expect(new Set(load.flows.map(({ host }) => host))).toEqual(new Set(['h1', 'h2', 'h3']))
  expect(load.failures).toEqual([])
  expect(load.openedMs.length).toBeGreaterThan(10)
  expect(Math.max(...rssMiB) - rssMiB[0]!, `MiB: ${rssMiB.map(Math.round).join(' ')}`).toBeLessThan(GROWN_MIB_MAX)
}

describe('a flood', () => {
  // The UDP flood is first, because the effects of a flood outlast it.
  it.each(['udp', 'syn', 'ack', 'pairs'] as const)('of type %s', async (kind) => {
    const spec = { kind, framesPerSecond: FRAMES_PER_SECOND, seconds: SECONDS, flows: FLOWS }
    const run = await runFlood(lab, spec)
    unharmed(run)
    const { counted, sent } = run
    expect(sent!.sent).toBeGreaterThan(ENTRIES)
    // Every frame is accounted for: seen to by the kernel, or read or dropped by the device; each that was read has one verdict.
    const seen = counted['packetsBypassed']! + counted['deviceRead']! + counted['deviceDropped']!
    expect(seen).toBeGreaterThan(sent!.sent * 0.99)
    if (kind === 'udp') expect(counted['tablePressure'], 'clients placed by hash').toBeGreaterThan(0)
    if (kind === 'syn') expect(counted['tablePressure'], 'SYNs placed by hash').toBeGreaterThan(ENTRIES / 4)
    // Soon after the SYN flood, the stable table places unknown packets, so only a fast sender causes an overload.
    const unknown = counted['orphansLocal']! + counted['overload']! + counted['tablePressure']!
    if (kind === 'ack') expect(unknown).toBeGreaterThan(counted['deviceRead']! / 2)
  })

  it('has no permanent effect: new flows are soon admitted again', async () => {
    const calm = { kind: 'none', framesPerSecond: 0, seconds: 1, flows: 3 } as const
    const refused = async (): Promise<number> => (await runFlood(lab, calm)).counted['overload']!
    await eventually('refused strangers', refused, (count) => count === 0)
  })
})
