/**
 * examples/patroni/config.yaml in front of Debian 13's Patroni, etcd and PostgreSQL on three nodes. Clients write from
 * outside and from every node. HAProxy runs beside DPR with the same check timings; the test prints when writes resume
 * through each, but that depends on the machine and is no verdict. The tests run in order.
 */
import { execFileSync, type ChildProcess } from 'node:child_process'
import { chmodSync, readFileSync, writeFileSync } from 'node:fs'
import { homedir } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'
import { afterAll, beforeAll, expect, test } from 'vitest'
import { parse } from 'yaml'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import type { EventJson } from '../../node/base/schema/control-api.ts'
import { controlGet, controlPost } from '../../node/interfaces/api/control-client.ts'
import { DPR } from '../cli/run-dpr.ts'
import { uniqueName } from '../lab/labs.ts'
import { eventually, untilPasses } from '../patience.ts'
import { untilConverged, sh, SUPERVISED, untilStatus, writeConfig } from './hosts.ts'
import type { Write } from './postgres-client-main.ts'

const HOSTS = ['h1', 'h2', 'h3']
const ROOT = join(homedir(), '.cache/dpr/debian/patroni-trixie')
const PACKAGES = 'patroni,python3-etcd,etcd-server,postgresql,haproxy'
const EXAMPLE = parse(readFileSync(join(import.meta.dirname, '../../examples/patroni/config.yaml'), 'utf8')) as Record<
  string,
  string[]
>
const VIP = EXAMPLE['published']![0]!
/** Takes a transaction id, which a replica refuses. */
const WRITE = "select current_setting('dpr.node') from txid_current()"
const addressOf = (host: string): string => `10.1.0.${host.slice(1)}`

const patroniOf = (host: string) => ({
  scope: 'db',
  name: host,
  restapi: { listen: `${addressOf(host)}:8008`, connect_address: `${addressOf(host)}:8008` },
  etcd3: { hosts: `${addressOf(host)}:2379`, use_proxies: true },
  bootstrap: {
    dcs: { ttl: 20, loop_wait: 2, retry_timeout: 8, postgresql: { use_pg_rewind: true } },
    initdb: ['data-checksums', 'no-sync'],
  },
  postgresql: {
    listen: `${addressOf(host)}:5432`,
    connect_address: `${addressOf(host)}:5432`,
    data_dir: '/var/lib/postgresql/data',
    bin_dir: '/usr/lib/postgresql/17/bin',
    authentication: { superuser: { username: 'postgres' }, replication: { username: 'postgres' } },
    pg_hba: ['local all all trust', 'host all all all trust', 'host replication all all trust'],
    parameters: { 'dpr.node': host, fsync: 'off', shared_buffers: '16MB' },
  },
})
const serversOf = (host: string) => `
mkdir -p /run/postgresql; chown postgres /run/postgresql; mkdir -m 1777 /dev/shm
etcd --name ${host} --data-dir /var/lib/etcd/db --unsafe-no-fsync --election-timeout 2000 --heartbeat-interval 200 \\
  --listen-peer-urls http://${addressOf(host)}:2380 --initial-advertise-peer-urls http://${addressOf(host)}:2380 \\
  --listen-client-urls http://${addressOf(host)}:2379 --advertise-client-urls http://${addressOf(host)}:2379 \\
  --initial-cluster ${HOSTS.map((one) => `${one}=http://${addressOf(one)}:2380`).join()} 2>/mnt/etcd.log &
while :; do setpriv --reuid postgres --regid postgres --clear-groups env HOME=/var/lib/postgresql patroni /mnt/patroni.yaml >>/mnt/patroni.log 2>&1 || sleep 1; done`
const HAPROXY = `defaults
  mode tcp
  timeout connect 4s
  timeout client 30m
  timeout server 30m
  timeout check 1s
listen primary
  bind 127.0.0.1:5000
  option httpchk GET /primary
  default-server inter 1s fall 2 rise 2 on-marked-down shutdown-sessions
${HOSTS.map((host) => `  server ${host} ${addressOf(host)}:5432 check port 8008\n`).join('')}`

const name = uniqueName()
const writes: (Write & { via: string })[] = []
const children: ChildProcess[] = []
let lab: Lab

function runInDebian(machine: string, files: string, script: string): void {
  const isolated = ['unshare', '--mount', '--pid', '--uts', '--ipc', '--fork', '--kill-child']
  const host = ['sh', join(import.meta.dirname, '../lab/package/host.sh'), machine, ROOT, files]
  children.push(lab.spawn(machine, [...isolated, ...host, 'sh', '-ec', script], ['ignore', 'ignore', 'ignore']))
}

function startWriter(via: string, machine: string, host: string, port: number, statement = WRITE): void {
  const child = lab.spawn(machine, [
    process.execPath,
    join(import.meta.dirname, 'postgres-client-main.ts'),
    host,
    String(port),
    statement,
    // HAProxy can leave a connection without a server forever if it arrives during a switchover.
    via === 'haproxy' ? '1000' : '0',
  ])
  createInterface({ input: child.stdout! }).on('line', (line) => writes.push({ ...(JSON.parse(line) as Write), via }))
  children.push(child)
}

const patroni = (host: string, method: string, path: string, body = {}) =>
  sh(lab, 'client', `curl -s -m 100 -X ${method} -d '${JSON.stringify(body)}' http://${addressOf(host)}:8008/${path}`)
