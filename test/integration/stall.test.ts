/**
 * After a stall, a daemon must treat its cluster state as stale. One daemon of a two-node cluster is paused, as it
 * would be by a debugger or by CPU starvation.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { untilConverged, logLines, untilStatus } from './hosts.ts'

const NAME = `stall${process.pid}`
/**
 * Time for which a daemon is stopped: above half the minimum suspicion, the lease of the engine, and the silence after which an
 * engine counts as hung.
 */
const STALL_MS = 3_000
let lab: Lab

beforeAll(async () => {
  lab = await labUp({ name: NAME, segments: 1, hostsPerSegment: 2, policy: 'router' })
})
afterAll(() => labDown(NAME))

async function stall(host: string): Promise<void> {
  await lab.killDaemon(host, 'SIGSTOP')
  await sleep(STALL_MS)
  await lab.killDaemon(host, 'SIGCONT')
}

describe('a daemon that was paused for three seconds', () => {
  it('announces no VIP and serves new flows locally while no peer responds, then announces when its link returns', async () => {
    await lab.killHost('h1')
    await stall('h1')
    const stalled = await untilStatus(lab, 'h1', ({ unsure: stale }) => stale)
    expect(stalled).toMatchObject({ announces: [], localLimit: null })
    const sure = await untilStatus(lab, 'h1', ({ unsure: stale }) => !stale)
    // The host has no link: nobody would hear it.
    expect(sure.announces).toEqual([])
    await lab.restoreHost('h1')
    await untilConverged(lab, ['h1', 'h2'])
    expect((await lab.status('h1')).announces).toContain(lab.host('h1').published[0])
  })

  it('recovers on the first response, without suspecting a peer', async () => {
    const since = logLines(lab, 'h1').length
    const before = await lab.status('h1')
    await stall('h1')
    await untilConverged(lab, ['h1', 'h2'])
    const after = await untilStatus(lab, 'h1', ({ unsure: stale }) => !stale)
    // There is one snapshot in doubt, and one without.
    expect(after.snapshotVersion).toBeGreaterThanOrEqual(before.snapshotVersion + 2)
    expect(after.localLimit).toBe(before.localLimit)
    // The daemon asks, before it announces again, whether somebody else does by now.
    await untilStatus(lab, 'h1', ({ announces }) => announces.join() === before.announces.join())
    const deaths = logLines(lab, 'h1')
      .slice(since)
      .filter(({ status }) => status === 'dead')
    expect(deaths).toEqual([])
  })
})
