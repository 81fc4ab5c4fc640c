/**
 * Follows the job pages from top to bottom, on three fresh Debian 12 hosts with systemd, Caddy, Patroni and PostgreSQL.
 * Every command and configuration comes from the page. test/kubernetes/manual.test.ts follows the fourth job page.
 */
import { mkdtempSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, onTestFinished, test } from 'vitest'
import { run, runOk } from '../../lab/command.ts'
import { DebianHost } from '../lab/package/debian-host.ts'
import { packVersions } from '../lab/package/packages.ts'
import { eventually, untilPasses } from '../patience.ts'
import { Page } from './page.ts'

const HOSTS = ['h1', 'h2', 'h3'] as const
const [FIRST, ...OTHERS] = HOSTS
const MACHINES = [...HOSTS, 'client'] as const
type Machine = (typeof MACHINES)[number]

const prefix = `jobs${process.pid}`
const files = mkdtempSync(join(tmpdir(), 'dpr-jobs-'))
const machines = new Map<Machine, DebianHost>()
const POLLING = { everyMs: 500 }

/** A provider that routes one address to each server, and passes only TCP, UDP and ICMP from that address. */
const PROVIDER = `
link() {
  ip -n $p-$1 link add eth0 type veth peer name $1 netns $p-gw
  ip -n $p-$1 address add $2/32 dev eth0; ip -n $p-$1 link set eth0 up; ip -n $p-gw link set $1 up
  ip -n $p-gw address add 198.18.0.1/32 dev $1; ip -n $p-gw route add $2/32 dev $1
  ip -n $p-$1 route add 198.18.0.1 dev eth0 scope link; ip -n $p-$1 route add default via 198.18.0.1
  ip netns exec $p-gw nft "add rule ip provider in iifname $1 ip saddr != $2 drop"; }
ip netns exec $p-gw nft 'add table ip provider; add chain ip provider in { type filter hook prerouting priority raw; }
  add rule ip provider in meta l4proto != { tcp, udp, icmp } drop'
link h1 203.0.113.7; link h2 203.0.113.8; link h3 203.0.113.9; link client 192.0.2.10`

/** A switch with a router. */
const LAN = `
link() {
  ip -n $p-$1 link add eth0 type veth peer name $1 netns $p-gw; ip -n $p-gw link set $1 master lan up
  ip -n $p-$1 address add $2/24 dev eth0; ip -n $p-$1 link set eth0 up; ip -n $p-$1 route add default via 10.1.0.254; }
ip -n $p-gw link add lan up type bridge; ip -n $p-gw address add 10.1.0.254/24 dev lan
link h1 10.1.0.1; link h2 10.1.0.2; link h3 10.1.0.3; link client 10.1.0.50`

beforeAll(async () => {
  await packVersions(files, ['1.0.0'])
  renameSync(join(files, '1.0.0.deb'), join(files, 'dpr_VERSION_amd64.deb'))
})
afterAll(() => rmSync(files, { recursive: true, force: true }))

/** Starts the machines in a network, until the test ends. */
async function boot(network: string): Promise<void> {
  const namespaces = ['gw', ...MACHINES].map((name) => `${prefix}-${name}`)
  onTestFinished(async () => {
    for (const machine of machines.values()) await machine.stop()
    machines.clear()
    for (const namespace of namespaces) await run(['ip', 'netns', 'delete', namespace])
  })
  const create = `for one in ${namespaces.join(' ')}; do ip netns add $one; ip -n $one link set lo up; done`
  await runOk(['sh', '-ec', `p=${prefix}; ${create}; ip netns exec $p-gw sysctl -qw net.ipv4.ip_forward=1 ${network}`])
  // Debian starts every installed server at boot.
  const init = [
    '/lib/systemd/systemd',
    '--show-status=0',
    'systemd.mask=etcd.service',
    'systemd.mask=postgresql.service',
  ]
  for (const name of MACHINES) {
    const options = { name, network: `${prefix}-${name}`, init: name === 'client' ? ['sleep', 'infinity'] : init }
    machines.set(name, await DebianHost.start(['jobs'], files, options))
  }
  for (const host of HOSTS) await untilPasses(() => typed(host, 'systemctl is-active multi-user.target'), POLLING)
}

