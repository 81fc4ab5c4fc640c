/**
 * An active-passive service in front of Debian's MariaDB with Galera on three nodes. Pooled clients update one row, which
 * deadlocks if they write on two nodes. The tests run in order.
 */
import { type ChildProcess, execFileSync } from 'node:child_process'
import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { afterAll, beforeAll, beforeEach, expect, test } from 'vitest'
import { onEveryHost } from '../../lab/overrides.ts'
import type { Lab } from '../../lab/lab.ts'
import { CLIENT_ADDRESS } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { controlPost } from '../../node/interfaces/api/control-client.ts'
import { uniqueName } from '../lab/labs.ts'
import { untilPasses } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'
import { sh, SUPERVISED, untilConverged, untilStatus } from './hosts.ts'

const HOSTS = ['h1', 'h2', 'h3']
const SERVICE = {
  name: 'db',
  protocol: 'tcp',
  port: 3307,
  targetPort: 3306,
  mode: 'active-passive',
  nodes: HOSTS,
  failback: false,
  failClosed: true,
  onMarkedDown: 'shutdown-sessions',
  check: { type: 'tcp', expect: 'MariaDB', timeoutMs: 10_000 },
}
const CLIENT = ['mariadb', '--no-defaults', '--skip-ssl', '--skip-reconnect', '--unbuffered', '--batch', '-N']
const TRANSACTION = 'BEGIN; UPDATE app.counter SET n = n + 1; DO SLEEP(0.01); COMMIT; SELECT @@wsrep_node_name;\n'
const [POOL_SIZE, ROUNDS] = [3, 10]

const name = uniqueName()
const directory = temporaryDirectory('galera')
const children: ChildProcess[] = []
let lab: Lab
let acknowledged = 0

const pathOf = (host: string, file: string): string => join(directory, host, file)

async function query(host: string, sql: string): Promise<string> {
  return (await sh(lab, host, `${CLIENT.join(' ')} -S ${pathOf(host, 'socket')} -e "${sql}"`)).trim()
}

function configure(host: string): void {
  mkdirSync(pathOf(host, 'data'), { recursive: true })
  const settings = `[mysqld]
    user=mysql
    datadir=${pathOf(host, 'data')}
    socket=${pathOf(host, 'socket')}
    pid-file=${pathOf(host, 'pid')}
    log-error=${pathOf(host, 'error.log')}
    log-warnings=1
    skip-name-resolve
    skip-grant-tables
    binlog-format=ROW
    innodb-buffer-pool-size=16M
    innodb-log-file-size=8M
    wsrep-on=ON
    wsrep-provider=/usr/lib/galera/libgalera_smm.so
    wsrep-provider-options=gcache.size=8M
    wsrep-cluster-address=gcomm://${HOSTS.map((one) => lab.host(one).address).join()}
    wsrep-node-address=${lab.host(host).address}
    wsrep-node-name=${host}\n`
  writeFileSync(pathOf(host, 'my.cnf'), settings)
}

const untilSynced = (host: string) =>
  untilPasses(async () => expect(await query(host, "SHOW STATUS LIKE 'wsrep_local_state_comment'")).toMatch(/Synced/u))

async function start(host: string, ...options: string[]): Promise<void> {
  children.push(lab.spawn(host, ['mariadbd', `--defaults-file=${pathOf(host, 'my.cnf')}`, ...options], 'ignore'))
  await untilSynced(host)
}

async function untilActive(active: string, hosts = HOSTS): Promise<void> {
  for (const host of hosts)
    await untilStatus(lab, host, ({ services }) => services[0]!.activeNodes![0]?.name === active)
}

/** Runs a transaction. @returns the node that committed it, or the error, after which the client exits */
type Session = () => Promise<string>

function openPool(): Session[] {
  return Array.from({ length: POOL_SIZE }, () => {
    const command = `exec ${CLIENT.join(' ')} -h ${lab.host('h2').published[0]} -P ${SERVICE.port} 2>&1`
    const child = lab.spawn('client', ['sh', '-c', command])
    children.push(child)
    const lines = createInterface({ input: child.stdout! })[Symbol.asyncIterator]()
    return async () => {
      child.stdin!.write(TRANSACTION)
      for (let line = await lines.next(); line.done !== true; line = await lines.next()) {
        if (line.value.startsWith('ERROR')) return line.value
        if (!HOSTS.includes(line.value)) continue
        acknowledged++
        return line.value
      }
      return 'the client has exited'
    }
  })
}

