/**
 * A loopback server with the three operations of Cloudflare's API v4 that DPR uses. It enforces the parameters, bodies
 * and limits in Cloudflare's API reference, and rejects everything else.
 */
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { createServer, type IncomingMessage } from 'node:http'
import type { AddressInfo } from 'node:net'
import { text } from 'node:stream/consumers'
import { z } from 'zod'

export const TOKEN = 'a-token-that-may-edit-the-zone-0123456789'
export const READ_TOKEN = 'a-token-that-may-only-read-it-0123456789'
export const ZONE_ID = '023e105f4ecef8ad9ca31a8372d0c353'
/** Limit of the Free plan. */
const BATCH_MAX = 200
/** The server may return smaller pages than requested. */
const PAGE_MAX = 100

const id = z.string().max(32)
const page = z.coerce.number().int().min(1).default(1)
const zonesQuery = z.strictObject({ name: z.string().max(253), page })
const recordsQuery = z.strictObject({
  'name.exact': z.string().optional(),
  page,
  per_page: z.coerce.number().int().min(1).max(5_000_000).default(100),
})
const fields = {
  name: z.string().min(1).max(255),
  ttl: z.union([z.literal(1), z.int().min(60).max(86_400)]),
  proxied: z.boolean().optional(),
}
const a = z.strictObject({ ...fields, type: z.literal('A'), content: z.ipv4() })
const aaaa = z.strictObject({ ...fields, type: z.literal('AAAA'), content: z.ipv6() })
const batchBody = z.strictObject({
  deletes: z.array(z.strictObject({ id })).default([]),
  patches: z
    .array(z.union([a.partial({ content: true }).extend({ id }), aaaa.partial({ content: true }).extend({ id })]))
    .default([]),
  posts: z.array(z.union([a, aaaa])).default([]),
})

export interface StoredRecord {
  id: string
  name: string
  type: string
  content: string
  ttl: number
  proxied: boolean
  comment?: string
}

interface Failure {
  status: number
  code: number
  message: string
  headers?: Record<string, string>
}

function fail(status: number, code: number, message: string): never {
  throw Object.assign(new Error(message), { status, code })
}

export class CloudflareServer {
  records: StoredRecord[] = []
  requests = 0
  /** RRsets that a batch has left without a record, if only between its deletions and its additions. */
  emptied: string[] = []
  /** Called after each applied batch. */
  afterBatch: () => void = () => undefined
  /** Response to every request, if set. */
  failure: Failure | undefined
  url = ''
  readonly #server = createServer((request, response) => {
    const send = (status: number, body: object, headers = {}) =>
      void response.writeHead(status, { 'content-type': 'application/json', ...headers }).end(JSON.stringify(body))
    const refuse = ({ status = 400, code = 9_207, message, headers }: Partial<Failure>) =>
      send(status, { success: false, errors: [{ code, message }], messages: [], result: null }, headers)
    this.requests++
    if (this.failure !== undefined) refuse(this.failure)
    else this.#answer(request).then((body) => send(200, { success: true, errors: [], messages: [], ...body }), refuse)
  })

  async start(): Promise<void> {
    await once(this.#server.listen(0, '127.0.0.1'), 'listening')
    this.url = `http://127.0.0.1:${(this.#server.address() as AddressInfo).port}/client/v4`
  }

  stop(): void {
    this.#server.close().closeAllConnections()
  }

  add(name: string, type: string, content: string, rest: Partial<StoredRecord> = {}): void {
    this.records.push({ id: randomBytes(16).toString('hex'), name, type, content, ttl: 300, proxied: false, ...rest })
  }

  async #answer(request: IncomingMessage): Promise<object> {
    const { pathname, searchParams } = new URL(request.url!, this.url)
    const query = Object.fromEntries(searchParams)
    const token = request.headers.authorization?.replace('Bearer ', '')
    if (token !== TOKEN && token !== READ_TOKEN) fail(403, 9_109, `Invalid access token ${token}`)
    switch (`${request.method} ${pathname.replace('/client/v4', '')}`) {
      case 'GET /zones': {
        const { name } = zonesQuery.parse(query)
        return { result: name === 'example.org' ? [{ id: ZONE_ID, name, status: 'active' }] : [], result_info: {} }
      }
      case `GET /zones/${ZONE_ID}/dns_records`: {
        const { 'name.exact': name, page: number, per_page: wanted } = recordsQuery.parse(query)
        const size = Math.min(wanted, PAGE_MAX)
        const all = this.records.filter((record) => name === undefined || record.name === name)
        const result = all.slice((number - 1) * size, number * size)
        return { result, result_info: { page: number, per_page: size, count: result.length, total_count: all.length } }
      }
      case `POST /zones/${ZONE_ID}/dns_records/batch`:
        if (token !== TOKEN) fail(403, 10_000, 'Authentication error')
        return this.#batch(batchBody.parse(JSON.parse(await text(request))))
      default:
        return fail(404, 7_003, 'Could not route to this path')
    }
  }

  /** Applies deletes, patches and posts in this order, in one transaction. Name servers see each step. */
  #batch({ deletes, patches, posts }: z.output<typeof batchBody>): object {
    if (deletes.length + patches.length + posts.length > BATCH_MAX) fail(400, 81_045, 'Batch is too large')
    const before = this.records
    const indexOf = (wanted: string): number => {
      const index = this.records.findIndex((record) => record.id === wanted)
      return index < 0 ? fail(404, 81_044, 'Record does not exist.') : index
    }
    this.records = [...before]
    const emptied: string[] = []
    try {
      for (const one of deletes) {
        const { name, type } = this.records.splice(indexOf(one.id), 1)[0]!
        if (!this.records.some((other) => other.name === name && other.type === type)) emptied.push(`${name} ${type}`)
      }
      for (const patch of patches)
        Object.assign(this.records, { [indexOf(patch.id)]: { ...this.records[indexOf(patch.id)], ...patch } })
      for (const { name, type, content, ttl, proxied = false } of posts) {
        const others = this.records.filter((record) => record.name === name)
        if (others.some((other) => other.type === 'CNAME')) fail(400, 81_054, 'A CNAME record with that host exists.')
        if (others.some((other) => other.content === content)) fail(400, 81_058, 'An identical record already exists.')
        this.add(name, type, content, { ttl: proxied ? 1 : ttl, proxied })
      }
    } catch (error) {
      this.records = before
      throw error
    }
    this.emptied.push(...emptied)
    const result = { posts: this.records.slice(this.records.length - posts.length) }
    this.afterBatch()
    return { result }
  }
}
