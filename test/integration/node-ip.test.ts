/**
 * Node-IP mode (docs/design/node-ip.md), as used on hosting providers' networks. Every node runs nginx and
 * dnsmasq and serves clients of h1's node IP. All replies must come from that address.
 */
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { randomBytes } from 'node:crypto'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import { u32 } from '../../system/ip/bytes.ts'
import type { Lab } from '../../lab/lab.ts'
import { CLIENT_ADDRESS } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { formatIpv4 } from '../../system/ip/ip-text.ts'
import { eventually } from '../patience.ts'
import { expectBackends } from './backends.ts'
import { answersDns, ask, DNS_SERVER, hostOf, LARGE, WHO } from './dns-server.ts'
import { DropWatch } from './drops.ts'
import { type IdleClients, openIdle } from './idle-client.ts'
import { countNames, download, GETS, serverFile, sha256, upload } from './nginx.ts'
import { capture } from './pcap.ts'

const name = `own${process.pid}`
const directory = mkdtempSync(join(tmpdir(), 'dpr-own-'))
const HOSTS = ['h1', 'h2', 'h3']
const OWN = '10.1.0.1'
const OWN_IPV6 = '[2001:db8:0:1::1]'
/** Number of tries in which every host is met: a ring gives its places in turn, and each host has as many as it has room. */
const TRIES_MAX = 60
const SERVICES = [
  { protocol: 'tcp', port: 80 },
  { protocol: 'udp', port: 53 },
]

let lab: Lab
let dropped: DropWatch

beforeAll(async () => {
  const overrides = Object.fromEntries(HOSTS.map((host) => [host, { services: SERVICES }]))
  const shape = { network: 'provider', family: 'both', segments: 1, hostsPerSegment: 3 } as const
  lab = await labUp({ name, ...shape, policy: 'ring', server: DNS_SERVER, overrides })
  await eventually(
    'hosts that serve clients of h1',
    async () => Object.keys(await countNames(lab, OWN, 8)).toSorted(),
    (names) => names.join() === HOSTS.join(),
  )
  await eventually(
    'hosts that serve its clients of IPv6',
    async () => Object.keys(await countNames(lab, OWN_IPV6, 8)).toSorted(),
    (names) => names.join() === HOSTS.join(),
  )
  await answersDns(lab)
  dropped = await DropWatch.begin(lab)
})
afterAll(async () => {
  await labDown(name)
  rmSync(directory, { recursive: true, force: true })
})

async function sh(node: string, script: string): Promise<string> {
  const { code, stdout, stderr } = await lab.exec(node, ['sh', '-ec', script])
  if (code !== 0) throw new Error(`${script}: ${stderr}`)
  return stdout
}

async function noDrops(): Promise<void> {
  for (const host of HOSTS) expect(await dropped.since(host), host).toEqual([])
}

it("no node sends packets with another node's source address", async () => {
  const ends = await Promise.all(
    lab.hosts.map(async ({ name: host, address, mac }) => {
      const stop = await capture(lab, host, join(directory, host), 'ip')
      return { host, address, mac, stop }
    }),
  )
  await expectBackends(lab, { address: OWN }, HOSTS)
  for (const { host, address, mac, stop } of ends) {
    const left = (await stop()).filter(({ sourceMac }) => sourceMac === mac)
    expect(left.length, host).toBeGreaterThan(0)
    expect(new Set(left.map(({ ip }) => formatIpv4(u32(ip, 12)))), host).toEqual(new Set([address]))
  }
})

it('dpr doctor --cluster confirms every UDP tunnel', async () => {
  const { code, stdout } = await lab.exec('h1', ['dpr', 'doctor', '--cluster'], { timeoutMs: 120_000 })
  expect(stdout).toMatch(/^ok +paths +(?:IPIP in UDP|WireGuard): all probes arrive in 6 of 6 directions/u)
  expect(code).toBe(0)
})

it.each([OWN, OWN_IPV6])('uploads and downloads through %s arrive intact for each node', async (own) => {
  const path = join(directory, 'up')
  const bytes = randomBytes(5 * 1024 * 1024)
  writeFileSync(path, bytes)
  const [up, down] = [new Set<string>(), new Set<string>()]
  for (let i = 0; i < TRIES_MAX && up.size + down.size < 2 * HOSTS.length; i++) {
    const host = await upload(lab, own, path, `up-${i}`)
    expect(sha256(serverFile(lab, host, `up-${i}`)), host).toBe(sha256(bytes))
    up.add(host)
    // An extra connection is made now and then: the ring gives the next connection to the next host, so every other one would
    // never be met.
    if (i % 3 === 2) await countNames(lab, own, 1)
    const file = await download(lab, own)
    expect(file.sha256, file.host).toBe(sha256(serverFile(lab, file.host, 'down')))
    down.add(file.host)
  }
  expect([[...up].toSorted(), [...down].toSorted()]).toEqual([HOSTS, HOSTS])
  await noDrops()
})

it('UDP responses come from the queried address, even when fragmented', async () => {
  let port = 20_000
  const newPorts = () => Array.from({ length: 16 }, () => port++)
  await expectBackends(lab, { address: OWN, protocol: 'udp', port: 53 }, HOSTS, async () => {
    const answers = await ask(lab, OWN, WHO, newPorts())
    expect(new Set(answers.map(({ from }) => from))).toEqual(new Set([`${OWN}:53`]))
    return answers.map(hostOf)
  })
  const large = await ask(lab, OWN, LARGE, newPorts())
  for (const { from, bytes } of large) expect([from, bytes > 3_000]).toEqual([`${OWN}:53`, true])
  await noDrops()
})

