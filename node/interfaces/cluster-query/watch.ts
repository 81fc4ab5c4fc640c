/**
 * Live cluster view for `dpr top` and the console. While any client is subscribed, all nodes are polled once per
 * second, and all clients share the result. Events are fetched only from nodes whose status report shows new events.
 */
import type { ClusterEventJson, ClusterHostJson, HostJson, LiveJson, RatesJson } from '../../base/schema/cluster-api.ts'
import { NodeError } from '../../base/errors.ts'
import { packServices } from '../display/packed-services.ts'
import { withConditions } from '../status/cluster-conditions.ts'
import { mergeEvents } from './merged-events.ts'
import { ratesBetween } from './history.ts'
import type { ClusterQuery } from './cluster-query.ts'

const ROUND_MS = 1_000
/** Response timeout per node, so that one slow node does not delay the update. */
const ANSWER_MS = 700
/** How long the last status report of an unresponsive node stays in use. */
const KEPT_MS = 5_000
const WATCHERS_MAX = 32
/** Number of events fetched per node in the first poll, and in each later poll. */
const FIRST_EVENTS = 100
const MORE_EVENTS = 200
/** Maximum numbers of raw events kept, and of deduplicated events sent to clients. */
const EVENTS_MAX = 2_048
const MERGED_EVENTS_MAX = 200

interface Moment {
  /** The cluster state without events (`live`) and with them (`whole`). All subscribers share these objects. */
  live: LiveJson
  whole: LiveJson
  /** Total number of events received since polling started. */
  eventsEver: number
  /** Incremented whenever the event list changes. */
  eventsVersion: number
}

/** A node's latest status report. */
interface StatusReport {
  own: HostJson
  heardMs: number
  perSecond: RatesJson | null
}

export interface WatchOptions {
  clusterQuery: Pick<ClusterQuery, 'status' | 'eventsOf'>
  /** Monotonic clock, ms. */
  now: () => number
}

export class ClusterWatch {
  readonly #clusterQuery: WatchOptions['clusterQuery']
  readonly #now: () => number
  #watchers = 0
  #running = false
  #moment: Moment | undefined
  #waiting: (() => void)[] = []
  /** Events in order of arrival, which is not always chronological. */
  #events: ClusterEventJson[] = []
  #eventsEver = 0
  readonly #reports = new Map<string, StatusReport>()
  /** Per node, the last fetched event number and the daemon's uptime at that time. */
  readonly #fetchedEvents = new Map<string, { seq: number; uptimeMs: number }>()

  constructor({ clusterQuery, now }: WatchOptions) {
    this.#clusterQuery = clusterQuery
    this.#now = now
  }

  /**
   * Yields the cluster state now and after every poll. A slow reader skips updates.
   * @throws NodeError E_CONTROL_FAILED if there are too many subscribers; so does `followEvents`
   */
  follow(signal: AbortSignal): AsyncGenerator<LiveJson, void> {
    this.#checkSubscriberLimit()
    return this.#follow(signal)
  }

