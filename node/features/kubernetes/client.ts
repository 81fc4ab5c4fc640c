/**
 * A minimal client of the Kubernetes API: JSON requests and watch streams, authenticated as the pod's service account.
 * docs/design/kubernetes.md explains why the official client is not used.
 */
import { request as httpRequest, type IncomingMessage } from 'node:http'
import { request as httpsRequest } from 'node:https'
import { createInterface } from 'node:readline'
import { text } from 'node:stream/consumers'
import { setImmediate as nextTurn, setTimeout as sleep } from 'node:timers/promises'
import { readFile, rereading } from '../../../system/files/reads.ts'
import { endpointText } from '../../../gossip/endpoint.ts'
import type { Environment } from '../../base/config/config.ts'
import type { KubernetesConfig } from '../../base/config/kubernetes-keys.ts'
import { errnoOf, NodeError } from '../../base/errors.ts'
import { ListParser, type ListMetadata } from './list-parser.ts'

/** Maximum time without any data while a response is expected. */
const REQUEST_TIMEOUT_MS = 10_000
/** Idle time after which TCP keepalive checks whether the server of a watch is still there. */
const KEEPALIVE_MS = 15_000
/** Time after which a list or watch lets the event loop run. */
const TURN_MS = 10
const MESSAGE_CHARACTERS_MAX = 400
/** Limit for `Retry-After`, so that a faulty proxy cannot stop all updates for long. */
const RETRY_AFTER_MS_MAX = 300_000
/** Largest random extension of `Retry-After`, as a fraction, so that the nodes do not return together. */
const RETRY_AFTER_JITTER = 0.25

/** The fields of a Status object that matter. */
interface Status {
  code: number
  message: string
  details?: { retryAfterSeconds?: number }
}

/** A response with an error status, or an error event in a watch. */
export class ApiError extends Error {
  readonly status: number

  constructor(status: number, message: string) {
    super(`${message.slice(0, MESSAGE_CHARACTERS_MAX)} (HTTP ${status})`)
    this.status = status
  }
}

export function hasStatus(error: unknown, ...statuses: number[]): boolean {
  return error instanceof ApiError && statuses.includes(error.status)
}

/** Describes a failed request for a log line or warning, with a remedy if there is an obvious one. */
export function failureText(error: unknown): string {
  const { message } = error as Error
  if (hasStatus(error, 403)) return `${message}; restore the RBAC objects of the chart or manifest`
  if (hasStatus(error, 401)) return `${message}; the API server rejects the service account's token`
  return message || (errnoOf(error) ?? 'no response')
}

export interface WatchEvent<T> {
  type: 'ADDED' | 'MODIFIED' | 'DELETED' | 'BOOKMARK'
  object: T
}

