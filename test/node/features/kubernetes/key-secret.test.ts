/** The cluster key in its Secret and in the key file. */
import { existsSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import { expect, it } from 'vitest'
import { generateClusterKey, parseClusterKey } from '../../../../gossip/links/cluster-key.ts'
import { keepClusterKey, syncClusterKey } from '../../../../node/features/kubernetes/key-secret.ts'
import { untilPasses } from '../../../patience.ts'
import { FakeApiServer, refuse } from './fake-api-server.ts'

const PATH = '/api/v1/namespaces/shop/secrets/dpr'
const [KEY, OTHER] = [generateClusterKey(), generateClusterKey()]

async function start(inSecret?: string, inFile?: string) {
  const api = await FakeApiServer.start()
  const file = `${api.directory}/cluster.key`
  api.write(PATH, inSecret === undefined ? {} : { data: { 'cluster.key': btoa(inSecret) } })
  if (inFile !== undefined) writeFileSync(file, inFile)
  const secret = () => atob((api.objects.get(PATH)!['data'] as Record<string, string>)['cluster.key']!)
  return { api, file, secret, sync: (to = file) => syncClusterKey(api.client(), 'dpr', to) }
}

it('daemons that start together agree on one new key', async () => {
  const { api, secret, sync } = await start()
  // Both daemons read the empty Secret before either one writes.
  const [empty, replies] = [JSON.stringify(api.objects.get(PATH)), [] as (() => void)[]]
  api.faults.set(/GET/u, (response) => {
    if (replies.push(() => response.end(empty)) < 2) return
    api.faults.clear()
    for (const reply of replies) reply()
  })
  const files = ['n1', 'n2'].map((name) => `${api.directory}/${name}/cluster.key`)
  await Promise.all(files.map((file) => sync(file)))
  expect(api.requests.filter((line) => line.startsWith('PUT'))).toHaveLength(2)
  expect(files.map((file) => readFileSync(file, 'utf8'))).toEqual([secret(), secret()])
  expect(statSync(files[0]!).mode & 0o777).toBe(0o600)
})

it.each([
  ['a new node copies the Secret', KEY, undefined],
  ['the Secret replaces another key', KEY, OTHER],
  ['the Secret replaces a damaged file', KEY, 'damaged'],
  ['a recreated Secret gets the key that is in use', undefined, KEY],
])('%s', async (_name, inSecret, inFile) => {
  const { file, secret, sync } = await start(inSecret, inFile)
  await sync()
  expect([secret(), readFileSync(file, 'utf8')]).toEqual([KEY, KEY])
})

it.each(['', 'damaged'])('the file content %j does not reach an empty Secret', async (inFile) => {
  const { file, secret, sync } = await start(undefined, inFile)
  await sync()
  expect(parseClusterKey(secret())).toEqual(parseClusterKey(readFileSync(file)))
})

it('an invalid key in the Secret changes nothing', async () => {
  const { file, secret, sync } = await start('damaged', KEY)
  await expect(sync()).rejects.toThrow('the cluster key does not begin with')
  expect([secret(), readFileSync(file, 'utf8')]).toEqual(['damaged', KEY])
})

it.each([
  [/GET/u, 404],
  [/GET/u, 403],
  [/PUT/u, 403],
])('writes no key file if %s fails with %i', async (request, status) => {
  const { api, file, sync } = await start()
  api.faults.set(request, (response) => refuse(response, status, 'refused'))
  await expect(sync()).rejects.toThrow(`HTTP ${status}`)
  expect(existsSync(file)).toBe(false)
})

it('a running daemon refills a Secret that is emptied or re-created', async () => {
  const { api, file, secret } = await start(KEY, KEY)
  void keepClusterKey(api.client(), 'dpr', file, () => undefined)
  await untilPasses(() => expect(api.watches.size).toBe(1))
  for (const isDeleted of [false, true]) {
    if (isDeleted) api.write(PATH, {}, 'DELETED')
    api.write(PATH, {})
    await untilPasses(() => expect(secret()).toBe(KEY))
  }
})

it('a new node generates no key while other daemons run', async () => {
  const { api, file, sync } = await start()
  const setReady = (numberReady: number) =>
    api.write('/apis/apps/v1/namespaces/shop/daemonsets/dpr', { status: { numberReady } })
  setReady(2)
  await expect(sync()).rejects.toThrow('waiting for a running daemon')
  expect(existsSync(file)).toBe(false)
  setReady(0)
  expect(await sync()).toBe(true)
})
