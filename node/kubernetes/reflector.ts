/**
 * Keeps a local copy of one kind of API object: lists it, then follows a watch. After any failure it lists again, for as
 * long as the client is open. Until that list is complete, the previous copy stays in force.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { isDeepStrictEqual } from 'node:util'
import { failureText, hasStatus, type ApiClient } from './client.ts'

/** Objects per page of a list, which limits the memory for one response. */
const PAGE_ITEMS = 200
/** Minimum duration of a watch. Each one lasts up to twice as long, so that the nodes do not reconnect together. */
const WATCH_SECONDS = 300
const RETRY_MS_MIN = 250
const RETRY_MS_MAX = 4_000

interface ApiObject {
  metadata?: { name?: string; namespace?: string; resourceVersion?: string }
}

interface Page<Raw> {
  metadata: { resourceVersion: string; continue?: string }
  items: Raw[] | null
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
  readonly #options: ReflectorOptions<Raw, Item>
  #items = new Map<string, Item>()
  /** Versions of this node's writes that the watch has not delivered yet. */
  readonly #written = new Map<string, bigint>()
  /** Resource version up to which all changes have been seen. */
  #version = 0n

  constructor(options: ReflectorOptions<Raw, Item>) {
    this.#options = options
    this.items = this.#items
  }

  /** Runs until the client is closed. Never rejects. */
  async run(): Promise<void> {
    const { client, failed } = this.#options
    let retryMs = RETRY_MS_MIN
    while (!client.closed.aborted) {
      const startedMs = performance.now()
      try {
        await this.#list()
        await this.#follow()
      } catch (error) {
        if (client.closed.aborted) return
        failed(hasStatus(error, 410) ? 'the watch has expired; listing again' : failureText(error))
      }
      retryMs = performance.now() - startedMs > 4 * RETRY_MS_MAX ? RETRY_MS_MIN : Math.min(2 * retryMs, RETRY_MS_MAX)
      await sleep(retryMs * (0.5 + Math.random() / 2), undefined, { signal: client.closed }).catch(() => undefined)
    }
  }

  /** Stores the response to a write at once, so that the next decision does not use the previous version. */
  noteWritten(object: Raw): void {
    if (versionOf(object) <= this.#version) return
    this.#written.set(keyOf(object), versionOf(object))
    this.#store(object, false)
  }

  async #list(): Promise<void> {
    const { client, reduce, changed } = this.#options
    const items = new Map<string, Item>()
    let page: Page<Raw> | undefined
    do {
      const next = page?.metadata.continue
      page = await client.request<Page<Raw>>(
        'GET',
        this.#path({ limit: `${PAGE_ITEMS}`, ...(next && { continue: next }) }),
      )
      for (const object of page.items ?? []) {
        const [item, known] = [reduce(object), this.#items.get(keyOf(object))]
        if (item !== undefined) items.set(keyOf(object), isDeepStrictEqual(item, known) ? known! : item)
      }
    } while (page.metadata.continue)
    // This throws if the response is not a list, so it comes before the copy is replaced.
    this.#version = versionOf(page)
    this.items = this.#items = items
    this.#written.clear()
    this.isSynced = true
    changed()
  }

  /** Follows one watch after another, until one fails. */
  async #follow(): Promise<never> {
    const { client, failed } = this.#options
    for (;;) {
      const path = this.#path({ resourceVersion: `${this.#version}` })
      const seconds = Math.round(WATCH_SECONDS * (1 + Math.random()))
      // A refused watch fails at once. Waiting avoids reporting a recovery after every list.
      const working = setTimeout(() => failed(undefined), RETRY_MS_MAX / 4).unref()
      const pause = sleep(RETRY_MS_MIN)
      try {
        for await (const { type, object } of client.watch<Raw>(path, seconds)) {
          this.#version = versionOf(object)
          if (type === 'BOOKMARK' || this.#version < (this.#written.get(keyOf(object)) ?? 0n)) continue
          this.#written.delete(keyOf(object))
          this.#store(object, type === 'DELETED')
        }
      } finally {
        clearTimeout(working)
      }
      await pause
    }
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

function keyOf({ metadata }: ApiObject): string {
  return `${metadata?.namespace ?? ''}/${metadata?.name}`
}

/** Resource versions of one kind of object are increasing decimal numbers. */
function versionOf({ metadata }: ApiObject): bigint {
  return BigInt(metadata!.resourceVersion!)
}
