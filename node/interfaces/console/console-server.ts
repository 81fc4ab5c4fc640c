/**
 * HTTP server of the web console. Any daemon can serve it. The data comes from the control API routes, and the page
 * loads nothing from other sites. The console is read-only unless `console.control` is set.
 */
import type { ConsoleJson } from '../../base/schema/cluster-api.ts'
import type { Config } from '../../base/config/keys.ts'
import type { Routes, HostServers, HttpServer } from '../../host/servers.ts'
import { lines } from '../cluster-query/routes.ts'
import type { ClusterWatch } from '../cluster-query/watch.ts'
import { assets, indexPage } from './assets.ts'
import { Gate } from './gate.ts'

/** Control API routes that the page may query. */
const QUERY_ROUTES = ['/v1/cluster/flows', '/v1/cluster/history', '/v1/cluster/trace', '/v1/cluster/events']
const READING = ['GET', 'HEAD']
const ACTIONS = ['/v1/drain', '/v1/undrain']

export interface ConsoleOptions {
  config: Config['console'] & { listen: string }
  token: string | undefined
  /** Secret that authorizes actions when token authentication is off (gate.ts). */
  proxySecret?: string | undefined
  /**
   * Reports whether the reverse proxy sends its secret. Called with true for each request that has the secret, and with
   * false for each action that is missing the required secret.
   */
  onProxy?: (isProven: boolean) => void
  /** Information about this node, served at /about. */
  about: Omit<ConsoleJson, 'control'>
  /** Routes of the control socket. */
  routes: Routes
  watch: ClusterWatch
}

export function createConsoleServer(createListener: HostServers['console'], options: ConsoleOptions): HttpServer {
  const { config, token, proxySecret, onProxy, about, routes, watch } = options
  const { listen, names, control } = config
  const gate = new Gate({ listen, names, token, proxySecret })
  const { html, scriptHashes } = indexPage()
  const headers = headersOf(scriptHashes)
  const files = assets()
  const served: Record<string, Routes[string]> = {
    '/': { get: (_params, reply) => (reply.type('text/html; charset=utf-8'), html) },
    '/about': { get: (): ConsoleJson => ({ ...about, control }) },
    '/live': {
      get(_params, reply) {
        reply.type('text/event-stream')
        return lines(
          (signal) => watch.follow(signal),
          (json) => `data: ${json}\n\n`,
        )
      },
    },
  }
  for (const [path, read] of files) {
    served[path] = {
      async get(_params, reply) {
        const { type, text } = await read()
        reply.type(type)
        return text
      },
    }
  }
  for (const path of [...QUERY_ROUTES, ...(control ? ACTIONS : [])]) {
    const route = routes[path]
    if (route !== undefined) served[path] = route
  }
  return createListener(listen, served, async (request, reply) => {
    reply.headers(headers)
    const path = request.url.split('?', 1)[0]!
    const isPage = path === '/' || files.has(path)
    const accessType = isPage ? 'page' : READING.includes(request.method) ? 'look' : 'act'
    const rejection = gate.rejection(request.headers, accessType)
    if (gate.isFromProxy(request.headers)) onProxy?.(true)
    else if (accessType === 'act' && token === undefined) onProxy?.(false)
    if (rejection === undefined) return
    await reply.code(rejection.statusCode).send({ error: 'refused', message: rejection.message })
  })
}

/** Security headers that forbid third-party resources, framing and caching. */
function headersOf(scriptHashes: readonly string[]): Record<string, string> {
  return {
    'content-security-policy': [
      "default-src 'none'",
      `script-src 'self' ${scriptHashes.join(' ')}`,
      "style-src 'self'",
      "img-src 'self'",
      "connect-src 'self'",
      "base-uri 'none'",
      "form-action 'none'",
      "frame-ancestors 'none'",
    ].join('; '),
    'x-content-type-options': 'nosniff',
    'referrer-policy': 'no-referrer',
    'cross-origin-opener-policy': 'same-origin',
    'cross-origin-resource-policy': 'same-origin',
    'cache-control': 'no-store',
  }
}
