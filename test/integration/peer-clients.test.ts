/**
 * Clients on one node that enter the cluster at another: in the cut-over from keepalived and HAProxy (docs/migrating.md),
 * on a stopped host, and in node-IP mode. The tests of a mode run in order.
 */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { onEveryHost } from '../../lab/overrides.ts'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { uniqueName } from '../lab/labs.ts'
import { eventually, untilPasses } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'
import { dprJson, sh, SUPERVISED, untilConverged, writeConfig } from './hosts.ts'
import { KEEPALIVED, startKeepalived, stop } from './keepalived.ts'
import type { Target } from './line-client-main.ts'
import { LineClients } from './line-clients.ts'
import { untilOwner } from './vip-owner.ts'

const PRIMARY = {
  name: 'primary',
  protocol: 'tcp',
  port: 5000,
  targetPort: 5432,
  mode: 'single-primary',
  check: { type: 'http', port: 8008, path: '/', timeoutMs: 10_000 },
}
const SECTIONS = { exits: { restartLeaseMs: 120_000 } }
const WRITE_GAP_MS = 100
const HALF_OPEN_PORT = 1_000
const directory = temporaryDirectory('peer-clients')
let lab: Lab
let clients: LineClients

const promote = (host: string): void => writeFileSync(join(directory, 'primary'), host)

function startServers(): void {
  clients = new LineClients(lab)
  promote('h2')
  const main = join(import.meta.dirname, 'role-server-main.ts')
  for (const { name } of lab.hosts)
    lab.spawn(name, [process.execPath, main, name, join(directory, 'primary')], ['ignore', 'ignore', 'inherit'])
}

/** Repeats requests in the background, and collects their results. */
function keepWriting(writes: Record<string, () => Promise<string>>) {
  const counts = Object.keys(writes).map(() => 0)
  const failures: string[] = []
  const ended = new AbortController()
  onTestFinished(() => ended.abort())
  const loops = Object.entries(writes).map(async ([name, write], i) => {
    for (; !ended.signal.aborted; counts[i]!++) {
      const result = await write()
      if (result !== 'h2') failures.push(`${name}: ${result}`)
      await sleep(WRITE_GAP_MS)
    }
  })
  return {
    async expectMore(step: string): Promise<void> {
      const before = [...counts]
      await eventually(
        `writes ${step}`,
        () => counts,
        (now) => now.every((count, i) => count > before[i]! + 20),
      )
      expect([...new Set(failures)], step).toEqual([])
    },
    async end(): Promise<void> {
      ended.abort()
      await Promise.all(loops)
    },
  }
}

/** Starts a handshake of the outside client, whose SYN-ACKs are lost until `complete` is called. */
async function halfOpen(owner: string, target: Target) {
  // The socket and the client must outlast a slow start of the daemons.
  await sh(lab, owner, 'sysctl -qw net.ipv4.tcp_synack_retries=20')
  await sh(
    lab,
    'client',
    `sysctl -qew net.ipv4.tcp_syn_retries=20 net.ipv4.tcp_syn_linear_timeouts=100
    nft 'table ip loss {
      chain input { type filter hook input priority 0; tcp dport ${HALF_OPEN_PORT} drop; }
      chain output { type filter hook output priority 0; tcp sport ${HALF_OPEN_PORT} counter; }; }'`,
  )
  const opening = clients.open('client', { ...target, localPort: HALF_OPEN_PORT })
  const socket = () => sh(lab, owner, `ss -Htn state connected dport ${HALF_OPEN_PORT}`)
  await untilPasses(async () => expect(await socket()).toContain('SYN-RECV'))
  return {
    /** Waits for another retransmission of the SYN first. */
    async complete(): Promise<void> {
      const counter = () => sh(lab, 'client', 'nft list chain ip loss output')
      const before = await counter()
      await eventually('the count of SYNs', counter, (now) => now !== before)
      await sh(lab, 'client', 'nft delete table ip loss')
      const connection = await opening
      expect([connection.state, await connection.ask(), await socket()]).toEqual([
        'open',
        'h2',
        expect.stringContaining('ESTAB'),
      ])
      await connection.close()
    },
  }
}

