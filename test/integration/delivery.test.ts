/**
 * Transparent delivery in a node-IP cluster with WireGuard: clients of h1 that h2 serves, across restarts, port collisions,
 * and firewalls that need a fallback. Servers and clients run in this process.
 */
import { createSocket, type Socket as UdpSocket } from 'node:dgram'
import { EventEmitter, once } from 'node:events'
import { connect, createServer, type Socket } from 'node:net'
import { afterAll, afterEach, beforeAll, expect, it, onTestFinished } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { namespaceFile } from '../../lab/processes.ts'
import { CLIENT_ADDRESS } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { eventually, FailedConnection, untilPasses } from '../patience.ts'
import { enter } from '../stock-kernels/guest/traffic.ts'
import { backendOf, followHealthEvents, untilBackends } from './backends.ts'
import { untilConverged, dprJson, SUPERVISED, untilStatus } from './hosts.ts'

const NAME = `delivery${process.pid}`
const HOSTS = ['h1', 'h2']
const [H1, H2, ALIAS_OF_H1] = ['10.1.0.1', '10.1.0.2', '250.1.0.1']
const SERVICES = [
  { protocol: 'tcp', port: 80 },
  { protocol: 'udp', port: 5300 },
]
/** Not the default, since all namespaces share the names of wireguard-go. */
const WIREGUARD = `dprd${process.pid}`
const UDP = { address: H1, protocol: 'udp', port: 5300 } as const
const REPLY_TIMEOUT_MS = 30_000

let lab: Lab
const servers: { close(): unknown }[] = []
const clients: Socket[] = []

/** Every reply names the host, and the address at which its server got the request. */
async function serve(host: string, addresses: readonly string[]): Promise<void> {
  await lab.exec(host, ['sysctl', '-w', 'net.ipv4.ip_nonlocal_bind=1'])
  enter(namespaceFile(lab.namespace(host)))
  const server = createServer((socket) => {
    socket.on('error', () => undefined)
    socket.on('data', () => socket.write(`${host} ${socket.localAddress}`))
  })
  await once(server.listen(80, '0.0.0.0'), 'listening')
  servers.push(server)
  for (const address of addresses) {
    const socket = createSocket('udp4').bind(5300, address)
    socket.on('message', (_, from) => socket.send(`${host} ${address}`, from.port, from.address))
    await once(socket, 'listening')
    servers.push(socket)
  }
}

beforeAll(async () => {
  const overrides = { h1: { services: SERVICES }, h2: { services: SERVICES, wireguard: { device: WIREGUARD } } }
  const shape = { network: 'provider', segments: 1, hostsPerSegment: 2, encryption: 'all', family: '4' } as const
  lab = await labUp({ name: NAME, policy: 'ring', daemons: false, server: 'exec sleep 1d', overrides, ...shape })
  await serve('h1', [H1])
  await serve('h2', [H2, ALIAS_OF_H1])
  enter(namespaceFile(lab.namespace('client')))
  await lab.startDaemon('h1')
  await lab.startDaemon('h2', SUPERVISED)
  await converged()
})
afterEach(() => {
  for (const socket of clients.splice(0)) socket.destroy()
})
afterAll(async () => {
  for (const server of servers) server.close()
  await labDown(NAME)
})

/** Waits until each node has had a probe reply through the tunnel, and has both nodes in its ring. */
async function converged(): Promise<void> {
  await untilConverged(lab, HOSTS)
  for (const { name, address } of lab.hosts) {
    await untilStatus(lab, name, ({ paths }) => paths[0]?.ipip?.state === 'up')
    await untilBackends(lab, { address }, HOSTS)
  }
}

/** Waits for the next event of a socket. @throws FailedConnection after an error or a timeout */
function reply(socket: EventEmitter, event: 'data' | 'message'): Promise<unknown[]> {
  return once(socket, event, { signal: AbortSignal.timeout(REPLY_TIMEOUT_MS) }).catch((cause: unknown) => {
    throw new FailedConnection('no reply', { cause })
  })
}