const since = (ms: number, vias: readonly string[]) =>
  writes.filter(({ via, beganMs }) => beganMs >= ms && vias.includes(via))
const outcomes = (some: readonly Write[]): string[] => [...new Set(some.map(({ outcome }) => outcome))].toSorted()
const throughDpr = (except?: string): string[] => ['client', ...HOSTS.filter((host) => host !== except)]

/** Waits for one primary and two streaming replicas, in Patroni and in DPR. @returns the primary */
async function untilSettled(): Promise<string> {
  const primary = await untilPasses(async () => {
    const { members } = JSON.parse(await patroni('h1', 'GET', 'cluster')) as { members: Record<string, string>[] }
    expect(members.map(({ state }) => state!).toSorted()).toEqual(['running', 'streaming', 'streaming'])
    return members.find(({ role }) => role === 'leader')!['name']!
  })
  await untilConverged(lab, HOSTS)
  for (const host of HOSTS)
    await untilStatus(lab, host, ({ warnings, paths }) => warnings.length === 0 && paths.every(({ open }) => open))
  await untilWriting(Date.now(), [primary], [...throughDpr(), 'haproxy'])
  return primary
}

/** Waits until every client has written to one of these nodes. @returns the times of the first writes, by client */
async function untilWriting(sinceMs: number, nodes: readonly string[], vias: readonly string[]) {
  return await untilPasses(() => {
    const times = vias.flatMap((via) =>
      ['new', 'pooled'].map((kind) => {
        const first = writes.find(
          (one) => one.via === via && one.kind === kind && one.endedMs >= sinceMs && nodes.includes(one.outcome),
        )
        const last = writes.findLast((one) => one.via === via && one.kind === kind)
        expect(first, `${kind} connections of ${via}; the last was ${JSON.stringify(last)}`).toBeDefined()
        return [`${via} ${kind}`, first!.endedMs - sinceMs] as const
      }),
    )
    return Object.fromEntries(times)
  })
}

async function report(event: string, sinceMs: number, old: string, vias: readonly string[]): Promise<void> {
  const others = HOSTS.filter((host) => host !== old)
  console.log(
    `${event}; ms until writes resume:`,
    JSON.stringify(await untilWriting(sinceMs, others, [...vias, 'haproxy'])),
  )
}

/** Waits until a node's own check has failed. @returns the time */
async function untilCheckFails(host: string): Promise<number> {
  await untilStatus(lab, host, ({ checks }) =>
    checks.some(({ service, health }) => service === 'primary' && health !== 'healthy'),
  )
  // The kernel has the verdict once the node advertises it.
  await untilStatus(lab, host, ({ services }) =>
    services.some(({ service, health }) => service === 'primary' && health !== 'healthy'),
  )
  return Date.now()
}

async function switchOver(from: string, to: string): Promise<void> {
  if (from !== to)
    expect(await patroni(from, 'POST', 'switchover', { leader: from, candidate: to })).toMatch(/success/iu)
}

beforeAll(async () => {
  execFileSync('sh', [join(import.meta.dirname, '../fetch-debian.sh'), ROOT, PACKAGES, 'trixie', 'minbase'])
  const sections = { services: EXAMPLE['services'], exits: { restartLeaseMs: 120_000 } }
  const overrides = Object.fromEntries(
    HOSTS.map((host) => [host, { ...sections, published: host === 'h1' ? [VIP] : [] }]),
  )
  lab = await labUp({ name, segments: 1, hostsPerSegment: 3, servers: false, daemons: false, overrides })
  for (const host of HOSTS) {
    const { work } = lab.paths(host)
    chmodSync(work, 0o777)
    writeFileSync(join(work, 'patroni.yaml'), JSON.stringify(patroniOf(host)))
    runInDebian(host, work, serversOf(host))
    await lab.startDaemon(host, SUPERVISED)
  }
  writeFileSync(join(lab.paths('h1').work, 'haproxy.cfg'), HAPROXY)
  runInDebian('client', lab.paths('h1').work, 'haproxy -f /mnt/haproxy.cfg')
  await eventually(
    'the VIP',
    () => lab.status('h1').catch(() => undefined),
    (status) => status?.announces.length === 1,
  )
  for (const machine of throughDpr()) startWriter(machine, machine, VIP, 5000)
  startWriter('haproxy', 'client', '127.0.0.1', 5000)
  startWriter('reader', 'client', VIP, 5001, "select current_setting('dpr.node')")
  await switchOver(await untilSettled(), 'h2')
  await untilSettled()
})
afterAll(async () => {
  for (const child of children) child.kill('SIGKILL')
  await labDown(name)
})

test('reads reach both replicas, and the status names the primary without a warning', async () => {
  await untilPasses(() => expect(outcomes(since(Date.now() - 2_000, ['reader']))).toEqual(['h1', 'h3']))
  const { stdout } = await lab.exec('h3', [DPR, 'services'])
  expect(stdout).toContain('primary: h2; standby: h1, h3')
})

