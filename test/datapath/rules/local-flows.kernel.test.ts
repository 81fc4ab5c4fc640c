/**
 * Tests socket reconciliation with the real datapath and kernel: a client in another namespace, steering filters, a TAP
 * device, a dual-stack server (Node's default), and socket lists built as in the control plane.
 *
 *   client 10.77.9.9 ── peer0 ══ eth0 10.77.9.1 ─ tc ─▶ dpr0 ─ worker ─▶ local stack, 10.1.9.1:80 on lo
 */
import { execFileSync, fork, type ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createServer, type Socket } from 'node:net'
import { join } from 'node:path'
import { afterAll, afterEach, beforeAll, beforeEach, expect, it } from 'vitest'
import type { FlowEntry } from '../../../datapath/datapath.ts'
import { flowsOf } from '../../../datapath/rules/flow-query.ts'
import { addLine, wantedFilters } from '../../../datapath/linux/tc.ts'
import { boottimeMs } from '../../../datapath/linux/libc.ts'
import { SocketReader } from '../../../datapath/linux/socket-reader.ts'
import { SocketScope } from '../../../datapath/rules/local-sockets.ts'
import { parseIpv4, parseMac } from '../../../datapath/packet/bytes.ts'
import { WorkerDatapath } from '../../../datapath/tun/worker-datapath.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'
import { untilPasses } from '../../patience.ts'
import { member, tableOf } from '../../../lab/harness/core-harness.ts'
import type { ClientEvent, ClientRequest } from '../linux/tcp-client-main.ts'

const P = '10.1.9.1'
const HOST = '10.77.9.1'
const CLIENT = '10.77.9.9'
const HOST_MAC = '02:00:00:77:09:01'
const DEVICE = 'dpr0'
const DEADLINE = { everyMs: 200 }

const command = (file: string, line: string, input = ''): string =>
  execFileSync(file, line.split(' '), { input, encoding: 'utf8' })

// The client's namespace belongs to a child process, which is forked before this thread has a namespace of its own.
enterOwnNetworkNamespace()
const client: ChildProcess = fork(join(import.meta.dirname, '../linux/tcp-client-main.ts'), { stdio: 'inherit' })
const events: string[] = []
const alive = new Promise<void>((resolve) => {
  client.on('message', ({ id, event }: ClientEvent) => {
    if (id === 0) resolve()
    else events.push(`${id} ${event}`)
  })
})
enterOwnNetworkNamespace()

const accepted = new Map<number, Socket>()
const server = createServer({ allowHalfOpen: true }, (socket) => {
  socket.on('error', () => undefined)
  socket.resume()
  accepted.set(socket.remotePort!, socket)
})
const reader = new SocketReader()
const scope = new SocketScope([parseIpv4(P)], [80])
let datapath: WorkerDatapath

beforeAll(async () => {
  await alive
  for (const name of ['all', 'default']) writeFileSync(`/proc/sys/net/ipv4/conf/${name}/rp_filter`, '0')
  command('ip', 'link set lo up')
  command('ip', `link add eth0 address ${HOST_MAC} type veth peer name peer0 netns ${client.pid}`)
  command('ip', `address add ${HOST}/24 dev eth0`)
  command('ip', `address add ${P}/32 dev lo`)
  command('ip', 'link set eth0 up')
  const there = `--net=/proc/${client.pid}/ns/net ip`
  command('nsenter', `${there} address add ${CLIENT}/24 dev peer0`)
  command('nsenter', `${there} link set peer0 up`)
  command('nsenter', `${there} route add ${P}/32 via ${HOST}`)
  // Without an address Node listens on ::, so the sockets are IPv6 ones with mapped addresses.
  server.listen(80)
  await once(server, 'listening')
})

afterAll(async () => {
  for (const socket of accepted.values()) socket.destroy()
  server.close()
  reader.close()
  client.kill('SIGKILL')
  await once(client, 'exit')
})

beforeEach(async () => {
  datapath = await startDatapath()
})
afterEach(() => stopDatapath())

async function startDatapath(): Promise<WorkerDatapath> {
  const [listed] = JSON.parse(command('ip', '-j link show eth0')) as { ifindex: number }[]
  const started = new WorkerDatapath({
    device: DEVICE,
    links: [{ name: 'eth0', ifindex: listed!.ifindex, mac: parseMac(HOST_MAC), address: parseIpv4(HOST) }],
    flowTableEntries: 65_536,
    announce: { scheduleMs: [0], everyMs: 5_000 },
    hashKey: new Uint8Array(16).fill(7),
  })
  await started.open()
  started.publish({
    version: 1,
    self: 0,
    members: [member('a', HOST, { mode: 'self', macs: [] })],
    addresses: [{ address: parseIpv4(P), role: 'other', flowMisses: { do: 'local' } }],
    services: [{ protocol: 6, port: 80, table: 0 }],
    tables: [tableOf({ localLimit: Infinity, ring: new Uint16Array(0) })],
    leaseUntilMs: boottimeMs() + 3_600_000,
  })
  await untilPasses(() => expect(started.state().snapshotVersion).toBe(1), DEADLINE)
  const filters = wantedFilters({ mac: HOST_MAC }, [HOST], [P]).map((filter) => addLine('eth0', filter, DEVICE))
  command('tc', '-batch -', `${['qdisc add dev eth0 clsact', ...filters].join('\n')}\n`)
  return started
}

async function stopDatapath(): Promise<void> {
  command('tc', 'qdisc del dev eth0 clsact')
  await datapath.close()
}

function ask(request: ClientRequest): void {
  client.send(request)
}

/** Opens a connection and waits until both ends have it; the client's port is its number. */
async function connected(id: number): Promise<Socket> {
  ask({ do: 'connect', id, host: P, port: 80, localPort: id })
  await untilPasses(
    () => expect([events.includes(`${id} connected`), accepted.has(id)]).toEqual([true, true]),
    DEADLINE,
  )
  return accepted.get(id)!
}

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
  ask({ do: 'end', id: 41_012 })
  halfClosed.end()
  await untilPasses(() => expect(events).toContain('41013 ended'), DEADLINE)
  await stopDatapath()
  datapath = await startDatapath()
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
  for (const id of ids) ask({ do: 'connect', id, host: P, port: 80, localPort: id })
  await untilPasses(() => expect(ids.every((id) => accepted.has(id))).toBe(true), DEADLINE)
  ended.abort()
  expect(await lists).toBeGreaterThan(1)
  expect((await flows()).filter((text) => text.startsWith('42'))).toHaveLength(150)
  expect(datapath.state().counters.events['localRemoved']).toBe(0)
})
