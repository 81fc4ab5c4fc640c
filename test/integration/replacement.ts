/**
 * A two-node cluster whose daemons are replaced while TCP and UDP flows of every kind are open. Servers and clients run in
 * this process, and each test has its own lab.
 */
import { createSocket } from 'node:dgram'
import { type EventEmitter, once } from 'node:events'
import { connect, createServer, isIPv6, type Socket } from 'node:net'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { expect, onTestFinished } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { namespaceFile } from '../../lab/processes.ts'
import type { LabUpOptions } from '../../lab/up.ts'
import { bareLab } from '../lab/labs.ts'
import { olderDaemon, PREVIOUS_RELEASE } from '../older-version.ts'
import { eventually, FailedConnection } from '../patience.ts'
import { enter } from '../stock-kernels/guest/traffic.ts'
import { temporaryDirectory } from '../temporary.ts'
import { untilBackends } from './backends.ts'
import { untilConverged, logLines, sh, SUPERVISED } from './hosts.ts'

type Protocol = 'tcp' | 'udp'

interface Flow {
  title: string
  protocol: Protocol
  address: string
  localPort: number
  /** The first reply: the backend node, and the address and client port that its server sees. */
  reply: string
  ask: () => Promise<string>
  /** TCP: resolves when the client has received this many more bytes, without sending any. */
  receive: ((bytes: number) => Promise<void>) | undefined
}

export const HOSTS = ['h1', 'h2']
const PORT = 80
const PROTOCOLS = ['tcp', 'udp'] as const
const REPLY_TIMEOUT_MS = 60_000
/** Pause between the requests on the open TCP connections while a daemon is replaced. */
const REQUEST_GAP_MS = 50
export const NODE_IP = { network: 'provider' } as const
/** The programs on a NIC, without those for UDP tunnels and the fallback decapsulator, in the order in which they run. */
const PROGRAMS = {
  bpf: ['ip dpr_tc', 'ipv6 dpr_tc', 'ip dpr_unjudged', 'ipv6 dpr_unjudged', 'ip dpr_egress', 'ipv6 dpr_egress'],
  tun: ['ipv6 dpr_arrive', 'ip dpr_arrive', 'ip dpr_unjudged', 'ipv6 dpr_unjudged', 'ipv6 dpr_depart', 'ip dpr_depart'],
}
const directory = temporaryDirectory('replacement')

let lab: Lab
let nextPort = 20_000
const serverSockets = new Set<Socket>()

const addressesOf = (host: string): string[] => [...lab.host(host).published, ...lab.host(host).published6]
const isNodeIpMode = (): boolean => lab.spec.network === 'provider'

/** Builds the hosts and starts their servers. By default, they use floating VIPs and the eBPF datapath. */
export async function startLab(options: LabUpOptions = {}): Promise<Lab> {
  const services = PROTOCOLS.map((protocol) => ({ protocol, port: PORT }))
  // A slow restart must not become a failover.
  const exits = { restartLeaseMs: 300_000 }
  const overrides = Object.fromEntries(HOSTS.map((host) => [host, { services, exits }]))
  const shape = { family: 'both', segments: 1, hostsPerSegment: 2, encryption: 'none' } as const
  lab = await bareLab({
    ...shape,
    policy: 'ring',
    datapath: 'bpf',
    loadSource: 'flows',
    servers: false,
    overrides,
    ...options,
  })
  for (const host of HOSTS) {
    await sh(lab, host, 'sysctl -qw net.ipv4.ip_nonlocal_bind=1 net.ipv6.ip_nonlocal_bind=1')
    enter(namespaceFile(lab.namespace(host)))
    // In node-IP mode, the servers listen only on the node IPs, so every redirected flow needs DNAT.
    for (const address of (isNodeIpMode() ? [host] : HOSTS).flatMap(addressesOf)) await serve(host, address)
  }
  enter(namespaceFile(lab.namespace('client')))
  return lab
}

