/** The writes of Service statuses and Events, with a real reflector and allocator. */
import type { IService } from 'kubernetes-models/v1'
import { expect, it } from 'vitest'
import { reduceService, statusOf } from '../../../../node/features/kubernetes/objects.ts'
import { allocateFromPool } from '../../../../node/features/kubernetes/pool-allocator.ts'
import { Pools } from '../../../../node/features/kubernetes/pools.ts'
import { inTimeSlices } from '../../../../node/features/kubernetes/time-slices.ts'
import { StatusWriter } from '../../../../node/features/kubernetes/status-writer.ts'
import { FakeApiServer, refuse, SERVICES, type Stored } from './fake-api-server.ts'

const [A, B] = ['10.1.0.96', '10.1.0.97']
const POOL = {
  pools: new Pools([`${A}/31`]),
  broadcasts: new Set<string>(),
  isEdited: () => false,
  reserved: new Map<string, string>(),
}

async function start(names: string[], annotations = {}) {
  const api = await FakeApiServer.start()
  const spec = { type: 'LoadBalancer', ports: [{ port: 80 }] }
  for (const name of names) api.write(`${SERVICES}/${name}`, { metadata: { uid: name, annotations }, spec } as Stored)
  // The watches deliver nothing, so each daemon sees only the list and its own writes.
  api.faults.set(/watch=true/u, (response) => response.flushHeaders())
  const state = { nowMs: 0, isLeader: true, failure: undefined as string | undefined, logged: [] as unknown[] }
  const log = (_fields: unknown, message?: unknown): void => void state.logged.push(message)
  const daemon = async (): Promise<StatusWriter> => {
    const services = await api.reflect({ path: SERVICES, reduce: reduceService })
    return new StatusWriter({
      client: api.client(),
      node: 'n1',
      log: { info: log, warn: log },
      isLeader: () => state.isLeader,
      plan: () => inTimeSlices(allocateFromPool([...services.items.values()], POOL)),
      noteWritten: (service) => services.noteWritten(service),
      failed: (reason) => (state.failure = reason),
      nowMs: () => state.nowMs,
    })
  }
  const writer = await daemon()
  const stepAt = (nowMs: number): Promise<void> => {
    state.nowMs = nowMs
    return writer.step()
  }
  const addresses = () =>
    [...api.objects.values()].map((one) => reduceService(one as unknown as IService)!.assigned.addresses.join())
  const reasons = () => api.posted.map(({ reason }) => reason)
  const patches = () => api.requests.filter((line) => line.startsWith('PATCH')).length
  return { api, state, daemon, writer, stepAt, addresses, reasons, patches }
}

it('writes each status and Event once', async () => {
  const { api, writer, addresses, reasons, patches } = await start(['a', 'b', 'c'])
  await Promise.all([writer.step(), (writer.invalidate(), writer.step())])
  await writer.step()
  expect([addresses(), patches()]).toEqual([[A, B, ''], 2])
  expect(reasons()).toEqual(['PoolExhausted', 'AddressAssigned', 'AddressAssigned'])
  expect(api.posted.slice(0, 2)).toMatchObject([
    { type: 'Warning', involvedObject: { kind: 'Service', namespace: 'shop', name: 'c', uid: 'c' } },
    { type: 'Normal', message: `assigned ${A}`, metadata: { generateName: 'a.' }, source: { host: 'n1' } },
  ])
})

it('two daemons that both consider themselves the leader assign each address once', async () => {
  const { state, daemon, writer, addresses, reasons, patches } = await start(['a', 'b'])
  const other = await daemon()
  await Promise.all([writer.step(), other.step()])
  expect([addresses(), patches(), state.failure]).toEqual([[A, B], 4, undefined])
  expect(reasons()).toEqual(['AddressAssigned', 'AddressAssigned'])
})

it.each(['MODIFIED', 'DELETED'] as const)('drops a decision about a Service that has been %s', async (type) => {
  const { api, state, writer, addresses, reasons } = await start(['a'])
  api.write(`${SERVICES}/a`, api.objects.get(`${SERVICES}/a`)!, type)
  await writer.step()
  expect([addresses().join(), reasons(), state.failure]).toEqual(['', [], undefined])
})

it('reports and retries a refused status, which does not affect other Services', async () => {
  const { api, state, stepAt, addresses } = await start(['a', 'b'])
  api.faults.set(/PATCH.*\/a\//u, (response) => refuse(response, 403, 'forbidden'))
  await stepAt(0)
  api.faults.clear()
  await stepAt(1_999)
  expect([addresses(), state.failure]).toEqual([['', B], expect.stringMatching(/^the status of shop\/a: .*RBAC/u)])
  await stepAt(2_000)
  expect([addresses(), state.failure]).toEqual([[A, B], undefined])
})

it('stops writing when it loses the Lease, withdraws its failure, and continues when it leads again', async () => {
  const { api, state, writer, addresses, reasons, patches } = await start(['a', 'b', 'c'])
  api.faults.set(/PATCH/u, (response) => {
    state.isLeader = false
    response.destroy()
  })
  await writer.step()
  expect(state.failure).toContain('the status of shop/')
  await writer.step()
  expect([patches(), reasons(), state.failure]).toEqual([2, [], undefined])
  api.faults.clear()
  state.isLeader = true
  await writer.step()
  expect(addresses()).toEqual([A, B, ''])
})

it('repeats the Event of a persistent problem after half an hour, and shortens its message', async () => {
  const { api, stepAt, reasons } = await start(['a'], { 'dpr/addresses': '\0'.repeat(2_000) })
  for (const atMs of [0, 60_000, 1_700_000]) await stepAt(atMs)
  expect(reasons()).toEqual(['InvalidAnnotation'])
  expect(api.posted[0]!['message']).toHaveLength(1_024)
  await stepAt(1_800_000)
  expect(reasons()).toHaveLength(2)
})

it('logs an Event that is refused, and does not retry it', async () => {
  const { api, state, stepAt, addresses } = await start(['a'])
  api.faults.set(/POST/u, (response) => refuse(response, 403, 'forbidden'))
  await stepAt(0)
  expect([addresses(), state.failure]).toEqual([[A], expect.stringContaining('an Event for shop/a: forbidden')])
  await stepAt(2_000)
  expect(state.logged).toEqual([`assigned ${A}`])
})

it('retries the Event of a problem if the API server has not responded', async () => {
  const { api, state, stepAt, reasons } = await start(['a'], { 'dpr/addresses': 'x' })
  api.faults.set(/POST/u, (response) => response.destroy())
  await stepAt(0)
  api.faults.clear()
  await stepAt(2_000)
  expect([reasons(), state.failure]).toEqual([['InvalidAnnotation'], undefined])
})

it("a Service cannot stay on another's port by changing before every write", async () => {
  const { api, daemon, addresses } = await start([])
  const write = (name: string, port: number, admitted: number) =>
    api.write(`${SERVICES}/${name}`, {
      metadata: { uid: name, annotations: { 'dpr/shared-address': 'k' } },
      spec: { type: 'LoadBalancer', ports: [{ port }] },
      status: statusOf({ addresses: [A], ports: [`tcp/${admitted}`] }),
    } as Stored)
  write('a', 80, 81)
  write('b', 80, 80)
  const writer = await daemon()
  write('a', 80, 81)
  await writer.step()
  expect(addresses()).toEqual(['', A])
})