it("a smaller MTU toward the client: the router's ICMP error to the node IP reaches the backend", async () => {
  await sh('router', 'ip link set client mtu 1300')
  onTestFinished(async () => void (await sh('router', 'ip link set client mtu 1500')))
  const hosts = new Set<string>()
  for (let i = 0; i < TRIES_MAX && hosts.size < HOSTS.length; i++) {
    const file = await download(lab, OWN)
    expect(file.sha256, file.host).toBe(sha256(serverFile(lab, file.host, 'down')))
    hosts.add(file.host)
  }
  expect([...hosts].toSorted()).toEqual(HOSTS)
  expect(await sh('h3', `ip route get ${CLIENT_ADDRESS} from 250.1.0.1`)).toContain('mtu 1300')
})

it('connections from cluster nodes are not redirected', async () => {
  const urls = Array.from({ length: 6 }, () => `http://${OWN}/`)
  for (const host of ['h2', 'h3']) {
    const { stdout, stderr } = await lab.exec(host, [...GETS, '--fail-early', ...urls])
    expect([stderr, new Set(stdout.trim().split('\n'))]).toEqual(['', new Set(['h1'])])
  }
})

it('non-service traffic to the node IP reaches the host, which refuses closed ports, even for fragments', async () => {
  const script = `
    const socket = require('node:dgram').createSocket('udp4')
    socket.on('error', ({ code }) => { console.log(code); socket.close() })
    socket.connect(9, process.argv[1], () => socket.send(Buffer.alloc(Number(process.argv[2]))))
    setTimeout(() => process.exit(1), 60_000).unref()`
  for (const bytes of ['10', '4000']) {
    const { stdout } = await lab.exec('client', [process.execPath, '-e', script, OWN, bytes])
    expect(stdout.trim(), `${bytes} bytes`).toBe('ECONNREFUSED')
  }
})

/** Opens one idle connection per node and address family through an entry node. */
async function holdAt(entry: number): Promise<IdleClients> {
  const addresses = [`10.1.0.${entry}`, `2001:db8:0:1::${entry}`]
  for (const address of [addresses[0]!, `[${addresses[1]}]`]) {
    await eventually(
      `backend nodes of ${address}`,
      async () => Object.keys(await countNames(lab, address, 8)).length,
      (count) => count === HOSTS.length,
    )
  }
  const clients = openIdle(lab, addresses, HOSTS.length)
  await untilAnswers(clients, 1)
  return clients
}

async function untilAnswers(clients: IdleClients, count: number): Promise<void> {
  await eventually(
    'responses',
    clients.now,
    (all) => all.length > 0 && all.every((one) => one.answers === count || one.end !== ''),
  )
  expect(clients.now().filter(({ end }) => end !== '')).toEqual([])
}

async function untilRedirectedAreReset(clients: IdleClients, entry: string): Promise<void> {
  const ends = () => clients.now().flatMap(({ host, end }) => (host === entry ? [] : [end]))
  await eventually('ends of the redirected connections', ends, (all) => !all.includes(''))
  expect(new Set(ends())).toEqual(new Set(['ECONNRESET']))
}

async function untilBackendsAreIdle(entry: string): Promise<void> {
  for (const host of HOSTS.filter((other) => other !== entry)) {
    const sockets = () => sh(host, "ss -Htn state established 'sport = :80'")
    await eventually(`sockets on ${host}`, sockets, (text) => text === '')
    await eventually(
      `load of ${host}`,
      () => lab.status(host),
      ({ activeFlows }) => activeFlows === 0,
    )
  }
}

async function untilDead(peer: string, observer: string): Promise<void> {
  const status = async () => (await lab.peers(observer)).find((one) => one.name === peer)?.status
  await eventually(`${peer} as seen by ${observer}`, status, (found) => found === 'dead')
}

it('connections continue in both directions while gossip and ping to a node are blocked', async () => {
  const held = [await holdAt(1), await holdAt(2)]
  const rules = 'tcp dport 7600 drop; tcp sport 7600 drop; icmp type echo-request drop;'
  const chain = (hook: string) => `chain ${hook} { type filter hook ${hook} priority 0; ${rules} };`
  await sh('h2', `nft 'table inet cut { ${chain('input')} ${chain('output')} }'`)
  onTestFinished(async () => void (await sh('h2', 'nft delete table inet cut')))
  await untilDead('h2', 'h1')
  for (const clients of held) {
    clients.ask()
    await untilAnswers(clients, 2)
  }
})

it('backend nodes close the connections of an unreachable entry node, which resets their clients on its return', async () => {
  const clients = await holdAt(2)
  await lab.killHost('h2')
  await untilBackendsAreIdle('h2')
  const { host: backend } = clients.now().find(({ host }) => host !== 'h2')!
  expect((await dropped.since(backend)).join(), 'RSTs that need no SOCK_DESTROY').toContain('destination-dead')
  await lab.restoreHost('h2')
  await untilRedirectedAreReset(clients, 'h2')
})

it('a stop resets both ends of redirected connections and reports them, because a node IP cannot fail over', async () => {
  const clients = await holdAt(1)
  const redirected = clients.now().filter(({ host }) => host !== 'h1').length
  const { code, stderr } = await lab.exec('h1', ['dpr', 'node', 'stop', '--timeout', '1s'], { timeoutMs: 120_000 })
  expect(stderr).toMatch(/\d redirected/u)
  expect([code, redirected > 0]).toEqual([52, true])
  await untilRedirectedAreReset(clients, 'h1')
  await untilBackendsAreIdle('h1')
})