function typed(machine: Machine, lines: string): Promise<string> {
  const script = `cd /mnt; ${lines.replaceAll('apt install', 'apt-get install -y')}`
  return machines
    .get(machine)!
    .runAside(script)
    .catch((error: Error & { stdout: string }) => {
      throw new Error(`${machine}: ${lines}\n${error.stdout}`)
    })
}

/** Pastes the token from the first node's output into the command on the other nodes, and waits for a settled cluster. */
async function joinOthers(printed: string, command: string): Promise<void> {
  writeFileSync(join(files, 'token'), /^dpr2\..*\n/mu.exec(printed)![0])
  for (const host of OTHERS) await typed(host, `${command.trim()} --timeout 5min <token`)
  await typed(FIRST, `dpr status --wait --nodes ${HOSTS.length} --timeout 5min`)
}

async function replaceServices(host: Machine, yaml: string): Promise<void> {
  const config = await typed(host, 'cat /etc/dpr/config.yaml')
  writeFileSync(join(files, 'config.yaml'), config.replace(/^services:.*\n(?: .*\n)*/mu, yaml))
  await typed(host, 'cat config.yaml >/etc/dpr/config.yaml')
}

const statusOf = (host: Machine) => machines.get(host)!.status()

const untilPrints = (machine: Machine, command: string, text: RegExp) =>
  untilPasses(async () => expect(await typed(machine, command)).toMatch(text), POLLING)

/** Repeats a page's requests until exactly these servers answer. A request that fails ends the test. */
async function untilAnsweredBy(requests: string, hosts: readonly string[]): Promise<void> {
  const answers = async (): Promise<string[]> => {
    const lines = (await typed('client', requests)).trim().split('\n')
    return lines.map((line) => line.replace(/^ *\d+ /u, ''))
  }
  const isDone = (names: string[]) => names.join() === hosts.join() || names.some((name) => !/^h\d$/u.test(name))
  expect(await eventually('the servers that answer', answers, isDone, POLLING)).toEqual(hosts)
}

test('a web site on rented servers', async () => {
  const page = new Page('web-site.md')
  const [install, onFirst, onOthers, requests] = page.blocks('sh') as [string, string, string, string]
  await boot(PROVIDER)
  await Promise.all(HOSTS.map((host) => typed(host, install)))
  await joinOthers(await typed(FIRST, onFirst), onOthers)
  expect(await typed(FIRST, page.inline('dpr peers'))).toMatch(/(?: alive [^]*){3}/u)
  expect(await typed(FIRST, page.inline('dpr doctor --cluster'))).toMatch(/^ok +paths /mu)
  for (const host of HOSTS) await untilPrints(host, 'dpr status', /tcp\/443 .*status 200/u)

  await typed(FIRST, page.inline('dpr policy set ring'))
  await untilAnsweredBy(requests, HOSTS)
  await typed(FIRST, page.inline('dpr policy reset'))
  await typed(FIRST, page.inline('systemctl stop caddy'))
  await untilPrints(FIRST, page.inline('dpr status'), /tcp\/443 refused/u)
  await untilAnsweredBy(requests, OTHERS)
})

