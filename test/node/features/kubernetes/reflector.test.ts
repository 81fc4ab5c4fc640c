/** The local copy of API objects: lists, watches, and recovery from failures. */
import type { ServerResponse } from 'node:http'
import { describe, expect, it } from 'vitest'
import { ApiError } from '../../../../node/features/kubernetes/client.ts'
import { backoffMs, Reflector } from '../../../../node/features/kubernetes/reflector.ts'
import { untilPasses } from '../../../patience.ts'
import { FakeApiServer, refuse, SERVICES, type Stored } from './fake-api-server.ts'

/** Starts a reflector over objects with these values. It ignores an object without a value. */
async function start(values: Record<string, number | undefined>) {
  const api = await FakeApiServer.start()
  const set = (name: string, value?: number) => api.write(`${SERVICES}/${name}`, { value })
  for (const [name, value] of Object.entries(values)) set(name, value)
  const seen = { changes: 0, failures: [] as string[] }
  const reflector = await api.reflect({
    path: SERVICES,
    selectors: { labelSelector: '!x' },
    reduce: ({ value }: Stored) => (value === undefined ? undefined : { value }),
    changed: () => seen.changes++,
    failed: (reason) => reason !== undefined && seen.failures.push(reason),
  })
  const copy = () => Object.fromEntries([...reflector.items].map(([key, { value }]) => [key.slice(5), value]))
  const becomes = (expected: object) => untilPasses(() => expect(copy()).toEqual(expected))
  return { api, set, seen, reflector, copy, becomes }
}

const event = (type: string, object: object): string => `${JSON.stringify({ type, object })}\n`

it('lists all pages before it reports a change', async () => {
  const { api, seen, copy } = await start({ a: 1, b: 2, c: undefined, d: 4, e: 5 })
  expect([copy(), seen.changes]).toEqual([{ a: 1, b: 2, d: 4, e: 5 }, 1])
  const list = `GET ${SERVICES}?labelSelector=%21x&limit=200`
  expect(api.requests.slice(0, 3)).toEqual([list, `${list}&continue=2`, `${list}&continue=4`])
})

it('follows a watch, and reports only changes of the reduced objects', async () => {
  const { api, set, seen, becomes } = await start({ a: 1, b: 2, c: 3 })
  set('a', 1)
  set('ignored')
  set('b')
  api.write(`${SERVICES}/c`, { value: 3 }, 'DELETED')
  set('d', 4)
  await becomes({ a: 1, d: 4 })
  expect(seen).toEqual({ changes: 4, failures: [] })
})

it('continues from a bookmark when a watch ends, without a list', async () => {
  const { api, copy } = await start({})
  const watch = await api.takeWatch()
  watch.end(event('BOOKMARK', { metadata: { resourceVersion: '77' }, value: 1 }))
  await api.takeWatch()
  expect(api.requests.slice(2)).toEqual([expect.stringContaining('resourceVersion=77&watch=true')])
  expect(copy()).toEqual({})
})

it.each<[string, (watch: ServerResponse) => void, string]>([
  ['expires', (watch) => watch.end(event('ERROR', { code: 410, message: 'too old' })), 'the watch has expired'],
  [
    'is ahead of the server',
    (watch) => watch.end(event('ERROR', { code: 504, message: 'Timeout: Too large resource version: 9' })),
    'the watch has expired',
  ],
  ['has an event without an object', (watch) => watch.write('{}\n'), ''],
])('lists again if a watch %s, and unchanged objects keep their identity', async (_name, fail, reason) => {
  const { api, set, seen, reflector, becomes } = await start({ a: 1, b: 2 })
  const [before, watch] = [reflector.items.get('shop/a'), await api.takeWatch()]
  api.write(`${SERVICES}/b`, {}, 'DELETED')
  set('c', 3)
  fail(watch)
  await becomes({ a: 1, c: 3 })
  expect(reflector.items.get('shop/a')).toBe(before)
  expect(seen.failures).toEqual([expect.stringContaining(reason)])
})

it.each<[string, RegExp, (response: ServerResponse) => void]>([
  ['its second page is refused', /continue=/u, (response) => refuse(response, 403, 'forbidden')],
  ['it is not a list', /limit=/u, (response) => refuse(response, 200, 'a Status object')],
])('keeps its copy during a list that fails because %s', async (_name, request, respond) => {
  const { api, set, seen, copy } = await start({ a: 1, b: 2, c: 3 })
  const watch = await api.takeWatch()
  set('a', 9)
  api.faults.set(request, respond)
  watch.end(event('ERROR', { code: 410, message: 'too old' }))
  await untilPasses(() => expect(seen.failures.length).toBeGreaterThan(1))
  expect([copy(), seen.changes]).toEqual([{ a: 1, b: 2, c: 3 }, 1])
})

