/** The TCP listener for remote scrapers of the metrics. */
import { createServer, type ServerResponse } from 'node:http'
import { readEndpoint } from '../../../gossip/endpoint.ts'
import type { MetricsText, HttpServer } from '../servers.ts'
import { closing, limitConnections, listening } from './tcp-server.ts'

const CONNECTIONS_MAX = 16
const REQUEST_MS_MAX = 5_000
const IDLE_MS_MAX = 5_000
const HEADER_BYTES_MAX = 8_192
/** How long the rendered text is cached. Rendering takes several milliseconds in a large cluster. */
const CACHE_MS = 500
const PORT_IN_USE_REMEDY =
  'change the port in metrics.listen, or remove the key (the control socket also serves metrics)'

/**
 * Serves only `GET /metrics` over TCP, without authentication. Limits on connections, sizes and times keep a
 * misbehaving scraper from affecting the daemon or other scrapers.
 * @param listen address and port in the format of `endpointText`
 */
export function createMetricsServer(listen: string, metrics: MetricsText): HttpServer {
  const { address: host, port } = readEndpoint(listen)!
  const fresh = cached(() => metrics.text())
  const server = createServer(
    {
      requestTimeout: REQUEST_MS_MAX,
      headersTimeout: REQUEST_MS_MAX,
      keepAliveTimeout: IDLE_MS_MAX,
      connectionsCheckingInterval: IDLE_MS_MAX,
      maxHeaderSize: HEADER_BYTES_MAX,
    },
    (request, response) => {
      const path = request.url?.split('?', 1)[0]
      if (path !== '/metrics') return refuse(response, 404, 'not found; use /metrics')
      if (request.method !== 'GET' && request.method !== 'HEAD') return refuse(response, 405, 'only GET is supported')
      fresh().then(
        (text) => response.writeHead(200, { 'content-type': metrics.contentType }).end(text),
        () => refuse(response, 500, 'internal error'),
      )
    },
  )
  // The Node.js request timeouts do not close a connection whose client never reads the response.
  server.setTimeout(IDLE_MS_MAX)
  limitConnections(server, CONNECTIONS_MAX)
  return {
    start: () =>
      listening(server, {
        host,
        port,
        code: 'E_METRICS_LISTEN',
        what: 'metrics',
        retreat: PORT_IN_USE_REMEDY,
      }),
    stop: () => closing(server),
  }
}

function refuse(response: ServerResponse, statusCode: number, text: string): void {
  response.writeHead(statusCode, { 'content-type': 'text/plain', connection: 'close' }).end(`${text}\n`)
}

function cached(read: () => Promise<string>): () => Promise<string> {
  let text: Promise<string> | undefined
  let readMs = -Infinity
  return () => {
    const nowMs = performance.now()
    if (text === undefined || nowMs - readMs > CACHE_MS) {
      text = read()
      readMs = nowMs
    }
    return text
  }
}
