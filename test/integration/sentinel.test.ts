/**
 * examples/redis/config.yaml in front of Debian 13's Redis and Sentinel on three nodes, in node-IP mode. Pooled clients
 * write through every node and reconnect after an error. The tests run in order.
 */
import type { ChildProcess } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { afterAll, beforeAll, beforeEach, expect, test } from 'vitest'
import { parse } from 'yaml'
import { onEveryHost } from '../../lab/overrides.ts'
import { DebianPrograms } from '../../lab/debian-programs.ts'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import type { StatusJson } from '../../node/base/schema/control-api.ts'
import { uniqueName } from '../lab/labs.ts'
import { untilPasses } from '../patience.ts'
import { untilConverged, SUPERVISED, untilStatus } from './hosts.ts'
import { LineClients } from './line-clients.ts'

const HOSTS = ['h1', 'h2', 'h3']
const [SERVICE_PORT, REDIS_PORT, SENTINEL_PORT] = [6380, 6379, 26_379]
const WRITE_GAP_MS = 100
const REDIS = new DebianPrograms('redis-trixie', 'redis-server')
const { services } = parse(readFileSync(join(import.meta.dirname, '../../examples/redis/config.yaml'), 'utf8')) as {
  services: unknown[]
}

const name = uniqueName()
const servers = new Map<string, ChildProcess>()
let lab: Lab
let clients: LineClients

function start(host: string, kind: 'redis' | 'sentinel', lines: readonly string[]): void {
  const { work } = lab.paths(host)
  const file = join(work, `${kind}.conf`)
  writeFileSync(file, [`dir ${work}`, `logfile ${kind}.log`, 'protected-mode no', ...lines, ''].join('\n'))
  const args = ['--argv0', `redis-${kind === 'redis' ? 'server' : kind}`]
  const [loader, ...rest] = REDIS.command('usr/bin/redis-check-rdb', [file])
  servers.set(`${kind} ${host}`, lab.spawn(host, [loader!, ...args, ...rest], ['ignore', 'ignore', 'inherit']))
}

const direct = (host: string, port: number, line: string) =>
  clients.ask('client', { host: lab.host(host).address, port }, line)

/** Waits until every node names the same primary. @returns its name */
function untilPrimary(except = ''): Promise<string> {
  return untilPasses(async () => {
    const all = await Promise.all(HOSTS.map((host) => lab.status(host)))
    const names = new Set(all.map((status) => status.services[0]!.activeNodes![0]?.name))
    const [primary] = names
    expect([names.size, primary === undefined || primary === except]).toEqual([1, false])
    return primary!
  })
}

/** Opens a pooled client through every node. @returns a function that writes once with each and returns the errors */
async function openPool() {
  const open = (host: string) => clients.open('client', { host: lab.host(host).address, port: SERVICE_PORT })
  const pool = await Promise.all([...HOSTS, ...HOSTS].map(async (host) => ({ host, connection: await open(host) })))
  return () =>
    Promise.all(
      pool.map(async (client) => {
        const answer = await client.connection.ask('INCR counter')
        if (answer.startsWith(':')) return 0
        // A pool keeps a connection on which the server has replied, even with READONLY.
        if (!answer.startsWith('-')) client.connection = await open(client.host)
        return 1
      }),
    )
}

beforeAll(async () => {
  REDIS.fetch()
  const shape = { network: 'provider', segments: 1, hostsPerSegment: 3 } as const
  const overrides = onEveryHost(shape, { services })
  lab = await labUp({ name, ...shape, servers: false, daemons: false, overrides })
  clients = new LineClients(lab)
  const first = `${lab.host('h1').address} ${REDIS_PORT}`
  for (const host of HOSTS) {
    start(host, 'redis', ['save ""', 'repl-diskless-sync-delay 0', host === 'h1' ? '' : `replicaof ${first}`])
    await lab.startDaemon(host, SUPERVISED)
  }
  await untilPasses(async () => expect(await direct('h1', REDIS_PORT, 'WAIT 2 100')).toMatch(/^:2/u))
  for (const host of HOSTS)
    start(host, 'sentinel', [
      `sentinel monitor db ${first} 2`,
      'sentinel down-after-milliseconds db 5000',
      // After a split vote or an earlier failover, a Sentinel waits twice this time, by default six minutes.
      'sentinel failover-timeout db 15000',
    ])
  await untilConverged(lab, HOSTS)
  for (const host of HOSTS)
    await untilStatus(lab, host, ({ paths, steering }) => steering === 'on' && paths.every(({ open }) => open))
  expect(await untilPrimary()).toBe('h1')
})
beforeEach(({ onTestFailed }) =>
  onTestFailed(() => {
    for (const host of HOSTS) console.error(host, readFileSync(join(lab.paths(host).work, 'sentinel.log'), 'utf8'))
  }),
)
afterAll(async () => {
  clients.close()
  for (const server of servers.values()) server.kill('SIGKILL')
  await labDown(name)
})

test('after a manual failover, each pooled client gets one error and then writes to the new primary', async () => {
  const write = await openPool()
  expect(await write()).toEqual([0, 0, 0, 0, 0, 0])
  await untilPasses(async () => expect(await direct('h2', SENTINEL_PORT, 'SENTINEL FAILOVER db')).toMatch(/^\+OK/u))
  await untilPrimary('h1')
  await untilStatus(lab, 'h1', ({ services: own }) => own[0]!.health === 'failing')
  expect([await write(), await write()]).toEqual([Array(6).fill(1), Array(6).fill(0)])
  // Sentinel demotes the old primary several seconds after the promotion, and DPR must not wait for that.
  expect((await lab.exec('h1', ['dpr', 'events', '--json'])).stdout).toContain('has lost its role')
})

test('after the primary crashes, each pooled client gets one error', async () => {
  const old = await untilPrimary()
  const write = await openPool()
  expect(await write()).toEqual([0, 0, 0, 0, 0, 0])
  servers.get(`redis ${old}`)!.kill('SIGKILL')
  await untilPrimary(old)
  expect([await write(), await write()]).toEqual([Array(6).fill(1), Array(6).fill(0)])
})

test('the old primary returns as a master: every node warns, and no acknowledged write is lost', async () => {
  const primary = await untilPrimary()
  const old = HOSTS.find((host) => servers.get(`redis ${host}`)!.killed)!
  const write = await openPool()
  let acknowledged = 0
  async function writeUntil(holds: (status: StatusJson) => boolean, host: string): Promise<void> {
    do {
      for (const entry of HOSTS) {
        const target = { host: lab.host(entry).address, port: SERVICE_PORT }
        expect((await clients.ask('client', target, 'INCR writes')).trim()).toBe(`:${++acknowledged}`)
      }
      await sleep(WRITE_GAP_MS)
    } while (!holds(await lab.status(host)))
  }
  const warns = ({ warnings }: StatusJson): boolean => warnings.some((text) => text.includes('split brain'))
  // Sentinel cannot demote the server without this command, so the split brain lasts however slow the machine is.
  start(old, 'redis', ['save ""', 'user default on nopass ~* &* +@all -slaveof -replicaof'])
  for (const host of HOSTS) await writeUntil(warns, host)
  expect(await direct(old, REDIS_PORT, 'ACL SETUSER default +@all')).toMatch(/^\+OK/u)
  for (const host of HOSTS) await writeUntil((status) => !warns(status), host)
  expect((await direct(primary, REDIS_PORT, 'INCRBY writes 0')).trim()).toBe(`:${acknowledged}`)
  expect(await write()).toEqual([0, 0, 0, 0, 0, 0])
})
