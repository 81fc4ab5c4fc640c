/** Services with their own VIPs, nodes, affinity and shares on four nodes. The tests share one lab and run in order. */
import { once } from 'node:events'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { text } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { mulberry32 } from '../../lab/load/load.ts'
import { CLIENT_ADDRESS, CLIENT_ADDRESS_IPV6 } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { controlPost } from '../../node/interfaces/api/control-client.ts'
import { eventually, untilPasses } from '../patience.ts'
import { followHealthEvents, keptInStalls, untilBackends } from './backends.ts'
import { untilConverged, dprJson, metric, sh, SUPERVISED, untilEligible, untilStatus, writeConfig } from './hosts.ts'
import { repeatAfterStall, unlessStalled } from './repeat-after-stall.ts'
import type { Call } from './services-client-main.ts'

const NAME = `services${process.pid}`
const HOSTS = ['h1', 'h2', 'h3', 'h4']
const [SHOP, MAIL] = ['10.1.0.101', '10.1.0.104']
const CLIENTS = Array.from({ length: 300 }, (_, n) => `198.18.${n >> 7}.${(n & 127) + 1}`)
const SERVICES: object[] = [
  { protocol: 'tcp', port: 80 },
  // By default, sequential requests may all go to the node that answers probes faster.
  { name: 'shop', protocol: 'tcp', port: 443, vips: [SHOP], nodes: ['h2', 'h3'], policy: 'ring' },
  { name: 'mail', protocol: 'tcp', port: 443, vips: [MAIL], nodes: ['role=mail'] },
  { name: 'sticky', protocol: 'tcp', ports: [7000, '7001-7003'], affinity: 'client' },
  { name: 'nowhere', protocol: 'tcp', port: 7004, nodes: ['role=none'] },
]
/** Every host listens on every port, so that a node that serves the wrong service is noticed. */
const SERVER = `exec ${process.execPath} -e '
  for (const port of [80, 443, 7000, 7001, 7002, 7003, 7004]) {
    const server = require("node:http").createServer((_, response) => response.end(process.env.DPR_HOST + "\\n"))
    server.listen(port).keepAliveTimeout = 0
  }'`
/** Pause between the rounds of new connections during a restart. */
const ROUND_GAP_MS = 200
let lab: Lab

beforeAll(async () => {
  const labelsOf = (host: string) => (host === 'h1' || host === 'h4' ? { labels: { role: 'mail' } } : {})
  // A slow restart must not become a failover.
  const exits = { restartLeaseMs: 300_000 }
  const overrides = Object.fromEntries(HOSTS.map((host) => [host, { services: SERVICES, exits, ...labelsOf(host) }]))
  const layout = { segments: 1, hostsPerSegment: 4, daemons: false, family: 'both', gossipPreset: 'wan' } as const
  lab = await labUp({ name: NAME, ...layout, server: SERVER, overrides })
  await sh(lab, 'client', 'ip route add local 198.18.0.0/16 dev lo; sysctl -qw net.ipv6.ip_nonlocal_bind=1')
  await sh(lab, 'client', 'ip -6 route add local 2001:db8:c::/48 dev lo')
  await sh(lab, 'router', `ip route add 198.18.0.0/16 via ${CLIENT_ADDRESS}`)
  await sh(lab, 'router', `ip -6 route add 2001:db8:c::/48 via ${CLIENT_ADDRESS_IPV6}`)
  for (const host of HOSTS) await lab.startDaemon(host, host === 'h1' ? SUPERVISED : [])
  await untilEligible(lab)
})
afterAll(() => labDown(NAME))

async function answers(calls: readonly Call[]): Promise<string[]> {
  const client = lab.spawn('client', [process.execPath, join(import.meta.dirname, 'services-client-main.ts')])
  client.stdin!.end(JSON.stringify(calls))
  return JSON.parse(await text(client.stdout!)) as string[]
}

const repeated = (host: string, port: number, length: number): Call[] => Array.from({ length }, () => ({ host, port }))

async function backends(host: string, port: number): Promise<string[]> {
  return [...new Set(await answers(repeated(host, port, 60)))].toSorted()
}

/** Returns the nodes that serve each client, over `count` connections to random VIPs and ports. */
async function nodesByClient(clients: readonly string[], count: number, vips: readonly string[]): Promise<string[]> {
  const random = mulberry32(count)
  const pick = <T>(some: readonly T[]): T => some[Math.floor(random() * some.length)]!
  const calls = Array.from({ length: count }).flatMap(() =>
    clients.map((from) => ({ from, host: pick(vips), port: pick([7000, 7001, 7002, 7003]) })),
  )
  const served = Map.groupBy(await answers(calls), (_, i) => i % clients.length)
  return [...served.values()].map((nodes) => [...new Set(nodes)].join())
}

