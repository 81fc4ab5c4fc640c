/**
 * Tests socket reconciliation with the real datapath and kernel: a client in another namespace, steering filters, a TAP
 * device, a dual-stack server (Node's default), and socket lists built as in the control plane.
 */
import { once } from 'node:events'
import { afterAll, afterEach, beforeAll, beforeEach, expect, it } from 'vitest'
import type { FlowEntry } from '../../../datapath/flows/flow.ts'
import { flowsOf } from '../../../datapath/flows/pages.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { SocketReader } from '../../../system/sockets/socket-reader.ts'
import { SocketScope } from '../../../system/sockets/local-sockets.ts'
import type { WorkerDatapath } from '../../../datapath/tun/worker-datapath.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'
import { untilPasses } from '../../patience.ts'
import { command, connectClient, P, startWorker } from './steered-worker.ts'
import { TcpClient } from '../../system/sockets/tcp-client.ts'

const DEADLINE = { everyMs: 200 }

// The client's namespace belongs to a child process, which is forked before this thread has a namespace of its own.
enterOwnNetworkNamespace()
const client = new TcpClient()
const { accepted, events } = client
enterOwnNetworkNamespace()

const server = client.server()
const reader = new SocketReader()
const scope = new SocketScope([parseIpv4(P)], [80])
let datapath: WorkerDatapath

beforeAll(async () => {
  await client.ready
  await connectClient(client.child.pid!)
  // Without an address Node listens on ::, so the sockets are IPv6 ones with mapped addresses.
  server.listen(80)
  await once(server, 'listening')
})

afterAll(async () => {
  server.close()
  reader.close()
  await client.close()
})

beforeEach(async () => {
  datapath = await startWorker(65_536)
})
afterEach(() => stopDatapath())

async function stopDatapath(): Promise<void> {
  command('tc', 'qdisc del dev eth0 clsact')
  await datapath.close()
}

const connected = (id: number) => client.connect(id, P, 80)

async function flows(): Promise<string[]> {
  const text = ({ clientPort, state, destination }: FlowEntry): string => `${clientPort} ${state} ${destination}`
  return flowsOf(await datapath.exportFlows({ filter: {}, from: 0, limit: 1_000 }))
    .map(text)
    .sort()
}

/** Reconciles as the control plane does every second, only more often. @returns number of sockets in the list */
async function reconcile(): Promise<number> {
  const sockets = await reader.list(scope)
  const count = sockets.client.length
  datapath.reconcileLocal(sockets)
  return count
}

it('an entry whose socket is gone is removed, and other entries stay', async () => {
  const aborted = await connected(41_001)
  await connected(41_002)
  await untilPasses(async () => expect(await flows()).toEqual(['41001 established 0', '41002 established 0']), DEADLINE)
  // A RST of the server goes to the client directly: the engine sees nothing of it.
  aborted.resetAndDestroy()
  await untilPasses(() => expect(events).toContain('41001 closed'), DEADLINE)
  expect(await flows()).toEqual(['41001 established 0', '41002 established 0'])
  await untilPasses(async () => {
    expect(await reconcile()).toBe(1)
    expect(await flows()).toEqual(['41002 established 0'])
  }, DEADLINE)
  await untilPasses(() => {
    const { activeFlows, counters } = datapath.state()
    expect([activeFlows, counters.events['localRemoved'], counters.events['localRestored']]).toEqual([1, 1, 0])
  }, DEADLINE)
})

it('lost entries are restored with the state of their sockets', async () => {
  await connected(41_011)
  await connected(41_012)
  const halfClosed = await connected(41_013)
  client.send({ do: 'end', id: 41_012 })
  halfClosed.end()
  await untilPasses(() => expect(events).toContain('41013 ended'), DEADLINE)
  await stopDatapath()
  datapath = await startWorker(65_536)
  expect(await flows()).toEqual([])
  const lost = ['41002 established 0', '41011 established 0', '41012 fin 0', '41013 established 0']
  await untilPasses(async () => {
    expect(await reconcile()).toBe(4)
    expect(await flows()).toEqual(lost)
  }, DEADLINE)
  await untilPasses(() => expect(datapath.state().activeFlows).toBe(2), DEADLINE)
  // The connections themselves live on, through the new engine.
  accepted.get(41_011)!.write('x')
  await untilPasses(() => expect(events).toContain('41011 data'), DEADLINE)
  for (let i = 0; i < 3; i++) await reconcile()
  expect(await flows()).toEqual(lost)
})

it('connections that open and close during a socket dump are never removed by mistake', async () => {
  const ids = Array.from({ length: 150 }, (_, i) => 42_000 + i)
  const ended = new AbortController()
  const lists = (async () => {
    let made = 0
    for (; !ended.signal.aborted; made++) await reconcile()
    return made
  })()
  for (const id of ids) client.send({ do: 'connect', id, host: P, port: 80, localPort: id })
  await untilPasses(() => expect(ids.every((id) => accepted.has(id))).toBe(true), DEADLINE)
  ended.abort()
  expect(await lists).toBeGreaterThan(1)
  expect((await flows()).filter((text) => text.startsWith('42'))).toHaveLength(150)
  expect(datapath.state().counters.events['localRemoved']).toBe(0)
})
