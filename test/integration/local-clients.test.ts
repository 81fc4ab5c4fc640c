/**
 * Programs on the nodes as clients, over TCP and UDP in both families, behind a stateful firewall and strict rp_filter.
 * In floating-VIP mode, h1 owns the VIPs, h2 reaches it by MAC and h3 through a tunnel. The tests of a mode run in order.
 */
import type { ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { onEveryHost } from '../../lab/overrides.ts'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { controlPost } from '../../node/interfaces/api/control-client.ts'
import { uniqueName } from '../lab/labs.ts'
import { untilPasses } from '../patience.ts'
import { sh, SUPERVISED, untilConverged, writeConfig } from './hosts.ts'
import type { Target } from './line-client-main.ts'
import { LineClients } from './line-clients.ts'

const [SERVICE, TRANSLATED, OTHER] = [5300, 5302, 3000]
const REJECTED_CLIENT_PORT = 61_200
const check = { type: 'tcp', port: SERVICE, timeoutMs: 10_000, fall: 1, rise: 1 }
const services = [
  { name: 'stream', protocol: 'tcp', port: SERVICE, check },
  { name: 'datagrams', protocol: 'udp', port: SERVICE, check },
  { name: 'translated', protocol: 'tcp', port: TRANSLATED, targetPort: OTHER, check },
]
/** Drops invalid packets even on `lo`, and accepts replies from the network only by their state. */
const FIREWALL = `nft 'table inet host { chain input { type filter hook input priority 0; ct state invalid drop;
  udp sport ${REJECTED_CLIENT_PORT} reject;
  ct state established,related accept; iif lo accept; meta l4proto { tcp, udp } th sport { ${SERVICE}, ${OTHER} } drop; }; }'
  sysctl -qw net.ipv4.conf.all.rp_filter=1 net.ipv4.ip_nonlocal_bind=1 net.ipv6.ip_nonlocal_bind=1`
/** Answers each line or datagram with the node, the client's address and the text. */
const SERVER = `
  const [net, dgram, readline] = ['net', 'dgram', 'readline'].map(require)
  const [node, ...addresses] = process.argv.slice(1)
  const answer = (client, text) => [node, client?.replace('::ffff:', ''), text].join(' ')
  for (const port of [${OTHER}, ${SERVICE}]) {
    for (const address of addresses) {
      const socket = dgram.createSocket(address.includes(':') ? 'udp6' : 'udp4').bind(port, address)
      socket.on('message', (text, from) => socket.send(answer(from.address, text), from.port, from.address))
    }
    net.createServer((socket) => readline.createInterface({ input: socket.on('error', () => 0) }).on('error', () => 0)
      .on('line', (line) => socket.write(answer(socket.remoteAddress, line) + '\\n'))).listen(port, () => console.log())
  }`

const MODES = [
  ['floating-VIP mode', { segments: 2, hostsPerSegment: 2 }, ['h2', 'h3']],
  ['node-IP mode', { network: 'provider', segments: 1, hostsPerSegment: 2 }, ['h2']],
] as const

for (const mode of MODES) describe(mode[0], { tags: 'long' }, () => testMode(mode))

function testMode([mode, shape, others]: (typeof MODES)[number]): void {
  const hasVips = mode === 'floating-VIP mode'
  const hosts = ['h1', ...others]
  const name = uniqueName()
  const servers = new Map<string, ChildProcess>()
  let lab: Lab
  let clients: LineClients
  let older: Awaited<ReturnType<typeof openAll>> = []

  function addressesFor(machine: string): string[] {
    const { published, published6 } = lab.host(hasVips ? 'h1' : machine)
    return [published[0]!, published6[0]!]
  }
  function nodeIpsOf(machine: string): string[] {
    const { address, published6 } = lab.host(machine)
    return [address, hasVips ? published6[0]!.replace('::', '::aa:') : published6[0]!]
  }
  const routes = (machines: readonly string[] = others) =>
    machines.flatMap((machine) =>
      addressesFor(machine).map((host, at) => ({ machine, host, source: nodeIpsOf(machine)[at]! })),
    )
  const nodesOf = (answers: string[]) => [...new Set(answers.map((answer) => answer.split(' ')[0]))]
  const openAll = (port: number, machines?: string[]) =>
    Promise.all(routes(machines).map(({ machine, host }) => clients.open(machine, { host, port })))
  const askAll = async (open: typeof older) => nodesOf(await Promise.all(open.map((one) => one.ask())))
  const post = (host: string, path: string) => controlPost(lab.paths(host).socket, path, {}, 60_000)

  /** Expects that a node, by default the client's own, gets the whole text from the client's node IP. */
  async function expectServed(how: 'ask' | 'exchange', target: Omit<Target, 'host'>, node?: string, bytes = 1) {
    const text = '0123456789abc'.repeat(bytes).slice(0, bytes)
    for (const { machine, host, source } of routes()) {
      const [server, client, echo] = (await clients[how](machine, { host, ...target }, text)).split(' ')
      expect([server, client, echo === text], `${machine} to ${host}:${target.port}`).toEqual([
        node ?? machine,
        source,
        true,
      ])
    }
  }
  const untilServed = (node?: string) =>
    untilPasses(async () => {
      for (const port of [SERVICE, TRANSLATED]) await expectServed('ask', { port }, node)
      await expectServed('exchange', { port: SERVICE }, node)
    })

  async function startServer(host: string): Promise<void> {
    const server = lab.spawn(host, [process.execPath, '-e', SERVER, host, ...addressesFor(host)])
    servers.set(host, server)
    await once(server.stdout!, 'data')
  }

  beforeAll(async () => {
    const options = { ...shape, family: 'both', gossipPreset: 'wan' } as const
    const sections = { services, policy: { slowStartMs: 0 }, exits: { restartLeaseMs: 300_000 } }
    lab = await labUp({ name, ...options, servers: false, daemons: false, overrides: onEveryHost(options, sections) })
    clients = new LineClients(lab)
    for (const host of hosts) {
      if (hasVips) await sh(lab, host, `ip address add ${nodeIpsOf(host)[1]}/64 dev eth0 nodad`)
      await sh(lab, host, FIREWALL)
      await startServer(host)
    }
    await lab.startDaemon('h1', SUPERVISED)
    if (hasVips) {
      await untilPasses(() => expectServed('ask', { port: SERVICE }, 'h1'))
      older = (await Promise.all([SERVICE, TRANSLATED, OTHER].map((port) => openAll(port)))).flat()
    }
    for (const host of others) await lab.startDaemon(host, SUPERVISED)
    await untilConverged(lab, hosts)
    await untilServed()
  })
  afterAll(async () => {
    clients.close()
    await labDown(name)
  })

  if (hasVips) {
    test('connections that are older than the daemon keep their server', async () => {
      expect(await askAll(older)).toEqual(['h1'])
    })

    test("a VIP's other ports reach the owner", async () => {
      await expectServed('ask', { port: OTHER }, 'h1', 300_000)
      await expectServed('exchange', { port: OTHER }, 'h1', 4_001)
    })

    test('sockets with one port, at the VIP and at the node IP, stay apart', async () => {
      for (const { machine, host, source } of routes(['h2'])) {
        for (const port of [SERVICE, TRANSLATED, OTHER]) {
          for (const [at, order] of [
            [host, source],
            [source, host],
          ].entries()) {
            const open = []
            for (const localAddress of order)
              open.push(await clients.open(machine, { host, port, localAddress, localPort: 61_000 + at }))
            const answers = await Promise.all(open.map((one, n) => one.ask(String(n))))
            expect(answers).toEqual([0, 1].map((n) => `${port === OTHER ? 'h1' : 'h2'} ${source} ${n}`))
          }
        }
      }
    })
  }

  const expectPortUnreachable = async () => {
    const answers = routes().map(({ machine, host }) =>
      clients.exchange(machine, { host, port: SERVICE, localPort: REJECTED_CLIENT_PORT }),
    )
    expect(nodesOf(await Promise.all(answers))).toEqual(['ECONNREFUSED'])
  }
  test("the local server's ICMP errors arrive", expectPortUnreachable)

  test("a program stays on its drained node while the peers' access lists would drop it", async () => {
    const configure = async (lists: object) => {
      for (const host of hosts) {
        writeConfig(lab, host, lab.paths(host).config, { services: services.map((one) => ({ ...one, ...lists })) })
        await post(host, '/v1/reload')
      }
    }
    await configure({ allow: others.flatMap(nodeIpsOf) })
    for (const host of others) await post(host, '/v1/drain')
    await untilServed('h1')
    await expectServed('exchange', { port: SERVICE }, 'h1', 4_001)
    await configure({ allow: ['192.0.2.1'] })
    // A drained node must not serve the service with a target port.
    await untilPasses(() => expectServed('ask', { port: SERVICE }))
    await expectServed('exchange', { port: SERVICE })
    for (const host of others) await post(host, '/v1/undrain')
    await configure({})
    await untilServed()
  })

  test('a drained node sends new flows away, and open ones keep their node', async () => {
    const open = await openAll(SERVICE)
    const session = { port: SERVICE, localPort: 61_101 }
    for (const host of others) await post(host, '/v1/drain')
    await untilServed('h1')
    expect(await askAll(open)).toEqual(others)
    await expectServed('exchange', session, 'h1')
    const away = await openAll(SERVICE)
    for (const host of others) await post(host, '/v1/undrain')
    await untilServed()
    expect(await askAll(away)).toEqual(['h1'])
    await expectServed('exchange', session, 'h1')
  })

  test('new flows leave a node in slow start', async () => {
    const setSlowStart = async (slowStartMs: number) => {
      writeConfig(lab, 'h2', lab.paths('h2').config, { policy: { slowStartMs } })
      await post('h2', '/v1/reload')
    }
    await post('h2', '/v1/drain')
    await setSlowStart(600_000)
    await post('h2', '/v1/undrain')
    await untilConverged(lab, hosts)
    const host = addressesFor('h2')[0]!
    const answers = []
    for (let i = 0; i < 30; i++) answers.push(await clients.ask('h2', { host, port: SERVICE }, 'a'))
    expect(nodesOf(answers)).toContain('h1')
    await setSlowStart(0)
    await untilServed()
  })

  test('clients and their UDP sessions leave a stopped server', async () => {
    await expectServed('exchange', { port: SERVICE, localPort: 61_100 })
    for (const host of others) servers.get(host)!.kill()
    await untilServed('h1')
    await expectServed('exchange', { port: SERVICE, localPort: 61_100 }, 'h1')
  })

  test("a peer's ICMP errors arrive", expectPortUnreachable)

  test('large messages pass in both directions', async () => {
    for (const port of [SERVICE, TRANSLATED]) await expectServed('ask', { port }, 'h1', 1_000_000)
    for (const bytes of [1_232, 1_452, 1_472, 4_001, 14_000])
      await expectServed('exchange', { port: SERVICE }, 'h1', bytes)
  })

  test('connections outlive a crash of the daemon', async () => {
    const open = [...older, ...(await openAll(SERVICE)), ...(await openAll(TRANSLATED))]
    await lab.killDaemon('h2', 'SIGKILL')
    expect(await askAll(open)).toEqual(['h1'])
    await lab.startDaemon('h2', SUPERVISED)
    await untilConverged(lab, hosts)
    expect(await askAll(open)).toEqual(['h1'])
  })

  if (hasVips)
    test("a connection through the owner continues when the VIP moves to the client's node", async () => {
      await startServer('h2')
      await untilPasses(() => post('h1', '/v1/drain'))
      await untilPasses(async () => expect(await askAll(await openAll(OTHER, ['h2']))).toEqual(['h2']))
      expect(await askAll(older.slice(0, 2 * routes().length))).toEqual(['h1'])
      await post('h1', '/v1/undrain')
      servers.get('h2')!.kill()
      await untilServed('h1')
    })

  test('with localClients off, new connections stay, and open ones continue', async () => {
    const open = await openAll(SERVICE, ['h2'])
    writeConfig(lab, 'h2', lab.paths('h2').config, { localClients: false })
    await post('h2', '/v1/reload')
    await untilPasses(async () => expect(await askAll(await openAll(SERVICE, ['h2']))).toEqual(['ECONNREFUSED']))
    expect(await askAll(open)).toEqual(['h1'])
  })
}
