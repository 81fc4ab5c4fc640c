/** Conditions of whole daemons, in the status, the cluster status and the events. */
import { expect, test } from 'vitest'
import type { ClusterJson } from '../../node/base/schema/cluster-api.ts'
import { inCluster } from './cluster.ts'

test('a condition is raised without a status request, reaches the peers, and is cleared', () =>
  inCluster({}, async (cluster) => {
    await cluster.reload('h3', { nopreempt: true })
    await cluster.pass(12_000)
    expect(await cluster.events('condition-raised', ['h2'])).toEqual([expect.stringMatching(/^nopreempt-differs: /u)])
    const { conditions, warnings } = await cluster.status('h2')
    expect(conditions).toMatchObject([{ code: 'nopreempt-differs', severity: 'warning', text: warnings[0] }])
    expect((await cluster.get<ClusterJson>('h3', 'cluster/status')).conditions).toContainEqual(
      expect.objectContaining({ code: 'nopreempt-differs', reportedBy: 'h2' }),
    )
    await cluster.reload('h3', { nopreempt: false })
    await cluster.pass(12_000)
    expect(await cluster.events('condition-cleared', ['h2'])).toHaveLength(1)
    expect((await cluster.status('h2')).conditions).toEqual([])
  }))

test('a new node warns until it meets a seed', () => {
  let reconnect: () => void
  return inCluster({ prepare: (cluster) => (reconnect = cluster.partition(['h3'])) }, async (cluster) => {
    await cluster.pass(15_000)
    expect((await cluster.status('h3')).conditions).toContainEqual(
      expect.objectContaining({ code: 'seeds-unreachable', severity: 'warning' }),
    )
    reconnect()
    await cluster.pass(30_000)
    expect((await cluster.status('h3')).conditions).toEqual([])
    expect((await cluster.events('condition-raised', ['h1', 'h2'])).join()).not.toContain('seeds-unreachable')
  })
})
