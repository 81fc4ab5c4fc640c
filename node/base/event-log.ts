/**
 * In-memory log of this node's recent events, for `dpr events`. The same events go to the daemon's log, but this copy
 * is available without a log collector. All event types share one log, because VIP changes, flow handoffs and
 * membership changes are best read together. When the log is full, the oldest event of the most frequent type is
 * evicted, so a flood of one type (such as failed authentications) does not push out the others.
 *
 *     eventLog.record({ type: 'claimed', address: '10.1.0.101', epoch: 4, why: 'previous owner h2 is dead' })
 */
import type { Logger } from 'pino'
import { TokenBucket } from '../../system/token-bucket.ts'
import type { EventJson } from './schema/control-api.ts'

/**
 * Event types. Add a type for anything that would help to diagnose a problem later, and document it in
 * docs/reference/events.md.
 */
export const EVENT_TYPES = [
  // Gossip membership.
  'member-joined',
  'member-alive',
  'member-suspect',
  'member-dead',
  'member-restarting',
  'member-left',
  'member-forgotten',
  'member-recalled',
  // Only the merged events of several nodes have these two.
  'cut-off',
  'reconnected',
  'stranger',
  'twin',
  // Paths to peers.
  'path',
  'wireguard',
  'reached-at',
  // VIP ownership.
  'claimed',
  'released',
  'announcer',
  'claim-refused',
  'claim-doubted',
  'lapsed',
  'resumed',
  'address-conflict',
  'moved',
  'move-failed',
  // DNS updates.
  'names',
  // Flow handoff after a VIP moves.
  'handoff-begun',
  'handoff-ended',
  'flow-disputed',
  // Connections to failed nodes.
  'flows-held',
  'flows-reset',
  // Lifecycle of this node.
  'started',
  'draining',
  'undrained',
  'restarting',
  'stopping',
  'reloaded',
  'unsure',
  'resources',
  // Backend servers.
  'health',
  'primary',
  'split-brain',
  'ejected',
  'restored',
  'load-source',
  // Cluster-wide settings.
  'policy',
  'ban',
  'document',
  // Conditions.
  'condition-raised',
  'condition-cleared',
] as const
export type EventType = (typeof EVENT_TYPES)[number]

export interface RecordedEvent {
  type: EventType
  /** Name of the member that the event is about. */
  member?: string
  /** The VIP that the event is about. */
  address?: string
  epoch?: number
  /** One human-readable line that says what happened and why. */
  why: string
}

type Level = 'debug' | 'info' | 'warn' | 'error'

/** Maximum number of stored events: enough for a busy day, about 200 KB. */
export const EVENTS_MAX = 1_024
/** Maximum length of an event text, which may contain input from a malicious peer. */
const WHY_CHARACTERS_MAX = 512

/** Log rate limit per event type, so that a peer that keeps triggering events cannot fill the disk. */
const LINES_BURST = 1_024
const LINES_PER_SECOND_MAX = 0.2

/** A stored event. `keptMs` comes from a monotonic clock that keeps counting while the host is suspended. */
interface StoredEvent {
  readonly seq: number
  readonly keptMs: number
  readonly wallMs: number
  readonly event: RecordedEvent
}

export interface EventLogOptions {
  log: Pick<Logger, Level>
  /** Monotonic clock, ms. */
  now: () => number
  /** Wall clock, in Unix milliseconds. */
  wall?: () => number
}

export class EventLog {
  readonly #log: EventLogOptions['log']
  readonly #now: () => number
  readonly #wall: () => number
  /** Stored events, oldest first. */
  readonly #kept: StoredEvent[] = []
  readonly #counts = new Map<EventType, number>()
  readonly #lines = new Map<EventType, { rate: TokenBucket; unlogged: number }>()
  #seq = 0

  constructor({ log, now, wall = Date.now }: EventLogOptions) {
    this.#log = log
    this.#now = now
    this.#wall = wall
  }

  /** Stores and logs an event. Log lines over the rate limit are suppressed, and the next line reports their count. */
  record(event: RecordedEvent, level: Level = 'info'): void {
    const { type, why, ...facts } = event
    this.note(event)
    const lines = this.#linesOf(type)
    if (!lines.rate.take(this.#now())) {
      lines.unlogged++
      return
    }
    const { unlogged } = lines
    lines.unlogged = 0
    // `why` alone can be a fragment such as "dead", so the message starts with the address or node that it is about.
    const subject = event.address ?? event.member
    const message = subject === undefined || why.includes(subject) ? why : `${subject}: ${why}`
    this.#log[level]({ event: type, ...facts, ...(unlogged > 0 && { unlogged }) }, message)
  }

  #linesOf(type: EventType): { rate: TokenBucket; unlogged: number } {
    const known = this.#lines.get(type)
    if (known !== undefined) return known
    const lines = { rate: new TokenBucket(LINES_PER_SECOND_MAX, LINES_BURST), unlogged: 0 }
    this.#lines.set(type, lines)
    return lines
  }

  /** Stores an event that the caller has already logged. */
  note(event: RecordedEvent): void {
    const why = event.why.slice(0, WHY_CHARACTERS_MAX)
    this.#kept.push({ seq: ++this.#seq, keptMs: this.#now(), wallMs: this.#wall(), event: { ...event, why } })
    this.#counts.set(event.type, (this.#counts.get(event.type) ?? 0) + 1)
    if (this.#kept.length > EVENTS_MAX) this.#dropOne()
  }

  #dropOne(): void {
    const [type, count] = [...this.#counts].reduce((most, each) => (each[1] > most[1] ? each : most))
    this.#counts.set(type, count - 1)
    this.#kept.splice(
      this.#kept.findIndex(({ event }) => event.type === type),
      1,
    )
  }

  /** Sequence number of the latest event, or 0 if there is none. */
  get last(): number {
    return this.#seq
  }

  /** Returns the events after sequence number `afterSeq` that are no older than `withinMs`, oldest first. */
  list(afterSeq = 0, withinMs = Infinity): EventJson[] {
    const nowMs = this.#now()
    return this.#kept
      .filter(({ seq, keptMs }) => seq > afterSeq && nowMs - keptMs <= withinMs)
      .map((kept) => toJson(kept, nowMs))
  }
}

function toJson({ seq, keptMs, wallMs, event }: StoredEvent, nowMs: number): EventJson {
  const { type, member = null, address = null, epoch = null, why } = event
  return { seq, at: wallMs, ageMs: Math.round(nowMs - keptMs), type, member, address, epoch, why }
}
