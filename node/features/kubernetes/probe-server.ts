/** Serves the kubelet's probes on the loopback address. Neither result depends on the API server being up. */
import { createServer } from 'node:http'
import { limitConnections, listening } from '../../host/http/tcp-server.ts'

const CONNECTIONS_MAX = 16

/**
 * `/livez` succeeds as long as the main thread runs. The daemon exits by itself if the datapath hangs.
 * @param whyNotReady returns the reason for `/readyz` to fail, if there is one
 * @returns a function that stops the server
 * @throws NodeError E_METRICS_LISTEN
 */
export async function serveProbes(port: number, whyNotReady: () => string | undefined): Promise<() => void> {
  const server = createServer(({ url }, response) => {
    const reason = url === '/readyz' ? whyNotReady() : url === '/livez' ? undefined : 'not found'
    const status = reason === undefined ? 200 : url === '/readyz' ? 503 : 404
    response.writeHead(status, { 'content-type': 'text/plain' }).end(`${reason ?? 'ok'}\n`)
  })
  limitConnections(server, CONNECTIONS_MAX)
  const retreat = 'change kubernetes.probePort'
  await listening(server, { host: '127.0.0.1', port, code: 'E_METRICS_LISTEN', what: 'the probes', retreat })
  return () => server.close().closeAllConnections()
}
