/**
 * Three servers at different hosting providers, all with the same private address. `dpr init` writes their
 * configurations.
 *
 *     client ── internet ─┬─ 203.0.113.1 ↔ 10.0.0.2: h1
 *                         ├─ 203.0.113.2 ↔ 10.0.0.2: h2
 *                         └─ 203.0.113.3 ↔ 10.0.0.2: h3
 *
 * Each provider does 1:1 NAT, drops packets with any other source address, and allows only TCP, UDP and ICMP. The host
 * links have MTU 1450. Only h3 has its public address configured. The others learn theirs from their peers.
 */
import { spawn, type ChildProcess } from 'node:child_process'
import { createHash, randomBytes } from 'node:crypto'
import { once } from 'node:events'
import {
  appendFileSync,
  copyFileSync,
  mkdirSync,
  mkdtempSync,
  openSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterEach, expect, it } from 'vitest'
import { inNamespace, run, runOk } from '../../lab/command.ts'
import { cleanEnvironment, daemonCommand } from '../../lab/programs.ts'
import type { PeerJson, StatusJson } from '../../node/base/schema/control-api.ts'
import { controlGet } from '../../node/interfaces/api/control-client.ts'
import { eventually } from '../patience.ts'
import { LARGE_BYTES, telling } from './whoami-server.ts'

const HOSTS = [1, 2, 3]
const CLIENT = '192.0.2.10'
/** URL at which clients of h1 ask. */
const URL = 'http://203.0.113.1/'

/**
 * Program that holds one connection to h1, and says every now and then how many answers have come by it, and when it has ended.
 */
const HOLDER = `
  let answers = 0
  const socket = require('node:net').connect(80, '203.0.113.1')
  socket.on('data', (data) => (answers += data.toString().split('200 OK').length - 1))
  socket.on('error', ({ message }) => console.log(message)).on('close', () => console.log('closed'))
  setInterval(() => socket.write('GET / HTTP/1.1\\r\\nHost: h1\\r\\n\\r\\n'), 50)
  setInterval(() => console.log(answers), 100)`

let prefix: string
let directory: string
let children: ChildProcess[] = []

const at = (node: string, ...argv: string[]): string[] => inNamespace(`${prefix}-${node}`, argv)

function start(node: string, argv: readonly string[], env: Record<string, string> = {}): void {
  const [program, ...args] = at(node, ...argv)
  const log = openSync(join(directory, `${node}.log`), 'a')
  children.push(spawn(program!, args, { stdio: ['ignore', log, log], env: cleanEnvironment(env) }))
}

async function build(): Promise<void> {
  prefix = `rented${process.pid}`
  directory = mkdtempSync(join(tmpdir(), 'dpr-rented-'))
  const nodes = ['net', 'client', ...HOSTS.flatMap((i) => [`g${i}`, `h${i}`])]
  const lines = [
    ...nodes.map((node) => `ip netns add ${prefix}-${node}; ip -n ${prefix}-${node} link set lo up`),
    ...['net', ...HOSTS.map((i) => `g${i}`)].map(
      (node) => `ip netns exec ${prefix}-${node} sysctl -qw net.ipv4.ip_forward=1`,
    ),
    `ip -n $p-client link add eth0 type veth peer name client netns $p-net`,
    `ip -n $p-client address add ${CLIENT}/24 dev eth0; ip -n $p-client link set eth0 up`,
    `ip -n $p-net address add 192.0.2.1/24 dev client; ip -n $p-net link set client up`,
    `ip -n $p-client route add default via 192.0.2.1`,
    ...HOSTS.map((i) => provider(i)),
  ]
  await runOk(['sh', '-ec', lines.join('\n').replaceAll('$p', prefix)])
}

function provider(i: number): string {
  return `
    ip -n $p-g${i} link add wan type veth peer name g${i} netns $p-net
    ip -n $p-net address add 198.18.${i}.1/30 dev g${i}; ip -n $p-net link set g${i} up
    ip -n $p-g${i} address add 198.18.${i}.2/30 dev wan; ip -n $p-g${i} link set wan up
    ip -n $p-g${i} route add default via 198.18.${i}.1; ip -n $p-net route add 203.0.113.${i}/32 via 198.18.${i}.2
    ip -n $p-h${i} link add eth0 mtu 1450 type veth peer name port mtu 1450 netns $p-g${i}
    ip -n $p-h${i} address add 10.0.0.2/32 dev eth0; ip -n $p-h${i} link set eth0 up; ip -n $p-g${i} link set port up
    ip -n $p-g${i} address add 10.0.0.1/32 dev port; ip -n $p-g${i} route add 10.0.0.2/32 dev port
    ip -n $p-h${i} route add 10.0.0.1 dev eth0 scope link; ip -n $p-h${i} route add default via 10.0.0.1 dev eth0
    ip netns exec $p-g${i} nft -f - <<END
    table ip provider {
      chain raw { type filter hook prerouting priority raw;
        iifname "port" ip saddr != 10.0.0.2 drop; iifname "port" meta l4proto != { tcp, udp, icmp } drop; }
      chain pre { type nat hook prerouting priority dstnat; ip daddr 203.0.113.${i} dnat to 10.0.0.2; }
      chain post { type nat hook postrouting priority srcnat; oifname "wan" ip saddr 10.0.0.2 snat to 203.0.113.${i}; }
    }
END`
}

