/** Creates Events on Services, and writes them to the log. */
import type { Logger } from '../../base/log.ts'
import { ApiError, hasStatus, type ApiClient } from './client.ts'
import type { Notice } from './decision.ts'
import type { KubeService } from './objects.ts'

/** A persistent problem is reported again after this time, because the API server deletes Events after an hour. */
const REPEAT_MS = 1_800_000
/** The API server's limit. */
const MESSAGE_CHARACTERS_MAX = 1_024

export interface ServiceNotice extends Notice {
  service: KubeService
}

export class ServiceEvents {
  readonly #client: ApiClient
  readonly #node: string
  readonly #log: Pick<Logger, 'info' | 'warn'>
  /** Time at which each current problem was reported. */
  readonly #reportedMs = new Map<string, number>()

  constructor(client: ApiClient, node: string, log: Pick<Logger, 'info' | 'warn'>) {
    this.#client = client
    this.#node = node
    this.#log = log
  }

  /** Replaces the list of current problems. @returns those that need an Event now */
  due(problems: readonly ServiceNotice[], nowMs: number): ServiceNotice[] {
    const current = new Map(problems.map((problem) => [keyOf(problem), problem]))
    for (const [key, atMs] of this.#reportedMs) {
      if (!current.has(key) || nowMs - atMs >= REPEAT_MS) this.#reportedMs.delete(key)
    }
    return [...current].flatMap(([key, problem]) => (this.#reportedMs.has(key) ? [] : problem))
  }

  /**
   * A refused Event is not tried again, and stays in the log. Without a response, or if the API server is overloaded, the
   * problem remains due.
   * @throws if the request fails
   */
  async create(notice: ServiceNotice, nowMs: number): Promise<void> {
    const { service, reason } = notice
    const message = notice.message.slice(0, MESSAGE_CHARACTERS_MAX)
    const isNormal = reason === 'AddressAssigned'
    this.#reportedMs.set(keyOf(notice), nowMs)
    this.#log[isNormal ? 'info' : 'warn']({ event: 'kubernetes-service', service: service.key, reason }, message)
    const [namespace, name] = service.key.split('/')
    const now = new Date().toISOString()
    const event = {
      metadata: { generateName: `${name}.` },
      involvedObject: { apiVersion: 'v1', kind: 'Service', namespace, name, uid: service.uid },
      type: isNormal ? 'Normal' : 'Warning',
      reason,
      message,
      source: { component: 'dpr', host: this.#node },
      firstTimestamp: now,
      lastTimestamp: now,
      count: 1,
    }
    try {
      await this.#client.request('POST', `/api/v1/namespaces/${namespace}/events`, event)
    } catch (error) {
      if (!(error instanceof ApiError) || hasStatus(error, 429)) this.#reportedMs.delete(keyOf(notice))
      throw error
    }
  }
}

function keyOf({ service, reason, message }: ServiceNotice): string {
  return `${service.uid} ${reason} ${message}`
}