const write = (pool: readonly Session[]) => Promise.all(pool.map((session) => session()))

/** Expects concurrent transactions of old and new sessions to commit on one node. @returns the new sessions */
async function expectWritesOn(host: string, old: readonly Session[] = []): Promise<Session[]> {
  const pool = openPool()
  for (let round = 0; round < ROUNDS; round++) expect(new Set(await write([...old, ...pool]))).toEqual(new Set([host]))
  expect(await query(host, 'SELECT n FROM app.counter')).toBe(String(acknowledged))
  return pool
}

async function expectReset(host: string, pool: readonly Session[]): Promise<void> {
  const sessions = `ss -Htn state established dst ${CLIENT_ADDRESS}`
  await untilPasses(async () => expect((await sh(lab, host, sessions)).trim()).toBe(''))
  for (const result of await write(pool)) expect(result).toMatch(/gone away|Lost connection/u)
}

beforeAll(async () => {
  const shape = { segments: 1, hostsPerSegment: 3 } as const
  // A slow restart must not use up the lease.
  const overrides = onEveryHost(shape, { services: [SERVICE], exits: { restartLeaseMs: 60_000 } })
  lab = await labUp({ name, ...shape, servers: false, daemons: false, overrides })
  for (const host of HOSTS) configure(host)
  execFileSync('chown', ['-R', 'mysql:', directory])
  await sh(lab, 'h1', `mariadb-install-db --defaults-file=${pathOf('h1', 'my.cnf')} --skip-name-resolve --skip-test-db`)
  await start('h1', '--wsrep-new-cluster')
  await query(
    'h1',
    'CREATE DATABASE app; CREATE TABLE app.counter (id INT PRIMARY KEY, n INT); INSERT INTO app.counter VALUES (1, 0)',
  )
  for (const host of HOSTS.slice(1)) await start(host)
  for (const host of HOSTS) {
    await lab.startDaemon(host, SUPERVISED)
    await untilActive('h1', [host])
  }
  await untilConverged(lab, HOSTS)
})
beforeEach(({ onTestFailed }) =>
  onTestFailed(() => {
    for (const host of HOSTS) console.error(host, readFileSync(pathOf(host, 'error.log'), 'utf8').slice(-2_000))
  }),
)
afterAll(async () => {
  for (const child of children) child.kill('SIGKILL')
  await labDown(name)
})

test('a standby that was cut off does not return as the active node', async () => {
  const pool = await expectWritesOn('h1')
  await sh(lab, 'h3', 'tc qdisc add dev eth0 root pfifo limit 0')
  await untilActive('h3', ['h3'])
  await sh(lab, 'h3', 'tc qdisc del dev eth0 root')
  await untilConverged(lab, HOSTS)
  await untilSynced('h3')
  await expectWritesOn('h1', pool)
})

test("a restart of the active node's daemon keeps the role and the sessions", async () => {
  const pool = await expectWritesOn('h1')
  await lab.killDaemon('h1', 'SIGTERM')
  await lab.startDaemon('h1', SUPERVISED)
  await untilConverged(lab, HOSTS)
  await expectWritesOn('h1', pool)
})

test('a drain moves the role and the sessions for good', async () => {
  const old = await expectWritesOn('h1')
  await controlPost(lab.paths('h1').socket, '/v1/drain', {}, 60_000)
  await untilActive('h2')
  await expectReset('h1', old)
  const pool = await expectWritesOn('h2')
  await controlPost(lab.paths('h1').socket, '/v1/undrain', {}, 60_000)
  await untilConverged(lab, HOSTS)
  await expectWritesOn('h2', pool)
})

test('a restarted server does not take the role back', async () => {
  await query('h2', 'SHUTDOWN')
  await untilActive('h1')
  const pool = await expectWritesOn('h1')
  await untilPasses(() => expect(existsSync(pathOf('h2', 'pid'))).toBe(false))
  await start('h2')
  await untilStatus(lab, 'h2', ({ services }) => services[0]!.health === 'healthy')
  await untilConverged(lab, HOSTS)
  await expectWritesOn('h1', pool)
})
