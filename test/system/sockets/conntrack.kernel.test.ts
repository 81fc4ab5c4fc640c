/**
 * Connections to a server in a container, tracked by the real conntrack. Uses three network namespaces:
 *
 *   client 10.77.9.9 ── eth0 10.77.9.1, 10.1.9.1 on lo: port 80 is the container's, 81 another port of the host ── ct0
 *                                                                                    172.17.0.2:8080 container ─┘
 */
import { execFileSync, spawn, type ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { connect } from 'node:net'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { Conntrack } from '../../../system/sockets/conntrack.ts'
import { boottimeMs } from '../../../system/linux/libc.ts'
import { SocketReader } from '../../../system/sockets/socket-reader.ts'
import { SocketScope } from '../../../system/sockets/local-sockets.ts'
import { HairpinDevice } from '../../../datapath/tun/hairpin-device.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'
import { untilPasses } from '../../patience.ts'
import { socketTexts } from './socket-lists.ts'
import { TranslatedServers } from '../../../datapath/paths/translated-servers.ts'
import { TcpClient } from './tcp-client.ts'
import { Prober } from '../../../node/features/reachability/prober.ts'
import { linuxProbes } from '../../../node/host/linux/probes.ts'

const P = '10.1.9.1'
const CLIENT = '10.77.9.9'
const CONTAINER = '172.17.0.2'
const DEADLINE = { everyMs: 50 }

const command = (file: string, line: string, input = ''): string =>
  execFileSync(file, line.split(' '), { input, encoding: 'utf8' })

// Processes and sockets stay in the namespace in which they were started or opened when this thread goes on to the next.
enterOwnNetworkNamespace()
const client = new TcpClient()
const { accepted } = client
// Without an address, a server listens immediately, in this thread's current namespace.
const serve = (port: number) => client.server().listen(port)
enterOwnNetworkNamespace()
const container: ChildProcess = spawn('sleep', ['infinity'], { stdio: 'ignore' })
const servers = [serve(8_080)]
enterOwnNetworkNamespace()
servers.push(serve(8_081))

const prober = new Prober(linuxProbes, boottimeMs)
const translated = new TranslatedServers({
  ask: (link, target, timeoutMs) => prober.neighbour('dnat-server', link, target, timeoutMs, 'in-use'),
  // The clock runs fast, since servers are asked every ten seconds.
  now: () => boottimeMs() * 20,
})
const reader = new SocketReader({ connections: new Conntrack(translated) })
const scope = new SocketScope([parseIpv4(P)], [80, 81])
const listed = async (): Promise<string[]> => socketTexts(await reader.list(scope)).sort()

const at = (child: ChildProcess, line: string): string =>
  command('nsenter', `--net=/proc/${child.pid}/ns/net ip ${line}`)

beforeAll(async () => {
  await client.ready
  for (const name of ['all', 'default']) writeFileSync(`/proc/sys/net/ipv4/conf/${name}/rp_filter`, '0')
  writeFileSync('/proc/sys/net/ipv4/ip_forward', '1')
  command('ip', 'link set lo up')
  command('ip', `address add ${P}/32 dev lo`)
  for (const [name, child, own, other] of [
    ['eth0', client.child, '10.77.9.1/24', `${CLIENT}/24`],
    ['ct0', container, '172.17.0.1/16', `${CONTAINER}/16`],
  ] as const) {
    command('ip', `link add ${name} type veth peer name peer0 netns ${child.pid}`)
    command('ip', `address add ${own} dev ${name}`)
    command('ip', `link set ${name} up`)
    at(child, `address add ${other} dev peer0`)
    at(child, 'link set peer0 up')
    at(child, `route add default via ${own.split('/')[0]}`)
  }
})

afterAll(async () => {
  for (const server of servers) server.close()
  reader.close()
  prober.close()
  container.kill('SIGKILL')
  await Promise.all([once(container, 'exit'), client.close()])
})

const connected = (id: number, port = 80) => client.connect(id, P, port)

/** Number of this namespace's sockets of processes for netlink's protocol 12, NETLINK_NETFILTER. */
const netfilterSockets = (): number => command('cat', '/proc/net/netlink').match(/^\S+ 12 +[1-9]/gmu)?.length ?? 0

it('conntrack is not queried if it is not in use', async () => {
  expect(await listed()).toEqual([])
  expect([netfilterSockets(), reader.counters().translated]).toEqual([0, 0])
})

it('conntrack is queried rarely until it shows DNAT, but always if connections are missing', async () => {
  command(
    'nft',
    '-f -',
    `table ip nat { chain pre { type nat hook prerouting priority -100;
      tcp dport 80 fib daddr type local dnat to ${CONTAINER}:8080
      tcp dport 81 redirect to :8081
    }; }\n`,
  )
  // This connection is tracked, and not translated.
  await connected(41_000, 8_081)
  let looks = 0
  const other = new SocketReader({ connections: new Conntrack({ isGone: () => false, probeDue: () => void looks++ }) })
  onTestFinished(() => other.close())
  for (const [flows, expected] of [
    [0, 1],
    [0, 1],
    [1, 2],
    [undefined, 3],
    [0, 3],
  ] as const) {
    await other.list(scope, flows)
    expect(looks).toBe(expected)
  }
  await connected(41_005)
  for (let i = 4; i < 7; i++) {
    await other.list(scope, i === 4 ? 1 : 0)
    expect(looks).toBe(i)
  }
  accepted.get(41_005)!.resetAndDestroy()
})

it('a connection to a container is listed like a local socket, in every state', async () => {
  await connected(41_001)
  await connected(41_002)
  const serverEnds = await connected(41_003)
  await connected(41_004, 81)
  client.send({ do: 'end', id: 41_002 })
  serverEnds.end()
  await untilPasses(
    async () =>
      expect(await listed()).toEqual([
        `${CLIENT}:41001 ${P}:80 1`,
        `${CLIENT}:41002 ${P}:80 8`,
        `${CLIENT}:41003 ${P}:80 5`,
        `${CLIENT}:41004 ${P}:81 1`,
      ]),
    DEADLINE,
  )
  expect((await reader.list(scope)).established).toBe(2)
  expect(netfilterSockets()).toBe(1)
  expect(reader.counters()).toMatchObject({ ignored: 0, interrupted: 0 })
})

it('a closed connection is no longer listed', async () => {
  client.send({ do: 'end', id: 41_003 })
  accepted.get(41_002)!.resetAndDestroy()
  await untilPasses(async () => expect(await listed()).toHaveLength(2), DEADLINE)
})

it('a port probe finds open ports without the server noticing', async () => {
  const outside = new HairpinDevice()
  onTestFinished(() => outside.close())
  command(
    'nft',
    '-f -',
    `table ip names { chain pre { type nat hook prerouting priority -100; udp dport 53 dnat to ${CONTAINER}; }; }\n`,
  )
  const known = [...accepted.keys()]
  const services = ['tcp/80', 'tcp/81', 'tcp/8081', 'tcp/82', 'udp/53', 'udp/54']
  const found = await Promise.all(
    services.map((service) => {
      const [protocol, port] = service.split('/')
      return outside.portProbe({ protocol: protocol as 'tcp' | 'udp', address: P, port: Number(port) })
    }),
  )
  expect(found).toEqual(['open', 'open', 'open', 'closed', 'open', 'closed'])
  expect([...accepted.keys()]).toEqual(known)
})

it('a reflected connection reaches the container although the port looks closed locally', async () => {
  const outside = new HairpinDevice()
  const ask = (address: string, localAddress: string): Promise<string> =>
    new Promise((resolve) => {
      const socket = connect({ host: address, port: 80, localAddress })
      socket.on('error', ({ message }) => resolve(message))
      socket.on('connect', () => {
        resolve('connected')
        socket.resetAndDestroy()
      })
    })
  expect(await ask(P, P)).toContain('ECONNREFUSED')
  const devices = (): number => command('ip', '-o link show').match(/dprcheck/gu)?.length ?? 0
  for (let i = 0; i < 2; i++) {
    expect(await outside.use(P, ({ address, localAddress }) => ask(address, localAddress))).toBe('connected')
  }
  expect(devices()).toBe(1)
  await outside.close()
  expect(devices()).toBe(0)
})

it('connections of a container without a network are not listed until it returns', async () => {
  const both = [`${CLIENT}:41001 ${P}:80 1`, `${CLIENT}:41004 ${P}:81 1`]
  expect(await listed()).toEqual(both)
  at(container, `address del ${CONTAINER}/16 dev peer0`)
  await untilPasses(async () => expect(await listed()).toEqual(both.slice(1)), DEADLINE)
  at(container, `address add ${CONTAINER}/16 dev peer0`)
  await untilPasses(async () => expect(await listed()).toEqual(both), DEADLINE)
})