  async *#follow(signal: AbortSignal): AsyncGenerator<LiveJson, void> {
    let version: number | undefined
    for await (const { live, whole, eventsVersion } of this.#moments(signal)) {
      yield eventsVersion === version ? live : whole
      version = eventsVersion
    }
  }

  /** Yields the events of all nodes from the last `withinMs`, then new events as they arrive. */
  followEvents(signal: AbortSignal, withinMs = Infinity): AsyncGenerator<ClusterEventJson[], void> {
    this.#checkSubscriberLimit()
    return this.#followEvents(signal, withinMs)
  }

  async *#followEvents(signal: AbortSignal, withinMs: number): AsyncGenerator<ClusterEventJson[], void> {
    let seen = 0
    for await (const { live, eventsEver } of this.#moments(signal)) {
      const newEvents = this.#events.slice(this.#events.length - Math.min(eventsEver - seen, this.#events.length))
      const sinceMs = seen === 0 ? live.cluster.at - withinMs : -Infinity
      seen = eventsEver
      yield newEvents.filter(({ at }) => at >= sinceMs).toSorted((a, b) => a.at - b.at)
    }
  }

  #checkSubscriberLimit(): void {
    if (this.#watchers < WATCHERS_MAX) return
    const remedy = 'close a console or dpr top session, or use another node'
    throw new NodeError('E_CONTROL_FAILED', `${WATCHERS_MAX} clients are already watching the cluster on this node`, {
      remedy,
    })
  }

  async *#moments(signal: AbortSignal): AsyncGenerator<Moment, void> {
    this.#watchers++
    let seen: Moment | undefined
    try {
      this.#begin()
      while (!signal.aborted) {
        if (this.#moment !== undefined && this.#moment !== seen) {
          seen = this.#moment
          yield seen
        } else await this.#next(signal)
      }
    } finally {
      this.#watchers--
    }
  }

  #next(signal: AbortSignal): Promise<void> {
    return new Promise((resolve) => {
      const done = (): void => {
        signal.removeEventListener('abort', done)
        resolve()
      }
      signal.addEventListener('abort', done, { once: true })
      this.#waiting.push(done)
    })
  }

  #begin(): void {
    if (this.#running) return
    this.#running = true
    void this.#run()
  }

  async #run(): Promise<void> {
    while (this.#watchers > 0) {
      const beganMs = this.#now()
      // Polling fails while the daemon shuts down. Subscribers keep the last state.
      await this.#round().catch(() => undefined)
      for (const wake of this.#waiting.splice(0)) wake()
      const leftMs = Math.max(0, beganMs + ROUND_MS - this.#now())
      await new Promise((resolve) => setTimeout(resolve, leftMs))
    }
    this.#running = false
    this.#moment = undefined
    this.#events = []
    this.#eventsEver = 0
    this.#reports.clear()
    this.#fetchedEvents.clear()
  }

  async #round(): Promise<void> {
    const cluster = await this.#clusterQuery.status(ANSWER_MS)
    const hosts = cluster.hosts.map((host) => this.#known(host))
    const before = this.#moment
    const hasNewEvents = (await this.#fetchEvents(cluster.hosts)) || before === undefined
    const live = { cluster: packServices(withConditions({ ...cluster, hosts })) }
    const events = hasNewEvents ? mergeEvents(this.#events.toSorted((a, b) => a.at - b.at)) : before.whole.events!
    this.#moment = {
      live,
      whole: { ...live, events: hasNewEvents ? events.slice(-MERGED_EVENTS_MAX) : events },
      eventsEver: this.#eventsEver,
      eventsVersion: (before?.eventsVersion ?? 0) + (hasNewEvents ? 1 : 0),
    }
  }

  /**
   * Adds per-second rates to a node's status report. If the node did not respond to this poll, its previous report is
   * reused for up to `KEPT_MS`, because a busy node sometimes responds late.
   */
  #known(host: ClusterHostJson): ClusterHostJson {
    const nowMs = this.#now()
    const before = this.#reports.get(host.id)
    if (host.own === null) {
      const isGone = host.status === 'dead' || host.status === 'left'
      if (before === undefined || isGone || nowMs - before.heardMs > KEPT_MS) return { ...host, perSecond: null }
      return { ...host, own: before.own, silent: null, perSecond: before.perSecond }
    }
    // Nodes cache their status report briefly, so the same report can arrive twice.
    const isSame = before?.own.uptimeMs === host.own.uptimeMs
    const perSecond = isSame ? before.perSecond : ratesOf(before?.own, host.own)
    this.#reports.set(host.id, { own: host.own, heardMs: nowMs, perSecond })
    return { ...host, perSecond }
  }

  async #fetchEvents(hosts: readonly ClusterHostJson[]): Promise<boolean> {
    const fetched = await Promise.all(
      hosts.map(async (host) => {
        const { id, own } = host
        if (own === null) return []
        const cursor = this.#fetchedEvents.get(id)
        // Event numbers start at 1 again after a daemon restart.
        const isNew = cursor === undefined || own.uptimeMs < cursor.uptimeMs
        if (!isNew && own.lastEvent <= cursor.seq) return []
        const [after, latest] = isNew ? [0, FIRST_EVENTS] : [cursor.seq, MORE_EVENTS]
        const events = await this.#clusterQuery.eventsOf(host, after, latest, ANSWER_MS)
        const last = events.at(-1)?.seq
        if (last !== undefined) this.#fetchedEvents.set(id, { seq: last, uptimeMs: own.uptimeMs })
        return events
      }),
    )
    const newEvents = fetched.flat()
    if (newEvents.length === 0) return false
    this.#eventsEver += newEvents.length
    this.#events = [...this.#events, ...newEvents].slice(-EVENTS_MAX)
    return true
  }
}

/**
 * Computes per-second rates between two status reports. The elapsed time is taken from the node's uptime instead of the
 * arrival times, so that a late response does not look like a traffic burst. Returns null for the first report and
 * after a restart.
 */
function ratesOf(before: HostJson | undefined, own: HostJson): RatesJson | null {
  if (before === undefined || own.uptimeMs <= before.uptimeMs) return null
  const totals = ({ counters, packets }: HostJson): RatesJson => ({ ...counters, packets })
  return ratesBetween(totals(before), totals(own), own.uptimeMs - before.uptimeMs, Math.round)
}
