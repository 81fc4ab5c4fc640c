/**
 * Access control for the console. A malicious site can make a browser send requests to this address, directly (CSRF) or
 * through DNS rebinding. A request must therefore have a known Host header and come from the console's own origin. Does
 * no I/O.
 */
import { timingSafeEqual } from 'node:crypto'
import type { IncomingHttpHeaders } from 'node:http'

/**
 * Custom header that shows that a request comes from the console's own page. A page from any other origin, including
 * another port, can send the header only after a CORS preflight, which this server never approves.
 */
const PAGE_HEADER = 'dpr-page'
/** Header in which the reverse proxy sends its secret. */
export const PROXY_HEADER = 'DPR-Proxy-Secret'

export interface GateOptions {
  /** Listen address of the console: `a.b.c.d:port`. */
  listen: string
  /** Host names of the console, with or without port. */
  names: readonly string[]
  /** Required bearer token; undefined if a reverse proxy authenticates users. */
  token: string | undefined
  /**
   * The reverse proxy's secret, used if there is no token. The secret is required only for actions such as draining, so
   * any local user can read the cluster data.
   */
  proxySecret?: string | undefined
}

/** Type of access: static files without cluster data (`page`), reading cluster data (`look`), or an action (`act`). */
export type AccessType = 'page' | 'look' | 'act'

export interface Rejection {
  statusCode: 401 | 403
  message: string
}

export class Gate {
  readonly #names: ReadonlySet<string>
  readonly #token: Uint8Array | undefined
  readonly #proxySecret: Uint8Array | undefined

  constructor({ listen, names, token, proxySecret }: GateOptions) {
    this.#names = new Set([hostOf(listen), 'localhost', '127.0.0.1', ...names.map(hostOf)])
    this.#token = token === undefined ? undefined : Buffer.from(`Bearer ${token}`)
    this.#proxySecret = proxySecret === undefined ? undefined : Buffer.from(proxySecret)
  }

  rejection(headers: IncomingHttpHeaders, accessType: AccessType): Rejection | undefined {
    const { host, origin, authorization } = headers
    if (host === undefined || !this.#names.has(hostOf(host))) {
      const message = `host name ${host ?? '(missing)'} is not allowed for this console: if it is yours, add it to console.names`
      return { statusCode: 403, message }
    }
    if (accessType === 'page') return undefined
    // `Origin` must match `Host`, including the port. Proxies often strip the port from `Host`, so a match without the
    // port is accepted if the request has `PAGE_HEADER`.
    const isOwn =
      originHost(origin) === host.toLowerCase() ||
      (headers[PAGE_HEADER] !== undefined && hostOf(originHost(origin)) === hostOf(host))
    if (origin !== undefined && !isOwn) {
      return { statusCode: 403, message: `cross-origin requests from ${origin} are not allowed` }
    }
    if (this.#token === undefined) {
      if (accessType === 'look' || this.isFromProxy(headers)) return undefined
      const message =
        `the ${PROXY_HEADER} header is missing or wrong, so the request may have bypassed the proxy: ` +
        "run dpr console on this node to see the line to add to the proxy's configuration"
      return { statusCode: 403, message }
    }
    if (isSame(authorization, this.#token)) return undefined
    const what =
      authorization === undefined || authorization === 'Bearer ' ? 'a token is required' : 'the token is invalid'
    return { statusCode: 401, message: `${what}: run dpr console on the node that serves this page to get the token` }
  }

  /** Whether the request came through the proxy. Requests that bypass the proxy are unauthenticated. */
  isFromProxy(headers: IncomingHttpHeaders): boolean {
    return this.#proxySecret !== undefined && isSame(headers[PROXY_HEADER.toLowerCase()], this.#proxySecret)
  }
}

function isSame(text: string | string[] | undefined, secret: Uint8Array): boolean {
  const given = Buffer.from(String(text))
  return given.length === secret.length && timingSafeEqual(given, secret)
}

/** Strips the port from `h1.example:9601`. */
function hostOf(text: string): string {
  return text.replace(/:\d+$/u, '').toLowerCase()
}

/** Returns an origin's host, or '' for the opaque origin `null`. */
function originHost(origin = ''): string {
  return URL.canParse(origin) ? new URL(origin).host : ''
}
