/** Saves the TLS handshakes of one `web` check's target, with a kept connection or a resumed session. */
import { connectVerdict, HANDSHAKE_EVERY_MS } from './check-basics.ts'
import { halfOpenCheck } from './half-open-check.ts'
import { HttpConnection, type Head, type HttpReply, type HttpRequest } from './http-get.ts'

/** A server that fails to resume a session may log an error each time. */
const RESUME_PAUSE_MS = 3_600_000

/** What remains of a full handshake. */
interface Handshake {
  connection: HttpConnection
  readonly isKept: boolean
  readonly isExpired: () => boolean
  readonly timer: NodeJS.Timeout
}

export class TlsReuse {
  /** By Host header, which a redirect may change. */
  readonly #handshakes = new Map<string, Handshake>()
  #mayKeep = false
  #resumesFromMs = -Infinity
  #releases = 0

  async get(request: HttpRequest, mayReuse: boolean): Promise<HttpReply> {
    const { host } = request
    const releases = this.#releases
    const known = mayReuse ? this.#handshakes.get(host) : undefined
    const reused = known?.isExpired() === false ? await this.#reuse(known, request) : undefined
    if (reused !== undefined) return reused
    this.#forget(host)
    const connection = new HttpConnection(request)
    const isKept = mayReuse && this.#mayKeep
    const reply = await connection.get(request, isKept ? 'keep' : 'head')
    this.#mayKeep = typeof reply.head === 'object' && isSafeToKeep(reply.head)
    if (mayReuse && isKept === this.#mayKeep && releases === this.#releases && !this.#handshakes.has(host)) {
      const timer = setTimeout(() => this.#forget(host), HANDSHAKE_EVERY_MS).unref()
      const isExpired = (): boolean => Date.now() >= (reply.presented?.certificate.validToMs ?? 0)
      this.#handshakes.set(host, { connection, isKept, isExpired, timer })
    } else connection.release()
    return reply
  }

  release(): void {
    this.#releases++
    for (const host of this.#handshakes.keys()) this.#forget(host)
  }

  /** @returns undefined if a full handshake must decide. A server may close an idle connection at any time. */
  async #reuse(known: Handshake, request: HttpRequest): Promise<HttpReply | undefined> {
    if (known.isKept) {
      // An open connection does not show that the port admits new ones.
      const { outcome } = await halfOpenCheck({ timeoutMs: 0 }, request.endpoints, request.port)
      if (outcome !== 'passed' || !known.connection.isIdle) return undefined
    } else if (performance.now() < this.#resumesFromMs) return undefined
    else known.connection = new HttpConnection(request, known.connection)
    const reply = await known.connection.get(request, known.isKept ? 'keep' : 'head')
    if (typeof reply.head === 'object' || reply.head === 'timeout' || request.signal.aborted) return reply
    if (reply.head === 'tls-failed' && !connectVerdict(reply.error))
      this.#resumesFromMs = performance.now() + RESUME_PAUSE_MS
    return undefined
  }

  #forget(host: string): void {
    const known = this.#handshakes.get(host)
    clearTimeout(known?.timer)
    known?.connection.release()
    this.#handshakes.delete(host)
  }
}

/**
 * Whether the server needs no worker for an idle connection, and closes it when it reloads or stops. A test of that
 * would already block other servers. Apache forwards its backend's name, but adds `Keep-Alive: max=`.
 */
function isSafeToKeep({ message }: Head): boolean {
  const { server = '', 'keep-alive': limits } = message?.headers ?? {}
  return /^(?:nginx|openresty|angie|caddy)\b/iu.test(String(server)) && !String(limits).includes('max=')
}
