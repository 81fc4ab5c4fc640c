/**
 * Serves `GET /v1/events`: returns the stored events, or streams new events one per line. Streams poll the event log
 * several times per second. The log is a ring buffer, so missed events appear as gaps in the sequence numbers.
 */
import { Readable } from 'node:stream'
import { setTimeout as sleep } from 'node:timers/promises'
import type { EventJson } from '../../base/schema/control-api.ts'
import { NodeError } from '../../base/errors.ts'
import type { EventLog } from '../../base/event-log.ts'
import type { QueryParams } from '../../host/servers.ts'

/** Maximum number of concurrent event streams. */
const FOLLOWERS_MAX = 8
const POLL_MS = 100
/** Keepalive interval of a stream. Without keepalives the idle connection would time out. */
const KEEP_ALIVE_MS = 1_000
/** Maximum value of `within`: one year. */
const WITHIN_MS_MAX = 31_536_000_000

export class EventQueries {
  readonly #eventLog: EventLog
  #followers = 0

  constructor(eventLog: EventLog) {
    this.#eventLog = eventLog
  }

  /**
   * Returns the stored events, or a stream of events with `follow`.
   * @throws NodeError E_USAGE for invalid parameters, E_CONTROL_FAILED if there are too many streams
   */
  answer(params: QueryParams): EventJson[] | Readable {
    const { withinMs, isFollowing } = parseParams(params)
    if (!isFollowing) return this.#eventLog.list(0, withinMs)
    if (this.#followers >= FOLLOWERS_MAX) {
      const remedy = 'stop one of them, or run the command without --follow'
      throw new NodeError('E_CONTROL_FAILED', `${FOLLOWERS_MAX} clients are already following the events`, { remedy })
    }
    this.#followers++
    const stop = new AbortController()
    const lines = Readable.from(this.#follow(withinMs, stop.signal), { highWaterMark: 1 })
    return lines.once('close', () => {
      stop.abort()
      this.#followers--
    })
  }

  async *#follow(withinMs: number, signal: AbortSignal): AsyncGenerator<string, void> {
    let idleMs = 0
    let events = this.#eventLog.list(0, withinMs)
    let seen = this.#eventLog.last
    while (!signal.aborted) {
      const text = events.map((event) => `${JSON.stringify(event)}\n`).join('')
      if (text !== '' || idleMs >= KEEP_ALIVE_MS || idleMs === 0) {
        yield text === '' ? '\n' : text
        idleMs = 0
      }
      await sleep(POLL_MS, undefined, { signal }).catch(() => undefined)
      idleMs += POLL_MS
      events = this.#eventLog.list(seen)
      seen = this.#eventLog.last
    }
  }
}

function parseParams({ within, follow, ...rest }: QueryParams): { withinMs: number; isFollowing: boolean } {
  const [unknown] = Object.keys(rest)
  if (unknown !== undefined) throw usage(`unknown parameter ${unknown}`, 'the valid parameters are within and follow')
  if (follow !== undefined && follow !== 'true') throw usage(`follow is ${JSON.stringify(follow)}`, 'use follow=true')
  if (within === undefined) return { withinMs: Infinity, isFollowing: follow === 'true' }
  const withinMs = Number(within)
  if (!/^\d{1,12}$/u.test(within) || withinMs > WITHIN_MS_MAX) {
    throw usage(`within is ${JSON.stringify(within)}`, 'use a number of milliseconds, at most one year')
  }
  return { withinMs, isFollowing: follow === 'true' }
}

function usage(message: string, remedy: string): NodeError {
  return new NodeError('E_USAGE', message, { remedy })
}
