/**
 * Runs fault scenarios as tests: all of them in `npm run test:all`, otherwise the main ones. Scenarios run in sequence on
 * one cluster. Each calling file has its own cluster.
 */
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { DatapathName } from '../../lab/spec.ts'
import { eventsOf } from './chaos-checks.ts'
import { FaultCluster } from './cluster.ts'
import { runScenario } from './runner.ts'
import type { Scenario } from './scenario.ts'

const IDS_EACH = 100_000
const IS_FULL = process.env['TEST_TIER'] === 'all'

/** Lists the daemons' events since a time, to explain a failure after the cluster is gone. */
async function timeline(cluster: FaultCluster, sinceMs: number): Promise<string> {
  const byHost = [...cluster.running].map(async (host) => {
    const events = await eventsOf(cluster, host).catch(() => [])
    return events.filter(({ at }) => at >= sinceMs).map((event) => ({ ...event, host }))
  })
  const events = (await Promise.all(byHost)).flat().toSorted((a, b) => a.at - b.at)
  const lines = events.map(({ at, host, type, address, member, why }) =>
    [`${at - sinceMs} ms`, host, type, address, member, why].filter((field) => field !== null).join(' '),
  )
  return lines.join('\n')
}

export function testFaults(datapath: DatapathName, scenarios: readonly Scenario[]): void {
  const name = `fault${process.pid}`
  let cluster: FaultCluster | undefined
  let turn = 0

  const whole = async (): Promise<FaultCluster> => (cluster ??= await FaultCluster.up(name, { datapath }))

  /** Ends a cluster in which something did not hold, so that it does not break the next scenario. */
  async function endUnless(held: boolean): Promise<void> {
    if (held) return
    const broken = cluster
    cluster = undefined
    await broken?.down()
  }

  describe(`${datapath}: no avoidable connection loss, and one owner per VIP on the wire`, () => {
    beforeAll(async () => void (await whole()))
    afterAll(() => cluster?.down())

    it.each(scenarios.filter(({ ci }) => ci === true || IS_FULL))('$name: $title', async (scenario) => {
      const options = { repetitions: 1, say: () => undefined, firstId: 1 + IDS_EACH * turn++ }
      const tested = await whole()
      const startedMs = Date.now()
      const result = await runScenario(tested, scenario, options)
      const events = result.problems.length === 0 ? '' : await timeline(tested, startedMs)
      await endUnless(result.problems.length === 0)
      expect(result.problems, `${JSON.stringify(result.measured)}\n${events}\n`).toEqual([])
      expect(result.losses.verifiedBytes).toBeGreaterThan(10_000)
    })
  })
}