async function ask(socket: Socket): Promise<string> {
  socket.write('?')
  return String((await reply(socket, 'data'))[0])
}

let nextPort = 20_000

function open(host: string, localPort = nextPort++): Socket {
  const socket = connect({ host, port: 80, localPort, localAddress: '0.0.0.0' }).on('error', () => undefined)
  clients.push(socket)
  return socket
}

/** Opens connections to an address until one gets this answer. Every connection must get an answer. */
async function answeredBy(address: string, answer: string): Promise<Socket> {
  const attempt = async () => {
    const socket = open(address)
    return { socket, said: await ask(socket) }
  }
  return (await eventually(`an answer "${answer}"`, attempt, ({ said }) => said === answer)).socket
}

function openUdp(): UdpSocket {
  const socket = createSocket('udp4')
  onTestFinished(() => void socket.close())
  return socket
}

async function askUdp(socket: UdpSocket): Promise<string> {
  socket.send('?', 5300, H1)
  const [data, from] = (await reply(socket, 'message')) as [Buffer, { address: string }]
  if (from.address !== H1) throw new FailedConnection(`a reply from ${from.address}`)
  return String(data)
}

/** Opens UDP flows until one gets this answer. Every flow must get an answer. */
async function udpFlowAnsweredBy(answer: string): Promise<UdpSocket> {
  const attempt = async () => {
    const socket = openUdp()
    return { socket, said: await askUdp(socket) }
  }
  return (await eventually(`a datagram "${answer}"`, attempt, ({ said }) => said === answer)).socket
}

/**
 * Opens UDP flows until h2 reports this change of its delivery method. Until then, the firewall of h2 drops the flows
 * that h2 should serve. Every other flow must get an answer.
 */
async function untilUdpDelivery(change: string): Promise<void> {
  const events = await followHealthEvents(lab, 'h2')
  const attempt = async (): Promise<string> => {
    const socket = openUdp()
    await once(socket.bind(nextPort++), 'listening')
    const answer = askUdp(socket)
    answer.catch(() => undefined)
    if ((await backendOf(lab, UDP, socket.address().port)) !== 'h2') await answer
    return events()
  }
  const isChanged = (text: string): boolean => text.includes(`tunneled IPv4 connections to udp/5300 ${change}`)
  await eventually('events of h2', attempt, isChanged, { everyMs: 200 })
}

async function restart(signal: NodeJS.Signals, meanwhile?: () => Promise<void>): Promise<void> {
  await lab.killDaemon('h2', signal)
  await meanwhile?.()
  await lab.startDaemon('h2', SUPERVISED)
  await converged()
}

async function firewall(policy: 'accept' | 'drop', rule: string): Promise<void> {
  const cluster =
    'iifname lo accept; ct state established,related accept; tcp dport 7600 accept; udp dport 51820 accept'
  const chain = `type filter hook input priority filter; policy ${policy}; ${cluster}; meta l4proto icmp accept; ${rule}`
  const { stderr } = await lab.exec('h2', ['nft', `table inet site { chain in { ${chain}; }; }`])
  expect(stderr).toBe('')
}

async function removeFirewall(): Promise<void> {
  await lab.exec('h2', ['nft', 'delete table inet site'])
}

it('one client port towards both nodes: both connections work, also without a daemon and with the next one', async () => {
  const sharing = async (first: string, second: string): Promise<Socket[]> => {
    const attempt = async () => {
      const earlier = await answeredBy(first, `h2 ${H2}`)
      const later = open(second, earlier.localPort)
      return { pair: [earlier, later], said: await ask(later) }
    }
    return (await eventually('a pair on h2', attempt, ({ said }) => said === `h2 ${H2}`)).pair
  }
  const sockets = [...(await sharing(H1, H2)), ...(await sharing(H2, H1))]
  const allWork = async (): Promise<void> => {
    for (const socket of sockets) expect(await ask(socket)).toBe(`h2 ${H2}`)
  }
  await allWork()
  await restart('SIGTERM', allWork)
  await restart('SIGKILL', allWork)
  await allWork()

  // The socket list must name each flow as the other nodes know it, or the next daemon would forget it.
  await untilPasses(async () => {
    const { flows } = await dprJson<{ flows: object[] }>(lab, 'h2', 'flows')
    const listed = flows.map((flow) => JSON.stringify(flow))
    for (const { localPort, remoteAddress } of sockets) {
      const named = listed.filter((text) => text.includes(`${localPort}`) && text.includes(`"${remoteAddress}`))
      expect(named, listed.join()).toHaveLength(1)
    }
  })
})

