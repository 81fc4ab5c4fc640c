/** A Kubernetes API server on the loopback interface: paged lists, watches, and writes with optimistic locking. */
import { once } from 'node:events'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http'
import type { AddressInfo } from 'node:net'
import { tmpdir } from 'node:os'
import { text } from 'node:stream/consumers'
import { onTestFinished } from 'vitest'
import { ApiClient } from '../../../../node/features/kubernetes/client.ts'
import { Reflector, type ReflectorOptions } from '../../../../node/features/kubernetes/reflector.ts'
import { untilPasses } from '../../../patience.ts'
import { configOf } from './fixtures.ts'

export interface Stored {
  metadata: { namespace?: string; name?: string; resourceVersion?: string }
  [field: string]: unknown
}

export const SERVICES = '/api/v1/namespaces/shop/services'
const SETTINGS = configOf().kubernetes
/** A server may return fewer objects than the client's limit. */
const PAGE_ITEMS = 2

export function refuse(response: ServerResponse, code: number, message: string): void {
  response.writeHead(code).end(JSON.stringify({ kind: 'Status', metadata: {}, code, message }))
}

export class FakeApiServer {
  /** The service account's files. */
  readonly directory = mkdtempSync(`${tmpdir()}/dpr-api-`)
  /** The objects by path. */
  readonly objects = new Map<string, Stored>()
  /** The method and URL of each request. */
  readonly requests: string[] = []
  /** The bodies of all POST requests. */
  readonly posted: Stored[] = []
  /** The open watches, with the paths of their collections. */
  readonly watches = new Map<ServerResponse, string>()
  /** Handlers that replace the server for requests whose method and URL match. */
  readonly faults = new Map<RegExp, (response: ServerResponse) => void>()
  token = 'first'
  readonly #history: { path: string; line: string }[] = []
  readonly #server = createServer((request, response) => void this.#handle(request, response).catch(() => undefined))

  /** Starts a server that stops when the test ends. */
  static async start(): Promise<FakeApiServer> {
    const api = new FakeApiServer()
    onTestFinished(() => {
      api.#server.close().closeAllConnections()
      rmSync(api.directory, { recursive: true })
    })
    writeFileSync(`${api.directory}/namespace`, 'shop\n')
    writeFileSync(`${api.directory}/token`, api.token)
    await once(api.#server.listen(0, '127.0.0.1'), 'listening')
    return api
  }

  client(): ApiClient {
    const server = `http://127.0.0.1:${(this.#server.address() as AddressInfo).port}/`
    const client = new ApiClient({ ...SETTINGS, server, credentialsDirectory: this.directory }, {})
    onTestFinished(() => client.close())
    return client
  }

  /** Runs a reflector with its own client, and resolves after its first list. */
  async reflect<Raw extends object, Item>(
    options: Pick<ReflectorOptions<Raw, Item>, 'path' | 'reduce'> & Partial<ReflectorOptions<Raw, Item>>,
  ): Promise<Reflector<Raw, Item>> {
    const listed = Promise.withResolvers<void>()
    const changed = (): void => {
      listed.resolve()
      options.changed?.()
    }
    const reflector = new Reflector({ client: this.client(), failed: () => undefined, ...options, changed })
    void reflector.run()
    await listed.promise
    return reflector
  }

  /** Stores or deletes an object under a new resource version, and notifies the watches. */
  write(path: string, fields: Partial<Stored>, type: 'MODIFIED' | 'DELETED' = 'MODIFIED'): Stored {
    const identity = {
      namespace: 'shop',
      name: path.split('/').at(-1)!,
      resourceVersion: `${this.#history.length + 1}`,
    }
    const object = { ...fields, metadata: { ...fields.metadata, ...identity } }
    if (type === 'DELETED') this.objects.delete(path)
    else this.objects.set(path, object)
    const line = `${JSON.stringify({ type, object })}\n`
    this.#history.push({ path, line })
    for (const [response, collection] of this.watches) if (path.startsWith(collection)) response.write(line)
    return object
  }

  async #handle(request: IncomingMessage, response: ServerResponse): Promise<void> {
    const { method, url, headers } = request
    const body = JSON.parse((await text(request)) || '{}') as Stored
    this.requests.push(`${method} ${url}`)
    for (const [pattern, handle] of this.faults) if (pattern.test(`${method} ${url}`)) return handle(response)
    if (headers.authorization !== `Bearer ${this.token}`) return refuse(response, 401, 'Unauthorized')
    const { pathname, searchParams: query } = new URL(url!, 'http://127.0.0.1')
    const reply = (value: object): void => void response.end(JSON.stringify(value))
    if (query.has('watch')) return this.#watch(response, pathname, Number(query.get('resourceVersion')))
    if (query.has('limit') || query.has('fieldSelector'))
      return reply(this.#page(pathname, Number(query.get('continue'))))
    if (method === 'POST') {
      this.posted.push(body)
      return reply(body)
    }
    const path = pathname.replace(/\/status$/u, '')
    const stored = this.objects.get(path)
    // Like the API server, create a Lease on update, and allow no unconditional update of one.
    if (method === 'PUT' && path.includes('/leases/') && body.metadata.resourceVersion === undefined)
      return stored === undefined ? reply(this.write(path, body)) : refuse(response, 422, 'must be specified')
    if (stored === undefined) return refuse(response, 404, `${path} not found`)
    if (method === 'GET') return reply(stored)
    const { resourceVersion = stored.metadata.resourceVersion } = body.metadata ?? {}
    if (resourceVersion !== stored.metadata.resourceVersion)
      return refuse(response, 409, 'the object has been modified')
    if (method === 'PUT') return reply(this.write(path, body))
    if (headers['content-type'] !== 'application/merge-patch+json') return refuse(response, 415, 'unknown patch type')
    reply(this.write(path, { ...stored, status: body['status'] }))
  }

  #page(collection: string, from: number): object {
    const all = [...this.objects].flatMap(([path, object]) => (path.startsWith(collection) ? object : []))
    const to = from + PAGE_ITEMS
    const metadata = { resourceVersion: `${this.#history.length}`, continue: to < all.length ? `${to}` : '' }
    return { metadata, items: all.length > 0 ? all.slice(from, to) : null }
  }

  #watch(response: ServerResponse, collection: string, since: number): void {
    response.flushHeaders()
    for (const { path, line } of this.#history.slice(since)) if (path.startsWith(collection)) response.write(line)
    this.watches.set(response, collection)
    response.on('close', () => this.watches.delete(response))
  }

  /** Waits for a watch, and returns its response. The server sends it no further events. */
  async takeWatch(): Promise<ServerResponse> {
    const response = await untilPasses(() => {
      const [first] = this.watches.keys()
      if (first === undefined) throw new Error('no watch is open')
      return first
    })
    this.watches.delete(response)
    return response
  }
}