test('a VIP on a LAN', async () => {
  const page = new Page('lan-vip.md')
  const [install, onFirst, onOthers, requests] = page.blocks('sh') as [string, string, string, string]
  const untilOwner = (owner: RegExp) =>
    untilPasses(async () => expect((await statusOf('h2')).addresses[0]?.announcer).toMatch(owner), POLLING)
  await boot(LAN)
  await Promise.all(HOSTS.map((host) => typed(host, install)))
  await joinOthers(await typed(FIRST, onFirst), onOthers)
  expect(await typed(FIRST, page.inline('dpr peers'))).toMatch(/(?: alive [^]*){3}/u)
  expect(await typed(FIRST, page.inline('dpr doctor --cluster'))).toMatch(/^ok +paths /mu)

  await typed(FIRST, page.inline('dpr policy set ring'))
  await untilOwner(/h1/u)
  await untilAnsweredBy(requests, HOSTS)
  await runOk(['ip', '-n', `${prefix}-gw`, 'link', 'set', FIRST, 'down'])
  await untilOwner(/h[23]/u)
  for (const host of OTHERS) await untilPrints(host, 'dpr peers', /^h1 +dead/mu)
  await untilAnsweredBy(requests, OTHERS)
  await runOk(['ip', '-n', `${prefix}-gw`, 'link', 'set', FIRST, 'up'])
  await untilOwner(/h1/u)
  await untilAnsweredBy(requests, HOSTS)
})

/** What the page assumes: Patroni on every node, here with one etcd member. */
async function startPatroni(host: (typeof HOSTS)[number]): Promise<void> {
  const address = `10.1.0.${host.slice(1)}`
  const config = {
    scope: 'db',
    name: host,
    restapi: { listen: `${address}:8008`, connect_address: `${address}:8008` },
    etcd3: { hosts: '10.1.0.1:2379' },
    bootstrap: { dcs: { ttl: 300, loop_wait: 2, retry_timeout: 100 }, initdb: ['no-sync'] },
    postgresql: {
      listen: `${address}:5432`,
      connect_address: `${address}:5432`,
      data_dir: '/var/lib/postgresql/data',
      bin_dir: '/usr/lib/postgresql/15/bin',
      authentication: { superuser: { username: 'postgres' }, replication: { username: 'postgres' } },
      pg_hba: ['local all all trust', 'host all all all trust', 'host replication all all trust'],
      parameters: { fsync: 'off', shared_buffers: '16MB' },
    },
  }
  const urls = '--listen-client-urls http://10.1.0.1:2379 --advertise-client-urls http://10.1.0.1:2379'
  if (host === FIRST) await typed(host, `systemd-run etcd --data-dir /var/lib/etcd/db ${urls}`)
  writeFileSync(join(files, 'patroni.yml'), JSON.stringify(config))
  await typed(host, 'install -m 644 patroni.yml /etc/patroni/config.yml; systemctl start patroni')
  const role = host === FIRST ? 'primary' : 'replica'
  await untilPasses(() => typed(host, `curl -fsS http://${address}:8008/${role}`), POLLING)
}

test('a database primary', async () => {
  const page = new Page('primary.md')
  const [init, start, queries] = page.blocks('sh') as [string, string, string]
  const untilPrimary = async (primary: string, standbys: string): Promise<void> => {
    const roles = new RegExp(`^primary .*primary: ${primary}; standby: ${standbys}`, 'mu')
    for (const host of HOSTS) await untilPrints(host, page.inline('dpr services'), roles)
    await untilPrints(FIRST, 'dpr services', new RegExp(`^replicas +up .*idle on the primary: ${primary}`, 'mu'))
    await untilPasses(async () => expect((await statusOf(FIRST)).announces).toHaveLength(1), POLLING)
  }
  await boot(LAN)
  for (const host of HOSTS) {
    await startPatroni(host)
    await typed(host, 'apt install ./dpr_VERSION_amd64.deb')
  }
  await typed(FIRST, init)
  await replaceServices(FIRST, page.blocks('yaml')[0]!)
  await joinOthers(await typed(FIRST, start), page.inline('dpr join'))

  await untilPrimary('h1', 'h2, h3')
  expect(await typed('client', queries)).toMatch(/^10\.1\.0\.1\n10\.1\.0\.[23]\n$/u)
  const switchover = `${page.inline('patronictl switchover')} --candidate h2 --force`
  await typed(FIRST, `PATRONICTL_CONFIG_FILE=/etc/patroni/config.yml ${switchover}`)
  await untilPrimary('h2', 'h1, h3')
  expect(await typed('client', queries)).toMatch(/^10\.1\.0\.2\n10\.1\.0\.[13]\n$/u)
})