test('a restart of all daemons closes and refuses no connection', async () => {
  const beganMs = Date.now()
  await Promise.all(HOSTS.map((host) => lab.restartDaemon(host, SUPERVISED)))
  await untilSettled()
  expect(outcomes(since(beganMs, throughDpr()))).toEqual(['h2'])
  expect(outcomes(since(beganMs, ['reader']))).toEqual(['h1', 'h3'])
})

test('connections to the primary survive when the VIP owner, a replica, loses power', async () => {
  const beganMs = Date.now()
  await lab.killHost('h1')
  await eventually(
    'the VIP',
    () => Promise.all(['h2', 'h3'].map((host) => lab.status(host))),
    (all) => all.some(({ announces }) => announces.includes(VIP)),
  )
  await untilWriting(Date.now(), ['h2'], throughDpr('h1'))
  expect(outcomes(since(beganMs, throughDpr('h1')).filter(({ kind }) => kind === 'pooled'))).toEqual(['h2'])
  await lab.restoreHost('h1')
  await untilSettled()
})

test('after a switchover, no write reaches the old primary once its check has failed', async () => {
  const beganMs = Date.now()
  const [failedMs] = await Promise.all([untilCheckFails('h2'), switchOver('h2', 'h3')])
  await report('switchover', beganMs, 'h2', throughDpr())
  await untilSettled()
  // On a busy machine, the check can time out and pass again before the demotion. Resetting the open connections takes a
  // socket scan, and has its own event.
  const events = (await controlGet<EventJson[]>(lab.paths('h2').socket, '/v1/events')).filter(({ at }) => at >= beganMs)
  const lastMs = (pattern: RegExp) => Math.max(failedMs, events.findLast(({ why }) => pattern.test(why))?.at ?? 0)
  const recoveredMs = lastMs(/^primary is healthy/u)
  const demotion = events.find(({ at, why }) => at > recoveredMs && why.startsWith('primary is '))
  const shutMs = recoveredMs > failedMs ? demotion!.at + 1 : failedMs
  const limitMs = { new: shutMs, pooled: Math.max(shutMs, lastMs(/^primary: this node is marked down/u)) }
  const late = since(failedMs, throughDpr()).filter(
    ({ outcome, kind, beganMs: atMs }) => outcome === 'read-only' || (outcome === 'h2' && atMs >= limitMs[kind]),
  )
  expect(late, events.map(({ at, why }) => `${at} ${why}`).join('\n')).toEqual([])
})

test("writes resume when the primary's host loses power, and reach no replica", async () => {
  const beganMs = Date.now()
  await lab.killHost('h3')
  await report('power loss', beganMs, 'h3', throughDpr('h3'))
  expect(outcomes(since(beganMs, throughDpr('h3')))).not.toContain('read-only')
  await lab.restoreHost('h3')
  await untilSettled()
})

test('without a primary for 10 s, every client is refused', async () => {
  const primary = await untilSettled()
  await patroni(primary, 'PATCH', 'config', { pause: true })
  for (const host of HOSTS)
    await eventually(
      'the pause',
      () => patroni(host, 'GET', 'patroni'),
      (text) => text.includes('"pause": true'),
    )
  const postmaster = `for pid in $(ip netns pids ${lab.namespace(primary)}); do grep -aqs '^/usr/lib/postgresql/.*/postgres.-D' /proc/$pid/cmdline && kill -INT $pid; done; true`
  execFileSync('sh', ['-c', postmaster])
  await untilCheckFails(primary)
  for (const via of throughDpr()) await untilPasses(() => expect(since(0, [via]).at(-1)?.outcome).toBe('refused'))
  const stoppedMs = Date.now()
  await sleep(10_000)
  expect(outcomes(since(stoppedMs, throughDpr()))).toEqual(['refused'])
  const resumedMs = Date.now()
  await patroni(primary, 'PATCH', 'config', { pause: false })
  await report('no primary', resumedMs, '', throughDpr())
})

test("if the primary's daemon stays down and it is demoted, no new connection reaches it or a replica after the lease", async () => {
  await switchOver(await untilSettled(), 'h2')
  await untilSettled()
  for (const host of HOSTS) {
    writeConfig(lab, host, lab.paths(host).config, { exits: undefined })
    await controlPost(lab.paths(host).socket, '/v1/reload', {}, 60_000)
  }
  await untilWriting(Date.now(), ['h2'], throughDpr())
  await lab.killDaemon('h2', 'SIGKILL')
  const newOnes = (ms: number) => since(ms, throughDpr()).filter(({ kind }) => kind === 'new')
  await untilPasses(() => expect(outcomes(newOnes(Date.now() - 2_000))).toEqual(['refused']))
  const expiredMs = Date.now()
  await switchOver('h2', 'h3')
  await untilWriting(expiredMs, ['h3'], throughDpr('h2'))
  expect(outcomes(newOnes(expiredMs))).toEqual(['h3', 'refused'])
})