it.each([
  ['dpr0', 'iifname dpr0', H2],
  ['the WireGuard ingress device', `iifname ${WIREGUARD}-in`, H2],
  ['alias addresses', 'ip daddr 240.0.0.0/4', ALIAS_OF_H1],
])(
  'a firewall that accepts the services only for %s gets them there, until it is removed',
  async (_, match, address) => {
    await firewall('drop', `${match} tcp dport 80 accept; ${match} udp dport 5300 accept`)
    onTestFinished(removeFirewall)
    await answeredBy(H1, `h2 ${address}`)
    await untilUdpDelivery('are now delivered')
    await udpFlowAnsweredBy(`h2 ${address}`)

    // A rule that only transparent delivery passes.
    await removeFirewall()
    await firewall('drop', `iifname eth0 ip daddr ${H2} meta l4proto { tcp, udp } accept`)
    await answeredBy(H1, `h2 ${H2}`)
    await untilUdpDelivery('use transparent delivery again')
    await udpFlowAnsweredBy(`h2 ${H2}`)
  },
)

it('a one-way UDP service behind a port redirect is not reported as refused, and its server sees no probe', async () => {
  const chain = 'type nat hook prerouting priority dstnat; iifname eth0 udp dport 5300 redirect to :5301'
  expect((await lab.exec('h2', ['nft', `table inet site { chain in { ${chain}; }; }`])).stderr).toBe('')
  onTestFinished(removeFirewall)
  const received: string[] = []
  const arrivals = new EventEmitter()
  enter(namespaceFile(lab.namespace('h2')))
  const server = createSocket('udp4').on('message', (data, { address }) => {
    if (address !== CLIENT_ADDRESS) return
    received.push(String(data))
    arrivals.emit('message')
  })
  await once(server.bind(5301), 'listening')
  onTestFinished(() => void server.close())
  enter(namespaceFile(lab.namespace('client')))
  await untilPasses(
    async () => {
      // Every datagram must arrive: at the one-way server of h2, or at the server of h1, which replies.
      for (const host of [H1, H2]) {
        openUdp()
          .on('message', () => arrivals.emit('message'))
          .send('log', 5300, host)
        await reply(arrivals, 'message')
      }
      expect(received.length).toBeGreaterThan(40)
    },
    { everyMs: 50 },
  )
  expect(new Set(received)).toEqual(new Set(['log']))
  expect((await lab.status('h2')).warnings.join()).not.toContain('dropped before')
})

it('a rule that drops the service on the NIC is not bypassed', async () => {
  await firewall('accept', 'iifname eth0 tcp dport 80 drop')
  onTestFinished(removeFirewall)
  const answers = new Set<string>()
  const isEjected = async (): Promise<boolean> => {
    for (const said of await Promise.all([1, 2, 3, 4].map(() => ask(open(H1))))) answers.add(said)
    return (await lab.status('h1')).warnings.some((text) => text.includes('h2') && text.includes('tcp/80'))
  }
  await eventually('h1 has ejected h2', isEjected, Boolean)
  expect([...answers]).toEqual([`h1 ${H1}`])
})

it('a stop resets the redirected connections, and leaves no filter', async () => {
  const socket = await answeredBy(H1, `h2 ${H2}`)
  const ended = once(socket, 'error')
  await lab.exec('h2', ['dpr', 'node', 'stop', '--no-drain'])
  expect(await ended).toMatchObject([{ code: 'ECONNRESET' }])
  expect((await lab.exec('h2', ['tc', 'qdisc', 'show'])).stdout).not.toContain('clsact')
  expect(await ask(open(H2))).toBe(`h2 ${H2}`)
})