async function serve(host: string, address: string): Promise<void> {
  const tcp = createServer((socket) => {
    serverSockets.add(socket)
    socket.on('error', () => undefined).on('close', () => serverSockets.delete(socket))
    socket.on('data', () => socket.write(`${host} ${address} ${socket.remotePort}`))
  })
  const udp = createSocket(isIPv6(address) ? 'udp6' : 'udp4')
  udp.on('message', (_, from) => udp.send(`${host} ${address} ${from.port}`, from.port, from.address))
  await Promise.all([tcp.listen(PORT, address), udp.bind(PORT, address)].map((server) => once(server, 'listening')))
  onTestFinished(() => void [tcp.close(), udp.close()])
}

/** Starts or replaces the daemons of these hosts, and waits until both nodes redirect to each other. */
export async function run(hosts: readonly string[], commit?: string): Promise<void> {
  const older = commit === undefined ? [] : olderDaemon(join(directory, commit), commit)
  for (const host of hosts) await lab.restartDaemon(host, [...SUPERVISED, ...older])
  await untilConverged(lab, HOSTS)
  for (const address of HOSTS.flatMap(addressesOf)) {
    for (const protocol of PROTOCOLS) await untilBackends(lab, { address, protocol }, HOSTS)
  }
}

/** Opens a flow, and makes its first request. @throws FailedConnection, also from `ask` */
async function open(protocol: Protocol, address: string, localPort = nextPort++): Promise<Flow> {
  const title = `${protocol} from port ${localPort} to ${address}`
  const next = (socket: EventEmitter, event: string): Promise<string> =>
    once(socket, event, { signal: AbortSignal.timeout(REPLY_TIMEOUT_MS) }).then(String, (cause: unknown) => {
      throw new FailedConnection(`no reply: ${title}`, { cause })
    })
  let ask: Flow['ask']
  let receive: Flow['receive']
  if (protocol === 'tcp') {
    const localAddress = isIPv6(address) ? '::' : '0.0.0.0'
    const socket = connect({ host: address, port: PORT, localAddress, localPort }).on('error', () => undefined)
    onTestFinished(() => void socket.destroy())
    ask = () => {
      socket.write('?')
      return next(socket, 'data')
    }
    receive = async (bytes) => {
      const total = socket.bytesRead + bytes
      while (socket.bytesRead < total) await next(socket, 'data')
    }
  } else {
    // A connected socket accepts replies only from the address to which it sends.
    const socket = createSocket({ type: isIPv6(address) ? 'udp6' : 'udp4', reuseAddr: true })
    onTestFinished(() => void socket.close())
    await once(socket.bind(localPort), 'listening')
    socket.connect(PORT, address)
    await once(socket, 'connect')
    ask = async () => {
      socket.send('?')
      return (await next(socket, 'message')).split(',')[0]!
    }
  }
  return { title, protocol, address, localPort, reply: await ask(), ask, receive }
}

const isServedBy = (host: string, { reply }: Flow): boolean => reply.startsWith(`${host} `)

/** Opens flows until this node serves one. Every flow must get a reply. */
function openTo(backend: string, protocol: Protocol, address: string): Promise<Flow> {
  const isRight = (flow: Flow): boolean => isServedBy(backend, flow)
  return eventually(`a flow to ${backend}`, () => open(protocol, address), isRight, { everyMs: 1 })
}

/** Opens flows from one client port to two addresses. One node serves both, so it must remap the second flow's port. */
async function openPair(backend: string, protocol: Protocol, first: string, second: string): Promise<Flow[]> {
  const attempt = async (): Promise<Flow[]> => {
    const earlier = await openTo(backend, protocol, first)
    return [earlier, await open(protocol, second, earlier.localPort)]
  }
  const pair = await eventually('a pair', attempt, ([, later]) => isServedBy(backend, later!), { everyMs: 1 })
  expect(pair[1]!.reply).not.toBe(pair[0]!.reply)
  return pair
}

