/**
 * Connection pools for the Poisson load generator. All connections open before the first request, as when an
 * application starts, and each request then uses one of them. An HTTP/1.1 connection carries one request at a time. An
 * HTTP/2 connection carries any number, like a gRPC channel.
 */
import { Agent } from 'node:http'
import { type ClientHttp2Session, connect } from 'node:http2'
import { HOST_HEADER } from '../server/streams.ts'
import { type Outcome, requestOnce } from './request.ts'

export const POOL_PROTOCOLS = ['http1', 'http2'] as const
export type PoolProtocol = (typeof POOL_PROTOCOLS)[number]

export interface PooledConnection {
  /** Always resolves. */
  get(path: string): Promise<Outcome>
  close(): void
}

export function pooledConnection(
  protocol: PoolProtocol,
  base: string,
  timeoutMs: number,
  abort: AbortSignal,
): PooledConnection {
  if (protocol === 'http1') {
    const agent = new Agent({ keepAlive: true, maxSockets: 1 })
    return { get: (path) => requestOnce(new URL(path, base), timeoutMs, abort, agent), close: () => agent.destroy() }
  }
  // The requests of a failed session report its error.
  const session = connect(base).on('error', () => undefined)
  return { get: (path) => getStream(session, path, timeoutMs, abort), close: () => session.destroy() }
}

function getStream(session: ClientHttp2Session, path: string, timeoutMs: number, abort: AbortSignal): Promise<Outcome> {
  if (session.destroyed || session.closed) return Promise.resolve({ ok: false, kind: 'session-closed', host: null })
  return new Promise((resolve) => {
    let outcome: Outcome = { ok: false, kind: 'truncated', host: null }
    const stream = session.request({ ':path': path }, { signal: abort })
    const timer = setTimeout(() => {
      resolve({ ok: false, kind: 'timeout', host: outcome.host })
      stream.destroy()
    }, timeoutMs)
    stream.on('response', (headers) => {
      const [status, host] = [headers[':status'] ?? 0, String(headers[HOST_HEADER] ?? 'unknown')]
      outcome = status < 400 ? { ok: true, host } : { ok: false, kind: `status-${status}`, host }
    })
    stream.on('error', (error: NodeJS.ErrnoException) => {
      outcome = { ok: false, kind: error.code ?? error.message, host: outcome.host }
    })
    stream.on('close', () => {
      clearTimeout(timer)
      resolve(outcome)
    })
    stream.resume()
  })
}

/** Hands out connections in turn. With HTTP/1.1, a request waits until a connection is free. */
export class Pool {
  readonly #free: PooledConnection[]
  readonly #isMultiplexed: boolean
  readonly #waiting: ((connection: PooledConnection) => void)[] = []

  constructor(protocol: PoolProtocol, connections: readonly PooledConnection[]) {
    this.#free = [...connections]
    this.#isMultiplexed = protocol === 'http2'
  }

  /** @param isExpired whether the client has given up while waiting for a connection */
  async get(path: string, isExpired: () => boolean): Promise<Outcome> {
    const connection = this.#free.shift() ?? (await new Promise<PooledConnection>((take) => this.#waiting.push(take)))
    if (this.#isMultiplexed) this.#release(connection)
    const outcome: Outcome = isExpired() ? { ok: false, kind: 'timeout', host: null } : await connection.get(path)
    if (!this.#isMultiplexed) this.#release(connection)
    return outcome
  }

  #release(connection: PooledConnection): void {
    const take = this.#waiting.shift()
    if (take === undefined) this.#free.push(connection)
    else take(connection)
  }
}
