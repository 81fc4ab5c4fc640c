/**
 * Rate limit for inbound TCP connections, applied before libp2p or Node's HTTP server sees them. A connection flood
 * opens thousands of connections per second on the thread that must also answer probes. Rejecting a connection in
 * libp2p takes about 0.15 ms. Accepting and resetting the socket takes 0.1 ms.
 *
 *     previously authenticated host    CONNECTS_PER_SECOND
 *     any other host                   the same, plus a shared limit of UNKNOWN_PEERS_PER_SECOND
 */
import { Server, type Socket } from 'node:net'
import type { Transport } from '@libp2p/interface'
import { TokenBucket, TokenBuckets } from '../../system/token-bucket.ts'

/**
 * Connections accepted per second from one host. The limit is high because all nodes of a test cluster may share one
 * address.
 */
export const CONNECTS_PER_SECOND = 64
const UNKNOWN_PEERS_PER_SECOND = 256
/** Burst limit for connections from unknown hosts. A whole cluster may start at once. */
const UNKNOWN_PEERS_AT_ONCE = 1_024
/**
 * Maximum entries in the per-host rate limit table and in the set of authenticated hosts. Enough for the largest
 * cluster plus replacement hosts.
 */
const HOSTS_MAX = 2_048

export class InboundGate {
  readonly #now: () => number
  readonly #connects = new TokenBuckets(CONNECTS_PER_SECOND, CONNECTS_PER_SECOND, HOSTS_MAX)
  readonly #unknownPeers = new TokenBucket(UNKNOWN_PEERS_PER_SECOND, UNKNOWN_PEERS_AT_ONCE)
  readonly #peers = new Set<string>()

  /** @param now ms, monotonic */
  constructor(now: () => number) {
    this.#now = now
  }

  /** Marks a host as a peer after it has authenticated with the cluster key and an allowed identity. */
  markAuthenticated(host: string): void {
    this.#peers.delete(host)
    this.#peers.add(host)
    if (this.#peers.size > HOSTS_MAX) this.#peers.delete(this.#peers.values().next().value!)
  }

  isPeer(host: string): boolean {
    return this.#peers.has(host)
  }

  /** Whether another connection from this host is within the rate limits. */
  admits(host: string): boolean {
    const nowMs = this.#now()
    return this.#connects.take(host, nowMs) && (this.isPeer(host) || this.#unknownPeers.take(nowMs))
  }
}

/**
 * Makes a transport's listeners check each connection with `admits` first. The listener's `server` is a libp2p
 * internal, so a listener without it is left unchanged.
 */
export function guardListeners(transport: Transport, admits: (host: string) => boolean): void {
  const createListener = transport.createListener.bind(transport)
  transport.createListener = (options) => {
    const listener = createListener(options)
    const { server } = listener as { server?: unknown }
    if (server instanceof Server) guardServer(server, admits)
    return listener
  }
}

/** Wraps the server's existing `connection` listeners so that they receive only admitted connections. */
export function guardServer(server: Server, admits: (host: string) => boolean): void {
  const takers = server.listeners('connection')
  server.removeAllListeners('connection')
  server.on('connection', (socket: Socket) => {
    if (socket.remoteAddress !== undefined && admits(socket.remoteAddress)) {
      for (const take of takers) Reflect.apply(take, server, [socket])
      return
    }
    // Reset the connection, because a TCP RST leaves no state in the kernel. The empty error listener keeps a socket
    // error from becoming an uncaught exception.
    socket.on('error', () => undefined)
    socket.resetAndDestroy()
  })
}
