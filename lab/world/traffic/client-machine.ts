/** The machine behind the router on which all clients run. It gives them addresses and ports, and records their fate. */
import { formatIpv4, parseIpv4 } from '../../../system/ip/ip-text.ts'
import type { Attempt, Connection } from '../../invariants/history.ts'
import type { Random } from '../../simulate/random.ts'
import { Stack } from '../machine/stack.ts'
import { NO_DATA, type Tuple, udpFrame } from '../network/frames.ts'
import { nodesOf, PORTS, type ServiceName } from '../spec.ts'
import type { World } from '../world.ts'
import { REQUEST } from './server.ts'

/** Allows for two lost SYNs. */
export const ATTEMPT_MS = 3_500
const FIRST_PORT = 40_000
/** TCP ports are used again after this time, as behind a busy NAT gateway, so that stale flow entries matter. */
const REUSE_MS = 5_000

export interface Destination {
  service: ServiceName
  address: string
  /** Index of the client's address. */
  client: number
}

export class ClientMachine {
  readonly world: World
  readonly stack: Stack
  readonly random: Random
  readonly open = new Map<Connection, Tuple>()
  /** The ports that can be used again, by service. */
  readonly #freePorts = new Map<number, number[]>()
  #nextPort = FIRST_PORT

  constructor(world: World) {
    this.world = world
    this.random = world.random('clients')
    this.stack = new Stack('client', [world.topology.clients], world.scheduler, this.random)
  }

  allocate({ service, address, client }: Destination): Tuple {
    const local = this.world.topology.clients.addresses[client]!
    const remotePort = PORTS[service]
    const localPort = this.#freePorts.get(remotePort)?.pop() ?? this.#nextPort++
    return { local, localPort, remote: parseIpv4(address), remotePort }
  }

  /** Frees the port of a connection that both ends have closed. */
  release({ localPort, remotePort }: Tuple): void {
    this.stack.after(REUSE_MS, () => this.#freePorts.getOrInsert(remotePort, []).push(localPort))
  }

  /** Returns the node to which the router sends a connection's packets now. */
  entryOf(tuple: Tuple): string | undefined {
    const { spec, history, topology } = this.world
    const next = spec.mode === 'anycast' ? topology.router.nextHop(udpFrame(tuple, NO_DATA), 'client') : tuple.remote
    const node = nodesOf(spec).find(({ publicAddress }) => parseIpv4(publicAddress) === next)
    return node?.name ?? history.holderOf(formatIpv4(tuple.remote))
  }

  /** Makes one request on a new connection. */
  attempt(
    to: Destination,
    facts: Pick<Attempt, 'target' | 'isServable' | 'able' | 'session'>,
    done?: (attempt: Attempt) => void,
  ): Tuple {
    const { scheduler, history } = this.world
    const startedMs = scheduler.now()
    const socket = this.stack.tcp.connect(this.allocate(to))
    const finish = (backend: string | undefined): void => {
      const attempt = {
        ...facts,
        service: to.service,
        startedMs,
        endedMs: scheduler.now(),
        backend,
      }
      history.attempts.push(attempt)
      done?.(attempt)
    }
    const cancel = this.stack.after(ATTEMPT_MS, () => socket.abort())
    socket.onOpen = () => socket.write(REQUEST)
    socket.onEnd = () => finish(undefined)
    socket.onData = (data) => {
      cancel()
      socket.onEnd = (how) => how === 'closed' && this.release(socket.tuple)
      socket.close()
      finish(nameIn(data))
    }
    return socket.tuple
  }

  /** Adds a connection to the history. */
  opened(
    { service, address }: Destination,
    tuple: Tuple,
    kind: string,
    backend: string,
    startedMs: number,
  ): Connection {
    const { spec, history, scheduler } = this.world
    const connection: Connection = {
      label: `${kind} ${formatIpv4(tuple.local)}:${tuple.localPort} to ${service} at ${address} on ${backend}`,
      protocol: service === 'voice' ? 'udp' : 'tcp',
      service,
      address,
      backend,
      entry: nodesOf(spec).find(({ publicAddress }) => publicAddress === address)?.name,
      isWaiting: kind === 'idle' || kind === 'receive',
      startedMs,
      receivedMs: scheduler.now(),
    }
    history.connections.push(connection)
    this.open.set(connection, tuple)
    return connection
  }

  ended(connection: Connection, how: NonNullable<Connection['end']>['how']): void {
    this.open.delete(connection)
    connection.end = { atMs: this.world.scheduler.now(), how }
    if (how !== 'closed') this.world.timeline.add('client', `${connection.label}: ${how}`)
  }
}

/** Returns the node name in a server's answer. */
export function nameIn(data: Uint8Array): string {
  return String.fromCharCode(...data)
}