describe('floating-VIP mode', { tags: 'long' }, () => {
  const name = uniqueName()
  const HOSTS = ['h1', 'h2', 'h3']
  const VIP = '10.1.0.101'
  const target = { host: VIP, port: PRIMARY.port }

  beforeAll(async () => {
    KEEPALIVED.fetch()
    lab = await labUp({ name, segments: 1, hostsPerSegment: 3, servers: false, daemons: false })
    for (const host of HOSTS) {
      const own = host === 'h1' ? { published: [VIP], gossip: { seeds: [] } } : { published: [] }
      writeConfig(lab, host, lab.paths(host).config, { ...SECTIONS, services: [PRIMARY], ...own })
    }
    startServers()
  })
  afterAll(async () => {
    clients.close()
    await labDown(name)
  })

  test('the cut-over from keepalived and HAProxy fails no write, outside or on any node', async () => {
    const master = startKeepalived(lab, 'h1', VIP, 'master')
    await untilPasses(async () => expect(await sh(lab, 'h1', 'ip address show dev eth0')).toContain(VIP))
    const backups = ['h2', 'h3'].map((host) => startKeepalived(lab, host, VIP, 'backup'))
    const file = join(directory, 'haproxy.cfg')
    const timeouts = ['connect', 'client', 'server'].map((side) => `timeout ${side} 30m\n`).join('')
    writeFileSync(file, `global\nmaxconn 100\nlisten db\n${timeouts}bind ${VIP}:5000\nserver h2 10.1.0.2:5432\n`)
    const haproxy = lab.spawn('h1', ['haproxy', '-db', '-f', file], ['ignore', 'ignore', 'inherit'])
    await untilPasses(async () => expect(await clients.ask('client', target)).toBe('h2'))
    const machines = ['client', ...HOSTS]
    const pools = await Promise.all(machines.map((machine) => clients.open(machine, target)))
    const pooled = keepWriting(Object.fromEntries(pools.map(({ ask }, i) => [`pool of ${machines[i]}`, ask])))
    const fresh = keepWriting(Object.fromEntries(machines.map((one) => [one, () => clients.ask(one, target)])))
    const expectMore = (step: string) => Promise.all([pooled.expectMore(step), fresh.expectMore(step)])
    const handshake = await halfOpen('h1', target)

    for (const host of ['h2', 'h3', 'h1']) await lab.startDaemon(host, SUPERVISED)
    await untilConverged(lab, HOSTS)
    await untilOwner(lab, VIP, 'h1', HOSTS)
    await handshake.complete()
    await expectMore('beside keepalived')

    for (const keepalived of [...backups, master]) await stop(keepalived)
    for (const machine of ['router', ...HOSTS]) await sh(lab, machine, 'ip neigh flush all')
    await expectMore('without keepalived')

    await pooled.end()
    for (const pool of pools) await pool.close()
    await stop(haproxy)
    await fresh.expectMore('without HAProxy')
    await fresh.end()
  })

  test('a stopped host reaches the primary on a third node, and its connections survive its start', async () => {
    await dprJson(lab, 'h3', 'node', 'stop')
    const pool = await clients.open('h3', target)
    const writes = keepWriting({ pool: pool.ask, new: () => clients.ask('h3', target) })
    await writes.expectMore('after the stop')
    await lab.startDaemon('h3', SUPERVISED)
    await untilConverged(lab, HOSTS)
    await writes.expectMore('after the start')
    await writes.end()
  })
})

describe('node-IP mode', { tags: 'long' }, () => {
  const name = uniqueName()
  const HOSTS = ['h1', 'h2']
  const ON_H2 = ['tcp', 'udp'].map((protocol) => ({ protocol, port: 7000, nodes: ['h2'] }))
  const addressesOf = (host: string) => [...lab.host(host).published, ...lab.host(host).published6]

  beforeAll(async () => {
    const options = { network: 'provider', segments: 1, hostsPerSegment: 2, family: 'both' } as const
    const overrides = onEveryHost(options, {
      ...SECTIONS,
      services: [PRIMARY, ...ON_H2, { protocol: 'tcp', port: 7001 }],
    })
    // Datagrams are redirected back only through WireGuard.
    lab = await labUp({ name, ...options, encryption: 'all', servers: false, daemons: false, overrides })
    startServers()
    for (const host of HOSTS) {
      await sh(lab, host, 'sysctl -qw net.ipv4.conf.all.rp_filter=1')
      await lab.startDaemon(host, SUPERVISED)
    }
    await untilConverged(lab, HOSTS)
    for (const host of HOSTS.flatMap(addressesOf))
      await untilPasses(async () => expect(await clients.ask('client', { host, port: PRIMARY.port })).toBe('h2'))
  })
  afterAll(async () => {
    clients.close()
    await labDown(name)
  })

  test.each([PRIMARY.port, 7000])(
    'a program on the only backend node is served at every address: tcp/%i',
    async (port) => {
      const long = 'x'.repeat(300_000)
      for (const host of HOSTS.flatMap(addressesOf))
        expect((await clients.ask('h2', { host, port }, long)).replace(long, ''), host).toBe('h2')
    },
  )

  test.each([10, 3_000])('a datagram of %i bytes is redirected back', async (bytes) => {
    for (const host of addressesOf('h1')) {
      // Path MTU discovery may take the first large requests, as it does for any client.
      const script = `const s = dgram.createSocket("udp${host.includes(':') ? 6 : 4}").on("error", () => 0)
        s.on("message", (reply) => { console.log(reply.length); process.exit() })
        s.connect(7000, "${host}", () => setInterval(() => s.send("x".repeat(${bytes})), 200))`
      expect(Number(await sh(lab, 'h2', `timeout 60 ${process.execPath} -e '${script}'`)), host).toBe(bytes + 2)
    }
  })

  test("connections that were redirected back survive a crash of their node's daemon", async () => {
    const pools = await Promise.all(addressesOf('h1').map((host) => clients.open('h2', { host, port: PRIMARY.port })))
    const writes = keepWriting(Object.fromEntries(pools.map(({ ask }, i) => [`pool ${i}`, ask])))
    await lab.killDaemon('h2', 'SIGKILL')
    await lab.startDaemon('h2', SUPERVISED)
    await untilConverged(lab, HOSTS)
    await writes.expectMore('after the crash')
    await writes.end()
    for (const pool of pools) await pool.close()
  })

  test('replication and a service that every node runs reach the node that they name, although it is drained', async () => {
    await dprJson(lab, 'h1', 'node', 'drain')
    await untilConverged(lab, HOSTS)
    for (const host of addressesOf('h1')) {
      expect(await clients.ask('client', { host, port: 7001 })).toBe('h2')
      for (const port of [5432, 7001]) expect(await clients.ask('h2', { host, port })).toBe('h1')
    }
  })

  test('a switchover resets the connections that were redirected back', async () => {
    const pools = await Promise.all(addressesOf('h1').map((host) => clients.open('h2', { host, port: PRIMARY.port })))
    for (const pool of pools) expect(await pool.ask()).toBe('h2')
    promote('h1')
    for (const pool of pools) expect(await pool.untilClosed()).toBe('ECONNRESET')
  })
})
