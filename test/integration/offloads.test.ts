/**
 * Offloads on virtual interfaces: partial checksums, TSO and UDP GSO packets from the sender, and GRO packets at the
 * receiver, also with ECN and IPv4 options, and with all offloads disabled. Every byte is verified.
 */
import { createHash, randomBytes } from 'node:crypto'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { DropWatch } from './drops.ts'
import { settledStatus, sh } from './hosts.ts'
import { serverFile, sha256, upload } from './nginx.ts'
import { oddServer, UDP_PORT } from './odd-server.ts'
import { eventually } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'

const name = `offl${process.pid}`
const HOSTS = ['h1', 'h2', 'h3']
/** The first VIP of the first segment, h1's. */
const address = '10.1.0.101'
const BODY_BYTES = 3_000_000
const MSS = 1_448
const directory = temporaryDirectory('offloads')
let lab: Lab
let drops: DropWatch

beforeAll(async () => {
  const services = [
    { protocol: 'tcp', port: 80 },
    { protocol: 'udp', port: UDP_PORT },
  ]
  const overrides = Object.fromEntries(['h1', 'h2', 'h3', 'h4'].map((host) => [host, { services }]))
  lab = await labUp({ name, policy: 'router', server: oddServer(address), overrides })
  const listening = async (): Promise<number> => {
    const all = await Promise.all(HOSTS.map((host) => lab.exec(host, ['ss', '-Hlun', 'sport', '=', String(UDP_PORT)])))
    return all.filter(({ stdout }) => stdout.includes(address)).length
  }
  await eventually('UDP servers', listening, (count) => count === HOSTS.length)
  drops = await DropWatch.begin(lab)
})
afterAll(() => labDown(name))

/** Checks that nothing was dropped for what it looked like, and that no receiver's kernel found a wrong checksum. */
async function nothingBroken(): Promise<void> {
  for (const host of ['h1', 'h2', 'h3', 'h4']) {
    const odd = (await drops.since(host)).filter(([reason]) => reason !== 'mtu-exceeded')
    expect(odd, host).toEqual([])
    const errors = (await sh(lab, host, 'cat /proc/net/netstat /proc/net/snmp'))
      .split('\n')
      .flatMap((line, i, lines) =>
        i % 2 === 0 ? line.split(' ').map((key, k) => [key, lines[i + 1]?.split(' ')[k]]) : [],
      )
      .filter(([key]) => key === 'InCsumErrors')
    expect(
      errors.every(([, count]) => count === '0'),
      `${host}: ${JSON.stringify(errors)}`,
    ).toBe(true)
  }
}

interface Sent {
  /** Packets that the rewriter read for each MSS-sized piece of an upload, by mode. */
  mac: number
  ipip: number
}

/** Uploads until both ways were taken. @returns packets that h1 forwarded, per segment of the body */
async function uploads(
  label: string,
  put: (file: string, to: string) => Promise<string> = (file, to) => upload(lab, address, file, to),
): Promise<Sent> {
  const path = join(directory, label)
  const body = randomBytes(BODY_BYTES)
  writeFileSync(path, body)
  const sent: Partial<Sent> = {}
  let round = 0
  // Uploads go on by time and not by number: a member that was silent for a moment gets nothing new for a while.
  const uploadOnce = async (): Promise<Partial<Sent>> => {
    const { packets: before } = await settledStatus(lab, 'h1')
    const file = `${label}-${round++}`
    const host = await put(path, file)
    expect(sha256(serverFile(lab, host, file)), host).toBe(sha256(body))
    const { packets } = await settledStatus(lab, 'h1')
    const mode = host === 'h2' ? 'mac' : 'ipip'
    sent[mode] = (packets[mode] - before[mode]) / (BODY_BYTES / MSS)
    return sent
  }
  await eventually('both ways taken', uploadOnce, ({ mac, ipip }) => mac !== undefined && ipip !== undefined)
  await nothingBroken()
  return sent as Sent
}

const EVERYWHERE: [node: string, devices: string[]][] = [
  ['client', ['eth0']],
  ['router', ['client', 'lan-a', 'lan-b']],
  ...['h1', 'h2', 'h3', 'h4'].map((host): [string, string[]] => [host, ['eth0']]),
]

async function ethtool(nodes: readonly string[], features: string): Promise<void> {
  for (const [node, devices] of EVERYWHERE) {
    if (!nodes.includes(node)) continue
    await sh(lab, node, devices.map((device) => `ethtool -K ${device} ${features}`).join('; '))
  }
}

const ALL = EVERYWHERE.map(([node]) => node)

