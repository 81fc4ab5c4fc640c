/**
 * Packet loss must not cause false suspicions, because a suspect gets no new flows and triggers cluster-wide gossip.
 * Real failures must still be detected.
 */
import { describe, expect, test } from 'vitest'
import { wanConfig } from '../../gossip/config.ts'
import type { SimulatedCluster } from '../../lab/simulate/cluster.ts'
import { longIf } from '../long.ts'
import { range, settled, timeUntil } from './scenarios-cluster.ts'

const MINUTE_MS = 60_000

/** Number of accusations that members which are up have made. */
function accusations(cluster: SimulatedCluster): number {
  return cluster.up().reduce((sum, member) => sum + cluster.peer(member).counters().accusationsMade, 0)
}

function dials(cluster: SimulatedCluster): number {
  return cluster.up().reduce((sum, member) => sum + cluster.peer(member).counters().dials, 0)
}

describe('on a LAN with 2 % packet loss', () => {
  const rows = [
    { members: 2, model: 'streams', minutes: 60, suspectedAtMost: 20 },
    { members: 3, model: 'streams', minutes: 120, suspectedAtMost: 3 },
    { members: 3, model: 'datagrams', minutes: 60, suspectedAtMost: 20 },
    { members: 5, model: 'streams', minutes: 20, suspectedAtMost: 0 },
    { members: 5, model: 'streams', minutes: 120, suspectedAtMost: 0 },
    { members: 5, model: 'datagrams', minutes: 120, suspectedAtMost: 2 },
    { members: 40, model: 'streams', minutes: 5, suspectedAtMost: 0 },
  ] as const
  for (const { members, model, minutes, suspectedAtMost } of rows) {
    const name = `${members} members, ${model}: at most ${suspectedAtMost} accusations in ${minutes} minutes`
    test(name, longIf(members * minutes > 100), async () => {
      const cluster = await settled(members, { network: { model, loss: 0.02 } })
      const before = accusations(cluster)
      cluster.run(minutes * MINUTE_MS)
      expect(accusations(cluster) - before).toBeLessThanOrEqual(suspectedAtMost)
      expect(cluster.wrongDeaths()).toEqual([])
    })
  }

  test(
    'members without common neighbors do not dial intermediaries for a single lost segment',
    { tags: 'long' },
    async () => {
      // The overlay is as among a thousand: one neighbour in common, more or less.
      const config = { overlayRings: 4, meshMembersMax: 8 }
      const cluster = await settled(60, { network: { loss: 0.02 }, config })
      // After this, links that were needed to join are closed, and the first minute's dials are over.
      cluster.run(20_000)
      const [accusationsBefore, dialsBefore] = [accusations(cluster), dials(cluster)]
      cluster.run(60_000)
      expect(accusations(cluster)).toBe(accusationsBefore)
      // There are 18,000 probes, 700 of them late.
      expect(dials(cluster) - dialsBefore).toBeLessThan(100)
    },
  )
})

describe('three sites 80 ms apart with queueing delay, 1 % loss and the wan preset:', () => {
  const sites = { siteOf: (member: number) => member % 3, latencyMs: 80, jitterMs: 20 }
  const spec = { sites, config: wanConfig() }

  describe.each([{ model: 'streams' }, { model: 'datagrams' }] as const)('$model:', ({ model }) => {
    const network = { model, loss: 0.01 }

    for (const minutes of [5, 60]) {
      test(`no member is suspected in ${minutes} minutes`, longIf(minutes > 5), async () => {
        const cluster = await settled(12, { ...spec, network })
        const before = accusations(cluster)
        cluster.run(minutes * MINUTE_MS)
        expect(accusations(cluster)).toBe(before)
      })
    }

    for (const members of [6, 12, 66]) {
      test(`an unresponsive host among ${members} is detected by all within 12 s`, longIf(members > 12), async () => {
        const cluster = await settled(members, { ...spec, network })
        // A round of probes passes first: then everybody has heard from everybody.
        cluster.run(30_000)
        cluster.crash(4)
        const tookMs = timeUntil(cluster, 'noticed by all', 12_000, () => cluster.allSee(4, 'dead'))
        expect(tookMs).toBeGreaterThan(5_000)
        expect(cluster.wrongDeaths()).toEqual([])
      })
    }

    test('a killed daemon is detected by all within 1.5 s', async () => {
      const cluster = await settled(12, { ...spec, network })
      cluster.killDaemon(4)
      timeUntil(cluster, 'noticed by all', 1_500, () => cluster.allSee(4, 'dead'))
    })

    test('a two-second stall gets no member declared dead', async () => {
      const cluster = await settled(9, { ...spec, network })
      for (const member of range(9)) {
        cluster.pause(member, 2_000)
        cluster.run(7_000)
      }
      expect(cluster.wrongDeaths()).toEqual([])
      timeUntil(cluster, 'all are alive', 5_000, () => cluster.converged())
    })

    test('a partitioned site does not affect the others and rejoins within 15 s of healing', async () => {
      const cluster = await settled(9, { ...spec, network })
      const away = range(9).filter((member) => member % 3 === 2)
      cluster.partition([], away)
      cluster.run(30_000)
      expect(away.every((member) => cluster.seen(0, member) === 'dead')).toBe(true)
      cluster.heal()
      timeUntil(cluster, 'whole', 15_000, () => cluster.converged())
      expect(cluster.wrongDeaths()).toEqual([])
    })
  })
})
