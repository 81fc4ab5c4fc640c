/**
 * Book of what happened on this node, when and why: the latest events, in memory, for `dpr events`. The log says the
 * same to whoever collects it; the book answers the operator who asks afterwards and has no log at hand. One book has
 * them all because announcements, handoffs and verdicts explain each other only side by side. Frequent events, as when
 * somebody tries keys from many addresses, drive out only their own kind: of the type that has most events the oldest
 * goes.
 *
 *     book.record({ type: 'claimed', address: '10.1.0.101', epoch: 4, why: 'h2, who announced it, is dead' })
 */
import { TokenBucket } from '../gossip/rate-limit.ts'
import type { EventJson } from './api/control-api.ts'
import type { Logger } from './log.ts'

/** Types of events: add what is worth knowing afterwards; docs/troubleshooting.md says what each one means. */
export const EVENT_TYPES = [
  // Members, as gossip judges them.
  'member-joined',
  'member-alive',
  'member-suspect',
  'member-dead',
  'member-left',
  'member-forgotten',
  'member-recalled',
  'stranger',
  'twin',
  // Ways to peers.
  'path',
  'wireguard',
  'reached-at',
  // Announcers of published addresses.
  'claimed',
  'released',
  'announcer',
  'claim-refused',
  'claim-doubted',
  'lapsed',
  'resumed',
  'address-conflict',
  // Addresses that clients are told by DNS.
  'names',
  // Flows of an address whose announcer has changed.
  'handoff-begun',
  'handoff-ended',
  'flow-disputed',
  // Connections to members that are gone.
  'flows-held',
  'flows-reset',
  // The life of this node.
  'started',
  'draining',
  'undrained',
  'restarting',
  'stopping',
  'reloaded',
  'unsure',
  'resources',
  // Servers.
  'health',
  'ejected',
  'restored',
  'load-source',
  // Settings of the whole cluster.
  'policy',
] as const
export type EventType = (typeof EVENT_TYPES)[number]

export interface RecordedEvent {
  type: EventType
  /** Name of the member that the event is about. */
  member?: string
  /** Published address. */
  address?: string
  epoch?: number
  /** One line for people: what happened and why. */
  why: string
}

type Level = 'debug' | 'info' | 'warn' | 'error'

/** Number of events that are kept: as many as a busy day has, some 200 KB. */
export const EVENTS_MAX = 1_024
/** Longest text of an event: a hostile peer's words must be bounded for whoever lists events. */
const WHY_CHARACTERS_MAX = 512

/** Log lines of one type, at once and per second: a member that causes events without end must not fill the disk. */
const LINES_BURST = 1_024
const LINES_PER_SECOND_MAX = 0.2

/** Event as it is kept: by the clock that goes on while the host is suspended and is never set. */
interface Kept {
  readonly seq: number
  readonly keptMs: number
  readonly wallMs: number
  readonly event: RecordedEvent
}

export interface EventBookOptions {
  log: Pick<Logger, Level>
  /** Monotonic clock, ms. */
  now: () => number
  /** Wall clock, ms since 1970. */
  wall?: () => number
}

export class EventBook {
  readonly #log: EventBookOptions['log']
  readonly #now: () => number
  readonly #wall: () => number
  /** Events in order, oldest first. */
  readonly #kept: Kept[] = []
  readonly #counts = new Map<EventType, number>()
  readonly #lines = new Map<EventType, { rate: TokenBucket; unlogged: number }>()
  #seq = 0

  constructor({ log, now, wall = Date.now }: EventBookOptions) {
    this.#log = log
    this.#now = now
    this.#wall = wall
  }

  /** Keeps an event, and logs it as one line. Lines that would be too many are left out, and the next one says how many. */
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
    this.#log[level]({ event: type, ...facts, ...(unlogged > 0 && { unlogged }) }, why)
  }

  #linesOf(type: EventType): { rate: TokenBucket; unlogged: number } {
    const known = this.#lines.get(type)
    if (known !== undefined) return known
    const lines = { rate: new TokenBucket(LINES_PER_SECOND_MAX, LINES_BURST, this.#now()), unlogged: 0 }
    this.#lines.set(type, lines)
    return lines
  }

  /** Keeps an event that has been logged already. */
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

  /** Number of the latest event; 0 before the first. */
  get last(): number {
    return this.#seq
  }

  /**
   * Events after number `afterSeq` and no older than `withinMs`, oldest first.
   * @param withinMs Infinity: all that are kept
   */
  list(afterSeq = 0, withinMs = Infinity): EventJson[] {
    const nowMs = this.#now()
    return this.#kept
      .filter(({ seq, keptMs }) => seq > afterSeq && nowMs - keptMs <= withinMs)
      .map((kept) => toJson(kept, nowMs))
  }
}

function toJson({ seq, keptMs, wallMs, event }: Kept, nowMs: number): EventJson {
  const { type, member = null, address = null, epoch = null, why } = event
  return { seq, at: wallMs, ageMs: Math.round(nowMs - keptMs), type, member, address, epoch, why }
}
