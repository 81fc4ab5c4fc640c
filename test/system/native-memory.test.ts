/** Native memory is never freed, so an operation that a daemon repeats must not allocate any. */
import koffi from 'koffi'
import { expect, it, onTestFinished, vi } from 'vitest'
import { CheckCgroup } from '../../datapath/kernel/check-cgroup.ts'
import { routeAsFrom } from '../../datapath/linux/raw-sockets.ts'
import { ListenerTable } from '../../system/sockets/listeners.ts'
import { readActivity } from '../../system/sockets/server-activity.ts'

async function readListeners() {
  const table = new ListenerTable()
  await table.read(['tcp'])
  table.close()
}

it.each([
  ['reading the activity of a failing server', () => readActivity([1], () => {})],
  ['reading two new socket tables at once', () => Promise.all([readListeners(), readListeners()])],
  ['binding a raw socket', async () => routeAsFrom(-1, 0)],
  ['creating the cgroup handle of check programs', async () => new CheckCgroup().close()],
])('%s allocates no native memory when repeated', async (_title, operation) => {
  await operation()
  const addressOf = vi.spyOn(koffi, 'address')
  onTestFinished(() => addressOf.mockRestore())
  await operation()
  expect(addressOf.mock.calls.length).toBe(0)
})
