/** Whether SIGTERM means a restart or a stop, when it arrives before the watch event. */
import type { ServerResponse } from 'node:http'
import { expect, it, vi } from 'vitest'
import { Watches } from '../../../../node/features/kubernetes/watches.ts'
import type { HostProcess } from '../../../../node/host/process.ts'
import { aborted, catchStopSignals, ExitRequests } from '../../../../node/host/process/exits.ts'
import { untilPasses } from '../../../patience.ts'
import { FakeApiServer, refuse } from './fake-api-server.ts'

const DAEMON_SET = '/apis/apps/v1/namespaces/shop/daemonsets/dpr'
const NODE = '/api/v1/nodes/n1'
const daemonSet = (role = 'edge', metadata = {}) => ({
  metadata: { namespace: 'shop', name: 'dpr', ...metadata },
  spec: { template: { spec: { nodeSelector: { role } } } },
})
const node = (role = 'edge') => ({ metadata: { name: 'n1', labels: { role } } })

/** Changes to `api.objects` cause no watch events. Time passes only in `advance`. */
async function start(hasDaemonSet = true) {
  const api = await FakeApiServer.start()
  api.objects.set(NODE, node())
  if (hasDaemonSet) api.objects.set(DAEMON_SET, daemonSet())
  const client = api.client()
  const watches = new Watches({ client, node: 'n1', resourceName: 'dpr', changed: vi.fn(), failed: vi.fn() })
  watches.start()
  await untilPasses(() => expect(api.watches.size).toBe(5), { everyMs: 5 })
  const list = vi.spyOn(client, 'list')
  const nowMs = vi.fn(() => 0)
  const exits = new ExitRequests(nowMs)
  const listeners = new Map<string, () => void>()
  const onSignal: HostProcess['onSignal'] = (name, listener) => void listeners.set(name, listener)
  const host = { onSignal, isAtTerminal: () => false } as HostProcess
  catchStopSignals(host, exits, true, () => watches.checkUninstalled(nowMs))
  return {
    api,
    watches,
    terminate: async () => {
      listeners.get('SIGTERM')!()
      await aborted(exits.asked)
      return exits.request!.exit
    },
    untilRead: () => Promise.allSettled(list.mock.results.map(({ value }) => value as Promise<unknown>)),
    /** Resolves when the daemon has seen the new time, or has decided. */
    advance: async (toMs: number) => {
      nowMs.mockClear().mockReturnValue(toMs)
      await untilPasses(() => expect(exits.asked.aborted || nowMs.mock.calls.length > 0).toBe(true), { everyMs: 5 })
    },
  }
}

it.each([
  ['a rolling update', 'restart', DAEMON_SET, daemonSet()],
  ['a deleted DaemonSet', 'stop', DAEMON_SET, undefined],
  ['a foreground deletion', 'stop', DAEMON_SET, daemonSet('edge', { deletionTimestamp: '2026-01-01T12:00:00Z' })],
  ['another node selector', 'stop', DAEMON_SET, daemonSet('core')],
  ['another node label', 'stop', NODE, node('core')],
  ['a deleted Node', 'stop', NODE, undefined],
])('%s means a %s, without waiting for the watch', async (_name, exit, path, object) => {
  const { api, watches, terminate } = await start()
  if (object === undefined) api.objects.delete(path)
  else api.objects.set(path, object)
  expect([await terminate(), watches.isUninstalled]).toEqual([exit, exit === 'stop'])
})

it.each([401, 403])('after HTTP %i, a late watch event still means a stop', async (status) => {
  const { api, terminate, untilRead, advance } = await start()
  api.faults.set(/^GET/u, (response) => refuse(response, status, 'refused'))
  const exit = terminate()
  await untilRead()
  await advance(9_000)
  api.write(DAEMON_SET, daemonSet(), 'DELETED')
  expect(await exit).toBe('stop')
})

it.each<[string, number, (response: ServerResponse) => void]>([
  ['a missing permission', 10_000, (response) => refuse(response, 403, 'forbidden')],
  ['a closed connection', 2_000, (response) => void response.destroy()],
  ["a proxy's 404", 2_000, (response) => refuse(response, 404, 'no route')],
  ['a response that is not a list', 2_000, (response) => void response.end('{"metadata":{}}')],
])('%s means a restart after %i ms', async (_name, limitMs, fault) => {
  const { api, terminate, untilRead, advance } = await start()
  api.faults.set(/^GET/u, fault)
  const exit = terminate()
  await untilRead()
  await advance(limitMs)
  expect(await exit).toBe('restart')
})

it('an unresponsive API server means a restart after 2 s', async () => {
  const { api, terminate, advance } = await start()
  api.faults.set(/^GET/u, () => undefined)
  const exit = terminate()
  await advance(2_000)
  expect(await exit).toBe('restart')
})

it('a daemon that has never seen its DaemonSet restarts', async () => {
  const { terminate } = await start(false)
  expect(await terminate()).toBe('restart')
})
