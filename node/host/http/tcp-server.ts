/**
 * Connection limits and listen error handling for the daemon's TCP servers. These servers are exposed to the network
 * and must not endanger the daemon.
 */
import type { Server as HttpServer } from 'node:http'
import type { Server, Socket } from 'node:net'
import { guardServer, InboundGate } from '../../../gossip/links/inbound-gate.ts'
import type { ErrorCode } from '../../base/error-codes.ts'
import { NodeError, errnoOf } from '../../base/errors.ts'

/**
 * Limits the number of connections. When the limit is exceeded, finds the client address with the most connections and
 * closes its oldest connection, so that one client cannot lock out the others.
 */
export function limitConnections(server: Server, most: number): void {
  const open = new Set<Socket>()
  server.on('connection', (socket: Socket) => {
    open.add(socket)
    socket.once('close', () => open.delete(socket))
    if (open.size <= most) return
    const byHost = Map.groupBy(open, ({ remoteAddress }) => remoteAddress)
    const [oldest] = [...byHost.values()].reduce((first, each) => (each.length > first.length ? each : first))
    open.delete(oldest!)
    oldest!.destroy()
  })
  const gate = new InboundGate(() => performance.now())
  guardServer(server, (host) => gate.admits(host))
}

/** Stops listening, and closes all connections, even those with a request or response in progress. Idempotent. */
export function closing(server: HttpServer): Promise<void> {
  return new Promise((resolve) => server.close(() => resolve()).closeAllConnections())
}

export interface Listening {
  host: string
  port: number
  code: ErrorCode
  /** Name of the server for error messages, such as `metrics`. */
  what: string
  /** Alternative fix to suggest if the port is in use. */
  retreat: string
}

/** Starts listening. @throws NodeError with the given code */
export function listening(server: Server, { host, port, code, what, retreat }: Listening): Promise<void> {
  return new Promise((resolve, reject) => {
    server.once('error', (error) => {
      const why = errnoOf(error) ?? 'error'
      const text =
        why === 'EADDRINUSE'
          ? 'the port is already in use'
          : why === 'EADDRNOTAVAIL'
            ? 'the address is not configured on this host'
            : why
      reject(
        new NodeError(code, `cannot serve ${what} at ${host}:${port}: ${text}`, {
          cause: error,
          ...(why === 'EADDRINUSE'
            ? { remedy: `find the other process with ss -ltnp 'sport = :${port}', or ${retreat}` }
            : {}),
        }),
      )
    })
    server.listen({ host, port }, () => {
      server.removeAllListeners('error')
      // Ignore later errors. Once the server is listening, only a kernel failure can cause one.
      server.on('error', () => undefined)
      resolve()
    })
  })
}