const allVips = (): string[] => lab.hosts.flatMap(({ published }) => published)

async function reload(services: readonly object[], hosts = HOSTS): Promise<void> {
  for (const host of hosts) {
    writeConfig(lab, host, lab.paths(host).config, { services })
    await controlPost(lab.paths(host).socket, '/v1/reload', {}, 60_000)
  }
}

/** Opens a connection. @returns a function that makes a request on it, and returns the node that answered */
function hold(host: string, port: number): () => Promise<string> {
  const script = `const socket = net.connect(${port}, '${host}'); process.stdin.pipe(socket).pipe(process.stdout)`
  const client = lab.spawn('client', [process.execPath, '-e', script])
  onTestFinished(() => void client.kill())
  const lines = createInterface(client.stdout!)[Symbol.asyncIterator]()
  const ended = once(client, 'exit').then(() => 'closed')
  const nextName = async (): Promise<string> => {
    const { value = 'closed' } = (await lines.next()) as { value?: string }
    return /^(?:h\d|closed)$/u.test(value) ? value : nextName()
  }
  return () => {
    client.stdin!.write('GET / HTTP/1.1\r\nHost: lab\r\n\r\n')
    return Promise.race([nextName(), ended])
  }
}

it('two VIPs on port 443 are served by their own nodes', async () => {
  expect(await backends(SHOP, 443)).toEqual(['h2', 'h3'])
  expect(['h1', 'h4']).toEqual(expect.arrayContaining(await backends(MAIL, 443)))
})

it('a service that no node runs is refused, with a warning', async () => {
  expect(await backends(SHOP, 7004)).toEqual(['ECONNREFUSED'])
  expect((await lab.status('h1')).warnings).toEqual([expect.stringContaining('no node runs nowhere')])
})

it('a canary gets its fixed share of new connections', async () => {
  await dprJson(lab, 'h3', 'node', 'weight', 'tcp/80', '5')
  for (const host of HOSTS) {
    const share = async () => (await lab.peers(host)).find(({ name }) => name === 'h3')!.services[0]!.share
    await eventually(`the share on ${host}`, share, (value) => value === 0.05)
  }
  await untilConverged(lab, HOSTS)
  await repeatAfterStall(lab, async () => {
    // The share does not apply to the flows that an entry node keeps during a stall, so they are not in the sample.
    const allKept = () => Promise.all(HOSTS.map((host) => keptInStalls(lab, host)))
    let [placed, onCanary] = [0, 0]
    while (placed < 1_600) {
      const before = await allKept()
      const served = await answers(allVips().flatMap((vip) => repeated(vip, 80, 400)))
      expect(served.filter((node) => !HOSTS.includes(node))).toEqual([])
      const kept = (await allKept()).map((count, i) => count - before[i]!)
      placed += served.length - kept.reduce((sum, count) => sum + count)
      onCanary += served.filter((node) => node === 'h3').length - kept[HOSTS.indexOf('h3')]!
    }
    const share = onCanary / placed
    unlessStalled(() => {
      expect(share).toBeGreaterThanOrEqual(0.04)
      expect(share).toBeLessThanOrEqual(0.06)
    })
  })
})

it('a client with affinity stays on one node, through any entry node and port', async () => {
  const placed = await nodesByClient(CLIENTS.slice(0, 80), 10, allVips())
  expect([...new Set(placed)].toSorted()).toEqual(HOSTS)
})

it('IPv6 clients of one /64 share a node', async () => {
  const clients = Array.from({ length: 100 }, (_, n) => `2001:db8:c:${n >> 1}::${(n & 1) + 1}:0:${n}`)
  const nodes = await nodesByClient(
    clients,
    5,
    lab.hosts.flatMap(({ published6 }) => published6),
  )
  expect([...new Set(nodes)].toSorted()).toEqual(HOSTS)
  expect(nodes.filter((_, n) => n % 2 === 1)).toEqual(nodes.filter((_, n) => n % 2 === 0))
})