const listsOf = ({ requests }: FakeApiServer): string[] => requests.filter((line) => line.includes('limit='))

it.each<[string, (watch: ServerResponse) => void]>([
  ['is cut', (watch) => watch.write('{"type', () => watch.destroy())],
  ['ends within an event', (watch) => watch.end('{"type')],
  ['reports an internal error', (watch) => watch.end(event('ERROR', { code: 500, message: 'etcd' }))],
])('resumes without a list if a watch %s', async (_name, fail) => {
  const { api, set, seen, reflector, becomes } = await start({ a: 1 })
  const watch = await api.takeWatch()
  set('b', 2)
  fail(watch)
  await becomes({ a: 1, b: 2 })
  expect([listsOf(api).length, seen.failures.length]).toEqual([1, 1])
  await untilPasses(() => expect(reflector.isCurrent).toBe(true))
})

it.each<[string, (response: ServerResponse) => void]>([
  ['a header', (response) => response.writeHead(429, { 'retry-after': '2' }).end('Too many requests')],
  [
    'an error event',
    (response) => response.end(event('ERROR', { code: 429, message: '', details: { retryAfterSeconds: 2 } })),
  ],
])('waits for the time in %s before it watches again', { tags: 'long' }, async (_name, respond) => {
  const { api, set, becomes } = await start({})
  const watch = await api.takeWatch()
  let refusedMs = Infinity
  api.faults.set(/watch=/u, (response) => {
    api.faults.clear()
    refusedMs = performance.now()
    respond(response)
  })
  watch.end(event('BOOKMARK', { metadata: { resourceVersion: `${set('ignored').metadata.resourceVersion}` } }))
  set('a', 1)
  await becomes({ a: 1 })
  expect(performance.now() - refusedMs).toBeGreaterThanOrEqual(1_990)
  expect(listsOf(api)).toHaveLength(1)
})

it('repeats only the page that an overloaded server has refused', async () => {
  const api = await FakeApiServer.start()
  for (const name of 'abc') api.write(`${SERVICES}/${name}`, {})
  api.faults.set(/continue=/u, (response) => {
    api.faults.clear()
    refuse(response, 429, 'too many requests')
  })
  const { items } = await api.reflect({ path: SERVICES, reduce: () => 0 })
  expect([items.size, listsOf(api).map((line) => line.includes('continue=2'))]).toEqual([3, [false, true, true]])
})

it('backs off exponentially with jitter, and less far while the server is unreachable', () => {
  const delays = (error: Error, random: number) => [1, 2, 3, 7, 5_000].map((count) => backoffMs(count, error, random))
  expect(delays(new ApiError(429, ''), 0)).toEqual([800, 1_600, 3_200, 30_000, 30_000])
  expect(delays(new ApiError(429, ''), 1)).toEqual([400, 800, 1_600, 15_000, 15_000])
  expect(delays(new Error('refused'), 0)).toEqual([800, 1_600, 3_200, 8_000, 8_000])
})

it('reports missing permissions, is not synced, and stops when the client is closed', async () => {
  const api = await FakeApiServer.start()
  api.faults.set(/GET/u, (response) => refuse(response, 403, 'forbidden'))
  const [client, failure] = [api.client(), Promise.withResolvers<string | undefined>()]
  const reflector = new Reflector({ client, path: SERVICES, reduce: String, changed: () => 0, failed: failure.resolve })
  const running = reflector.run()
  expect(await failure.promise).toContain('restore the RBAC objects')
  client.close()
  await running
  expect(reflector.isSynced).toBe(false)
})

describe("the response to this node's write", () => {
  it('counts at once, and an older event does not replace it', async () => {
    const { api, set, reflector, copy, becomes } = await start({ a: 1 })
    const watch = await api.takeWatch()
    const [older, marker, own, newer] = [set('a', 2), set('b', 1), set('a', 3), set('a', 4)]
    reflector.noteWritten(own)
    expect(copy()).toEqual({ a: 3 })
    watch.write(event('MODIFIED', older) + event('ADDED', marker))
    await becomes({ a: 3, b: 1 })
    watch.write(event('MODIFIED', own) + event('MODIFIED', newer))
    await becomes({ a: 4, b: 1 })
  })

  it('does not restore an object that has been deleted since', async () => {
    const { api, set, reflector, copy, becomes } = await start({ a: 1 })
    const own = set('a', 2)
    api.write(`${SERVICES}/a`, {}, 'DELETED')
    await becomes({})
    reflector.noteWritten(own)
    expect(copy()).toEqual({})
  })
})
