/**
 * DNS records at Cloudflare, through the official SDK. Cloudflare stores each address as a separate record with an id,
 * and applies a batch of changes in one transaction.
 *
 * A batch fails if it names an id that no longer exists. Every batch that deletes records also patches a record that
 * stays, so two concurrent updaters cannot delete each other's remaining records.
 *
 * Cloudflare executes a batch's deletions before its additions, and its name servers receive these changes one by one.
 * A batch therefore deletes records only if an earlier batch or read has shown a record that stays.
 */
import { APIError } from 'cloudflare/core/error'
import {
  BaseRecords,
  type ARecord,
  type AAAARecord,
  type RecordBatchParams,
  type RecordBatchResponse,
} from 'cloudflare/resources/dns/records'
import { BaseZones } from 'cloudflare/resources/zones/zones'
import { createClient } from 'cloudflare/tree-shakable'
import { z } from 'zod'
import { rereading } from '../../../system/files/reads.ts'
import { canonicalIp } from '../../base/config/ip.ts'
import { NodeError } from '../../base/errors.ts'
import { readToken } from '../provider-api/credentials.ts'
import { errorDetail, RateLimited, serverFailure, unreachable } from '../provider-api/errors.ts'
import {
  ADDRESS_TYPES,
  cnameConflict,
  RecordConflict,
  type ReadableProvider,
  type RecordChange,
  type Records,
} from './provider.ts'
import {
  CLOUDFLARE_TOKEN,
  isValidValue,
  REQUEST_TIMEOUT_MS,
  tooManyRecords,
  zoneCandidates,
  zoneNotFound,
  type ApiSettings,
} from './api.ts'

const PROVIDER = 'Cloudflare'
const ENDPOINT = 'https://api.cloudflare.com/client/v4'
/** Minimum TTL on all plans except Enterprise. */
const TTL_SECONDS_MIN = 60
/** The only TTL that a proxied record can have. It means "automatic". */
const TTL_PROXIED = 1
const PAGE_RECORDS = 500
/** A name with more pages of records is not a name that DPR should manage. */
const PAGES_MAX = 8
/** Maximum changes per batch on the Free plan. */
const BATCH_CHANGES_MAX = 200
/** Pause after status 429 without a Retry-After header. Cloudflare blocks a user for five minutes. */
const BLOCKED_MS = 300_000
/** Error codes: the record does not exist, or an identical record already exists. */
const CONFLICT_CODES = new Set([81_044, 81_057, 81_058])
/** Error codes for malformed or unknown tokens, which come with status 400. */
const TOKEN_CODES = new Set([6_003, 6_111, 9_106, 9_109, 10_000])
const UNUSED_ID = '0'.repeat(32)

// The fields that DPR interprets. The SDK does not enforce their types.
const recordFields = z
  .object({ id: z.string(), type: z.string(), ttl: z.number(), content: z.unknown().optional() })
  .refine(({ type, content }) => isValidValue(type, content))
const recordPage = z.object({
  result: z.array(recordFields),
  result_info: z.object({ per_page: z.number().nullish() }),
})
const zonePage = z.object({ result: z.array(z.object({ id: z.string() })) })
const batchResult = z.object({ posts: z.array(z.object({ id: z.string() })).nullish() })
const reasons = z.array(z.object({ code: z.number(), message: z.string() }).partial())

type StoredRecord = Pick<ARecord | AAAARecord, 'name' | 'type' | 'ttl'> & {
  id: string
  address: string
  proxied: boolean
}
type PatchedRecord = Pick<StoredRecord, 'id' | 'name' | 'type' | 'proxied'>
type Batch = Omit<RecordBatchParams, 'zone_id'>
type Client = ReturnType<typeof clientOf>

function clientOf(apiToken: string, baseURL: string, canceled: AbortSignal) {
  // The SDK's own timeout does not cover the response body, and it takes any other content for an empty list.
  const fetchJson: typeof fetch = async (url, init) => {
    const signal = AbortSignal.any([canceled, AbortSignal.timeout(REQUEST_TIMEOUT_MS)])
    const response = await fetch(url, { ...init, signal })
    if (response.ok && response.headers.get('content-type')?.includes('json') !== true) throw new Error('not JSON')
    return response
  }
  // The null values keep the SDK from taking other credentials from the environment.
  const others = { apiKey: null, apiEmail: null, userServiceKey: null }
  const options = { apiToken, baseURL, fetch: fetchJson, maxRetries: 0, logLevel: 'off' } as const
  return createClient({ resources: [BaseRecords, BaseZones], ...options, ...others })
}

