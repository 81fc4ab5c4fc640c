/**
 * Keeps a local copy of one kind of API object, like the reflector of client-go: lists it, then follows a watch for as
 * long as the client is open. A failed watch resumes at the last resource version, and only a version that the server
 * no longer has takes another list. Until that list is complete, the previous copy stays in force.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { isDeepStrictEqual } from 'node:util'
import { doubledMs } from '../../../system/backoff.ts'
import { ApiError, failureText, hasStatus, type ApiClient, type WatchEvent } from './client.ts'
import type { ListMetadata } from './list-parser.ts'

/** Objects per page of a list, which limits the server's memory for one response. */
const PAGE_ITEMS = 200
/** Minimum duration of a watch. Each one lasts up to twice as long, so that the nodes do not reconnect together. */
const WATCH_SECONDS = 300
/** Minimum interval between the starts of two watches. */
const WATCH_INTERVAL_MS = 250
/** A watch that ends sooner without an event has failed. One that lasts longer works. */
const SHORT_WATCH_MS = 1_000
/** The first and the longest delay between attempts, as in client-go. */
const RETRY_MS_MIN = 800
const RETRY_MS_MAX = 30_000
/** Longest delay while the server does not respond. Such attempts cost it nothing, and the copy is getting stale. */
const RECONNECT_MS_MAX = 8_000

/**
 * Returns the delay before the next attempt: exponential backoff, shortened at random by up to half.
 * @param failures number of consecutive failures, at least 1
 * @param random 0 to 1
 */
export function backoffMs(failures: number, error: unknown, random: number): number {
  const limitMs = error instanceof ApiError ? RETRY_MS_MAX : RECONNECT_MS_MAX
  return doubledMs([RETRY_MS_MIN, limitMs], failures - 1) * (1 - random / 2)
}

interface ApiObject {
  metadata?: { name?: string; namespace?: string; resourceVersion?: string }
}

export interface ReflectorOptions<Raw, Item> {
  client: ApiClient
  path: string
  selectors?: { labelSelector: string } | { fieldSelector: string }
  /** Keeps the fields that DPR needs. Returns undefined for an object that does not matter. */
  reduce: (object: Raw) => Item | undefined
  /** Called when one item has changed, and without it after each complete list. */
  changed: (change?: { before: Item | undefined; now: Item | undefined }) => void
  /** Called with the reason after each failure, and with undefined when a watch works. */
  failed: (reason: string | undefined) => void
}

export class Reflector<Raw extends ApiObject, Item> {
  /** The objects by `NAMESPACE/NAME`. An unchanged object keeps its identity. */
  items: ReadonlyMap<string, Item>
  /** Whether a list has ever completed. */
  isSynced = false
  /** Whether the copy follows the server: nothing has failed since the last list or working watch. */
  isCurrent = false
  readonly #options: ReflectorOptions<Raw, Item>
  #items = new Map<string, Item>()
  /** Versions of this node's writes that the watch has not delivered yet. */
  readonly #written = new Map<string, bigint>()
  /** Resource version up to which all changes have been seen. */
  #version = 0n
  #needsList = true
  #failures = 0

  constructor(options: ReflectorOptions<Raw, Item>) {
    this.#options = options
    this.items = this.#items
  }

