/**
 * The control API server: HTTP over a Unix socket that only the daemon's user may open. GET requests read state; POST
 * requests perform actions and take a JSON object. routes.ts defines the routes, and *-api.ts the response types.
 * Limits on connections, sizes and times protect the daemon from misbehaving clients.
 */
import type { BigIntStats } from 'node:fs'
import { lstat, rm } from 'node:fs/promises'
import { connect } from 'node:net'
import { finished } from 'node:stream/promises'
import {
  fastify,
  type FastifyInstance,
  type FastifyReply,
  type FastifyRequest,
  type onRequestAsyncHookHandler,
} from 'fastify'
import { listenPrivately, type PrivateSocket } from '../files/private-socket.ts'
import { isErrorCode, type ErrorCode } from '../../base/error-codes.ts'
import { errnoOf, messageOf, NodeError, problemsOf } from '../../base/errors.ts'
import type { QueryParams, Routes, HttpServer } from '../servers.ts'

const REQUEST_MS_MAX = 5_000
const IDLE_MS_MAX = 1_000
const CONNECTIONS_MAX = 64
const BODY_BYTES_MAX = 1_024
const METHODS = ['GET', 'HEAD', 'POST', 'PUT', 'PATCH', 'DELETE', 'OPTIONS']
/**
 * Streaming routes, which do not support HEAD. A HEAD request would open a stream that is never read and therefore
 * never closed.
 */
const WITHOUT_HEAD: readonly string[] = ['/v1/events', '/v1/trace', '/v1/cluster/events', '/v1/cluster/live', '/live']
const HEADER_BYTES_MAX = 8_192
/**
 * Connect timeout when testing whether a daemon listens on an existing socket. It can be short, because even a busy
 * daemon accepts connections immediately.
 */
const PROBE_MS = 1_000

/** HTTP status codes for client errors and temporary errors. All other errors return 500. */
const REFUSALS: Readonly<Partial<Record<ErrorCode, number>>> = {
  E_USAGE: 400,
  E_CONFIG_MISSING: 400,
  E_CONFIG_INVALID: 400,
  E_CLUSTER_KEY_MISSING: 400,
  E_CLUSTER_KEY_INVALID: 400,
  E_CLUSTER_KEY_EXPOSED: 400,
  E_GOSSIP_FACTS: 400,
  E_GOSSIP_SETTING: 400,
  E_BAN_REFUSED: 400,
  E_OPERATOR_KEY: 400,
  E_DOCUMENT_REFUSED: 409,
  E_BANS_FULL: 409,
  E_CHECK_UNVERIFIED: 409,
  E_DRAIN_LAST: 409,
  E_DEPLOY_BLOCKED: 409,
  E_DEPLOY_BUSY: 409,
  E_DEPLOY_CANCELED: 409,
  E_PEER_RESTARTING: 409,
  E_POLICY_DISTURBS: 409,
  E_STOPPING: 409,
  E_DEPLOY_NO_MAJORITY: 503,
  E_FILE_UNWRITABLE: 503,
  E_CONTROL_FAILED: 503,
}

/**
 * `start` throws NodeError E_ALREADY_RUNNING if another process listens on the socket, E_FILE_UNWRITABLE or
 * E_FILE_EXISTS. `stop` removes the socket file, unless another process has replaced it.
 */
export function createControlServer(socketPath: string, routes: Routes): HttpServer {
  const app = createApp(routes)
  let socket: PrivateSocket | undefined
  let stopped: Promise<void> | undefined
  return {
    async start() {
      await refuseLiveSocket(socketPath)
      socket = await bind(app, socketPath)
    },
    stop() {
      const stopOnce = async (): Promise<void> => {
        await app.close()
        socket?.release()
        if (socket !== undefined && (await statsOf(socketPath))?.ino === socket.inode)
          await rm(socketPath, { force: true })
      }
      stopped ??= stopOnce()
      return stopped
    },
  }
}

/**
 * Creates the HTTP server for the routes.
 * @param guard runs first for each request; if it sends a response, the route is skipped
 */
