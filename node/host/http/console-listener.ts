/** The TCP listener of the web console. */
import type { onRequestAsyncHookHandler } from 'fastify'
import { readEndpoint } from '../../../gossip/endpoint.ts'
import type { Routes, HttpServer } from '../servers.ts'
import { createApp } from './control-server.ts'
import { closing, limitConnections, listening } from './tcp-server.ts'

/** Connection limit. A browser opens up to six connections per host. */
const CONNECTIONS_MAX = 128

export function createConsoleListener(listen: string, routes: Routes, guard: onRequestAsyncHookHandler): HttpServer {
  const app = createApp(routes, guard)
  // Replace the default connection limit, which rejects new clients. The new limit instead closes a connection of the
  // client that has the most connections.
  app.server.maxConnections = Infinity
  limitConnections(app.server, CONNECTIONS_MAX)
  const { address: host, port } = readEndpoint(listen)!
  return {
    async start() {
      await app.ready()
      const retreat = 'choose another port for console.listen'
      await listening(app.server, {
        host,
        port,
        code: 'E_CONSOLE_LISTEN',
        what: 'the console',
        retreat,
      })
    },
    // `app.close` would wait for the clients, because Fastify closes connections only after its own `listen`.
    stop: () => closing(app.server),
  }
}