  /** Runs until the client is closed. Never rejects. */
  async run(): Promise<void> {
    while (!this.#options.client.closed.aborted) {
      try {
        await (this.#needsList ? this.#list() : this.#watch())
      } catch (error) {
        this.#needsList ||= isVersionGone(error)
        await this.#backOff(error)
      }
    }
  }

  /** Stores the response to a write at once, so that the next decision does not use the previous version. */
  noteWritten(object: Raw): void {
    if (versionOf(object) <= this.#version) return
    this.#written.set(keyOf(object), versionOf(object))
    this.#store(object, false)
  }

  async #list(): Promise<void> {
    const { reduce, changed } = this.#options
    const items = new Map<string, Item>()
    const add = (object: Raw): void => {
      const [item, known] = [reduce(object), this.#items.get(keyOf(object))]
      if (item !== undefined) items.set(keyOf(object), isDeepStrictEqual(item, known) ? known! : item)
    }
    let metadata: ListMetadata | undefined
    do metadata = await this.#page(metadata?.continue, add)
    while (metadata.continue)
    // This throws if the response is not a list, so it comes before the copy is replaced.
    this.#version = versionOf({ metadata })
    this.items = this.#items = items
    this.#written.clear()
    this.isSynced = this.isCurrent = true
    this.#needsList = false
    changed()
  }

  /** An overloaded server is asked for the same page again, instead of the whole list. */
  async #page(next: string | undefined, each: (object: Raw) => void): Promise<ListMetadata> {
    const path = this.#path({ limit: `${PAGE_ITEMS}`, ...(next && { continue: next }) })
    for (;;) {
      try {
        return await this.#options.client.list(path, each)
      } catch (error) {
        if (!hasStatus(error, 429)) throw error
        await this.#backOff(error)
      }
    }
  }

  /** Follows one watch until it ends. */
  async #watch(): Promise<void> {
    const { client, failed } = this.#options
    const since = this.#version
    const seconds = Math.round(WATCH_SECONDS * (1 + Math.random()))
    let openedMs = Infinity
    let working: NodeJS.Timeout | undefined
    const opened = (): void => {
      openedMs = performance.now()
      // The server may still refuse the watch in its first event.
      working = setTimeout(() => {
        this.isCurrent = true
        failed(undefined)
      }, SHORT_WATCH_MS).unref()
    }
    try {
      for await (const event of client.watch<Raw>(this.#path({ resourceVersion: `${since}` }), seconds, opened))
        this.#handle(event)
    } finally {
      clearTimeout(working)
      if (performance.now() - openedMs > RETRY_MS_MAX) this.#failures = 0
    }
    const lastedMs = performance.now() - openedMs
    if (lastedMs < SHORT_WATCH_MS && this.#version === since) throw new Error('the server ends the watch at once')
    if (lastedMs < WATCH_INTERVAL_MS) await sleep(WATCH_INTERVAL_MS - lastedMs)
  }

  #handle({ type, object }: WatchEvent<Raw>): void {
    // If this event cannot be applied, the copy has a gap that only a list can fill.
    this.#needsList = true
    this.#version = versionOf(object)
    if (type !== 'BOOKMARK' && this.#version >= (this.#written.get(keyOf(object)) ?? 0n)) {
      this.#written.delete(keyOf(object))
      this.#store(object, type === 'DELETED')
    }
    this.#needsList = false
  }

  async #backOff(failure: unknown): Promise<void> {
    const { client, failed } = this.#options
    if (client.closed.aborted) return
    this.isCurrent = false
    failed(isVersionGone(failure) ? 'the watch has expired; listing again' : failureText(failure))
    const delayMs = backoffMs(++this.#failures, failure, Math.random())
    await sleep(delayMs, undefined, { signal: client.closed }).catch(() => undefined)
  }

  #store(object: Raw, isDeleted: boolean): void {
    const key = keyOf(object)
    const item = isDeleted ? undefined : this.#options.reduce(object)
    const before = this.#items.get(key)
    if (isDeepStrictEqual(item, before)) return
    if (item === undefined) this.#items.delete(key)
    else this.#items.set(key, item)
    this.#options.changed({ before, now: item })
  }

  #path(query: Record<string, string>): string {
    return `${this.#options.path}?${new URLSearchParams({ ...this.#options.selectors, ...query }).toString()}`
  }
}

/** Whether the server has discarded the resource version, or has not reached it, as after a restore of etcd. */
function isVersionGone(error: unknown): boolean {
  return hasStatus(error, 410) || (hasStatus(error, 504) && failureText(error).includes('Too large resource version'))
}

function keyOf({ metadata }: ApiObject): string {
  return `${metadata?.namespace ?? ''}/${metadata?.name}`
}

/** Resource versions of one kind of object are increasing decimal numbers. */
function versionOf({ metadata }: ApiObject): bigint {
  return BigInt(metadata!.resourceVersion!)
}
