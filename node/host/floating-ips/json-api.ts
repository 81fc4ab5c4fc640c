/**
 * A client for the APIs of Hetzner Cloud and DigitalOcean. Both use JSON, a bearer token, numbered pages, and
 * asynchronous actions that the client polls.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import type { z } from 'zod'
import { rereading } from '../../../system/files/reads.ts'
import type { FloatingIpSettings } from '../../base/config/keys.ts'
import { NodeError } from '../../base/errors.ts'
import { jsonOf } from '../../base/json.ts'
import { readToken, type TokenKind } from '../provider-api/credentials.ts'
import { errorDetail, RateLimited, serverFailure } from '../provider-api/errors.ts'
import { invalidResponse, sendRequest } from './api.ts'

/** Limits the requests for one list. That is 5,000 servers at Hetzner. */
const PAGES_MAX = 100
const FIRST_POLL_MS = 750
const POLL_GROWTH = 1.5
/** With this interval per address, polls for all addresses together settle at 120 a minute. DigitalOcean allows 250. */
const POLL_MS_PER_ADDRESS = 500

export interface Reason {
  code: string
  message: string
}

export interface ActionState {
  id: number
  isRunning: boolean
  /** Set if the action has failed. */
  failure: string | undefined
}

/** What differs between the APIs. */
export interface Dialect {
  provider: string
  endpoint: string
  token: TokenKind
  /** What the token needs, as the object of "has". */
  permission: string
  pageItems: number
  /** Parses the body of an error response. */
  reason: z.ZodType<Reason>
  /** Parses a response that has an action. */
  action: z.ZodType<ActionState>
  /** Returns the pause after status 429 without a Retry-After header. */
  blockedMs(headers: Headers): number
}

export interface Page<Item> {
  items: Item[]
  hasNext: boolean
}

/** The API has rejected a request, for a reason other than credentials or the rate limit. */
export class Rejection extends NodeError {
  readonly status: number
  readonly reason: Reason

  constructor(message: string, status: number, reason: Reason) {
    super('E_PROVIDER_API', message)
    this.status = status
    this.reason = reason
  }
}

/**
 * Returns the pause before an action's next poll. Each address may be moved by another node, but the nodes share one
 * rate limit. The pause therefore grows to a limit that depends on the number of addresses.
 */
export function pollPauseMs(polls: number, addresses: number): number {
  return Math.min(FIRST_POLL_MS * POLL_GROWTH ** polls, Math.max(FIRST_POLL_MS, POLL_MS_PER_ADDRESS * addresses))
}

export class JsonApi {
  readonly #dialect: Dialect
  readonly #settings: FloatingIpSettings
  readonly #readToken = rereading(() => readToken(this.#settings.keyFile, this.#dialect.token))

  constructor(dialect: Dialect, settings: FloatingIpSettings) {
    this.#dialect = dialect
    this.#settings = settings
  }

  /** Sends a request. The token is read each time, so that a replaced token takes effect immediately. */
  async call<Result>(
    schema: z.ZodType<Result>,
    method: 'GET' | 'POST' | 'PUT',
    path: string,
    signal: AbortSignal,
    body?: object,
  ): Promise<Result> {
    const dialect = this.#dialect
    const { provider } = dialect
    const { endpoint = dialect.endpoint } = this.#settings
    const token = await this.#readToken()
    const request = {
      method,
      headers: { authorization: `Bearer ${token}`, 'user-agent': 'dpr', 'content-type': 'application/json' },
      ...(body !== undefined && { body: JSON.stringify(body) }),
    }
    const { status, headers, text } = await sendRequest(provider, endpoint.replace(/\/+$/u, '') + path, request, signal)
    if (status === 429) {
      const retryAfterMs = Number(headers.get('retry-after')) * 1_000
      throw new RateLimited(provider, retryAfterMs > 0 ? retryAfterMs : dialect.blockedMs(headers))
    }
    if (status >= 500) throw serverFailure(provider, status)
    const json = jsonOf(text)
    if (status < 300) {
      const { success, data } = schema.safeParse(json)
      if (success) return data
      throw invalidResponse(provider, json === undefined ? 'not JSON' : 'unexpected fields')
    }
    const reason = dialect.reason.safeParse(json).data ?? { code: 'unknown', message: 'no error in the response' }
    const detail = errorDetail(`status ${status}, ${reason.code}: ${reason.message}`, [token])
    // Status 403 also reports exhausted quotas and maintenance.
    if (status === 401 || (status === 403 && /forbidden|token|unauthorized/iu.test(reason.code))) {
      throw new NodeError('E_PROVIDER_API', `${provider} rejected the API token (${detail})`, {
        remedy: `check that the token in floatingIps.keyFile has not expired and has ${dialect.permission}`,
      })
    }
    throw new Rejection(`${provider} rejected ${method} ${path} (${detail})`, status, reason)
  }

  /** Reads pages until the list ends or `isEnough` accepts the items so far. */
  async list<Item>(
    schema: z.ZodType<Page<Item>>,
    path: string,
    signal: AbortSignal,
    isEnough: (items: readonly Item[]) => boolean,
  ): Promise<{ items: Item[]; requests: number }> {
    const { provider, pageItems } = this.#dialect
    let items: Item[] = []
    for (let page = 1; page <= PAGES_MAX; page++) {
      const read = await this.call(schema, 'GET', `${path}?page=${page}&per_page=${pageItems}`, signal)
      items = items.concat(read.items.slice(0, pageItems))
      if (!read.hasNext || isEnough(items)) return { items, requests: page }
    }
    throw invalidResponse(provider, `more than ${PAGES_MAX} pages`)
  }

  /** Starts an action that moves an address, and waits at most `moveTimeoutMs` for its end. */
  async runAction(address: string, path: string, body: object, signal: AbortSignal): Promise<void> {
    const { provider, action: schema } = this.#dialect
    const { addresses, moveTimeoutMs } = this.#settings
    const waiting = AbortSignal.any([signal, AbortSignal.timeout(moveTimeoutMs)])
    let action = await this.call(schema, 'POST', path, signal, body)
    const { id } = action
    try {
      for (let polls = 0; action.isRunning; polls++) {
        await sleep(pollPauseMs(polls, addresses.length), undefined, { signal: waiting })
        action = await this.call(schema, 'GET', `/actions/${id}`, waiting)
      }
    } catch (error) {
      if (!waiting.aborted) throw error
      throw new NodeError('E_PROVIDER_API', `${provider} has not finished moving ${address} in time (action ${id})`, {
        remedy: "check the action in the provider's console, or raise floatingIps.moveTimeoutMs",
      })
    }
    if (action.failure === undefined) return
    const detail = errorDetail(`action ${id}: ${action.failure}`, [await this.#readToken()])
    throw new NodeError('E_PROVIDER_API', `${provider} failed to move ${address} (${detail})`, {
      remedy: "DPR keeps retrying; check the action in the provider's console",
    })
  }

  /** Converts a server id to the number that the API expects. */
  numberOf(server: string): number {
    if (/^[1-9]\d*$/u.test(server) && Number.isSafeInteger(Number(server))) return Number(server)
    throw new NodeError('E_PROVIDER_API', `${server} is not a server id at ${this.#dialect.provider}`, {
      remedy: "set floatingIps.server to the number in the provider's console, or remove the key",
    })
  }
}