export class ApiClient {
  /** The namespace of this pod. */
  readonly namespace: string
  readonly #server: string
  readonly #directory: string
  /** The kubelet rotates the token and the CA certificate, so they are read for every request. */
  readonly #credentials = rereading(() => ({
    token: this.#read('token'),
    ca: this.#server.startsWith('https:') ? this.#read('ca.crt') : undefined,
  }))
  readonly #closed = new AbortController()
  /** End of the pause that the server has asked for, by `kindOf` request. */
  readonly #notBeforeMs = new Map<string, number>()

  /** @throws NodeError E_CONFIG_INVALID if this is not a pod with a service account */
  constructor({ server, credentialsDirectory }: KubernetesConfig, env: Environment) {
    const { KUBERNETES_SERVICE_HOST: address, KUBERNETES_SERVICE_PORT: port = '443' } = env
    const remedy = 'install DPR with the Helm chart or the manifest, or remove the kubernetes section'
    if (server === undefined && !address)
      throw new NodeError('E_CONFIG_INVALID', 'neither kubernetes.server nor KUBERNETES_SERVICE_HOST is set', {
        remedy,
      })
    this.#server = server?.replace(/\/$/u, '') ?? `https://${endpointText({ address: address!, port: Number(port) })}`
    this.#directory = credentialsDirectory
    try {
      this.namespace = this.#read('namespace')
    } catch (cause) {
      throw new NodeError('E_CONFIG_INVALID', `no service account in ${credentialsDirectory}`, { cause, remedy })
    }
  }

  /** Aborted by `close`. */
  get closed(): AbortSignal {
    return this.#closed.signal
  }

  /** Cancels all requests and watches. */
  close(): void {
    this.#closed.abort()
  }

  /**
   * A PATCH is a JSON merge patch. After a `Retry-After`, requests of the same kind first wait for that time.
   * @throws ApiError, or a network error
   */
  async request<T>(method: 'GET' | 'POST' | 'PUT' | 'PATCH', path: string, body?: object): Promise<T> {
    return JSON.parse(await text(await this.#send(method, path, body))) as T
  }

  /** Gets one page of a list, and passes each object to `each`. @throws ApiError, or a network error */
  async list(path: string, each: (object: never) => void): Promise<ListMetadata> {
    const parser = new ListParser(each)
    for await (const chunk of inTurns<Buffer>(await this.#send('GET', path))) parser.push(chunk)
    return parser.end()
  }

  /**
   * Yields the events of a watch until the server ends it.
   * @param opened called when the server has accepted the watch
   * @throws ApiError, with status 410 if the resource version has expired; or a network error
   */
  async *watch<T>(path: string, timeoutSeconds: number, opened?: () => void): AsyncGenerator<WatchEvent<T>> {
    const query = `watch=true&allowWatchBookmarks=true&timeoutSeconds=${timeoutSeconds}`
    const response = await this.#send('GET', `${path}&${query}`)
    response.socket.setKeepAlive(true, KEEPALIVE_MS)
    response.socket.setTimeout(timeoutSeconds * 1_000 + REQUEST_TIMEOUT_MS)
    opened?.()
    try {
      for await (const line of inTurns(createInterface({ input: response }))) {
        const event = JSON.parse(line) as WatchEvent<T> | { type: 'ERROR'; object: Status }
        if (event.type === 'ERROR') {
          this.#pause(kindOf('GET', path), event.object.details?.retryAfterSeconds)
          throw new ApiError(event.object.code, event.object.message)
        }
        yield event
      }
    } finally {
      response.destroy()
    }
  }

  async #send(method: string, path: string, body?: object): Promise<IncomingMessage> {
    const kind = kindOf(method, path)
    const waitMs = (this.#notBeforeMs.get(kind) ?? 0) - performance.now()
    if (waitMs > 0) await sleep(waitMs, undefined, { signal: this.closed })
    const { token, ca } = await this.#credentials()
    const isTls = ca !== undefined
    const options = {
      method,
      ...(isTls && { ca }),
      headers: {
        authorization: `Bearer ${token}`,
        accept: 'application/json',
        'content-type': method === 'PATCH' ? 'application/merge-patch+json' : 'application/json',
        'user-agent': 'dpr',
      },
      timeout: REQUEST_TIMEOUT_MS,
      signal: this.closed,
    }
    const response = await new Promise<IncomingMessage>((resolve, reject) => {
      const request = (isTls ? httpsRequest : httpRequest)(`${this.#server}${path}`, options, resolve)
      request.on('timeout', () => request.destroy(new Error(`${this.#server} does not respond`)))
      request.on('error', reject)
      request.end(body && JSON.stringify(body))
    })
    if (response.statusCode! < 300) return response
    this.#pause(kind, secondsOf(response.headers['retry-after']))
    throw new ApiError(response.statusCode!, messageOf(await text(response)))
  }

  #pause(kind: string, seconds = 0): void {
    if (!(seconds > 0)) return
    const pauseMs = Math.min(seconds * 1_000, RETRY_AFTER_MS_MAX) * (1 + RETRY_AFTER_JITTER * Math.random())
    this.#notBeforeMs.set(kind, Math.max(performance.now() + pauseMs, this.#notBeforeMs.get(kind) ?? 0))
  }

  #read(name: string): string {
    return String(readFile(`${this.#directory}/${name}`, Infinity).bytes ?? '').trim()
  }
}

/** Buffered items would otherwise all be handled before any timer or socket. */
async function* inTurns<T>(items: AsyncIterable<T>): AsyncGenerator<T> {
  let busyMs = 0
  for await (const item of items) {
    const startedMs = performance.now()
    yield item
    busyMs += performance.now() - startedMs
    if (busyMs < TURN_MS) continue
    busyMs = 0
    await nextTurn()
  }
}

/** Reads count by path. Writes count by method, because each Service has its own path. */
function kindOf(method: string, path: string): string {
  return method === 'GET' ? path.split('?', 1)[0]! : method
}

/** Parses `Retry-After`, a number of seconds or a date (RFC 9110, 10.2.3). Returns NaN for anything else. */
function secondsOf(header = ''): number {
  return /^\d+$/u.test(header) ? Number(header) : (Date.parse(header) - Date.now()) / 1_000
}

/** Returns the message of a Status object. A proxy may respond with something else. */
function messageOf(body: string): string {
  try {
    const { message } = JSON.parse(body) as { message?: unknown }
    return typeof message === 'string' ? message : body.trim()
  } catch {
    return body.trim()
  }
}
