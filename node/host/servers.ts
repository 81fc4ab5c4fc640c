/** The listeners that serve the daemon's HTTP routes. */
import type { onRequestAsyncHookHandler } from 'fastify'

/** Raw parameter values by name; undefined if absent. */
export type QueryParams = Readonly<Record<string, string | undefined>>

export interface RouteReply {
  type(contentType: string): unknown
}

/** Handlers of one route. They throw errors with a code from error-codes.ts; any other exception is a bug. */
export interface Route {
  /** @param params the query parameters */
  get?: (params: QueryParams, reply: RouteReply) => unknown
  /** @param body the JSON request body; `{}` if there is none */
  post?: (body: Readonly<Record<string, unknown>>) => unknown
  /** Maximum size of the request body, if it is not the default. */
  bodyBytesMax?: number
  /** Time that `post` may take, if it is more than the default. */
  postMsMax?: number
}

export type Routes = Readonly<Record<string, Route>>

export interface MetricsText {
  contentType: string
  text(): Promise<string>
}

export interface HttpServer {
  /** @throws NodeError if the server cannot listen */
  start(): Promise<void>
  /** Closes the open requests too. Idempotent. */
  stop(): Promise<void>
}

/** Each function creates a server without starting it. `listen` has the format of `endpointText`. */
export interface HostServers {
  /** The control API, on a Unix socket that only the daemon's user may open. */
  readonly control: (socketPath: string, routes: Routes) => HttpServer
  readonly metrics: (listen: string, metrics: MetricsText) => HttpServer
  /** @param guard runs first for each request; if it sends a response, the route is skipped */
  readonly console: (listen: string, routes: Routes, guard: onRequestAsyncHookHandler) => HttpServer
}
