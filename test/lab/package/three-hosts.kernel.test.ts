/**
 * Runs the README's quick start on three fresh Debian 12 hosts in an emulated provider network. Each host has one
 * address, and only TCP, UDP and ICMP pass. A plain HTTP server listens on ports 80 and 443.
 *
 *     client 192.0.2.10 ── provider ─┬─ 203.0.113.7: web-7
 *                                    ├─ 203.0.113.8: web-8
 *                                    └─ 203.0.113.9: web-9
 */
import type { ChildProcess } from 'node:child_process'
import { mkdtempSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it } from 'vitest'
import { run, runOk } from '../../../lab/command.ts'
import { eventually, untilPasses } from '../../patience.ts'
import { DebianHost } from './debian-host.ts'
import { packVersions } from './packages.ts'

/** Both services are named, whether or not their probes were answered in time. */
const READY = /is in the cluster with (?=.*tcp\/80)(?=.*tcp\/443)/u

const [FIRST, ...OTHERS] = [7, 8, 9] as const
const HOSTS = [FIRST, ...OTHERS]
const README = readFileSync(join(import.meta.dirname, '../../../README.md'), 'utf8')
const INSTALL = /apt install \S+/u.exec(README)![0]
const SECTION = /^## Quick start\n([^]*?)^## /mu.exec(README)![1]!
/** The section's indented code blocks, one script each. */
const [ON_FIRST, ON_OTHERS] = SECTION.split(/\n{2,}/u)
  .filter((part) => part.startsWith('    '))
  .map((part) => part.replaceAll(/^ {4}/gmu, '')) as [string, string]
const PLAYBOOK = readFileSync(join(import.meta.dirname, '../../../examples/ansible/site.yaml'), 'utf8')
/** The command with which the Ansible example waits for a settled cluster. */
const WAIT = /dpr status --wait.*/u.exec(PLAYBOOK)![0].replace('{{ groups.dpr | length }}', String(HOSTS.length))
/** Responds with its own name and the client's address. */
const SERVER = `for (const port of [80, 443]) require('node:http').createServer((request, response) =>
  response.end(process.argv[1] + ' ' + request.socket.remoteAddress)).listen(port, '0.0.0.0', () => console.log('up'))`

const prefix = `three${process.pid}`
const files = mkdtempSync(join(tmpdir(), 'dpr-three-'))
const hosts = new Map<number, DebianHost>()
const servers: ChildProcess[] = []
let token: string

const network = `
for node in gw client ${HOSTS.map((i) => `web${i}`).join(' ')}; do ip netns add $p-$node; ip -n $p-$node link set lo up; done
ip netns exec $p-gw sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.all.send_redirects=0
link() { # node, its address, name at the gateway
  ip -n $p-$1 link add eth0 type veth peer name $3 netns $p-gw
  ip -n $p-$1 address add $2/32 dev eth0; ip -n $p-$1 link set eth0 up; ip -n $p-gw link set $3 up
  ip -n $p-gw address add 198.18.0.1/32 dev $3; ip -n $p-gw route add $2/32 dev $3
  ip -n $p-$1 route add 198.18.0.1 dev eth0 scope link; ip -n $p-$1 route add default via 198.18.0.1 dev eth0; }
link client 192.0.2.10 client
${HOSTS.map((i) => `link web${i} 203.0.113.${i} port${i}`).join('\n')}
ip netns exec $p-gw nft -f - <<END
table ip provider {
  chain arriving {
    type filter hook prerouting priority raw
    ${HOSTS.map((i) => `iifname port${i} ip saddr != 203.0.113.${i} drop`).join('\n')}
    iifname "port*" meta l4proto != { tcp, udp, icmp } drop
  }
}
END`.replaceAll('$p', prefix)

beforeAll(async () => {
  await packVersions(files, ['1.0.0'])
  renameSync(join(files, '1.0.0.deb'), join(files, 'dpr_VERSION_amd64.deb'))
  await runOk(['sh', '-ec', network])
  for (const i of HOSTS) {
    const options = { name: `web-${i}`, network: `${prefix}-web${i}` }
    const host = await DebianHost.start(['tools', 'bookworm'], files, options)
    hosts.set(i, host)
    servers.push(host.beside('host', [process.execPath, '-e', SERVER, `web-${i}`]))
  }
})
afterAll(async () => {
  for (const server of servers) server.kill()
  for (const host of hosts.values()) await host.stop()
  const nodes = ['gw', 'client', ...HOSTS.map((i) => `web${i}`)]
  for (const node of nodes) await run(['ip', 'netns', 'delete', `${prefix}-${node}`])
  rmSync(files, { recursive: true, force: true })
})

async function typed(host: number, lines: string): Promise<string> {
  return hosts.get(host)!.runAside(`cd /mnt; ${lines}`)
}

/** Rethrows an error with the entry node's state, because the hosts are gone after the test. */
async function explain(cause: unknown): Promise<never> {
  const commands = [
    'flows --state established',
    `trace 192.0.2.10:999 203.0.113.${FIRST}:80`,
    'peers',
    'status',
    'events',
  ]
  const state = await typed(FIRST, commands.map((command) => `dpr ${command} || true`).join('; '))
  throw new Error(`${String(cause)}\n${state}`, { cause })
}

