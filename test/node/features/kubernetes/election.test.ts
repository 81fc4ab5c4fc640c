/** The election of the daemon that writes statuses, in virtual time. */
import type { ILease } from 'kubernetes-models/coordination.k8s.io/v1'
import { expect, it } from 'vitest'
import { Election } from '../../../../node/features/kubernetes/election.ts'
import { untilPasses } from '../../../patience.ts'
import { FakeApiServer, refuse } from './fake-api-server.ts'

const LEASES = '/apis/coordination.k8s.io/v1/namespaces/shop/leases'
const PATH = `${LEASES}/dpr`
const OWNERS = [{ kind: 'DaemonSet', name: 'dpr' }]

/** Starts the daemons n1 and n2, whose clocks differ. */
async function start(initial: object | null = {}) {
  const api = await FakeApiServer.start()
  if (initial !== null) api.write(PATH, initial)
  let nowMs = 0
  const site: { owners: object[] | undefined } = { owners: OWNERS }
  const daemons = await Promise.all(
    ['n1', 'n2'].map(async (identity, at) => {
      const lease = await api.reflect({ path: LEASES, reduce: (object: ILease) => object })
      const options = { client: api.client(), path: PATH, lease, identity, nowMs: () => nowMs + at * 1e9 }
      return { lease, election: new Election({ ...options, owners: () => site.owners }) }
    }),
  )
  const [n1, n2] = daemons.map(({ election }) => election) as [Election, Election]
  const settle = () =>
    untilPasses(() => {
      for (const { lease } of daemons) expect(lease.items.get('shop/dpr')).toEqual(api.objects.get(PATH))
    })
  /** Runs one step of these daemons at the same time. @returns whether n1 and n2 are leaders */
  const stepAt = async (atMs: number, ...elections: Election[]): Promise<boolean[]> => {
    await settle()
    nowMs = atMs
    await Promise.all(elections.map((election) => election.step()))
    await settle()
    return [n1.isLeader, n2.isLeader]
  }
  return { api, site, n1, n2, stepAt, writes: () => api.requests.filter((line) => line.startsWith('PUT')).length }
}

it('exactly one of two simultaneous candidates wins', async () => {
  const { api, n1, n2, stepAt, writes } = await start()
  const leaders = await stepAt(0, n1, n2)
  expect([leaders.filter(Boolean), writes()]).toEqual([[true], 2])
  expect(api.objects.get(PATH)!['spec']).toEqual({
    holderIdentity: leaders[0] ? 'n1' : 'n2',
    leaseDurationSeconds: 15,
    renewTime: expect.stringMatching(/:\d\d\.\d{6}Z$/u),
  })
})

it('a holder that renews keeps the Lease', async () => {
  const { n1, n2, stepAt, writes } = await start()
  await stepAt(0, n1)
  await stepAt(2_999, n1, n2)
  expect(writes()).toBe(1)
  for (const atMs of [9_000, 18_000, 27_000]) expect(await stepAt(atMs, n1, n2)).toEqual([true, false])
  expect(writes()).toBe(4)
})

it('a holder that cannot renew stops before another daemon takes over', async () => {
  const { api, n1, n2, stepAt } = await start()
  await stepAt(0, n1)
  await stepAt(0, n2)
  api.faults.set(/PUT/u, (response) => refuse(response, 403, 'forbidden'))
  await expect(stepAt(9_000, n1)).rejects.toThrow('HTTP 403')
  api.faults.clear()
  expect(await stepAt(9_999, n2)).toEqual([true, false])
  expect(await stepAt(10_000, n2)).toEqual([false, false])
  expect(await stepAt(14_999, n2)).toEqual([false, false])
  expect(await stepAt(15_000, n2)).toEqual([false, true])
  expect(await stepAt(15_001, n1)).toEqual([false, true])
})

it('only the holder can resign, and another daemon then takes over at once', async () => {
  const { n1, n2, stepAt } = await start()
  await stepAt(0, n1)
  await n2.resign()
  expect(await stepAt(1, n2)).toEqual([true, false])
  await n1.resign()
  expect(await stepAt(2, n2)).toEqual([false, true])
})

it('a restarted holder leads after it has renewed, and the time in the Lease does not matter', async () => {
  const { n1, n2, stepAt } = await start({ spec: { holderIdentity: 'n1', renewTime: '2001-01-01T00:00:00.000000Z' } })
  expect(await stepAt(0, n2)).toEqual([false, false])
  expect(await stepAt(0, n1)).toEqual([true, false])
})

it('one of two daemons creates a missing Lease, which belongs to the DaemonSet', async () => {
  const { api, n1, n2, stepAt } = await start(null)
  expect((await stepAt(0, n1, n2)).filter(Boolean)).toEqual([true])
  expect(api.objects.get(PATH)!.metadata).toMatchObject({ ownerReferences: OWNERS })
})

it('a deleted Lease is created again, but not during an uninstall', async () => {
  const { api, n1, stepAt, site } = await start()
  api.write(PATH, {}, 'DELETED')
  site.owners = undefined
  expect(await stepAt(0, n1)).toEqual([false, false])
  site.owners = OWNERS
  expect(await stepAt(1, n1)).toEqual([true, false])
})
