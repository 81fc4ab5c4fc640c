/** The event summaries of the console and `dpr top`, for the events of whole daemons. */
import { expect, test } from 'vitest'
import type { ClusterEventsJson } from '../../node/base/schema/cluster-api.ts'
import { mergeEvents } from '../../node/interfaces/cluster-query/merged-events.ts'
import { eventSummariesOf } from '../../node/interfaces/display/event-summaries.ts'
import { inCluster, type Cluster } from './cluster.ts'

/** Returns the summaries that an action adds in a quiet cluster. */
async function summariesOf(cluster: Cluster, act: () => unknown): Promise<string[]> {
  const settledEvents = async () => {
    await cluster.pass(12_000)
    return (await cluster.get<ClusterEventsJson>('h2', 'cluster/events')).events
  }
  const last = (await settledEvents()).at(-1)!
  await act()
  return eventSummariesOf(mergeEvents(await settledEvents())).flatMap(({ at, text }) => (at > last.at ? text : []))
}

const setPolicy = (cluster: Cluster) => cluster.post('h2', 'policy', { change: { name: 'local' }, force: false })

test('a restart shows neither a join nor a policy change', () =>
  inCluster({}, async (cluster) => {
    await setPolicy(cluster)
    const texts = await summariesOf(cluster, () => cluster.terminate('h1')())
    expect(texts).toContainEqual(expect.stringMatching(/^h1 was restarted/u))
    expect(texts.filter((text) => !text.startsWith('h1 '))).toEqual([])
  }))

test('only the new node joins, and it names the node that set the policy', () => {
  let start: () => void
  return inCluster({ prepare: (cluster) => (start = cluster.node('h3').hold('daemon')) }, async (cluster) => {
    await setPolicy(cluster)
    const texts = await summariesOf(cluster, start)
    expect(await cluster.events('policy', ['h3'])).toEqual(['ring → local, version 1, set by h2'])
    expect(texts).toEqual(['h2: ring → local, version 1, set by h2', 'h3 joined'])
  })
})

test('every reload is shown', () =>
  inCluster({}, async (cluster) => {
    const texts = await summariesOf(cluster, async () => {
      for (const name of ['h1', 'h2', 'h1']) {
        await cluster.reload(name, {})
        await cluster.pass(1_000)
      }
    })
    expect(texts).toEqual(['h1, h2: configuration reloaded', 'h1: configuration reloaded'])
  }))