/** Opens a flow for each protocol, address family, entry node and backend node; in node-IP mode, a pair. */
export async function openEveryKind(): Promise<Flow[]> {
  const flows: Flow[] = []
  for (const protocol of PROTOCOLS) {
    for (const [entry, other] of [HOSTS, HOSTS.toReversed()]) {
      for (const [i, address] of addressesOf(entry!).entries()) {
        for (const backend of HOSTS) {
          if (isNodeIpMode()) flows.push(...(await openPair(backend, protocol, address, addressesOf(other!)[i]!)))
          else flows.push(await openTo(backend, protocol, address))
        }
      }
    }
  }
  return flows
}

/** Leaves out the UDP sessions that a node places again after it has lost its flow table. */
export function withoutSessionsOf(entry: string, flows: readonly Flow[]): Flow[] {
  return flows.filter(({ protocol, address }) => protocol === 'tcp' || !addressesOf(entry).includes(address))
}

export async function expectOpen(flows: readonly Flow[]): Promise<void> {
  // In their original order, the ring could place forgotten UDP sessions on the same nodes again.
  const sorted = flows.toSorted((a, b) => a.reply.localeCompare(b.reply))
  const replies = await Promise.all(sorted.map(async ({ title, ask }) => `${title}: ${await ask()}`))
  expect(replies).toEqual(sorted.map(({ title, reply }) => `${title}: ${reply}`))
}

/** Sends data from the servers on every TCP connection. The clients only wait for it. */
export async function expectPushed(flows: readonly Flow[]): Promise<void> {
  const data = Buffer.alloc(20_000)
  for (const socket of serverSockets) socket.write(data)
  await Promise.all(flows.map(async ({ receive }) => await receive?.(data.length)))
}

/**
 * Replaces a daemon with this version while the TCP connections are busy. All flows must survive, and new flows of
 * every kind must work. Returns the old and the new flows.
 */
export async function replace(host: string, flows: readonly Flow[]): Promise<Flow[]> {
  const state = { isOver: false }
  const keepBusy = async (): Promise<void> => {
    const connections = flows.filter(({ protocol }) => protocol === 'tcp')
    while (!state.isOver) await expectOpen(connections).then(() => sleep(REQUEST_GAP_MS))
  }
  await Promise.all([keepBusy(), run([host]).finally(() => (state.isOver = true))])
  await expectOpen(flows)
  return [...flows, ...(await openEveryKind())]
}

/** Returns the eBPF filters of a host's NIC, ingress first, each as protocol and program name, with the program's ID. */
async function filtersOf(host: string): Promise<{ filter: string; id: string }[]> {
  const listing = await sh(lab, host, 'tc filter show dev eth0 ingress; tc filter show dev eth0 egress')
  const found = listing.matchAll(/protocol (\S+) .* id (\d+) name (\S+)/gu)
  return Array.from(found, ([, protocol, id, name]) => ({ filter: `${protocol} ${name}`, id: id! }))
}

export async function expectPrograms(host: string, datapath: keyof typeof PROGRAMS): Promise<void> {
  const known = Object.values(PROGRAMS).flat()
  const filters = (await filtersOf(host)).map(({ filter }) => filter).filter((filter) => known.includes(filter))
  expect(filters).toEqual(PROGRAMS[datapath])
}

/** Starts both nodes with the previous release. Then upgrades h2 and h1 in turn. */
export async function upgrade(): Promise<void> {
  const datapath = lab.spec.datapath === 'tun' ? 'tun' : 'bpf'
  await run(HOSTS, PREVIOUS_RELEASE)
  let flows = await openEveryKind()
  for (const host of HOSTS.toReversed()) {
    const before = (await filtersOf(host)).map(({ id }) => id)
    flows = await replace(host, flows)
    expect((await filtersOf(host)).filter(({ id }) => before.includes(id))).toEqual([])
    if (lab.spec.family === 'both') await expectPrograms(host, datapath)
    // Without the migration, the flows would still be found by asking the other node.
    const continued = logLines(lab, host).findLast(({ event }) => event === 'programs')?.['continued']
    expect(continued).toBe(datapath === 'bpf' ? true : undefined)
  }
}