it('partial checksums and TSO packets arrive, by mac and by ipip', async () => {
  const sent = await uploads('usual')
  expect(Math.max(sent.mac, sent.ipip), 'super-packets').toBeLessThan(0.5)
})

it('all offloads disabled: full checksums and MTU-sized packets', async () => {
  await ethtool(ALL, 'tso off gso off gro off tx off')
  const sent = await uploads('plain')
  expect(Math.min(sent.mac, sent.ipip), 'ordinary packets').toBeGreaterThan(0.9)
  await ethtool(ALL, 'tx on tso on gso on')
})

it('full checksums, and packets merged by GRO', async () => {
  await ethtool(['client'], 'tso off gso off tx off')
  await ethtool(['router', 'h1', 'h2', 'h3', 'h4'], 'gro on')
  const sent = await uploads('gro')
  expect(Math.min(sent.mac, sent.ipip), 'put together').toBeLessThan(0.9)
  await ethtool(['client'], 'tx on tso on gso on')
  await uploads('gro-tso')
  await ethtool(['router', 'h1', 'h2', 'h3', 'h4'], 'gro off')
})

it('partial checksums without TSO', async () => {
  await ethtool(['client'], 'tso off gso off')
  const sent = await uploads('partial')
  expect(Math.min(sent.mac, sent.ipip)).toBeGreaterThan(0.9)
  await ethtool(['client'], 'tso on gso on')
})

it('TSO packets from a sender that reacts to ECN congestion marks', async () => {
  await sh(lab, 'client', 'sysctl -qw net.ipv4.tcp_ecn=1')
  await sh(
    lab,
    'router',
    `nft -f - <<'END'
table ip congest {
  counter answered { }
  chain forward {
    type filter hook forward priority 0
    tcp flags & (syn | cwr) == cwr counter name answered
    iifname "client" meta length > 3000 ip ecn != not-ect limit rate 50/second burst 2 packets ip ecn set ce
  }
}
END`,
  )
  const sent = await uploads('ecn')
  expect(Math.max(sent.mac, sent.ipip)).toBeLessThan(0.9)
  const counter = await sh(lab, 'router', 'nft list counter ip congest answered')
  expect(Number(/packets (\d+)/.exec(counter)?.[1]), 'super-packets with CWR').toBeGreaterThan(2)
  await sh(lab, 'router', 'nft delete table ip congest')
  await sh(lab, 'client', 'sysctl -qw net.ipv4.tcp_ecn=2')
})

const raw = (args: readonly string[]) =>
  lab.exec('client', [process.execPath, join(import.meta.dirname, 'raw-client-main.ts'), ...args], {
    timeoutMs: 60_000,
  })

it('TSO packets with IPv4 options', async () => {
  const sent = await uploads('options', async (file, to) => {
    const { stdout, stderr } = await raw(['upload', address, `/files/${to}`, file])
    expect(stdout, stderr).toMatch(/^HTTP\/1\.1 201 /)
    return /^x-dpr-host: (\S+)/m.exec(stdout)![1]!
  })
  expect(Math.max(sent.mac, sent.ipip)).toBeLessThan(0.5)
})

it('all datagrams of a UDP GSO packet arrive, whether or not it is segmented on the way', async () => {
  const byMode = new Set<string>()
  let port = 30_000
  const sendOnce = async (): Promise<Set<string>> => {
    const { packets: before } = await settledStatus(lab, 'h1')
    const { stdout, stderr } = await raw(['datagrams', address, String(UDP_PORT), String(port++)])
    if (stdout === '') throw new Error(stderr)
    const { sent, answers } = JSON.parse(stdout) as { sent: string[]; answers: string[] }
    const hosts = new Set(answers.map((answer) => answer.split(' ')[0]!))
    expect(hosts.size).toBe(1)
    const hashes = sent.map((bytes) => createHash('sha256').update(Buffer.from(bytes, 'base64')).digest('hex'))
    expect(answers.map((answer) => answer.split(' ')[1]!).toSorted()).toEqual(hashes.toSorted())
    const mode = hosts.has('h2') ? 'mac' : 'ipip'
    // The programs in the kernel pass the super-packet on as it is where they may; the device has it cut.
    const passed = (await settledStatus(lab, 'h1')).packets[mode] - before[mode]
    expect(process.env['DPR_LAB_DATAPATH'] === 'tun' ? [sent.length] : [1, sent.length]).toContain(passed)
    return byMode.add(mode)
  }
  await eventually('both ways taken', sendOnce, ({ size }) => size === 2)
  await nothingBroken()
})