export class CloudflareProvider implements ReadableProvider {
  readonly ttlSeconds: number
  readonly #settings: ApiSettings
  readonly #readToken = rereading(() => readToken(this.#settings.keyFile, CLOUDFLARE_TOKEN))
  #zoneId: string | undefined
  /** The records of the latest `read`. */
  #stored: readonly StoredRecord[] = []

  constructor(settings: ApiSettings) {
    this.#settings = settings
    this.ttlSeconds = Math.max(TTL_SECONDS_MIN, settings.ttlSeconds)
  }

  async read(signal: AbortSignal): Promise<Records> {
    const { records: names } = this.#settings
    const stored: StoredRecord[] = []
    for (const name of names) stored.push(...(await this.#list(name, signal)))
    this.#stored = stored
    const sets = names.flatMap((name) =>
      ADDRESS_TYPES.map((type) => {
        const records = stored.filter((record) => record.name === name && record.type === type)
        const ttlSeconds = records.find((record) => this.#hasWrongTtl(record))?.ttl ?? this.ttlSeconds
        return { name, type, ttlSeconds, addresses: records.map(({ address }) => address) }
      }),
    )
    return { sets }
  }

  async write(changes: readonly RecordChange[], signal: AbortSignal): Promise<void> {
    for (const { before, addresses } of changes) {
      const { name, type } = before
      const ofName = this.#stored.filter((record) => record.name === name)
      const records = ofName.filter((record) => record.type === type)
      // Cloudflare proxies a name if any of its address records is proxied.
      const proxied = ofName.some((record) => record.proxied)
      const ttl = proxied ? TTL_PROXIED : this.ttlSeconds
      const kept = records.filter(({ address }) => addresses.includes(address))
      const added = addresses.filter((address) => !records.some((record) => record.address === address))
      const postOf = (content: string): Batch => ({ posts: [{ name, type, content, ttl, proxied }] })
      const anchor =
        kept[0] ?? (records.length === 0 ? undefined : await this.#create(name, postOf(added.shift()!), signal))
      // Deletions come last, so that the name keeps its addresses if only some batches are applied.
      const steps: Batch[] = [
        ...added.map(postOf),
        ...kept.filter((record) => this.#hasWrongTtl(record)).map((record) => ({ patches: [this.#patchOf(record)] })),
        ...records.filter((record) => !kept.includes(record)).map(({ id }) => ({ deletes: [{ id }] })),
      ]
      for (let at = 0; at < steps.length; at += BATCH_CHANGES_MAX - 1) {
        const some = steps.slice(at, at + BATCH_CHANGES_MAX - 1)
        const patches = some.flatMap((step) => step.patches ?? [])
        if (patches.length === 0 && anchor !== undefined) patches.push(this.#patchOf(anchor))
        const posts = some.flatMap((step) => step.posts ?? [])
        await this.#send(name, { posts, patches, deletes: some.flatMap((step) => step.deletes ?? []) }, signal)
      }
    }
  }

  /** Patches a record with its current values. Without records, deletes an unused id, which also needs write access. */
  async check(signal: AbortSignal): Promise<void> {
    await this.read(signal)
    const [record] = this.#stored
    const batch =
      record === undefined
        ? { deletes: [{ id: UNUSED_ID }] }
        : { patches: [{ ...this.#patchOf(record), ttl: record.ttl }] }
    await this.#send(this.#settings.records[0]!, batch, signal).catch((error: unknown) => {
      if (!(error instanceof RecordConflict)) throw error
    })
  }

  #hasWrongTtl({ proxied, ttl }: StoredRecord): boolean {
    return !proxied && ttl !== this.ttlSeconds
  }

  #patchOf({ id, name, type, proxied }: PatchedRecord) {
    return { id, name, type, ttl: proxied ? TTL_PROXIED : this.ttlSeconds }
  }

  async #list(name: string, signal: AbortSignal): Promise<StoredRecord[]> {
    const zone_id = await this.#findZone(signal)
    const stored: StoredRecord[] = []
    for (let page = 1; page <= PAGES_MAX; page++) {
      const query = { zone_id, name: { exact: name }, page, per_page: PAGE_RECORDS }
      const { result, result_info } = await this.#call(name, signal, recordPage, (api) => api.dns.records.list(query))
      for (const record of result.filter((one) => one.name === name)) {
        if (record.type === 'CNAME') throw cnameConflict(PROVIDER, name)
        if (record.type !== 'A' && record.type !== 'AAAA') continue
        const { id, type, ttl, content = '', proxied = false } = record
        stored.push({ id, name, type, ttl, proxied, address: canonicalIp(content) })
      }
      if (result.length < (result_info.per_page ?? PAGE_RECORDS)) return stored
    }
    throw tooManyRecords(PROVIDER, name)
  }

  /** Sends a batch that adds one record, and returns that record. */
  async #create(name: string, batch: Batch, signal: AbortSignal): Promise<PatchedRecord> {
    const [record] = (await this.#send(name, batch, signal)).posts ?? []
    if (record?.type !== 'A' && record?.type !== 'AAAA')
      throw unreachable(PROVIDER, new Error('no record'), 'E_NAMES_SERVER')
    return { id: record.id, name, type: record.type, proxied: record.proxied ?? false }
  }

  async #send(name: string, batch: Batch, signal: AbortSignal): Promise<RecordBatchResponse> {
    const zone_id = await this.#findZone(signal)
    return await this.#call(name, signal, batchResult, (api) => api.dns.records.batch({ zone_id, ...batch }))
  }

  async #findZone(signal: AbortSignal): Promise<string> {
    const known = this.#settings.zoneId ?? this.#zoneId
    if (known !== undefined) return known
    for (const name of zoneCandidates(this.#settings)) {
      const { result } = await this.#call(name, signal, zonePage, (api) => api.zones.list({ name }))
      // A zone can exist in several accounts, but is active in only one.
      const zone = result.find(({ status }) => status === 'active') ?? result[0]
      if (zone !== undefined) return (this.#zoneId = zone.id)
    }
    throw zoneNotFound(PROVIDER, this.#settings)
  }

  /** Sends a request. The token is read each time, so that a replaced token takes effect immediately. */
  async #call<Result>(
    name: string,
    signal: AbortSignal,
    fields: z.ZodType,
    request: (client: Client) => PromiseLike<Result>,
  ): Promise<Result> {
    const { endpoint = ENDPOINT } = this.#settings
    const token = await this.#readToken()
    try {
      const result = await request(clientOf(token, endpoint, signal))
      fields.parse(result)
      return result
    } catch (error) {
      if (!(error instanceof APIError) || error.status === undefined)
        throw unreachable(PROVIDER, error, 'E_NAMES_SERVER')
      const converted = convertError(error as APIError<number, Headers>, name, token)
      // The zone may have been deleted and created again.
      if (converted.constructor === NodeError && error.status < 500) this.#zoneId = undefined
      throw converted
    }
  }
}

function convertError(error: APIError<number, Headers>, name: string, token: string): NodeError {
  const { status, headers } = error
  const retryAfterMs = Number(headers.get('retry-after')) * 1_000 || BLOCKED_MS
  if (status === 429) return new RateLimited(PROVIDER, retryAfterMs, 'E_NAMES_SERVER')
  if (status >= 500) return serverFailure(PROVIDER, status, 'E_NAMES_SERVER')
  const [{ code = 0, message = '' } = {}] = reasons.safeParse(error.errors).data ?? []
  if (CONFLICT_CODES.has(code)) return new RecordConflict(PROVIDER, name)
  const detail = errorDetail(`status ${status}, code ${code}: ${message}`, [token])
  if (status === 401 || status === 403 || TOKEN_CODES.has(code)) {
    return new NodeError('E_NAMES_SERVER', `${PROVIDER} rejected the API token (${detail})`, {
      remedy: 'check that the token in names.keyFile has not expired and has the permission Zone, DNS, Edit',
    })
  }
  return new NodeError('E_NAMES_SERVER', `${PROVIDER} rejected a request for ${name} (${detail})`)
}