it('the five commands of the quick start create a cluster that balances the connections to one node IP', async () => {
  await Promise.all(HOSTS.map((host) => typed(host, INSTALL.replace('apt install', 'apt-get install -y'))))
  const commands = [ON_FIRST, ...OTHERS.map(() => ON_OTHERS)].flatMap((script) => script.trim().split(/\n|&&|;|\|/u))
  expect(commands.length).toBeLessThanOrEqual(5)
  const printed = await typed(FIRST, ON_FIRST)
  expect(printed).toContain(`203.0.113.${FIRST}`)
  expect(await typed(FIRST, 'cat /etc/dpr/config.yaml')).toMatch(/^publishNodeAddress: true$/mu)
  token = /^dpr2\..*$/mu.exec(printed)![0]
  writeFileSync(join(files, 'token'), `${token}\n`)
  const joining = `${ON_OTHERS.replace(/ *#.*/su, '')} --timeout 5min`
  // One host gets the token on stdin. The other runs the command as cloud-init does: in a unit, without a terminal.
  expect(await typed(OTHERS[0], `exec <token; ${joining}`)).toMatch(READY)
  const unit = 'systemd-run --quiet --service-type=oneshot --unit=user-data -p StandardInput=file:/mnt/token'
  await typed(OTHERS[1], `${unit} ${joining}`)
  const journal = await typed(OTHERS[1], 'journalctl --sync; journalctl')
  expect(journal).toMatch(READY)
  expect(journal).not.toContain(token.slice(0, 40))
  const ask = async (): Promise<string> => {
    const get = ['ip', 'netns', 'exec', `${prefix}-client`, 'curl', '-s', '-m', '5', `http://203.0.113.${FIRST}/`]
    return (await run(get)).stdout
  }
  await typed(FIRST, WAIT)
  expect((await typed(FIRST, 'dpr peers')).match(/ alive /gu)).toHaveLength(HOSTS.length)
  await eventually('its own server', ask, (answer) => answer === `web-${FIRST} 192.0.2.10`).catch(explain)
  await typed(FIRST, 'dpr policy set ring')
  const answers = new Set<string>()
  await eventually(
    'answers of all three, who know their client',
    async () => answers.add(await ask()).size,
    () => HOSTS.every((host) => answers.has(`web-${host} 192.0.2.10`)),
  ).catch(explain)
})

it('journalctl -p warning finds the errors of a running daemon and of a failed start, and lines stay JSON', async () => {
  const host = OTHERS[1]
  const journal = (options: string) => typed(host, `journalctl --sync; journalctl -u dpr -t dpr -o cat ${options}`)
  await typed(host, 'cp /etc/dpr/config.yaml /tmp; echo "capacity: -1" >>/etc/dpr/config.yaml')
  await typed(host, 'systemctl kill --kill-whom=main --signal=HUP dpr')
  await untilPasses(async () => expect(await journal('-p warning')).toContain('"event":"reload-failed"'))
  const levels = async (options: string) =>
    (await journal(options)).match(/.+/gu)!.map((line) => (JSON.parse(line) as { level: string }).level)
  expect(await levels('')).toContain('info')
  expect(await levels('-p warning')).not.toContain('info')
  await typed(host, 'systemctl restart dpr || true')
  await untilPasses(async () => expect(await journal('-p err')).toMatch(/^dpr: E_CONFIG_INVALID: .*capacity/mu))
  await typed(host, 'cp /tmp/config.yaml /etc/dpr; systemctl start dpr')
})

it('a stopped node returns at the next boot, and a removed node only by dpr join', { tags: 'long' }, async () => {
  const [host] = OTHERS
  // Starting the target again starts the same units as a boot.
  const afterBoot = () => typed(host, 'systemctl start multi-user.target; systemctl is-active dpr || true')
  const stopped = () =>
    eventually(
      'the unit',
      () => typed(host, 'systemctl is-active dpr || true'),
      (state) => state === 'inactive\n',
    )
  expect(await typed(host, 'dpr node stop')).toContain('this node rejoins the cluster at the next boot')
  await stopped()
  expect(await afterBoot()).toBe('active\n')
  expect(await typed(host, 'dpr node remove')).toContain('does not rejoin at boot')
  await stopped()
  expect(await afterBoot()).toBe('inactive\n')
  expect(await typed(host, 'dpr node stop')).toBe('no daemon is running\n')
  await typed(host, 'systemctl --quiet disable dpr')
  expect(await typed(host, 'dpr join --token-file token --timeout 5min')).toMatch(READY)
  expect(await typed(host, 'systemctl is-enabled dpr')).toBe('enabled\n')
})

it('dpr join reports why the unit does not start', { tags: 'long' }, async () => {
  const [host] = OTHERS
  await typed(host, 'dpr node stop; echo invalid >/var/lib/dpr/identity.key')
  const printed = await typed(host, 'dpr join --token-file token --timeout 5min || echo "exit code $?"')
  expect(printed).toMatch(/the daemon has exited: E_GOSSIP_IDENTITY[^]*exit code 118/u)
})