export function createApp(routes: Routes, guard?: onRequestAsyncHookHandler): FastifyInstance {
  const app = fastify({
    logger: false,
    bodyLimit: BODY_BYTES_MAX,
    requestTimeout: REQUEST_MS_MAX,
    connectionTimeout: REQUEST_MS_MAX,
    keepAliveTimeout: IDLE_MS_MAX,
    forceCloseConnections: true,
    schemaController: { compilersFactory: { buildValidator: noSchemas, buildSerializer: noSchemas } },
    http: { maxHeaderSize: HEADER_BYTES_MAX, headersTimeout: REQUEST_MS_MAX, connectionsCheckingInterval: IDLE_MS_MAX },
  })
  app.server.maxConnections = CONNECTIONS_MAX
  if (guard !== undefined) app.addHook('onRequest', guard)
  for (const [url, { get, post, postMsMax, bodyBytesMax: bodyLimit = BODY_BYTES_MAX }] of Object.entries(routes)) {
    if (get !== undefined)
      app.get(url, { exposeHeadRoute: hasHead(url) }, async (request, reply) =>
        reply.send(await get(paramsOf(request.query), reply)),
      )
    if (post !== undefined)
      app.post(url, { bodyLimit }, async (request, reply) => {
        if (postMsMax !== undefined) request.socket.setTimeout(postMsMax)
        return reply.send(await post(bodyOf(request.body)))
      })
    const understood = [
      ...(get === undefined ? [] : ['GET']),
      ...(get !== undefined && hasHead(url) ? ['HEAD'] : []),
      ...(post === undefined ? [] : ['POST']),
    ]
    const refuse = refuseMethod(understood)
    app.route({
      method: METHODS.filter((method) => !understood.includes(method)),
      url,
      // Reject in `onRequest`, so that the client gets a 405 even if the body is invalid too.
      onRequest: refuse,
      handler: refuse,
    })
  }
  app.setNotFoundHandler((request, reply) =>
    reply.code(404).send({
      error: 'not found',
      message: `${request.method} ${request.url}: unknown route; available routes: ${Object.keys(routes).join(', ')}`,
    }),
  )
  app.setErrorHandler(async (error, request, reply) => {
    reply.type('application/json')
    const coded = errnoOf(error)
    // Return the error code and remedy, so that the CLI can print the remedy and exit with the matching code.
    if (error instanceof Error && isErrorCode(coded) && coded !== 'E_INTERNAL') {
      const problems = problemsOf(error)
      const { message } = error
      const { remedy } = problems[0]!
      return reply.code(REFUSALS[coded] ?? 500).send({ error: 'refused', code: coded, message, remedy, problems })
    }
    const statusCode = error instanceof Error && 'statusCode' in error ? Number(error.statusCode) : 500
    const code = statusCode >= 400 && statusCode < 500 ? statusCode : 500
    if (code === 413) await discardBody(request)
    const message = messageOf(error) + (code === 413 ? `: the limit is ${request.routeOptions.bodyLimit} bytes` : '')
    return reply.code(code).send({ error: code === 500 ? 'internal error' : 'bad request', message })
  })
  return app
}

/** A client that is still sending would otherwise see a broken pipe instead of the response. */
function discardBody({ raw }: FastifyRequest): Promise<void> {
  return finished(raw.resume()).catch(() => undefined)
}

function hasHead(url: string): boolean {
  return !WITHOUT_HEAD.includes(url)
}

/** Reads the query parameters. A repeated parameter is an error. */
function paramsOf(query: unknown): QueryParams {
  const params: Record<string, string> = {}
  for (const [name, value] of Object.entries(query as Record<string, unknown>)) {
    if (typeof value !== 'string')
      throw new NodeError('E_USAGE', `${name} is given twice`, { remedy: 'specify it only once' })
    params[name] = value
  }
  return params
}

/** Reads the JSON request body. A missing body is treated as an empty object. */
function bodyOf(body: unknown): Readonly<Record<string, unknown>> {
  if (body === undefined || body === null) return {}
  if (typeof body === 'object' && !Array.isArray(body)) return { ...body }
  throw new NodeError('E_USAGE', 'the request body is not a JSON object', {
    remedy: 'send a JSON object or an empty body',
  })
}

function refuseMethod(understood: readonly string[]) {
  const named = understood.filter((method) => method !== 'HEAD').join(' and ')
  return async (request: FastifyRequest, reply: FastifyReply): Promise<FastifyReply> =>
    reply
      .code(405)
      .header('allow', understood.join(', '))
      .send({
        error: 'method not allowed',
        message: `${request.method} ${request.url}: this route supports only ${named}`,
      })
}

async function bind(app: FastifyInstance, socketPath: string): Promise<PrivateSocket> {
  try {
    return await listenPrivately(socketPath, (path) => app.listen({ path }))
  } catch (error) {
    if (error instanceof NodeError) throw error
    const errno = errnoOf(error) ?? 'error'
    throw new NodeError('E_FILE_UNWRITABLE', `cannot create the control socket ${socketPath} (${errno})`, {
      cause: error,
    })
  }
}

/**
 * Throws if a process is listening on the socket, or if the path is not a socket. This keeps a second daemon from
 * replacing the socket of a running daemon.
 */
async function refuseLiveSocket(socketPath: string): Promise<void> {
  const present = await statsOf(socketPath)
  if (present === undefined) return
  if (!present.isSocket()) {
    throw new NodeError('E_FILE_EXISTS', `${socketPath} exists and is not a socket`, {
      remedy: 'move it away, or choose another runtimeDirectory',
    })
  }
  if (await answers(socketPath)) {
    throw new NodeError('E_ALREADY_RUNNING', `a daemon is already listening on ${socketPath}`, {
      remedy: `use it (dpr status --socket ${socketPath}), stop it first, or choose another runtimeDirectory`,
    })
  }
}

/** Whether a process is listening on the socket. Also returns true if the connection attempt times out. */
function answers(socketPath: string): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect({ path: socketPath })
    const settle = (live: boolean): void => {
      socket.destroy()
      resolve(live)
    }
    socket.setTimeout(PROBE_MS, () => settle(true))
    socket.once('connect', () => settle(true))
    socket.once('error', (error) => settle(!['ECONNREFUSED', 'ENOENT'].includes(errnoOf(error) ?? '')))
  })
}

/**
 * Calls lstat.
 * @returns undefined on any error, because the later attempt to bind the socket reports the cause
 */
function statsOf(path: string): Promise<BigIntStats | undefined> {
  return lstat(path, { bigint: true }).catch(() => undefined)
}

/** Keeps Fastify from loading its JSON Schema compilers, which take memory and which no route uses. */
function noSchemas(): never {
  throw new Error('routes validate their own input, and must not have a Fastify schema')
}