it('affinity and node selection hold while the daemon of an entry node restarts', async () => {
  const some = CLIENTS.slice(0, 20)
  const placed = await nodesByClient(some, 1, allVips())
  const restart = { isOver: false }
  const restarted = (async () => {
    await lab.restartDaemon('h1', SUPERVISED)
    await untilEligible(lab)
  })().finally(() => (restart.isOver = true))
  while (!restart.isOver) {
    const calls = some.flatMap((from) => [7000, 443].map((port) => ({ from, host: SHOP, port })))
    const served = await answers([...calls, ...some.map((from) => ({ from, host: MAIL, port: 7000 }))])
    expect(served.slice(0, calls.length).filter((_, i) => i % 2 === 0)).toEqual(placed)
    expect(served.slice(0, calls.length).filter((node, i) => i % 2 === 1 && node !== 'h2' && node !== 'h3')).toEqual([])
    expect(served.slice(calls.length)).toEqual(placed)
    await sleep(ROUND_GAP_MS)
  }
  await restarted
})

it('a reload changes the nodes and ports of a service without touching open connections', async () => {
  const held = [hold(SHOP, 443), hold(SHOP, 443), hold(SHOP, 7003), hold(MAIL, 7003)]
  const before = await Promise.all(held.map((request) => request()))
  expect(HOSTS).toEqual(expect.arrayContaining(before))
  await reload(SERVICES.with(1, { ...SERVICES[1]!, nodes: ['h1'] }).with(3, { ...SERVICES[3]!, ports: [7000] }))
  await untilStatus(lab, 'h1', ({ warnings }) => !warnings.some((warning) => warning.includes('shop')))
  await untilConverged(lab, HOSTS)
  expect(await backends(SHOP, 443)).toEqual(['h1'])
  expect(await Promise.all(held.map((request) => request()))).toEqual(before)
  await reload(SERVICES)
  for (const host of HOSTS) await untilStatus(lab, host, ({ warnings }) => warnings.length === 1)
})

it('two services on port 443 of one node have their own request statistics and delivery methods', async () => {
  await reload(SERVICES.map((one) => ('vips' in one ? { ...one, nodes: ['h2'], policy: 'ring' } : one)))
  for (const address of [SHOP, MAIL]) await untilBackends(lab, { address, port: 443 }, ['h2'])
  const requestBoth = async (shop: number, mail: number): Promise<void> => {
    const calls = [...repeated(SHOP, 443, shop), ...repeated(MAIL, 443, mail)]
    expect(await answers(calls)).toEqual(calls.map(() => 'h2'))
  }
  /** The responses of shop and mail in `dpr status`, and then in the metrics. */
  const responses = async (): Promise<number[]> => {
    const { services } = (await lab.status('h2')).requests!
    const timed = (name: string) => metric(lab, 'h2', `dpr_response_time_seconds_count{service="${name}"}`)
    const counted = (name: string) => services.find(({ service }) => service === name)!.responses
    return [counted('shop'), counted('mail'), await timed('shop'), await timed('mail')]
  }
  const before = await responses()
  await requestBoth(7, 12)
  await untilPasses(async () =>
    expect((await responses()).map((count, i) => count - before[i]!)).toEqual([7, 12, 7, 12]),
  )

  // No single delivery method passes this firewall for both services.
  const events = await followHealthEvents(lab, 'h2')
  const accepted = `iif lo accept; iifname dpr0 ip daddr ${SHOP} accept; iifname eth0 ip daddr ${MAIL} accept`
  const chain = `type filter hook input priority filter; ${accepted}; tcp dport 443 drop`
  await sh(lab, 'h2', `nft 'table inet site { chain in { ${chain}; }; }'`)
  await requestBoth(1, 1)
  await requestBoth(20, 20)
  expect((await events()).split('\n').filter((why) => why.includes('deliver'))).toEqual([
    expect.stringContaining('connections to shop (tcp/443) are now delivered on dpr0'),
  ])
  await sh(lab, 'h2', 'nft delete table inet site')
  await reload(SERVICES)
  for (const host of HOSTS) await untilStatus(lab, host, ({ warnings }) => warnings.length === 1)
})

it('after a node dies, only its clients move, and its VIP still reaches only its own nodes', async () => {
  const placed = await nodesByClient(CLIENTS, 1, allVips())
  await lab.killHost('h4')
  const others = HOSTS.slice(0, 3)
  const hasFailedOver = ({ address, announcer }: { address: string; announcer: string | null }) =>
    address !== MAIL || others.includes(announcer ?? '')
  for (const host of others) {
    await untilStatus(lab, host, ({ members, addresses }) => members.dead === 1 && addresses.every(hasFailedOver))
  }
  await untilConverged(lab, others)
  const after = await nodesByClient(CLIENTS, 2, allVips())
  expect([...new Set(after)].toSorted()).toEqual(others)
  expect(after.filter((node, n) => node !== placed[n] && placed[n] !== 'h4')).toEqual([])
  expect([await backends(SHOP, 443), await backends(MAIL, 443)]).toEqual([['h2', 'h3'], ['h1']])
})