async function startHost(i: number, datapath: string, encryption: string): Promise<void> {
  const home = join(directory, `h${i}`)
  mkdirSync(home)
  if (i > 1) copyFileSync(join(directory, 'h1', 'cluster.key'), join(home, 'cluster.key'))
  const [dpr] = daemonCommand('')
  const reachedAt = i === 3 ? ['--reached-at', `203.0.113.${i}`] : []
  const where = ['--node-address', '10.0.0.2', ...reachedAt, '--seeds', '203.0.113.1']
  const what = ['--services', 'tcp/80', '--encryption', encryption]
  await runOk(at(`h${i}`, dpr!, 'init', '--dir', home, '--name', `h${i}`, ...where, ...what))
  const config = join(home, 'config.yaml')
  appendFileSync(config, `datapath: { engine: ${datapath} }\n`)
  const places = { DPR_STATE_DIRECTORY: join(home, 'state'), DPR_RUNTIME_DIRECTORY: join(home, 'run') }
  start(`h${i}`, telling(`h${i}`))
  start(`h${i}`, daemonCommand(config), { ...places, DPR_POLICY: 'ring' })
}

const get = async (...words: string[]): Promise<string> =>
  (await run(at('client', 'curl', '-s', '-m', '60', ...words))).stdout

afterEach(async () => {
  const ended = children.filter(({ exitCode }) => exitCode === null).map((child) => once(child, 'exit'))
  for (const child of children) child.kill()
  await Promise.all(ended)
  children = []
  // wireguard-go outlives its daemon.
  const nodes = (await run(['ip', 'netns', 'list'])).stdout.match(new RegExp(`^${prefix}-\\w+`, 'gmu')) ?? []
  for (const node of nodes) await run(['sh', '-c', `kill -9 $(ip netns pids ${node}); ip netns delete ${node}`])
  rmSync(directory, { recursive: true, force: true })
})

const socketOf = (host: string): string => join(directory, host, 'run', 'control.sock')
const ask = <Answer>(host: string, path: string) => controlGet<Answer>(socketOf(host), `/v1/${path}`, 60_000)

const first = (...words: string[]): ReturnType<typeof run> =>
  run(at('h1', daemonCommand('')[0]!, ...words, '--socket', socketOf('h1')))

/** Lines of the client that holds a connection. */
const heldLines = (): string[] => readFileSync(join(directory, 'client.log'), 'utf8').trim().split('\n')

async function goesOn(): Promise<void> {
  const before = heldLines().length
  const lines = await eventually('answers by the held connection', heldLines, ({ length }) => length > before + 10)
  expect(lines.filter((line) => !/^\d+$/u.test(line))).toEqual([])
  expect(Number(lines.at(-1))).toBeGreaterThan(Number(lines[before - 1] ?? 0))
}

it.each([
  ['bpf', 'all'],
  ['tun', 'none'],
])(
  '%s, encryption %s: all nodes serve clients of one node, and client IPs and files are preserved',
  async (datapath, encryption) => {
    await build()
    await startHost(1, datapath, encryption)
    await eventually(
      'the first host',
      () => ask<StatusJson>('h1', 'status'),
      (status) => status.steering === 'on',
    )
    start('client', [process.execPath, '-e', HOLDER])
    await goesOn()
    for (const i of HOSTS.slice(1)) await startHost(i, datapath, encryption)
    await eventually(
      'three hosts that may serve each other’s clients',
      () => ask<PeerJson[]>('h1', 'peers'),
      (peers) => peers.filter(({ self, eligible }) => self || eligible).length === HOSTS.length,
    )
    expect((await ask<StatusJson>('h1', 'status')).reachedAt).toEqual({
      address: '203.0.113.1',
      nodeAddress: '10.0.0.2',
      learned: true,
    })
    expect((await ask<StatusJson>('h3', 'status')).reachedAt).toEqual({
      address: '203.0.113.3',
      nodeAddress: '10.0.0.2',
      learned: false,
    })
    await goesOn()
    const answers: string[] = []
    for (let i = 0; i < 9; i++) answers.push((await get(URL)).trim())
    expect(new Set(answers)).toEqual(new Set(HOSTS.map((i) => `h${i} ${CLIENT}`)))
    expect((await get('http://203.0.113.3/')).trim().split(' ')[1]).toBe(CLIENT)
    const file = join(directory, 'file')
    const bytes = randomBytes(LARGE_BYTES)
    writeFileSync(file, bytes)
    // The ring gives each upload to another host.
    for (const _ of HOSTS) {
      expect(await get('-H', 'Expect:', '--data-binary', `@${file}`, URL)).toBe(
        createHash('sha256').update(bytes).digest('hex'),
      )
    }
    for (const _ of HOSTS) expect((await get(`${URL}large`)).length).toBe(LARGE_BYTES)
    const traced = await first('trace', `${CLIENT}:40000`, '203.0.113.1:80')
    expect(traced.stdout).toContain('203.0.113.1, the node IP of h1')
    expect(traced.stdout).toContain('other backend nodes tunnel their replies back through h1')
  },
)
